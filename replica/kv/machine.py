"""The replicated state machine: decided commands in, results out.

Theory of operation
-------------------
Commands arrive in the order of their positions, without gaps; what lies at or before ``applied`` was applied before a
restart and is passed over. Applying is deterministic: the state and every result are a function of the
sequence of commands alone. How commands are grouped into calls, when `commit` is called, and how often the process
starts again from the last commit make no difference.

Every operation of a run is evaluated on its own and takes a revision of its own if it changes something. A run of an
open session is executed once: sequences that were executed before are answered with the recorded results, sequences
beyond the window are refused. Runs outside any session (session 0) are executed as often as they are decided.

`apply` returns an `Outcome` a command (`replica.kv.outcomes`). Encoding it costs something and only the replica to
which the client is attached needs it, so that is left to `Outcome.encoded`.

Durability is the driver's: everything since the last `commit` is lost in a crash, as a whole, and applied again from
the log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Final, Protocol, cast

import msgspec

from .batches import MalformedOperation, Payload, unpack
from .evaluation import ITEM_BYTES, Evaluation
from .execution import CROWDED, MALFORMED, SESSION_UNKNOWN, Execution
from .features import BASE_LEVEL, read_feature_level, write_feature_level
from .history import History
from .history_origin import read_origin, write_origin
from .importer import Importer
from .layout import META, CorruptState
from .leases import Leases
from .operations import (
    LEASES_MAX,
    RESULT_BYTES_MAX,
    REVISION_MAX,
    AnyOperation,
    AnyResult,
    Failed,
    Failure,
    Get,
    Got,
    LeaseOperationBase,
    ReadOperation,
)
from .outcomes import Opened, Outcome
from .plain_puts import PlainPuts, plain_puts_in
from .sessions import SESSIONS_MAX, Session, Sessions
from .steps import COST_BYTES, WAIT, Steps, finish
from .store import Reader, Store

FORMAT: Final = 2
"""Version of the layout of the state. A replica refuses a state of another one."""

GC_WRITES_PER_COMMIT: Final = 8192
"""About so many writes are looked at, for what compaction left behind, in one commit."""

DIGEST_BYTES: Final = 16

DIGEST_STRETCH_KEYS: Final = 64
"""Keys that a digest takes in between two calls of what it was given to call."""

FORESEEN_BYTES_MAX: Final = 4 << 20
"""Payloads that may be remembered with what they were parsed into, in bytes."""

_GETS_PER_COST: Final = 4

_META_KEY: Final = b"state"


class AppliedCommand(Protocol):
    """What the machine needs of a command (`replica.consensus.interface.Command` satisfies it)."""

    @property
    def payload(self) -> bytes: ...

    @property
    def session(self) -> int: ...

    @property
    def sequence(self) -> int: ...

    @property
    def count(self) -> int: ...


class Digest(msgspec.Struct, frozen=True, array_like=True):
    """A fingerprint of the state at a position, the same on every replica that has applied as much."""

    applied: int
    revision: int
    keys: int
    digest: str
    """Hexadecimal, over live keys, sessions, leases and where the history begins."""


class _Meta(msgspec.Struct, array_like=True):
    format: int
    applied: int
    revision: int
    compacted: int
    gc_floor: int


_encode = msgspec.msgpack.Encoder().encode
_meta = msgspec.msgpack.Decoder(_Meta)


class StateMachine:
    """The state of one replica. Not thread-safe.

    ``sessions_max`` and ``leases_max`` must be the same on all replicas.
    """

    def __init__(self, store: Store, *, sessions_max: int = SESSIONS_MAX, leases_max: int = LEASES_MAX) -> None:
        """Goes on from what the store holds. Raises `CorruptState`."""
        self.store = store
        self.leases = Leases(store, leases_max=leases_max)
        self.history = History(store, self.leases)
        self.importer = Importer(self.history)
        self.sessions = Sessions(store, sessions_max=sessions_max)
        self.applied = 0
        self.applying = False
        """`apply_steps` has paused inside a position: the state may be read, and must not be committed."""
        # By identity: a payload that is held here keeps its number.
        self._foreseen: dict[int, tuple[bytes, Payload | PlainPuts]] = {}
        self._foreseen_bytes = 0
        self._load()

    def reload(self) -> None:
        """The store's contents were replaced (a snapshot was installed): go on from them. Raises `CorruptState`."""
        self.sessions.reload()
        self.leases.reload()
        self._load()

    def _load(self) -> None:
        data = self.store.get(META, _META_KEY)
        if data is None:
            meta = _Meta(FORMAT, 0, 0, 0, 0)
        else:
            try:
                meta = _meta.decode(data)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise CorruptState(META, _META_KEY, str(error)) from None
        if meta.format != FORMAT:
            raise CorruptState(META, _META_KEY, f"the layout is version {meta.format}, this program reads {FORMAT}")
        self.applied = meta.applied
        self.importer.load(self.store)
        self._stored_beginning = read_origin(self.store)
        self.history.feature_level = self._stored_feature_level = read_feature_level(self.store)
        self.history.reset(meta.revision, meta.compacted, meta.gc_floor, self._stored_beginning)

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
        """The oldest revision that can be read, but for 0 before the first compaction."""
        return self.history.compacted

    # ------------------------------------------------------------------------------------------------------ applying

    def apply(self, position: int, commands: Sequence[AppliedCommand]) -> list[Outcome]:
        """Apply the commands decided at ``position``; an outcome for each, or none at all for a position passed before.

        Raises `ValueError` for a position that leaves a gap: something decided would be lost.
        """
        outcomes: list[Outcome] = []
        finish(self.apply_steps(position, commands, outcomes))
        return outcomes

    def apply_steps(self, position: int, commands: Sequence[AppliedCommand], outcomes: list[Outcome]) -> Steps[None]:
        """`apply` in steps; each outcome is appended to ``outcomes``. They must end before the next position begins."""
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
        """Is there nothing left for `run_deferred` to do?"""
        return self.history.deferred_done

    def run_deferred(self) -> None:
        """Do a piece of what applying has put off because no answer needs it. Whoever has sent the answers calls this,
        best until the state is `deferred_done`; what needs it done before, does it.
        """
        self.history.run_deferred()

    def advance(self, position: int) -> None:
        """``position`` was decided and holds nothing to apply (the seal of an epoch). No gaps here either."""
        self.apply(position, ())

    def commit(self) -> None:
        """Collect some garbage, and `checkpoint`."""
        self.history.collect_garbage(GC_WRITES_PER_COMMIT)
        self.checkpoint()

    def checkpoint_steps(self) -> Steps[None]:
        """Do most of the work of the next `checkpoint` ahead. Commands may be applied in between."""
        if self.history.feature_level == BASE_LEVEL:
            yield from self.history.garbage.finish_batch()
        yield from self.history.flush_steps()
        if self.history.feature_level == BASE_LEVEL:
            yield from self.history.garbage.finish_batch()  # one may have begun meanwhile

    def checkpoint(self) -> None:
        """Make everything applied so far survive the process, together."""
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
        if history.feature_level == BASE_LEVEL:
            finish(history.garbage.finish_batch())  # an older release could not continue from the middle of a batch
        history.flush()
        history.index.save(history.revision)
        self.sessions.save()
        self.leases.save()
        self.importer.save(self.store)
        meta = _Meta(FORMAT, self.applied, history.revision, history.compacted, history.garbage.collected)
        self.store.put(META, _META_KEY, _encode(meta))
        if history.origin is not None and history.origin is not self._stored_beginning:
            write_origin(self.store, history.origin)
            self._stored_beginning = history.origin
        if history.feature_level != self._stored_feature_level:
            write_feature_level(self.store, history.feature_level)
            self._stored_feature_level = history.feature_level

    def cache_parsed(self, payload: bytes, acknowledged: int, operations: Sequence[AnyOperation] | PlainPuts) -> None:
        """``payload`` was packed here, of operations that have been parsed and found good: when it comes back, as this
        very object, it need not be parsed again.
        """
        if acknowledged > REVISION_MAX:
            return
        parsed = operations if isinstance(operations, PlainPuts) else Payload(acknowledged, list(operations))
        self._foreseen[id(payload)] = payload, parsed
        self._foreseen_bytes += len(payload)
        while self._foreseen_bytes > FORESEEN_BYTES_MAX:
            # What is decided elsewhere, or refused, never comes back.
            oldest = next(iter(self._foreseen))
            self._foreseen_bytes -= len(self._foreseen.pop(oldest)[0])

    def _parse(self, payload: bytes) -> Payload | PlainPuts:
        foreseen = self._foreseen.pop(id(payload), None) if self._foreseen else None
        if foreseen is None:
            return plain_puts_in(payload) or unpack(payload)
        self._foreseen_bytes -= len(payload)
        return foreseen[1]

    def _command(self, command: AppliedCommand) -> tuple[Outcome, Steps[None] | None]:
        """Begin a command. Its outcome is complete when the steps that are returned with it, if any, have run."""
        history = self.history
        try:
            payload = self._parse(command.payload)
        except MalformedOperation:
            return self._refuse(command, Failure.INVALID, MALFORMED), None
        count = command.count
        if len(payload.keys if isinstance(payload, PlainPuts) else payload.operations) != count:
            return self._refuse(command, Failure.INVALID, MALFORMED), None
        session = None
        fresh = True
        if command.session:
            session = self.sessions.use(command.session)
            if session is None:
                return self._refuse(command, Failure.SESSION_UNKNOWN, SESSION_UNKNOWN), None
            session.acknowledge(payload.acknowledged)
            fresh = session.is_fresh(command.sequence, count)
        outcome = Outcome(session=command.session, sequence=command.sequence, count=count)
        first = history.revision + 1
        if not fresh or self.importer.open:
            again = unpack(command.payload) if isinstance(payload, PlainPuts) else payload
            execution = self._execution(outcome, session, again)
            return outcome, execution.execute(0, count) if fresh else execution.sort_out()
        if isinstance(payload, PlainPuts):
            history.take_on(payload)
        elif payload.system:
            return outcome, self._execution(outcome, session, payload).execute(0, count)
        elif (done := history.put_plain(payload.operations, 0)) < count:
            execution = self._execution(outcome, session, payload)
            return outcome, execution.execute(0, count, puts=range(first, first + done))
        # Nearly every run is plain puts from end to end, none executed before: then this is all there is to do.
        outcome.first_revision = first
        if session is not None:
            session.record_puts(command.sequence, count, first)
        return outcome, None

    def _execution(self, outcome: Outcome, session: Session | None, payload: Payload) -> Execution:
        return Execution(self.history, self.sessions, outcome, session, payload, importer=self.importer)

    def _refuse(self, command: AppliedCommand, code: str, message: str) -> Outcome:
        answers: list[AnyResult] = [Failed(self.history.revision, code, message)] * command.count
        return Outcome(session=command.session, sequence=command.sequence, count=command.count, answers=answers)

    # ------------------------------------------------------------------------------------------------------- reading

    def query(self, operations: Sequence[ReadOperation]) -> list[AnyResult]:
        """Answer reads from the applied state; nothing changes.

        All answers together are bounded like one: once they have reached `RESULT_BYTES_MAX`, the rest fails as
        ``crowded``. The first is always answered.
        """
        return finish(self.query_steps(operations))

    def query_steps(self, operations: Sequence[ReadOperation]) -> Steps[list[AnyResult]]:
        """`query` in steps. Commands may be applied in between; each read answers as of its own beginning."""
        results: list[AnyResult] = []
        room = RESULT_BYTES_MAX
        history = self.history
        meter = history.meter
        history.sort_taken_on()
        for operation in operations:
            if results and meter.step_due:
                yield meter.take()
            if room <= 0:
                results.append(Failed(history.revision, Failure.CROWDED, CROWDED))
                continue
            if self.importer.open and (refusal := self.importer.refusal(operation)):
                results.append(refusal)
                continue
            if type(operation) is Get and operation.revision == 0:
                # What nearly all reads are, spelled out.
                item = history.latest(operation.key)
                results.append(Got(history.revision, item))
                if item is not None:
                    room -= len(item.key) + len(item.value) + ITEM_BYTES
                continue
            while history.writing and isinstance(operation, LeaseOperationBase):
                yield WAIT
            evaluation = Evaluation(history, system=False)
            results.append((yield from evaluation.run(operation)))
            room -= evaluation.spent
        yield meter.take() + len(results) // _GETS_PER_COST + (RESULT_BYTES_MAX - room) // COST_BYTES
        return results

    def digest(self, *, between: Callable[[], None] | None = None) -> Digest:
        """The fingerprint of the state as applied: a scan of all live keys.

        ``between`` is called every `DIGEST_STRETCH_KEYS` keys; what it raises ends the scan.
        """
        history = self.history
        total = 0
        keys = 0
        for item in history.stored_items():
            keys += 1
            total += int.from_bytes(blake2b(_encode(item), digest_size=DIGEST_BYTES).digest(), "big")
            if between is not None and keys % DIGEST_STRETCH_KEYS == 0:
                between()
        sessions = blake2b(self.sessions.canonical(), digest_size=DIGEST_BYTES).digest()
        total += int.from_bytes(sessions, "big")
        if history.compacted:
            compacted = blake2b(b"compacted" + _encode(history.compacted), digest_size=DIGEST_BYTES).digest()
            total += int.from_bytes(compacted, "big")
        if history.feature_level > BASE_LEVEL:
            level = blake2b(b"feature level" + _encode(history.feature_level), digest_size=DIGEST_BYTES).digest()
            total += int.from_bytes(level, "big")
        if imported := self.importer.canonical():
            total += int.from_bytes(blake2b(b"import" + imported, digest_size=DIGEST_BYTES).digest(), "big")
        if self.leases.used:
            leases = blake2b(self.leases.canonical(), digest_size=DIGEST_BYTES).digest()
            total += int.from_bytes(leases, "big")
        folded = total % (1 << (8 * DIGEST_BYTES))
        return Digest(self.applied, history.revision, keys, folded.to_bytes(DIGEST_BYTES, "big").hex())


def write_meta(store: Store, *, revision: int) -> None:
    """Have a store that was filled by hand stand at ``revision``, before any command, its history beginning there."""
    store.put(META, _META_KEY, _encode(_Meta(FORMAT, 0, revision, revision, revision)))


def digest_of(reader: Reader, *, between: Callable[[], None] | None = None) -> Digest:
    """What `StateMachine.digest` says of the state that ``reader`` holds as it was committed. Raises `CorruptState`."""
    # A machine that was just loaded has nothing to write, and neither loading nor the digest writes by itself.
    return StateMachine(cast("Store", reader)).digest(between=between)


__all__ = ["AppliedCommand", "Digest", "Opened", "Outcome", "StateMachine", "digest_of", "write_meta"]
