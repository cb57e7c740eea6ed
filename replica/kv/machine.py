"""The replicated key-value state machine for protocols with a total order: applies decided commands and serves reads.

Commands arrive in position order, without gaps. Positions up to ``applied`` were applied before a restart and are
skipped. Applying is deterministic: the state and every result depend only on the command sequence, not on how it is
split into calls, when `commit` is called, or how often the process restarts.

Each operation in a batch is evaluated separately, and takes its own revision if it changes something. A session's
batches are executed exactly once: retries get the recorded results, and sequence numbers beyond the window are
rejected. Batches without a session (session 0) are executed every time they are decided.

`apply` returns an `Outcome` per command. Only the replica that serves the client needs it encoded, so that is left to
`Outcome.encoded`.

A crash loses everything since the last `commit`, atomically, and the caller applies it again from the log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Final, Protocol, cast

import msgspec

from .auth.changes import apply_auth
from .auth.command import unwrap_authorized
from .auth.records import Rights
from .auth.rights import has_full_access
from .auth.state import ANONYMOUS, AuthState
from .batches import MalformedOperation, Payload, unpack
from .evaluation import ITEM_BYTES, Evaluation
from .execution import CROWDED, MALFORMED, SESSION_UNKNOWN, Execution
from .features import BASE_LEVEL, read_feature_level, write_feature_level
from .history import History
from .history_origin import read_origin, write_origin
from .importer import Importer
from .leases import Leases
from .meta import read_meta, write_meta
from .operations import (
    LEASES_MAX,
    RESULT_BYTES_MAX,
    AnyResult,
    AuthDescription,
    AuthOperationBase,
    Failed,
    Failure,
    Get,
    Got,
    LeaseOperationBase,
    QuotaOperationBase,
    ReadOperation,
    ReasonCode,
)
from .outcomes import Outcome
from .plain_puts import PlainPuts, plain_puts_in
from .quota_operations import read_quotas
from .sessions import RAISED_LIMITS, SESSIONS_MAX, Session, SessionLimits, Sessions
from .steps import COST_BYTES, WAIT, Steps, finish
from .store import Reader, Store

GC_WRITES_PER_COMMIT: Final = 8192
"""The approximate number of writes that one commit garbage-collects."""

DIGEST_BYTES: Final = 16

DIGEST_KEYS_PER_PAUSE: Final = 64
"""Keys between two calls of a digest's ``between`` callback."""


_GETS_PER_COST: Final = 4


class AppliedCommand(Protocol):
    """The part of `replica.consensus.interface.Command` that the state machines use."""

    @property
    def payload(self) -> bytes: ...

    @property
    def session(self) -> int: ...

    @property
    def sequence(self) -> int: ...

    @property
    def count(self) -> int: ...


class Digest(msgspec.Struct, frozen=True, array_like=True):
    """A hash of the state, equal on all replicas at the same position."""

    applied: int
    revision: int
    keys: int
    digest: str
    """Hexadecimal. Covers live keys, sessions, leases, access control, quotas and the compacted revision."""


_encode = msgspec.msgpack.Encoder().encode


