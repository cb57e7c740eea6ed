"""Attempts of a run: rank 0 of each launch of a job creates or resumes the run, exactly once.

The transaction that creates or resumes the run also records the attempt, under the random key of its spool. A retry, or
another upload of that spool, finds the record and truncates nothing again. The record gets its fencing token once the
truncation is complete, and only then do other ranks join it (`ranks`).

An attempt that reaches the store after its successor is recorded as superseded, and never takes the run back.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from replica.client import Put
from synod.metadata.backend import Backend
from synod.metadata.metrics.guard import write_fenced
from synod.metadata.model import (
    COMPLETE,
    DEFAULT_EXPERIMENT,
    FAILED,
    PURGED,
    RUNNING,
    AnyObject,
    Artifact,
    Execution,
    late_attempt,
)
from synod.metadata.model.errors import AlreadyExists, NotFound, RunLost
from synod.metadata.objects import staging
from synod.metadata.objects.params import read_params
from synod.metadata.runs.attempts.creation import create_run, record_spool
from synod.metadata.runs.attempts.cut_off import measure_gap
from synod.metadata.runs.attempts.forks import relink_forks
from synod.metadata.runs.attempts.history import encode_params
from synod.metadata.runs.attempts.key_lookup import Target, external_id_for, find_run, find_target
from synod.metadata.runs.attempts.liveness import LeaseWatch
from synod.metadata.runs.attempts.offline_branches import MAY_HAVE_GONE_ON, describe_branch, may_be_branch
from synod.metadata.runs.attempts.order import AttemptUnknown, find_position, place
from synod.metadata.runs.attempts.records import (
    NO_FENCE,
    SUPERSEDED,
    Outcome,
    StoredAttempt,
    decode_attempt,
    in_order,
    last_owner,
    read_attempts,
    with_creator,
)
from synod.metadata.runs.attempts.resume import GUEST_ADVICE, ResumedRun, next_step, resume_run
from synod.metadata.runs.lifecycle.experiments import confirm_default
from synod.metadata.runs.lifecycle.records import KEY_TAG, Attempt, Begin, Fork, Header
from synod.metadata.runs.lifecycle.states import read_run, require_fence
from synod.metadata.storage.codec import encode
from synod.metadata.storage.transaction import TransactionBuilder

UNFINISHED: Final = "the run was resumed before this attempt had ended"

_logger: Final = logging.getLogger("synod.tracking")


class Predecessor(NamedTuple):
    """The attempt from which another has taken the run."""

    number: int
    name: str | None
    params: dict[str, Any]
    key: str


class ImportedAttempt(RunLost):
    """The store has a spool's attempt from another store, without the cursors that say how much of it."""

    @classmethod
    def of(cls, run: int) -> ImportedAttempt:
        return cls(f"the store has run {run} from an import or a restore, so nothing was uploaded again")


def replaces_training(step: int | None, name: str | None, earlier_name: str | None, *, has_params: bool) -> bool:
    """Return True if an attempt replaces the run's name and parameters, instead of adding to the parameters."""
    return step == 0 and has_params and name not in {None, earlier_name}


def outcome_of(run: Execution) -> Outcome:
    """Return the outcome of a run's last attempt, as a resume finds it."""
    return Outcome(run.name, FAILED, UNFINISHED) if run.state == RUNNING else Outcome(run.name, run.state, run.error)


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


def note_predecessor(attempt: Attempt, stored: StoredAttempt, attempts: Sequence[StoredAttempt]) -> Attempt:
    """Return an attempt that knows the one before it, and so finds its place again in a store that was restored."""
    previous = [each.key for each in attempts if each.order < stored.order][-1:]
    return replace(attempt, predecessors=dict.fromkeys(previous, False) | attempt.predecessors)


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


