"""Attempts of a run: rank 0 of each launch of a job creates or resumes the run, exactly once.

The transaction that creates or resumes the run also records the attempt, under the random key of its spool. A retry, or
another upload of that spool, finds the record and truncates nothing again. The record gets its fencing token once the
truncation is complete, and only then do other ranks join it (`ranks`).

An attempt that reaches the store after its successor is recorded as superseded, and never takes the run back.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from replica.metadata.backend import Backend
from replica.metadata.errors import AlreadyExists, NotFound, RunLost, StaleRevision
from replica.metadata.lifecycle.creation import create_run, find_parent, record_spool
from replica.metadata.lifecycle.experiments import read_former_names, read_named_experiment
from replica.metadata.lifecycle.records import Begin, Header, Launch
from replica.metadata.lifecycle.resume import NO_FENCE, next_step, resume_run
from replica.metadata.lifecycle.states import require_fence
from replica.metadata.model import (
    COMPLETE,
    DELETED_PROPERTY,
    PURGED,
    AnyObject,
    Artifact,
    Execution,
    late_attempt,
    now_ms,
)
from replica.metadata.objects import staging
from replica.metadata.objects.past_reader import state_at
from replica.metadata.storage.codec import decode_object, encode
from replica.metadata.storage.keys import EdgeCode, trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

KEY_TAG: Final = "synod.key"

SUPERSEDED: Final = -1
"""The fencing token of an attempt that never owned its run."""

PROMPT_MS: Final = 5000
"""An attempt that reaches the store within this time is the newest one, whatever the clocks of other hosts say."""

FAMILY_DIGITS: Final = 16
"""The external ids of runs with one key and one name of an experiment begin with this many equal digits."""

_logger: Final = logging.getLogger("synod.tracking")


class StoredAttempt(msgspec.Struct, frozen=True, kw_only=True):
    """The store's record of an attempt."""

    key: str
    """The key of the spool of rank 0."""
    launch: Launch
    time_ms: int
    """When it started, adjusted so that it orders the run's attempts."""
    step: int | None
    fence: int | None = None
    """The fencing token; None until the truncation is complete."""
    first_step: int | None = None
    """The first default step, if it is known."""


_attempts = msgspec.msgpack.Decoder(StoredAttempt)


def external_id_for(experiment: str, key: str) -> str:
    """Return the external id of the run with a caller's key. It has the form of MLflow's run ids."""
    return hashlib.sha256(f"{experiment}\0{key}".encode()).hexdigest()[:32]


async def read_attempts(backend: Backend, identity: int, revision: int) -> list[StoredAttempt]:
    """Return a run's attempts, oldest first."""
    items = await backend.db.read_prefix(backend.keys.attempt(identity, ""), revision)
    return sorted((_attempts.decode(item.value) for item in items), key=lambda attempt: attempt.time_ms)


async def is_resumed_since_deletion(backend: Backend, run: Execution, revision: int) -> bool:
    """Return True if a job has resumed a run after the time of its soft deletion, as a client of 0.4.0 can."""
    deleted_ms, attempts = run.custom[DELETED_PROPERTY], await read_attempts(backend, run.id, revision)
    if isinstance(deleted_ms, int) and any(each.time_ms > deleted_ms for each in attempts if each.fence != NO_FENCE):
        return True
    # Its `md.resume` records no attempt, but it writes the fence while the run has the mark.
    (item, fence), _ = await backend.db.snapshot([backend.keys.object(run.id), backend.keys.fence(run.id)], revision)
    with suppress(StaleRevision):
        if item is not None and fence is not None and (then := await state_at(backend.db, item, fence.mod_revision)):
            return bool(decode_object(then).custom.get(DELETED_PROPERTY) == deleted_ms)
    return False


async def find_run(backend: Backend, ref: int | str) -> tuple[AnyObject | None, int]:
    """Return the run with an id or an external id, and the revision of the read. Raises `NotFound` for an id."""
    if isinstance(ref, int):
        revision = await backend.db.revision()
        return await backend.reader.get(ref, at=revision), revision
    (item,), revision = await backend.db.snapshot([backend.keys.external(ref)])
    return None if item is None else await backend.reader.get(int(item.value), at=revision), revision


