"""Finds, creates, resumes or joins the run of a spool before anything is uploaded to it."""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from synod.metadata.model.errors import AlreadyExists
from synod.metadata.objects.params import put_params
from synod.metadata.runs.attempts.creation import built_in_types, create_run, prepare_run, record_spool
from synod.metadata.runs.attempts.forks import without_required_source
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.rollback import Rebinder, needs_rebinding
from synod.metadata.runs.attempts.starter import AttemptStarter, ImportedAttempt, bind_run
from synod.metadata.runs.lifecycle.states import require_owned_run
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.processes.ranks import join_attempt
from synod.metadata.tracking.upload.backfill import plan_backfill
from synod.metadata.tracking.upload.destination import Destination
from synod.metadata.tracking.upload.progress import Progress

PARENT_TIMEOUT_S: Final = 10.0
"""How long a run that a restore has lost waits for its parent to come back."""


class Registration:
    """Binds a `Destination` to a run that it may write to, once for each cluster."""

    def __init__(self, run: Destination, progress: Progress) -> None:
        self._run = run
        self._progress = progress
        self._verified = run.heartbeat is not None and run.header.id != 0
        self._renewals: dict[int, int] = {}
        self._refusal = ""
        """Why the spool has no place in its run. Finding that out may read all points, so it is not repeated."""

    def reset(self) -> None:
        """Look for the run again at the next `register`."""
        self._verified, self._refusal = False, ""

    async def register(self) -> None:
        """Find the run in the store, or create it if it started without one. Raises `RunLost`, `AttemptUnknown`."""
        if self._refusal:
            raise AttemptUnknown(self._refusal)
        if not self._verified:
            try:
                await self._register()
            except AttemptUnknown as error:
                self._refusal = error.reason
                raise

    async def _register(self) -> None:
        backend = self._run.backend
        await backend.db.open_nearby()
        self._progress.note_answer()
        if await needs_rebinding(backend, self._run.header):
            await self._rebind()
        if self._run.header.id or not await self._create():
            if (
                self._run.replay
                and (backfill := await plan_backfill(backend, self._run.header, self._progress.note_work)) is not None
            ):
                self._run.backfill, self._run.header = backfill, backfill.header
            await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), self._run.header)
        if self._run.heartbeat is not None:
            self._run.heartbeat.move_to(backend, self._run.header)
        self._verified = True
        self._progress.note_commit()

    async def _rebind(self) -> None:
        """Continue the run in a store that was restored from a backup."""
        backend, live = self._run.backend, self._run.live
        header = await Rebinder(backend, self._run.header, self._run.report, PARENT_TIMEOUT_S if live else 0.0).rebind()
        if live is not None and 0 not in live.log.reader.segments():
            await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), header)
            await put_params(backend.db, "log parameters", header.id, live.logged_params.copy())
        self._run.header = header
        self._progress.note_answer()

    async def _create(self) -> bool:
        """Create, resume or join the run, and learn its id. Returns False unless this call has taken ownership."""
        begin, heartbeat = self._run.header.begin, self._run.heartbeat
        if self._run.header.attempt is not None and self._run.header.attempt.launch.rank:
            self._run.header = await join_attempt(
                self._run.backend,
                self._run.header,
                self._renewals,
                replay=self._run.replay,
                stated=self._run.attempt_number,
                lived_ms=self._run.lived_ms,
            )
            return False
        assert begin is not None
        if not self._run.connected:
            begin = without_required_source(begin)
            self._run.header = msgspec.structs.replace(self._run.header, begin=begin)
        grant = None if heartbeat is None else heartbeat.grant
        lease = await prepare_run(self._run.backend, grant)
        self._progress.note_answer()
        for name in built_in_types(begin):  # in a new store, each takes a round
            await self._run.backend.types.define_built_in(name)
            self._progress.note_answer()
        if self._run.header.attempt is not None:
            starter = AttemptStarter(
                self._run.backend,
                self._run.header,
                lease,
                self._progress.note_work,
                connected=self._run.connected,
                grant=grant,
                stated=self._run.attempt_number,
            )
            self._run.header = await starter.start()
            self._run.compare_with(starter.predecessor, begin.name)
            if starter.leased and heartbeat is not None:
                heartbeat.attach()
            return starter.leased
        extend = partial(record_spool, self._run.backend, self._run.header.key) if heartbeat is None else None
        try:
            self._run.header = bind_run(
                self._run.backend, self._run.header, await create_run(self._run.backend, begin, lease, extend)
            )
        except AlreadyExists as error:  # its external id is unique to it
            if self._run.replay:
                await self._refuse_imported(error.id)
            self._run.header = bind_run(
                self._run.backend, self._run.header, await self._run.backend.reader.get(error.id)
            )
            return False
        if heartbeat is not None:
            heartbeat.attach()
        return True

    async def _refuse_imported(self, identity: int) -> None:
        """Raise `RunLost` for a run that came from another store, without the cursors that say what it has."""
        keys = self._run.backend.keys
        (imported, uploaded), _ = await self._run.backend.db.snapshot(
            [keys.provenance(identity), keys.spool(self._run.header.key)]
        )
        if imported is not None and uploaded is None:
            raise ImportedAttempt.of(identity)