class StateMachine:
    """The state of one replica. Not thread-safe.

    The limits must be the same on all replicas. From feature level 4 on, sessions have the ``raised_limits``.
    """

    def __init__(
        self,
        store: Store,
        *,
        sessions_max: int = SESSIONS_MAX,
        raised_limits: SessionLimits = RAISED_LIMITS,
        leases_max: int = LEASES_MAX,
    ) -> None:
        """Load the state from the store. Raises `CorruptState`."""
        self.store = store
        self.leases = Leases(store, leases_max=leases_max)
        self.history = History(store, self.leases)
        self.importer = Importer(self.history)
        self.sessions = Sessions(store, sessions_max=sessions_max, raised_limits=raised_limits)
        self.applied = 0
        self.applying = False
        """`apply_steps` has paused inside a position: the state may be read, and must not be committed."""
        self._load()

    def reload(self) -> None:
        """Reload the state after a snapshot has replaced the store's contents. Raises `CorruptState`."""
        self.sessions.reload()
        self.leases.reload()
        self._load()

    def _load(self) -> None:
        meta = read_meta(self.store)
        self.applied = meta.applied
        self.importer.load(self.store)
        self.auth = AuthState(self.store)
        self._stored_origin = read_origin(self.store)
        self.history.feature_level = self._stored_feature_level = read_feature_level(self.store)
        self.history.reset(meta.revision, meta.compacted, meta.gc_floor, self._stored_origin)
        self.history.quotas.load(self.store)

    @property
    def revision(self) -> int:
        """The revision of the last change; 0 before the first."""
        return self.history.revision

    @property
    def feature_level(self) -> int:
        """The replicated feature level (`replica.kv.features`)."""
        return self.history.feature_level

    @property
    def compacted(self) -> int:
        """The oldest readable revision; 0 before the first compaction."""
        return self.history.compacted

    # ------------------------------------------------------------------------------------------------------ applying

    def apply(self, position: int, commands: Sequence[AppliedCommand]) -> list[Outcome]:
        """Apply the commands decided at ``position``. Return an outcome for each, or none if it was already applied.

        Raises `ValueError` if the position leaves a gap.
        """
        outcomes: list[Outcome] = []
        finish(self.apply_steps(position, commands, outcomes))
        return outcomes

    def apply_steps(self, position: int, commands: Sequence[AppliedCommand], outcomes: list[Outcome]) -> Steps[None]:
        """Run `apply` in steps, appending to ``outcomes``. The steps must end before the next position begins."""
        if position <= self.applied:
            return
        if position != self.applied + 1:
            raise ValueError(f"position {position} cannot follow {self.applied}: what lies between is missing")
        assert not self.applying
        self.applying = True
        history = self.history
        meter = history.meter
        if commands and not history.index.ready:
            yield from history.index.build()
        for command in commands:
            if meter.step_due:
                yield meter.take()
            meter.bytes += len(command.payload)
            if history.pace(len(command.payload)):
                yield from history.backpressure()
            outcome, rest = self._command(command)
            if rest is not None:
                yield from rest
            outcomes.append(outcome)
        self.applied, self.applying = position, False

    @property
    def deferred_done(self) -> bool:
        """Whether `run_deferred` has nothing to do."""
        return self.history.deferred_done

    def run_deferred(self) -> None:
        """Do one step of the work that `apply` deferred because no result depends on it.

        Call it after sending the replies, ideally until `deferred_done`. Anything that needs the work earlier does it
        itself.
        """
        self.history.run_deferred()

    def advance(self, position: int) -> None:
        """Apply a position that has no commands, such as an epoch's seal."""
        self.apply(position, ())

    def commit(self) -> None:
        """Collect some garbage, and `checkpoint`."""
        self.history.collect_garbage(GC_WRITES_PER_COMMIT)
        self.checkpoint()

    def checkpoint_steps(self) -> Steps[None]:
        """Do most of the work of the next `checkpoint` in advance. Commands may be applied in between."""
        yield from self.sessions.save_steps()
        yield from self.history.flush_steps()

    def checkpoint(self) -> None:
        """Atomically commit everything applied so far, so that it survives the process."""
        self.prepare()
        self.store.commit()

    @property
    def gc_pending(self) -> bool:
        """Whether compaction has left garbage that is not collected yet."""
        return self.history.garbage.collected < self.history.compacted

    def prepare(self) -> None:
        """Bring the store's open transaction up to ``applied``, without ending it."""
        assert not self.applying, "a checkpoint must fall between two positions"
        history = self.history
        history.flush()
        history.index.save(history.revision)
        self.sessions.save()
        self.leases.save()
        self.importer.save(self.store)
        history.quotas.save(self.store)
        write_meta(self.store, self.applied, history.revision, history.compacted, history.garbage.collected)
        if history.origin is not None and history.origin is not self._stored_origin:
            write_origin(self.store, history.origin)
            self._stored_origin = history.origin
        if history.feature_level != self._stored_feature_level:
            write_feature_level(self.store, history.feature_level)
            self._stored_feature_level = history.feature_level

    def _command(self, command: AppliedCommand) -> tuple[Outcome, Steps[None] | None]:
        """Begin a command. Its outcome is complete when the steps that are returned with it, if any, have run."""
        history = self.history
        try:
            payload = plain_puts_in(command.payload) or unpack(command.payload)
        except MalformedOperation:
            return self._fail_all(command, Failure.INVALID, MALFORMED), None
        count = command.count
        if len(payload.keys if isinstance(payload, PlainPuts) else payload.operations) != count:
            return self._fail_all(command, Failure.INVALID, MALFORMED), None
        session = None
        fresh = True
        rights = self.auth.resolve(payload.principal) if payload.principal or self.auth.enabled else None
        if command.session:
            session = self.sessions.use(command.session)
            if session is None:
                return self._fail_all(command, Failure.SESSION_UNKNOWN, SESSION_UNKNOWN), None
            if rights is not None and (refused := self._check_owner(command, payload.principal, rights)) is not None:
                return refused, None
            kept_bytes = session.kept_bytes
            session.acknowledge(payload.acknowledged)
            if kept_bytes:
                self.sessions.recount(command.session)
            fresh = session.is_fresh(command.sequence, count)
        outcome = Outcome(session=command.session, sequence=command.sequence, count=count)
        first = history.revision + 1
        if rights is None:
            authorized = True
        elif isinstance(payload, PlainPuts):
            authorized = type(rights) is Rights and rights.writable.contains_all(payload.keys)
        elif fresh and not self.importer.open and (unwrapped := unwrap_authorized(self.auth, payload)) is not None:
            payload, authorized = unwrapped, True
        else:
            authorized = has_full_access(rights, payload.operations)
        if not (fresh and authorized) or self.importer.open:
            again = unpack(command.payload) if isinstance(payload, PlainPuts) else payload
            execution = self._execution(outcome, session, again)
            return outcome, execution.execute(0, count) if fresh else execution.execute_retry()
        if history.quotas.records:
            payload = self._prepare_for_quotas(payload, command.payload)
        if isinstance(payload, PlainPuts):
            history.enqueue_puts(payload)
        elif payload.system:
            return outcome, self._execution(outcome, session, payload).execute(0, count)
        elif (done := history.put_plain(payload.operations, 0)) < count:
            execution = self._execution(outcome, session, payload, authorized=rights is not None)
            return outcome, execution.execute(0, count, puts=range(first, first + done))
        # The common case: a new batch of only plain puts.
        outcome.first_revision = first
        if session is not None:
            session.record_puts(command.sequence, count, first)
        return outcome, None

    def _prepare_for_quotas(self, payload: Payload | PlainPuts, encoded: bytes) -> Payload | PlainPuts:
        """Return plain puts that may not all fit as a general payload, whose puts are checked one by one."""
        if isinstance(payload, PlainPuts) and not self.history.quotas.has_headroom(payload.keys, len(encoded)):
            return unpack(encoded)
        return payload

    def _check_owner(self, command: AppliedCommand, principal: bytes, rights: Rights | str) -> Outcome | None:
        """Fail a command that may not use its session, without reading or recording any result."""
        owner = self.auth.session_owner(principal) if isinstance(rights, str) else rights.subject
        if not owner:
            detail = ReasonCode.ANONYMOUS if rights is ANONYMOUS else 0
            outcome = self._fail_all(command, Failure.UNAUTHENTICATED, str(rights), detail)
            outcome.audited = list(
                zip([principal], unpack(command.payload).operations, outcome.results(), strict=False)
            )
            return outcome
        if self.sessions.owners.setdefault(command.session, owner) != owner:
            return self._fail_all(command, Failure.SESSION_UNKNOWN, SESSION_UNKNOWN)
        return None

    def _execution(
        self, outcome: Outcome, session: Session | None, payload: Payload, *, authorized: bool = False
    ) -> Execution:
        return Execution(
            self.history,
            self.sessions,
            outcome,
            session,
            payload,
            importer=self.importer,
            auth=self.auth,
            authorized=authorized,
        )

    def _fail_all(self, command: AppliedCommand, code: str, message: str, detail: int = 0) -> Outcome:
        answers: list[AnyResult] = [Failed(self.history.revision, code, message, detail)] * command.count
        return Outcome(session=command.session, sequence=command.sequence, count=command.count, answers=answers)

    # ------------------------------------------------------------------------------------------------------- reading

    def query(self, operations: Sequence[ReadOperation]) -> list[AnyResult]:
        """Answer reads from the applied state.

        The results share one size limit: once they reach `RESULT_BYTES_MAX`, the remaining reads fail as ``crowded``.
        The first is always answered.
        """
        return finish(self.query_steps(operations))

    def query_steps(self, operations: Sequence[ReadOperation]) -> Steps[list[AnyResult]]:
        """Run `query` in steps. Commands may be applied in between; each read sees the state at its own start."""
        results: list[AnyResult] = []
        budget = RESULT_BYTES_MAX
        history = self.history
        meter = history.meter
        history.index_queued_puts()
        for operation in operations:
            if results and meter.step_due:
                yield meter.take()
            if budget <= 0:
                results.append(Failed(history.revision, Failure.CROWDED, CROWDED))
                continue
            if self.importer.open and (refusal := self.importer.refusal(operation)):
                results.append(refusal)
                continue
            if type(operation) is Get and operation.revision == 0:
                # Fast path for the most common read.
                item = history.latest(operation.key)
                results.append(Got(history.revision, item))
                if item is not None:
                    budget -= len(item.key) + len(item.value) + ITEM_BYTES
                continue
            if isinstance(operation, AuthOperationBase):
                results.append(apply_auth(self.auth, operation, history.revision))
                budget -= RESULT_BYTES_MAX if isinstance(operation, AuthDescription) else 0
                continue
            if isinstance(operation, QuotaOperationBase):
                results.append((yield from read_quotas(history, operation)))
                budget -= RESULT_BYTES_MAX
                continue
            while history.writing and isinstance(operation, LeaseOperationBase):
                yield WAIT
            evaluation = Evaluation(history, system=False)
            results.append((yield from evaluation.run(operation)))
            budget -= evaluation.spent
        yield meter.take() + len(results) // _GETS_PER_COST + (RESULT_BYTES_MAX - budget) // COST_BYTES
        return results

    def digest(self, *, between: Callable[[], None] | None = None) -> Digest:
        """Return the digest of the applied state, by scanning all live keys.

        ``between`` is called every `DIGEST_KEYS_PER_PAUSE` keys, and may raise to abort.
        """
        history = self.history
        total = 0
        keys = 0
        for item in history.stored_items():
            keys += 1
            total += hash_term(_encode(item))
            if between is not None and keys % DIGEST_KEYS_PER_PAUSE == 0:
                between()
        total += hash_term(self.sessions.canonical())
        if history.compacted:
            total += hash_term(b"compacted" + _encode(history.compacted))
        if history.feature_level > BASE_LEVEL:
            total += hash_term(b"feature level" + _encode(history.feature_level))
        if imported := self.importer.canonical():
            total += hash_term(b"import" + imported)
        if self.auth.changes:
            total += hash_term(self.auth.canonical())
        if quotas := history.quotas.canonical():
            total += hash_term(b"quotas" + quotas)
        if self.leases.used:
            total += hash_term(self.leases.canonical())
        return Digest(self.applied, history.revision, keys, digest_hex(total))


def hash_term(data: bytes) -> int:
    """Return one term of a digest. A digest is the sum of its terms, so their order does not matter."""
    return int.from_bytes(blake2b(data, digest_size=DIGEST_BYTES).digest(), "big")


def digest_hex(total: int) -> str:
    """Format a sum of `hash_term` values."""
    return (total % (1 << (8 * DIGEST_BYTES))).to_bytes(DIGEST_BYTES, "big").hex()


def digest_of(reader: Reader, *, between: Callable[[], None] | None = None) -> Digest:
    """Return `StateMachine.digest` of the committed state in ``reader``. Raises `CorruptState`."""
    # Neither loading nor the digest writes, so a reader is enough.
    return StateMachine(cast("Store", reader)).digest(between=between)