class Target(NamedTuple):
    """The run that an attempt continues or joins."""

    run: AnyObject | None
    revision: int
    external_id: str = ""
    """Without a run: the external id under which to create it, if that differs from the header's."""
    warning: str = ""


async def find_target(backend: Backend, header: Header, *, joining: bool = False) -> Target:
    """Return the run that a header refers to. ``joining`` is for a rank that looks for the attempt of its rank 0."""
    if header.id or header.attempt is None or header.begin is None or not isinstance(header.ref, str):
        return Target(*await find_run(backend, header.ref))
    (own,), revision = await backend.db.snapshot([backend.keys.spool(header.key)])
    if own is not None and (run := (await backend.reader.objects_at([int(own.value)], revision))[0]):
        return Target(run, revision)
    return await _KeyLookup(backend, header, revision, joining=joining).find()


class _KeyLookup:
    """Finds the run with a caller's key, which belongs to an experiment under any of its names, and to a parent.

    A run that is now in another experiment, or is under another parent, may be the job's own or another job's. It is
    resumed with a warning, but never from step 0.
    """

    def __init__(self, backend: Backend, header: Header, revision: int, *, joining: bool) -> None:
        assert header.begin is not None
        assert header.attempt is not None
        self._backend, self._begin, self._attempt = backend, header.begin, header.attempt
        self._spool, self._revision, self._joining = header.key, revision, joining
        self._external_id, self._key = str(header.attempt.run), header.begin.tags.get(KEY_TAG)

    async def find(self) -> Target:
        backend, revision, key = self._backend, self._revision, self._key
        name = next(iter(self._begin.contexts), None)
        if key is None or not isinstance(name, str):
            return Target(*await find_run(backend, self._external_id))
        (experiment, former), family = await asyncio.gather(
            read_named_experiment(backend, name, revision), self._read_family(self._external_id)
        )
        runs = family + [run for each in former for run in await self._read_family(external_id_for(each, key))]
        if not runs:
            return Target(None, revision)
        contexts, parents, parent = await asyncio.gather(
            self._read_neighbours([run.id for run in runs], EdgeCode.CONTEXTS),
            self._read_neighbours([run.id for run in runs], EdgeCode.PARENT_RUN),
            find_parent(backend, self._begin, partial(backend.db.get_key, revision=revision)),
        )
        members = [run for run in runs if experiment in contexts[run.id]]
        departed = [run for run in family if experiment not in contexts[run.id]]
        spared = [run for run in departed if await self._spares(run, name, experiment, contexts[run.id])]
        runs = members + [run for run in departed if run not in spared]
        if self._begin.parent is not None:
            own = next((run for run in runs if parent in parents[run.id]), None)
        elif self._joining and len(runs) > 1:  # only rank 0 may have named a parent
            own = None
        else:
            own = next((run for run in runs if not parents[run.id]), None)
        run = own or await self._choose_other(parent or 0, [run for run in runs if run.id != parent], parents)
        if run is None:
            external_id = await self._choose_external_id(family, parent)
            return Target(None, revision, external_id, self._explain_new(name, spared, runs))
        warning = ""
        if run not in members:
            warning = (
                f"the key {key!r} resumes {run.label}, which is no longer in the experiment {name!r}. "
                "If this is another job, give it another key"
            )
        elif own is None:
            warning = (
                f"the key {key!r} resumes {run.label}, which was not started under this parent. "
                "Give the parent a key too, so that its children are told from those of other parents"
            )
        return Target(run, revision, warning=warning)

    async def _read_family(self, external_id: str) -> list[AnyObject]:
        """Return the runs that were created with one key and one name of an experiment, newest first."""
        backend, revision = self._backend, self._revision
        items = await backend.db.read_prefix(backend.keys.external(external_id[:FAMILY_DIGITS]), revision)
        runs = await backend.reader.objects_at({int(item.value) for item in items}, revision)
        return sorted(filter(None, runs), key=lambda run: -run.created)

    async def _read_neighbours(self, ids: Sequence[int], code: bytes) -> dict[int, list[int]]:
        keys = self._backend.keys
        edges = await self._backend.db.fetch_prefixes([keys.edges_of(each, code) for each in ids], self._revision)
        return {each: [trailing_id(item.key) for item in items] for each, items in zip(ids, edges, strict=True)}

    async def _has_attempt(self, run: AnyObject) -> bool:
        """Return True if a run has this very attempt, or for a rank, one of its launch."""
        launch = self._attempt.launch
        for stored in await read_attempts(self._backend, run.id, self._revision):
            same_restarts = launch.restarts and launch.restarts == stored.launch.restarts
            same_launch = launch.name == stored.launch.name or (same_restarts and not launch.unique)
            if stored.key == self._spool or (self._joining and same_launch):
                return True
        return False

    async def _spares(self, run: AnyObject, name: str, experiment: int, contexts: list[int]) -> bool:
        """Return True if a run that has left the experiment must not be truncated, as it may be another job's."""
        step = self._attempt.step
        if step is None or await self._has_attempt(run):
            return False
        if step == 0 or not experiment:
            return step == 0
        # The run was moved, or else its experiment was renamed and another one has the name now.
        return any([name in await read_former_names(self._backend, each, self._revision) for each in contexts])

    async def _choose_other(
        self, parent: int, runs: list[AnyObject], parents: dict[int, list[int]]
    ) -> AnyObject | None:
        """Return a run of another parent, or of none. A parent without a key is new in every attempt and rank."""
        backend, revision, step = self._backend, self._revision, self._attempt.step
        has_parent = self._begin.parent is not None
        if not runs or (not self._joining and (step == 0 or (has_parent and not parent))):
            return None
        ids = sorted({parent}.union(*parents.values()) - {0})
        if has_parent:
            keys = await backend.db.fetch_all([backend.keys.tag(each, KEY_TAG) for each in ids], revision)
            keyed = {each for each, item in zip(ids, keys, strict=True) if item is not None}
            runs = [run for run in runs if not parents[run.id] or keyed.isdisjoint([parent, *parents[run.id]])]
        for run in runs if self._joining else ():
            if await self._has_attempt(run):
                return run
        if step == 0 or not runs:
            return None
        if not parent:
            return runs[0]
        contexts = await self._read_neighbours(ids, EdgeCode.CONTEXTS)
        looks = {
            each.id: (each.name, contexts[each.id]) for each in await backend.reader.read_stored(ids, revision) if each
        }
        alike = (run for run in runs if all(looks[each] == looks.get(parent) for each in parents[run.id]))
        # Without a step, nothing says that the job has a checkpoint, so the parents must look alike.
        return next(alike, None if step is None else runs[0])

    async def _choose_external_id(self, family: list[AnyObject], parent: int | None) -> str:
        """Return an unused external id. Processes of one job choose the same one, so only one creates the run."""
        (stored,) = await self._backend.reader.read_stored([parent], self._revision) if parent else [None]
        scope = "" if stored is None else f"{stored.id} {stored.create_time_ms}"  # a restored store reuses ids
        external_id, taken = self._external_id, {run.external_id for run in family}
        while external_id in taken:
            external_id = external_id[:FAMILY_DIGITS] + external_id_for(external_id, scope)[FAMILY_DIGITS:]
        return external_id

    def _explain_new(self, name: str, spared: list[AnyObject], others: list[AnyObject]) -> str:
        """Return the warning for a new run, if the job may have expected another one."""
        step = self._attempt.step
        if spared:
            reason = f"is no longer in the experiment {name!r}"
        elif others and (step or (step is None and isinstance(others[0], Execution) and others[0].state != COMPLETE)):
            reason = "has another parent"
        else:
            return ""
        run = (spared or others)[0]
        return (
            f"the key {self._key!r} starts a new run, because {run.label} {reason}. "
            f"To continue that run instead, pass resume={run.id}"
        )