class AttemptStarter:
    """Starts the attempt of rank 0. It may be interrupted at any point, and be repeated by any process.

    Args:
        lease: the run's new lease; 0 if the caller acts for a process that is elsewhere or gone.
        progress: called after each response of the store.
        connected: the process has had the store since its start, so no clock decides about its place.
        grant: replaces ``lease``, which may expire during a wait for another process.
        stated: the number that the user has given the attempt, or 0.
    """

    def __init__(
        self,
        backend: Backend,
        header: Header,
        lease: int,
        progress: Callable[[], None] = lambda: None,
        *,
        connected: bool = False,
        grant: Callable[[], Awaitable[int]] | None = None,
        stated: int = 0,
    ) -> None:
        assert header.attempt is not None
        self._backend, self._header, self._attempt = backend, header, header.attempt
        self._lease, self._progress, self._connected = lease, progress, connected
        self._is_replay = not (lease or header.id)
        self._name = None if header.begin is None else header.begin.name
        self._record = StoredAttempt(
            key=header.key,
            launch=self._attempt.launch,
            time_ms=self._attempt.time_ms,
            step=self._attempt.step,
            floating=self._is_replay and self._attempt.step is None,
            replayed=self._is_replay,
            clock=self._attempt.clock,
            predecessors=self._attempt.predecessors,
        )
        self._grant, self._stated = grant, stated
        self._fallback: Fork | None = None
        """The fork to start if the run cannot be resumed."""
        if header.begin is not None and header.begin.fork is not None and header.begin.fork.fallback_key:
            self._fallback = header.begin.fork
            self._header = replace(header, begin=replace(header.begin, fork=None))
        self._watch = LeaseWatch(backend, self._fallback.wait_s if self._fallback else 0.0, progress)
        self.leased = False
        """This call has put the run under the lease."""
        self.predecessor: Predecessor | None = None
        """Set if this call has resumed the run."""

    async def start(self) -> Header:
        """Return the header with the run's id and the fencing token, which may be stale already.

        Raises:
            WrongState: the run is complete, and is not to be reopened.
            NotFound: there is no run with that id.
            AttemptUnknown: nothing says where among the run's attempts this one belongs.
        """
        fallback, requested = self._fallback, self._attempt.run
        while True:
            # A header that has an id is being moved to a restored store, and names its run exactly.
            run, revision, external_id, warning, _ = (
                Target(*await find_run(self._backend, self._attempt.run))
                if self._header.id
                else await find_target(self._backend, self._header, replay=self._is_replay)
            )
            self._progress()
            if run is None:
                if self._fallback is not None and self._is_replay and may_be_branch(self._fallback):
                    self._redirect(self._fallback)  # as an attempt, it would hide the steps of a run that comes later
                    continue
                try:
                    header = await self._create(external_id)
                except AlreadyExists:
                    continue  # names of runs may repeat, so another process has created it
                break
            attempts = await read_attempts(self._backend, run.id, revision)
            if self._is_replay and any(each.imported and each.key == self._record.key for each in attempts):
                raise ImportedAttempt.of(run.id)
            with suppress(RunLost, NotFound):  # another attempt, or a deletion, came in between
                if self._fallback is not None and await self._fork_instead(self._fallback, run, attempts):
                    continue
                stored = await self._continue(run.id, attempts)
                header = bind_header(self._backend, self._header, run, stored)
                header = replace(header, attempt=header.attempt and note_predecessor(header.attempt, stored, attempts))
                break
        if fallback is not None and self._fallback is None and not self._connected:
            await relink_forks(self._backend, {str(requested), str(fallback.source)}, header.key, header.id)
        if warning:
            _logger.warning(warning)
        return header

    async def _fork_instead(self, fork: Fork, run: AnyObject, attempts: list[StoredAttempt]) -> bool:
        """Redirect the attempt to a fork and return True, if it would take over a live run or reopen a complete one."""
        existing, _ = await find_run(self._backend, self._external_id_of(fork))
        if existing is None:  # or else it is from an interrupted call, or an earlier attempt
            obstacle = await self._find_obstacle(fork, run.id, attempts)
            if not obstacle:
                return False
            _logger.warning("the checkpoint's run %s %s", run.label, obstacle)
        self._redirect(fork)
        return True

    def _external_id_of(self, fork: Fork) -> str:
        assert self._header.begin is not None
        return external_id_for(str(self._header.begin.contexts[0]), fork.fallback_key)

    def _redirect(self, fork: Fork) -> None:
        """Make this an attempt of the fork."""
        begin, external_id = self._header.begin, self._external_id_of(fork)
        assert begin is not None
        tags = begin.tags | {KEY_TAG: fork.fallback_key}
        begin = replace(begin, external_id=external_id, tags=tags, fork=replace(fork, fallback_key=""))
        self._attempt, self._fallback = replace(self._attempt, run=external_id), None
        self._header = replace(self._header, begin=begin, attempt=self._attempt)

    async def _find_obstacle(self, fork: Fork, identity: int, attempts: list[StoredAttempt]) -> str:
        """Return why the run must not be resumed, as the end of a warning; empty if it may be.

        A job that knows its run only from a checkpoint must not take it from a live training, nor reopen it once it is
        complete. A spool that comes late is measured against the attempt before its own place, not against the run's
        state now.
        """
        if any(attempt.key == self._record.key for attempt in attempts):
            return ""
        try:
            position = self._find_position(identity, attempts)
        except AttemptUnknown:
            if may_be_branch(fork) and not self._stated:
                return MAY_HAVE_GONE_ON
            raise
        obstacle = (
            await self._find_state_obstacle(fork, identity, attempts, position) if position or not attempts else ""
        )
        if not obstacle and not self._connected and may_be_branch(fork):
            return await describe_branch(self._backend, fork, identity, self._record, attempts, position=position)
        return obstacle

    def _find_position(self, identity: int, attempts: list[StoredAttempt]) -> int:
        return find_position(identity, self._record, attempts, connected=self._connected, stated=self._stated)

    async def _find_state_obstacle(
        self, fork: Fork, identity: int, attempts: list[StoredAttempt], position: int
    ) -> str:
        """Like `_find_obstacle`, for a run that is live, or was complete before the attempt's place."""
        if position < len(attempts):
            outcome = attempts[position - 1].outcome
            is_complete = outcome is not None and outcome.state == COMPLETE
        else:
            is_live = await self._watch.stays_live(identity)
            if self._watch.has_waited and self._grant is not None:
                self._lease = await self._grant()
            if is_live:
                return "is still running, so a fork of it starts. To fork without the wait, pass fork=True"
            run = await self._backend.reader.get(identity)
            is_complete = isinstance(run, Execution) and run.state == COMPLETE
        may_reopen = fork.reopen
        if position and attempts[position - 1].replayed and attempts[position - 1].key != fork.spool:
            may_reopen = self._attempt.reopen  # an evaluation follows its own job's training
        if is_complete and not may_reopen:
            return "is complete, so a fork of it starts. To continue it, pass reopen=True"
        return ""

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
        """Give the attempt its place in an existing run, and return its record.

        An attempt that has a record is a repeated call, and resumes the run only if that was left unfinished. A new one
        that sorts last resumes the run. One that sorts before another has come late, and is only recorded, as pending.
        """
        own = next((attempt for attempt in attempts if attempt.key == self._record.key), None)
        if own is not None:
            is_unstarted = (own.fence is None or own.imported) and own is attempts[-1]
            return (await self.resume(identity, attempts))[1] if is_unstarted else own
        position = self._find_position(identity, attempts)
        if position == len(attempts):
            return (await self.resume(identity, attempts))[1]
        first_step = self._attempt.step if self._attempt.first_step is None else self._attempt.first_step
        late = replace(
            place(self._record, attempts, position),
            fence=SUPERSEDED,
            first_step=first_step,
            outcome=Outcome(self._name, FAILED, UNFINISHED),
            hides=True,
            floating=first_step is None,
            pending=True,
        )

        async def record(txn: TransactionBuilder) -> None:
            await self._require_attempts(txn, identity, attempts)
            await self._confirm_default(txn, identity)
            self._put(txn, identity, late)

        await self._backend.db.transact("record attempt", record, reading=True)
        return late

    async def resume(
        self, identity: int, expected: list[StoredAttempt] | None = None
    ) -> tuple[ResumedRun, StoredAttempt]:
        """Become the run's last attempt. Raises `WrongState`, and `RunLost` unless it has the ``expected`` ones."""
        backend, step = self._backend, self._record.step
        own, earlier = self._record, list[StoredAttempt]()
        last_steps: dict[str, int] = {}

        async def record(txn: TransactionBuilder, run: Execution) -> None:
            nonlocal own, earlier
            attempts = await self._require_attempts(txn, identity, expected)
            created_ms = min(run.create_time_ms, self._record.time_ms - 1)
            earlier = with_creator([each for each in attempts if each.key != own.key], created_ms)
            if earlier[-1].outcome is None:
                ended = replace(earlier[-1], outcome=outcome_of(run))
                if ended.fence is None and ended.step is None:  # it lost the store before it learned its first step
                    ended = replace(ended, floating=True)
                txn.put(backend.keys.attempt(identity, ended.key), encode(ended))
            if run.state == COMPLETE and not self._attempt.reopen:
                txn.warnings.append(f"{run.label} was complete, and gets one more attempt from a spool with its key")
            is_by_id = isinstance(self._attempt.run, int) and not (self._is_replay or self._header.id)
            overlaps = (is_by_id or not own.launch.unique) and await self._displaces_process(txn, run)
            if is_by_id and overlaps:  # with a key, that is an ordinary requeue
                txn.warnings.append(
                    f"resume= takes {run.label} from a process that is running, or was killed seconds ago, and which "
                    f"can log no more. {GUEST_ADVICE.format(run=run.id)}"
                )
            own = replace(place(self._record, earlier, len(earlier)), hides=True, overlaps=overlaps)
            await self._confirm_default(txn, identity)
            self._put(txn, identity, own)

        # A spool has trained already, and would be accepted if it had been synced before the attempt that completed.
        reopen = self._attempt.reopen or (self._is_replay and not self._attempt.launch.rank)
        with backend.merger.reporting_progress(self._progress):
            resumed = await resume_run(
                backend,
                identity,
                self._lease,
                step,
                reopen=reopen,
                extend=record,
                progress=self._progress,
                last_steps=last_steps,
            )
        self._progress()
        await staging.roll_back(backend.db, identity)
        first_step, params = await asyncio.gather(
            self._find_first_step(identity), read_params(backend.db, [identity], resumed.turn)
        )
        gap = measure_gap(step, last_steps.values()) if step else None
        started, previous = replace(own, fence=resumed.turn, first_step=first_step, gap=gap), last_owner(earlier)
        await self._publish(resumed, started, encode_params(previous.id, params[identity]))
        self.predecessor = Predecessor(
            earlier.index(previous) + 1, resumed.execution.name, params[identity], earlier[-1].key
        )
        self.leased = True
        return resumed, started

    async def _confirm_default(self, txn: TransactionBuilder, identity: int) -> None:
        begin = self._header.begin
        # A spool of release 0.10.0 lacks `names_default`. But a child that inherits no experiment has named its own.
        names_own = begin is not None and begin.parent is not None and not begin.inherits_experiments
        if self._attempt.names_default or (begin and names_own and begin.contexts == [DEFAULT_EXPERIMENT]):
            await confirm_default(self._backend, txn, identity)

    async def _displaces_process(self, txn: TransactionBuilder, run: Execution) -> bool:
        """Return True if the run is under another lease."""
        if run.state != RUNNING:
            return False
        marker = await txn.peek(self._backend.keys.run_markers(run.id)[1])
        return marker is not None and marker.lease not in {0, self._lease}

    async def _find_first_step(self, identity: int) -> int:
        for step in (self._attempt.first_step, self._attempt.step):  # an attempt that a restore has lost has the first
            if step is not None:
                return step
        return await next_step(self._backend, identity)

    async def _publish(self, resumed: ResumedRun, started: StoredAttempt, earlier_params: dict[bytes, bytes]) -> None:
        """Keep the parameters of the previous attempt, and record that this one may log."""
        backend, run = self._backend, resumed.execution
        puts = [Put(backend.keys.archive(run.id, key), value) for key, value in earlier_params.items()]
        for put in puts[2:]:  # two batches fit the last transaction
            await write_fenced(backend.db, run.id, [put], resumed.turn)
            self._progress()
        replaces = replaces_training(started.step, self._name, run.name, has_params=self._attempt.has_params)

        async def build(txn: TransactionBuilder) -> None:
            self._progress()
            await require_fence(backend, txn, run.id, resumed.turn)
            await txn.require_object(backend.keys, run.id)
            txn.extend(puts[:2])
            if replaces:
                before = await read_run(backend, txn, run.id)
                await backend.writer.replace(txn, before, replace(before, name=self._name))
                txn.delete_prefix(backend.keys.params_of(run.id))
            self._put(txn, run.id, started)

        await backend.db.transact("start attempt", build, reading=replaces)

    async def _require_attempts(
        self, txn: TransactionBuilder, identity: int, expected: list[StoredAttempt] | None
    ) -> list[StoredAttempt]:
        """Return the run's attempts, and require that they are unchanged at commit. Raises `RunLost`."""
        await txn.require_object(self._backend.keys, identity)
        items = await txn.get_prefix(self._backend.keys.attempt(identity, ""))
        self._progress()
        attempts = in_order(decode_attempt(item.value) for item in items)
        if expected is not None and attempts != expected:
            raise RunLost(f"execution {identity} has a new attempt")
        return attempts

    def _put(self, txn: TransactionBuilder, identity: int, stored: StoredAttempt) -> None:
        txn.put(self._backend.keys.attempt(identity, stored.key), encode(stored))
        if isinstance(self._attempt.run, str):
            record_spool(self._backend, stored.key, txn, identity)
