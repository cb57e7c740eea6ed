"""Dynamo's anti-entropy: pairs of replicas compare their records, one key range at a time.

One replica sends a range and its digest. The other confirms it or replies with its timestamps in that range, and each
is then sent the records that are newer at the other. This is a Merkle tree of one level: a range is as large as one
message, so no tree has to be maintained on writes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final, TypeAlias

import msgspec

from replica.consensus.abd.messages import NEVER, TABLE, Register, Stamp, StoreItem
from replica.consensus.abd.registers import RegisterStore
from replica.consensus.interface import ReplicaId
from replica.consensus.step import StepState

from .hinted_handoff import HintedHandoff
from .messages import RangeDigest, RangeMatch, RangeMismatch, RecordRequest
from .options import DynamoOptions
from .ring import Ring

RANGE_KEYS: Final = 1024
"""Keys compared in one message, and per ``exchange_s`` as long as nothing differs."""

TIMEOUT_INTERVALS: Final = 4
"""A peer that has not replied after this many times ``exchange_s`` is skipped."""

END: Final = b"\xff" * 251
"""Sorts after every register's key (`replica.consensus.interface.bounded_key`)."""

Stamps: TypeAlias = tuple[tuple[bytes, Stamp], ...]

_encode = msgspec.msgpack.Encoder().encode


class AntiEntropy:
    """Starts comparisons with peers and answers theirs."""

    def __init__(
        self,
        state: StepState,
        storage: RegisterStore,
        homes: Ring,
        hints: HintedHandoff,
        options: DynamoOptions,
        *,
        counters: Counter[str],
    ) -> None:
        self._state = state
        self._storage = storage
        self._ring = homes
        self._hints = hints
        self._options = options
        self._counters = counters
        self._peer_index = 0
        """Index of the current peer."""
        self._after = b""
        """Every key up to this one has been compared with that peer."""
        self._asked_at: float | None = None
        """When the pending request was sent; None if there is none."""
        self._due_at = 0.0
        self._budget = 0
        """Keys that may still be compared in this interval."""
        self._continues = False
        self._inbox: list[tuple[ReplicaId, RangeDigest | RangeMatch | RangeMismatch | RecordRequest]] = []

    def tick(self) -> None:
        """Schedule the next comparison if one is due."""
        now, pause = self._state.now, self._options.exchange_s
        if now < self._due_at:
            return
        self._due_at = now + pause
        if self._asked_at is not None:
            if now < self._asked_at + TIMEOUT_INTERVALS * pause:
                return
            self._next_peer()
        self._budget = RANGE_KEYS
        self._continues = True

    def on_message(self, sender: ReplicaId, message: RangeDigest | RangeMatch | RangeMismatch | RecordRequest) -> None:
        """Queue a message until this step's writes are collected."""
        self._inbox.append((sender, message))

    def advance(self) -> None:
        """Handle the queued messages and send the next digest. Call after the step's writes are collected."""
        inbox, self._inbox = self._inbox, []
        for sender, message in inbox:
            match message:
                case RangeDigest():
                    self._answer(sender, message)
                case RecordRequest(keys):
                    self._send(sender, keys)
                case RangeMatch(after, last) if self._awaits(sender, after):
                    self._advance(last)
                case RangeMismatch() if self._awaits(sender, message.after):
                    self._reconcile(sender, message)
                case _:
                    pass  # late
        if self._continues:
            self._continues = False
            stamps, last = self._scan_range(self._state.others[self._peer_index], self._after, END)
            self._asked_at = self._state.now
            peer = self._state.others[self._peer_index]
            self._state.send(peer, RangeDigest(self._after, last, _digest(stamps)), self._state.written)

    # ----------------------------------------------------------------------------------------------------- comparing

    def _awaits(self, sender: ReplicaId, after: bytes) -> bool:
        return self._asked_at is not None and sender == self._state.others[self._peer_index] and after == self._after

    def _advance(self, last: bytes) -> None:
        """Move past ``last``: the replicas agree up to there once the records in flight arrive."""
        self._asked_at = None
        if last == END:
            self._counters["comparisons"] += 1
            self._next_peer()
        else:
            self._after = last
            self._continues = self._budget > 0

    def _next_peer(self) -> None:
        self._peer_index = (self._peer_index + 1) % len(self._state.others)
        self._after = b""
        self._asked_at = None

    def _scan_range(self, peer: ReplicaId, after: bytes, last: bytes) -> tuple[Stamps, bytes]:
        """Return the stamps of the keys that both replicas are homes of, in ``(after, last]``, and where the scan
        ended.

        The scan stops early at the size limits. It also creates hints for records that are stored here for other homes.
        """
        found: list[tuple[bytes, Stamp]] = []
        seen = size = 0
        for key, record in self._state.scan(TABLE, after + b"\x00" if after else b"", last + b"\x00"):
            assert isinstance(record, Register)
            homes = self._ring.of(key)
            if not self._ring.is_home(key):
                self._hints.add(key, record.stamp, homes)
            elif peer in homes:
                found.append((key, record.stamp))
            seen += 1
            size += len(record.record)
            if seen == RANGE_KEYS or size > self._options.chunk_bytes_max:
                last = key
                break
        self._budget -= seen
        return tuple(found), last

    def _answer(self, sender: ReplicaId, message: RangeDigest) -> None:
        stamps, last = self._scan_range(sender, message.after, message.last)
        if last == message.last and _digest(stamps) == message.digest:
            self._state.send(sender, RangeMatch(message.after, last), self._state.written)
        else:
            self._state.send(sender, RangeMismatch(message.after, last, stamps), self._state.written)

    def _reconcile(self, sender: ReplicaId, message: RangeMismatch) -> None:
        """Request the records that are newer at the peer, and send those that are newer here."""
        stamps, last = self._scan_range(sender, message.after, message.last)
        own, theirs = dict(stamps), {key: stamp for key, stamp in message.stamps if key <= last}
        wanted = tuple(key for key, stamp in theirs.items() if stamp > own.get(key, NEVER))
        lacking = [key for key, stamp in own.items() if stamp > theirs.get(key, NEVER)]
        self._counters["differences"] += len(wanted) + len(lacking)
        if wanted:
            self._state.send(sender, RecordRequest(wanted))
        self._send(sender, lacking)
        self._advance(last)
        self._continues = self._asked_at is None and bool(self._after)

    def _send(self, sender: ReplicaId, keys: Sequence[bytes]) -> None:
        found = ((key, self._storage.held(key)[1]) for key in keys)
        kept = [StoreItem(0, key, held.stamp, held.record) for key, held in found if held is not None]
        self._storage.send_requests((sender,), (), kept, self._state.written)


def _digest(stamps: Stamps) -> bytes:
    return blake2b(_encode(stamps), digest_size=16).digest()