def describe_run(run: AnyObject, contexts: Sequence[int] = ()) -> Begin:
    """Return what is needed to create a stored run again."""
    fields: dict[str, Any] = {name: getattr(run, name) for name in ("type", "name", "external_id", "properties")}
    return Begin(**fields, contexts=[*contexts], time_ms=run.create_time_ms)


def bind_run(backend: Backend, header: Header, run: AnyObject, **changes: Any) -> Header:
    """Return a header that identifies a stored run."""
    return replace(
        header,
        id=run.id,
        created_ms=run.create_time_ms,
        store=backend.files.identity.id,
        origin=header.origin or backend.files.identity.original,
        begin=replace(header.begin or describe_run(run), external_id=run.external_id),
        **changes,
    )


def bind_header(backend: Backend, header: Header, run: AnyObject, stored: StoredAttempt) -> Header:
    """Return the header of a process that belongs to a stored attempt."""
    assert header.attempt is not None
    attempt = replace(header.attempt, owner=stored.key, first_step=stored.first_step)
    return bind_run(backend, header, run, turn=SUPERSEDED if stored.fence is None else stored.fence, attempt=attempt)


def restarts_since(launch: Launch, other: Launch) -> int:
    """Return how many restarts ``launch`` is ahead of ``other``: negative if behind, 0 if unrelated."""
    differences = (count - other.restarts.get(launcher, count) for launcher, count in launch.restarts.items())
    return next(filter(None, differences), 0)


