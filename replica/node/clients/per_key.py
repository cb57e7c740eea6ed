"""Sessions, writes and reads for protocols that order commands per key, and for register protocols.

The differences from a total order:

- A client's batch is split into commands that touch one key each, so that keys do not conflict just because they were
  sent together. Results return as they arrive, and those of consecutive puts are merged. If the protocol does not
  support an operation, the whole batch is rejected before any of it is proposed.
- The replica generates session ids (`replica.kv.objects.session_ids`) instead of registering sessions through a log.
  The deduplication state is stored with the keys, so closing a session needs no command.
- The protocol grants (permits) a read only for the keys that it names. With registers, or a protocol that reads through
  the log, a read becomes one read-only command per key.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import groupby, repeat
from operator import attrgetter
from typing import Any, Final

from replica.consensus.interface import Command, Footprint, Reject, RejectRequest
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.objects import SupportedOperations, split_batch
from replica.kv.objects.batch_split import FOOTPRINT_BYTES_MAX, footprint_bytes, split_plain_puts
from replica.kv.operations import BATCH_OPERATIONS_MAX
from replica.kv.outcomes import Outcome
from replica.wire import typed as wire

from .reads import Reads
from .rejections import refusal_of
from .sessions import Sessions
from .stream import ClientStream, PendingRead
from .writes import Writes

NOT_LINEARIZABLE: Final = "this cluster is eventually consistent, and no read is linearizable: use consistency 'stale'"

FOOTPRINT_TOO_LARGE: Final = (
    f"under this protocol the keys that one transaction reads and writes have at most {FOOTPRINT_BYTES_MAX} bytes "
    "together; nothing was changed: split the transaction"
)

_session = attrgetter("session")
_sequence = attrgetter("sequence")


class PerKeyWrites(Writes):
    """Writes that are ordered per key."""

    def _propose_batch(self, stream: ClientStream, batch: wire.Run) -> None:
        try:
            operations = batches.validate_batch(batch.operations, batch.count)
        except batches.MalformedOperation as error:
            self.refuse(stream, batch, *refusal_of(error))
            return
        if self._refuse_if_forbidden(stream, batch, operations):
            return
        session, first, profile = stream.session, batch.first_sequence, self._backend.per_key
        if profile.shared_puts_max == 1 and (
            puts := split_plain_puts(operations, batch.operations, batch.acknowledged)
        ):
            keys, payloads = puts
            footprints = map(Footprint, repeat(()), zip(keys))
            lone = map(Command, payloads, repeat(session), range(first, first + len(keys)), repeat(1), footprints)
            self._propose(stream, list(lone), batch.count)
            return
        for operation in operations:
            if (
                type(operation) is kv.Put
                and operation.if_revision is None
                and not (operation.previous or operation.lease)
            ):
                continue  # every protocol supports a plain put
            if reason := profile.abilities.refusal(operation):
                self.refuse(stream, batch, wire.Code.UNSUPPORTED, reason)
                return
            if (
                type(operation) is kv.Transaction
                and footprint_bytes(batches.footprint((operation,))) > FOOTPRINT_BYTES_MAX
            ):
                self.refuse(stream, batch, wire.Code.TOO_LARGE, FOOTPRINT_TOO_LARGE)
                return
            if type(operation) is kv.Transaction and self._backend.state.is_too_wide(operation):
                self.refuse(stream, batch, wire.Code.TOO_LARGE, kv.RANGE_TOO_WIDE, kv.ReasonCode.RANGE_TOO_WIDE)
                return
        parts = split_batch(
            operations,
            batch.operations,
            acknowledged=batch.acknowledged,
            operations_max=min(self._batch_max, BATCH_OPERATIONS_MAX),
            shared_puts_max=profile.shared_puts_max,
        )
        commands = [
            Command(part.payload, session, first + part.offset, part.count, Footprint(*part.touched)) for part in parts
        ]
        self._propose(stream, commands, batch.count)

    def answer_all(self, outcomes: list[Outcome]) -> None:
        """Queue the results of applied commands for their streams.

        A response costs both sides more than one more result in it, so consecutive results are merged.
        """
        outcomes.sort(key=_sequence)
        outcomes.sort(key=_session)
        for session, some in groupby(outcomes, _session):
            stream = self._by_session[session]
            if not stream.ended:
                self._answer_all(stream, some)
                self._touched.add(stream)

    def _answer_all(self, stream: ClientStream, outcomes: Iterable[Outcome]) -> None:
        in_flight = stream.in_flight
        commands_before = len(in_flight)
        joined: list[kv.AnyResult] = []
        first = following = operations = size = 0
        for outcome in outcomes:
            sequence = outcome.sequence
            count, length = in_flight.pop(sequence, (0, 0))
            if stream.requests is not None:
                stream.requests.end_write(sequence)
            operations += count
            size += length
            for result in outcome.answers or outcome.results():
                if type(result) is not kv.Written or result.previous is not None:
                    # Send it separately: a client applies a leading "session unknown" to the whole response, but each
                    # key tracks sessions by itself.
                    _put(stream, sequence, [result])
                elif sequence == following:
                    joined.append(result)
                    following += 1
                else:
                    _put(stream, first, joined)
                    first, following, joined = sequence, sequence + 1, [result]
                sequence += 1
        _put(stream, first, joined)
        self._subtract(stream, operations, size, commands_before - len(in_flight))


def _put(stream: ClientStream, first: int, results: list[kv.AnyResult]) -> None:
    if results:
        stream.put_outcome(Outcome(session=stream.session, sequence=first, count=len(results), answers=results))


class PerKeyReads(Reads):
    """Reads that are granted or answered per key."""

    def receive(self, stream: ClientStream, incoming: Any) -> None:
        """Handle the reads of a frame."""
        allowed = []
        for read in incoming:
            if reason := self._check_supported(read):
                self._refuse_unsupported(stream, read, *reason)
                continue
            if stream.grant is not None and self._deny(stream, read.id, batches.decode_reads(read.operations)):
                continue  # before the protocol moves or repairs any key for it
            if read.consistency == wire.Consistency.STALE and not self._backend.per_key.has_local_state:
                # Local registers cannot be exposed without a quorum, so upgrade the read.
                read.consistency = wire.Consistency.LINEARIZABLE
            allowed.append(read)
        super().receive(stream, allowed)

    def _check_supported(self, read: wire.Read) -> tuple[wire.Code, str] | tuple[wire.Code, str, int] | None:
        if read.consistency != wire.Consistency.STALE and not self._backend.per_key.linearizable:
            return wire.Code.UNSUPPORTED, NOT_LINEARIZABLE
        try:
            operations = batches.validate_reads(read.operations, read.count)
        except batches.MalformedOperation as error:
            return refusal_of(error)
        abilities = self._backend.per_key.abilities
        if read.consistency == wire.Consistency.STALE and self._backend.per_key.has_local_state:
            # The local state supports every read that needs no revisions.
            abilities = SupportedOperations(total_order=abilities.total_order)
        for operation in operations:
            if reason := abilities.refusal(operation):
                return wire.Code.UNSUPPORTED, reason
        return None

    def _submit(self, pending: PendingRead, mode: str) -> None:
        # Registers have no applied state to grant a read on, so the protocol answers every read.
        super()._submit(pending, mode if self._backend.per_key.has_local_state else "log")

    def _read_by_log(self, pending: PendingRead) -> None:
        try:
            operations = batches.validate_reads(pending.operations, pending.count)
            parts = split_batch(operations, pending.operations, acknowledged=0, operations_max=BATCH_OPERATIONS_MAX)
        except batches.MalformedOperation as error:
            self.refuse_pending(pending, *refusal_of(error))
            return
        split = _SplitRead(self, pending, len(parts))
        for number, part in enumerate(parts):
            self._backend.propose_part(part, partial(split.put, number))


class _SplitRead:
    """Collects the results of the parts of a read, until all have arrived or one is rejected."""

    def __init__(self, reads: PerKeyReads, pending: PendingRead, parts: int) -> None:
        self._reads = reads
        self._pending = pending
        self._results: list[bytes] = [b""] * parts
        self._missing = parts

    def put(self, number: int, outcome: bytes | Reject) -> None:
        """Record the result or the rejection of one part."""
        if self._missing <= 0:
            return
        if isinstance(outcome, Reject):
            self._missing = 0
            self._reads.reject(self._pending, RejectRequest(0, outcome.reason, True, outcome.hint))
            return
        self._results[number] = outcome
        self._missing -= 1
        if self._missing == 0:
            self._reads.answer_with(self._pending, batches.join_results(self._results))


class PerKeySessions(Sessions):
    """Sessions whose ids this replica generates, and whose deduplication state is stored per key."""

    writes_type = PerKeyWrites
    reads_type = PerKeyReads

    def _open(self, stream: ClientStream, nonce: bytes) -> None:
        if not self._backend.may_issue_session_ids:
            # A replica with this id may have issued the same session ids from another disk, or from a newer copy of
            # this one.
            message = "no session opened: no peer has recognized the disk of this replica yet"
            self._reject_handshake(stream, wire.Code.UNAVAILABLE, message)
            return
        self._backend.per_key.session_ids.observe(self._backend.state.newest_session)
        try:
            session = self._backend.per_key.session_ids.next_id()
        except OverflowError as error:
            self._reject_handshake(stream, wire.Code.INTERNAL, f"no session opened: {error}")
            return
        self._bind(stream, session)

    def _check_session_id(self, session: int) -> str:
        """Also reject an id far in the future: it would advance, and could exhaust, every replica's id clock."""
        self._backend.per_key.session_ids.observe(self._backend.state.newest_session)
        if session <= kv.REVISION_MAX and self._backend.per_key.session_ids.is_plausible(session):
            return ""
        return f"session {session} is far beyond those that were opened so far"

    def _close_session(self, stream: ClientStream) -> None:
        stream.ended = True
        stream.wake()
