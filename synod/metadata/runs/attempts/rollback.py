"""Rebinds a run's header to a store that was restored from a backup while the run was live or in a spool.

Such a store has another id. It holds an earlier state of the run, or none, and it reuses the serial numbers that were
issued after the backup. So an id in the header counts only together with a creation time. A run that the backup lacks
is created again under its external id, which makes every step idempotent: the owner, its workers and ``synod md sync``
may each take them, in any order, and arrive at the same run. The upload cursors were rolled back with the data, so the
uploader then sends again what the spool still holds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from replica.client.errors import Unavailable
from replica.client.port import scheme_of
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model import RUN_TYPE, AnyObject, Execution, now_ms
from synod.metadata.model.errors import AlreadyExists, AttemptNotStarted, RunLost
from synod.metadata.runs.attempts.creation import create_run, prepare_run
from synod.metadata.runs.attempts.forks import without_required_source
from synod.metadata.runs.attempts.key_lookup import external_id_for, find_run
from synod.metadata.runs.attempts.records import read_attempts
from synod.metadata.runs.attempts.starter import AttemptStarter, bind_header, bind_run
from synod.metadata.runs.lifecycle.records import Attempt, Begin, Header

PREVIOUS_ID_TAG: Final = "synod.previous_id"
"""The id that a run had before a restore lost it."""

PARENT_POLL_S: Final = 0.2


class RestoreUnknown(Unavailable):
    """The replicas' release does not report the revision of a restore. A live run spools, as in an outage."""

    advice = "upgrade the replicas"


async def needs_rebinding(backend: Backend, header: Header) -> bool:
    """Return True if the store is a restored copy of the run's store, or has replaced it at the same addresses."""
    identity, url = backend.files.identity, backend.db.store.url
    if not (header.id and header.store) or await identity.read() == header.store:
        return False
    # A backup that is older than the store's first run has no id to compare.
    is_replacement = url == header.url and scheme_of(url) not in {"memory", "file", "local"}
    return is_replacement or (identity.original != "" and identity.original in {header.origin, header.store})


def shares_ids(backend: Backend, header: Header) -> bool:
    """Return True if the store is known to be a copy of the run's first one. In any other, its ids mean nothing."""
    return backend.files.identity.original == header.origin


async def existed_at(backend: Backend, identity: int, time_ms: int, *, exact: bool = False) -> bool:
    """Return True if an object is old enough to be the one that had its id at a time before a restore.

    With ``exact`` it must have been created at that time, which also tells apart the objects of two backups.
    """
    revision = await backend.db.revision()
    (found,) = await backend.reader.read_stored([identity], revision)
    if found is None or found.create_time_ms > time_ms:
        return False
    if exact:
        return found.create_time_ms == time_ms
    tags = (await backend.tags.tags_at([identity], revision))[identity]
    return tags.get(PREVIOUS_ID_TAG, str(identity)) == str(identity)  # a run that was created again keeps its time


async def is_newer_than_restore(backend: Backend, identity: int) -> bool:
    """Return True if the store was restored or copied, and an object was created since.

    Unlike the object's time, that needs no clock. Raises `RestoreUnknown`, or `Unavailable` if a retry may succeed.
    """
    store, revision = backend.db.store, await backend.db.revision()
    (found,) = await backend.reader.read_stored([identity], revision)
    if found is None:
        return False
    if (inheritance := backend.claimant.inheritance) and found.created > inheritance.revision:
        return True  # no replica knows that its directory was copied
    replicas = [status for status in await store.status() if status.cluster == store.cluster]
    for status in replicas:
        # A replica that is behind may not have applied the start of this history yet.
        if status.revision >= revision and status.restored_revision is not None:
            return 0 < status.restored_revision < found.created
    if replicas and all(status.restored_revision is None for status in replicas):
        raise RestoreUnknown(
            f"the replicas' release cannot tell whether object {identity} is older than the store's restore, so the "
            "run stays in its spool. Upgrade the replicas, and then run `synod md sync`"
        )
    raise Unavailable("no replica that is up to date has reported the revision of the store's restore")


def stand_in_id(identity: int | str, created_ms: int) -> str:
    """Return the external id under which a lost run that had none is created again."""
    return external_id_for(f"\0{identity}", str(created_ms))