def place_late_outputs(
    own: StoredAttempt, later: Sequence[StoredAttempt], outputs: Sequence[Artifact]
) -> tuple[int, list[Artifact]]:
    """Return the creation time for outputs that arrive after their attempt's successors, and the successors' outputs.

    That time sorts them after the outputs of earlier attempts and before those of later ones. Clients of earlier
    releases sort by time too, so their ``keep=`` spares the final checkpoint.
    """
    fences = [each.fence for each in later if each.fence is not None and each.fence != SUPERSEDED]
    superseded_at = min(fences, default=math.inf)
    earliest_ms, bounds_ms, newer = own.time_ms, [], []
    for output in (each for each in outputs if each.state != PURGED):  # a purge erases the attempt
        attempt_ms = late_attempt(output)
        if attempt_ms > own.time_ms if attempt_ms else output.created > superseded_at:
            newer.append(output)
            bounds_ms.append(output.create_time_ms - (0 if attempt_ms else 1))  # attempts order late ones of one time
        else:
            earliest_ms = max(earliest_ms, output.create_time_ms)
    return min([earliest_ms, *bounds_ms]), newer


async def record_resume(backend: Backend, identity: int, key: str, step: int | None, txn: TransactionBuilder) -> None:
    """Record a resume outside any launch as an attempt, so that an older spool does not take the run from it.

    No rank joins it. Its fencing token is not known yet, so the revision just before stands in for it.
    """
    stored = StoredAttempt(key=key, launch=Launch(name=key), time_ms=now_ms(), step=step, fence=txn.revision)
    txn.put(backend.keys.attempt(identity, key), encode(stored))


