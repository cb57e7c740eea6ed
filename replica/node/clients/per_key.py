"""The sessions for protocols that order by object, and for registers.

What differs from one order over all commands:

- A client's run is cut into commands each of which touches one key, so that keys do not interfere only because they
  travelled together. Results go back as they come, and those of puts that follow each other as one. An operation that
  the protocol cannot carry out is refused before anything of its run is proposed.
- Sessions are named here, not registered through a log (`replica.kv.objects.session_ids`): what makes a command take
  effect once is with the keys. So closing one is not worth a command.
- A read is granted for the keys that it reads; where the protocol reads by log, and for registers, it is a command of
  its own for each key, which leaves no trace.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import groupby, repeat
from operator import attrgetter
from typing import Any, Final

from replica.consensus.interface import Capabilities, Command, Footprint, Reject, RejectRead
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.objects import ObjectMachine, SupportedOperations, split_batch
from replica.kv.objects.batch_split import FOOTPRINT_BYTES_MAX, footprint_bytes, split_plain_puts
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.kv.operations import BATCH_OPERATIONS_MAX
from replica.kv.outcomes import Outcome
from replica.wire import typed as wire

from .reads import Reads
from .rejections import error_code
from .sessions import Sessions
from .stream import ClientStream, PendingRead
from .writes import Writes

__all__ = ["PerKeySessions"]

EVENTUAL: Final = (
    "the replicas of this cluster agree in the end, and no read is linearizable: ask for reads of consistency 'stale'"
)

FOOTPRINT_TOO_LARGE: Final = (
    f"under this protocol the keys that one transaction reads and writes have at most {FOOTPRINT_BYTES_MAX} bytes "
    "together; nothing was changed: split the transaction"
)

_session = attrgetter("session")
_sequence = attrgetter("sequence")


class PerKeyWrites(Writes):
    """Writes that are ordered key by key."""

    abilities: SupportedOperations = SupportedOperations()
    """What the store can do under the protocol."""
    shared_puts_max = 1
    """So many puts may share a command though their keys differ."""

    def _propose_run(self, attachment: ClientStream, run: wire.Run) -> None:
        try:
            operations = batches.validate_batch(run.operations, run.count)
        except batches.MalformedOperation as error:
            self.refuse(attachment, run, error_code(error), str(error))
            return
        if self._forbids(attachment, run, operations):
            return
        session, first = attachment.session, run.first_sequence
        if self.shared_puts_max == 1 and (puts := split_plain_puts(operations, run.operations, run.acknowledged)):
            keys, payloads = puts
            footprints = map(Footprint, repeat(()), zip(keys))
            lone = map(Command, payloads, repeat(session), range(first, first + len(keys)), repeat(1), footprints)
            self._propose(attachment, list(lone), run.count)
            return
        for operation in operations:
            if (
                type(operation) is kv.Put
                and operation.if_revision is None
                and not (operation.previous or operation.lease)
            ):
                continue  # every protocol can
            if reason := self.abilities.refusal(operation):
                self.refuse(attachment, run, wire.Code.UNSUPPORTED, reason)
                return
            if (
                type(operation) is kv.Transaction
                and footprint_bytes(batches.footprint((operation,))) > FOOTPRINT_BYTES_MAX
            ):
                self.refuse(attachment, run, wire.Code.TOO_LARGE, FOOTPRINT_TOO_LARGE)
                return
            if type(operation) is kv.Transaction and self._too_wide(operation):
                self.refuse(attachment, run, wire.Code.TOO_LARGE, kv.RANGE_TOO_WIDE)
                return
        parts = split_batch(
            operations,
            run.operations,
            acknowledged=run.acknowledged,
            operations_max=min(self._batch_max, BATCH_OPERATIONS_MAX),
            shared_puts_max=self.shared_puts_max,
        )
        commands = [
            Command(part.payload, session, first + part.offset, part.count, Footprint(*part.touched)) for part in parts
        ]
        self._propose(attachment, commands, run.count)

    def _too_wide(self, transaction: kv.Transaction) -> bool:
        machine = self._engine.machine
        branches = transaction.then, transaction.otherwise
        return isinstance(machine, ObjectMachine) and any(map(machine.too_wide, branches))

    def answer_all(self, outcomes: list[Outcome]) -> None:
        """Commands of sessions that are attached here were applied.

        To both sides an answer costs more than a result in it, so results that continue each other leave as one.
        """
        outcomes.sort(key=_sequence)
        outcomes.sort(key=_session)
        for session, some in groupby(outcomes, _session):
            attachment = self._by_session[session]
            if not attachment.ended:
                self._answer_all(attachment, some)
                self._touched.add(attachment)

    def _answer_all(self, attachment: ClientStream, outcomes: Iterable[Outcome]) -> None:
        in_flight = attachment.in_flight
        joined: list[kv.AnyResult] = []
        first = following = operations = size = 0
        for outcome in outcomes:
            sequence = outcome.sequence
            count, length = in_flight.pop(sequence, (0, 0))
            operations += count
            size += length
            for result in outcome.answers or outcome.results():
                if type(result) is not kv.Written or result.previous is not None:
                    # By itself: a client takes "session unknown" at the front of an answer to hold for all of it, and
                    # each key has its own memory of sessions.
                    _put(attachment, sequence, [result])
                elif sequence == following:
                    joined.append(result)
                    following += 1
                else:
                    _put(attachment, first, joined)
                    first, following, joined = sequence, sequence + 1, [result]
                sequence += 1
        _put(attachment, first, joined)
        self._subtract(attachment, operations, size)


def _put(attachment: ClientStream, first: int, results: list[kv.AnyResult]) -> None:
    if results:
        attachment.put_outcome(Outcome(session=attachment.session, sequence=first, count=len(results), answers=results))


class PerKeyReads(Reads):
    """Reads that are granted, or answered, key by key."""

    abilities: SupportedOperations = SupportedOperations()
    """What the store can do under the protocol."""
    everywhere: bool = True
    """Is there an applied state that a stale read can look at?"""
    linearizable: bool = True
    """Can a read reflect all that was acknowledged before it?"""

    def receive(self, attachment: ClientStream, incoming: Any) -> None:
        """The reads of a frame."""
        allowed = []
        for read in incoming:
            if reason := self._unreadable(read):
                self.refuse(attachment, read.id, *reason)
                continue
            if read.consistency == wire.Consistency.STALE and not self.everywhere:
                # Nothing here may be shown without asking the others: it is read as it stands, which is no less.
                read.consistency = wire.Consistency.LINEARIZABLE
            allowed.append(read)
        super().receive(attachment, allowed)

    def _unreadable(self, read: wire.Read) -> tuple[wire.Code, str] | None:
        if read.consistency != wire.Consistency.STALE and not self.linearizable:
            return wire.Code.UNSUPPORTED, EVENTUAL
        try:
            operations = batches.validate_reads(read.operations, read.count)
        except batches.MalformedOperation as error:
            return error_code(error), str(error)
        abilities = self.abilities
        if read.consistency == wire.Consistency.STALE and self.everywhere:
            # What this replica has applied can be looked at in any way that needs no revisions.
            abilities = SupportedOperations(total_order=abilities.total_order)
        for operation in operations:
            if reason := abilities.refusal(operation):
                return wire.Code.UNSUPPORTED, reason
        return None

    def _ask(self, pending: PendingRead, way: str) -> None:
        # Registers have no state that a read could be granted on: whichever way, the protocol answers it.
        super()._ask(pending, way if self.everywhere else "log")

    def _read_by_log(self, pending: PendingRead) -> None:
        try:
            operations = batches.validate_reads(pending.operations, pending.count)
            parts = split_batch(operations, pending.operations, acknowledged=0, operations_max=BATCH_OPERATIONS_MAX)
        except batches.MalformedOperation as error:
            self.refuse_pending(pending, error_code(error), str(error))
            return
        gathered = _Gathered(self, pending, len(parts))
        for number, part in enumerate(parts):
            self._engine.propose_part(part, partial(gathered.put, number))


class _Gathered:
    """The answers to the parts of a read, until all are there or one is refused."""

    def __init__(self, reads: PerKeyReads, pending: PendingRead, parts: int) -> None:
        self._reads = reads
        self._pending = pending
        self._results: list[bytes] = [b""] * parts
        self._missing = parts

    def put(self, number: int, outcome: bytes | Reject) -> None:
        """The answer to a part, or its refusal."""
        if self._missing <= 0:
            return
        if isinstance(outcome, Reject):
            self._missing = 0
            self._reads.reject(self._pending, RejectRead(0, outcome.reason, True, outcome.hint))
            return
        self._results[number] = outcome
        self._missing -= 1
        if self._missing == 0:
            self._reads.answer_with(self._pending, batches.join_results(self._results))


class PerKeySessions(Sessions):
    """Sessions that are named by this replica and remembered by the keys."""

    writes: PerKeyWrites
    reads: PerKeyReads
    mint: SessionIdGenerator
    """Names sessions; there from the moment at which the replica takes part."""

    def _make_writes(self, batch_max: int) -> PerKeyWrites:
        return PerKeyWrites(
            self._engine, self._limits, self._metrics, self.by_session, self._touched, batch_max=batch_max
        )

    def _make_reads(self) -> PerKeyReads:
        return PerKeyReads(self._engine, self._limits, self._metrics, self._touched)

    def follow(self, abilities: SupportedOperations, capabilities: Capabilities, mint: SessionIdGenerator) -> None:
        """The replica takes part: what store and protocol can do, and who names sessions."""
        self.writes.abilities = self.reads.abilities = abilities
        self.reads.everywhere = not capabilities.registers
        self.reads.linearizable = capabilities.linearizable
        self.mint = mint

    def _open(self, attachment: ClientStream, nonce: bytes) -> None:
        if not self._engine.names_sessions:
            # On another disk, or later on this one, a replica of this name may have named the same sessions before.
            message = "no session opened: no peer has recognised the disk of this replica yet"
            self._turn_away(attachment, wire.Rejection(code=wire.Code.UNAVAILABLE, definite=True, message=message))
            return
        self.mint.observe(self._engine.newest_session)
        try:
            session = self.mint.next_id()
        except OverflowError as error:
            message = f"no session opened: {error}"
            self._turn_away(attachment, wire.Rejection(code=wire.Code.INTERNAL, definite=True, message=message))
            return
        self._bind(attachment, session)

    def implausible(self, session: int) -> str:
        """As for the base. Whatever a client names moves the clock of all replicas, which must not run out of it."""
        self.mint.observe(self._engine.newest_session)
        if session <= kv.REVISION_MAX and self.mint.is_plausible(session):
            return ""
        return f"session {session} is far beyond those that were opened so far"

    def _goodbye(self, attachment: ClientStream) -> None:
        attachment.ended = True
        attachment.wake()