class Rebinder:
    """Finds one run in a restored store, and repeats its creation or resumption if the backup lacks it.

    Args:
        report: called with a description of each change and each loss.
        parent_timeout_s: how long to wait for a lost parent run, which its own process may be about to create again.
    """

    def __init__(
        self, backend: Backend, header: Header, report: Callable[[str], object], parent_timeout_s: float = 0.0
    ) -> None:
        self._backend, self._report = backend, report
        self._header = replace(header, origin=header.origin or header.store)  # release 0.4.0 recorded no origin
        self._parent_timeout_s = parent_timeout_s
        self._creation_times = dict(header.begin.creation_times if header.begin else ())

    async def rebind(self) -> Header:
        """Return the header for this store. The run has no lease yet, and the fencing token may be stale already.

        Raises:
            AttemptNotStarted: rank 0 has not come back yet; try again later.
            RunLost: the backup lacks the run, and the spool does not describe it.
        """
        backend, header = self._backend, self._header
        await prepare_run(backend, None)
        run = await self._find()
        if header.attempt is not None and header.attempt.owner != header.key:
            rebound = await self._rejoin(run, header.attempt)
        else:
            rebound = await self._restart(run)
        state = "without" if run is None or run.id != header.id else "with an earlier state of"
        self._report(f"the store was restored {state} run {header.id}, which continues as run {rebound.id}")
        return replace(rebound, restored_ms=now_ms())

    @property
    def _external_id(self) -> str:
        header = self._header
        own = header.begin and header.begin.external_id
        return own or stand_in_id(header.id, header.created_ms)

    async def _find(self) -> AnyObject | None:
        backend, header = self._backend, self._header
        # After an older backup, a newer one may be restored, which has the run under its first id.
        first_id = (header.begin and header.begin.tags.get(PREVIOUS_ID_TAG)) or ""
        identities = [header.id, *([int(first_id)] if first_id.isdecimal() else [])]
        for found in await backend.reader.read_stored(identities, await backend.db.revision()):
            if isinstance(found, Execution) and found.create_time_ms == header.created_ms:
                return found
        return (await find_run(backend, self._external_id))[0]

    async def _rejoin(self, run: AnyObject | None, attempt: Attempt) -> Header:
        """Join the attempt of rank 0 again."""
        backend = self._backend
        if run is not None:
            for stored in await read_attempts(backend, run.id, await backend.db.revision()):
                if stored.key == attempt.owner and stored.fence is not None:
                    return bind_header(backend, self._header, run, stored)
        raise AttemptNotStarted(f"the store was restored, and rank 0 has not brought run {self._header.id} back yet")

    async def _restart(self, run: AnyObject | None) -> Header:
        backend, header = self._backend, self._header
        if run is None:
            header = replace(header, begin=await self._describe())
        if (attempt := header.attempt or header.resume) is None:
            return bind_run(backend, header, run or await self._create(header))
        ref = self._external_id if run is None else run.id
        started = await AttemptStarter(backend, replace(header, attempt=replace(attempt, run=ref)), 0).start()
        assert started.attempt is not None
        if header.attempt is not None:
            ref = attempt.run if isinstance(attempt.run, str) else started.id
            return replace(started, attempt=replace(started.attempt, run=ref))
        is_original = started.turn > 0 and started.attempt.first_step is None  # as 0.5.0 recorded it
        return replace(started, attempt=None, turn=header.resume_turn if is_original else started.turn)

    async def _create(self, header: Header) -> AnyObject:
        assert header.begin is not None
        try:
            return await create_run(self._backend, header.begin, 0)
        except AlreadyExists as error:  # by another process of the run, unless its name has been taken
            if (found := await self._find()) is None:
                raise RunLost(f"the restored store cannot take execution {header.id}: {error.reason}") from None
            return found

    async def _describe(self) -> Begin:
        """Return the description of the lost run, without the objects that were lost with it."""
        header = self._header
        if (begin := header.begin) is None:
            raise RunLost(f"the store was restored without execution {header.id}, and its spool does not describe it")
        inputs = [(role, each) for role, each in begin.inputs if await self._survived("input", each)]
        contexts = [each for each in begin.contexts if isinstance(each, str) or await self._survived("context", each)]
        return replace(
            without_required_source(begin),
            external_id=self._external_id,
            inputs=inputs,
            contexts=contexts or (["default"] if begin.type == RUN_TYPE and begin.contexts else []),
            parent=await self._find_parent(begin),
            parent_external_id="",
            parent_spool="",
            tags={PREVIOUS_ID_TAG: str(header.id), **begin.tags},
            time_ms=header.created_ms,
        )

    async def _survived(self, what: str, identity: int) -> bool:
        backend, header = self._backend, self._header
        if created_ms := self._creation_times.get(identity):
            survived = await existed_at(backend, identity, created_ms, exact=True)
        else:
            survived = shares_ids(backend, header) and await existed_at(backend, identity, header.created_ms)
            survived = survived and not await is_newer_than_restore(backend, identity)
        if not survived:
            self._report(f"run {header.id}: its {what} {identity} was lost in the restore")
        return survived

    async def _find_parent(self, begin: Begin) -> int | str | None:
        parent = begin.parent_external_id or begin.parent
        if not isinstance(parent, str):
            return parent if parent is not None and await self._survived("parent", parent) else None
        deadline = now() + self._parent_timeout_s
        while (await find_run(self._backend, parent))[0] is None:
            if now() >= deadline:
                self._report(f"run {self._header.id}: its parent {begin.parent} was lost in the restore")
                return None
            await asyncio.sleep(PARENT_POLL_S)
        return parent