class AttemptStarter:
    """Starts the attempt of rank 0. It may be interrupted at any point, and be repeated by any process.

    Args:
        lease: the run's new lease; 0 if the caller acts for a process that is elsewhere or gone.
        progress: called after each response of the store.
    """

    def __init__(
        self, backend: Backend, header: Header, lease: int, progress: Callable[[], None] = lambda: None
    ) -> None:
        assert header.attempt is not None
        self._backend, self._header, self._attempt = backend, header, header.attempt
        self._lease, self._progress = lease, progress
        self._record = StoredAttempt(
            key=header.key, launch=self._attempt.launch, time_ms=self._attempt.time_ms, step=self._attempt.step
        )
        self.leased = False
        """This call has put the run under the lease."""

    async def start(self) -> Header:
        """Return the header with the run's id and the fencing token, which may be stale already.

        Raises:
            WrongState: the run is complete, and is not to be reopened.
            NotFound: there is no run with that id.
        """
        while True:
            # A header that has an id is being moved to a restored store, and names its run exactly.
            run, revision, external_id, warning = (
                Target(*await find_run(self._backend, self._attempt.run))
                if self._header.id
                else await find_target(self._backend, self._header)
            )
            self._progress()
            if run is None:
                try:
                    header = await self._create(external_id)
                except AlreadyExists:
                    continue  # names of runs may repeat, so another process has created it
                break
            with suppress(RunLost, NotFound):  # another attempt, or a deletion, came in between
                stored = await self._continue(run.id, await read_attempts(self._backend, run.id, revision))
                header = bind_header(self._backend, self._header, run, stored)
                break
        if warning:
            _logger.warning(warning)
        return header

    async def _create(self, external_id: str) -> Header:
        assert self._header.begin is not None
        stored = replace(self._record, fence=NO_FENCE, first_step=self._attempt.first_step or self._attempt.step or 0)
        begin = replace(self._header.begin, external_id=external_id or self._header.begin.external_id)
        run = await create_run(
            self._backend, begin, self._lease, lambda txn, identity: self._put(txn, identity, stored)
        )
        self.leased = True
        return bind_header(self._backend, self._header, run, stored)

    async def _continue(self, identity: int, attempts: list[StoredAttempt]) -> StoredAttempt:
        own = next((attempt for attempt in attempts if attempt.key == self._record.key), None)
        if own is not None:
            interrupted = own.fence is None and own is attempts[-1]
            return await self._resume(identity, attempts, own) if interrupted else own
        if attempts and self._precedes(attempts[-1]):
            return await self._record_superseded(identity, attempts)
        time_ms = max(self._record.time_ms, attempts[-1].time_ms + 1 if attempts else 0)
        return await self._resume(identity, attempts, replace(self._record, time_ms=time_ms))

    def _precedes(self, other: StoredAttempt) -> bool:
        if restarts := restarts_since(self._record.launch, other.launch):
            return restarts < 0
        delayed = not self._lease or now_ms() - self._record.time_ms > PROMPT_MS
        return delayed and self._record.time_ms < other.time_ms

    async def _resume(self, identity: int, attempts: list[StoredAttempt], stored: StoredAttempt) -> StoredAttempt:
        backend, step = self._backend, stored.step
        with backend.merger.reporting_progress(self._progress):
            resumed = await resume_run(
                backend,
                identity,
                self._lease,
                step,
                reopen=self._attempt.reopen,
                extend=lambda txn: self._append(txn, identity, attempts, stored),
                progress=self._progress,
            )
        self._progress()
        await staging.roll_back(backend.db, identity)
        if (first_step := self._attempt.first_step) is None:  # an attempt that a restore has lost keeps its own
            first_step = await next_step(backend, identity) if step is None else step
        started = replace(stored, fence=resumed.turn, first_step=first_step)

        async def publish(txn: TransactionBuilder) -> None:
            self._progress()
            await require_fence(backend, txn, identity, resumed.turn)
            await txn.require_object(backend.keys, identity)
            self._put(txn, identity, started)

        await backend.db.transact("start attempt", publish)
        self.leased = True
        return started

    async def _record_superseded(self, identity: int, attempts: list[StoredAttempt]) -> StoredAttempt:
        time_ms = min(self._record.time_ms, attempts[-1].time_ms - 1)
        first_step = self._attempt.first_step or self._record.step
        if first_step is None and time_ms < attempts[0].time_ms and attempts[0].step is not None:
            first_step = 0
        stored = replace(self._record, time_ms=time_ms, fence=SUPERSEDED, first_step=first_step)
        await self._backend.db.transact(
            "record attempt", lambda txn: self._append(txn, identity, attempts, stored), reading=True
        )
        return stored

    async def _append(
        self, txn: TransactionBuilder, identity: int, attempts: list[StoredAttempt], stored: StoredAttempt
    ) -> None:
        """Write the record, on condition that the run's attempts are those that were read. Raises `RunLost`."""
        await txn.require_object(self._backend.keys, identity)
        items = await txn.get_prefix(self._backend.keys.attempt(identity, ""))
        self._progress()
        if [_attempts.decode(item.value) for item in items] != sorted(attempts, key=lambda attempt: attempt.key):
            raise RunLost(f"execution {identity} has a new attempt")
        self._put(txn, identity, stored)

    def _put(self, txn: TransactionBuilder, identity: int, stored: StoredAttempt) -> None:
        txn.put(self._backend.keys.attempt(identity, stored.key), encode(stored))
        if isinstance(self._attempt.run, str):
            record_spool(self._backend, stored.key, txn, identity)
