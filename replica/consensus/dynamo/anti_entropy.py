"""Anti-entropy: replicas compare what they hold, two at a time, a stretch of keys after the other.

One says which stretch and what its digest is. The other has the same digest, or answers with the stamps that it holds
there. Then each is sent what the other has later. It is a hash tree of one level: a stretch is as many keys as are
worth a message, so nothing has to be kept up to date while keys are written.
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
"""Keys that are compared at once, and with each ``exchange_s`` as long as nothing differs."""

TIMEOUT_INTERVALS: Final = 4
"""Who has not answered after so many times ``exchange_s`` is passed over."""

END: Final = b"\xff" * 251
"""After every register's key (`replica.consensus.interface.bounded_key`)."""

Stamps: TypeAlias = tuple[tuple[bytes, Stamp], ...]

_encode = msgspec.msgpack.Encoder().encode


class AntiEntropy:
    """What one replica compares with others, and answers them."""

    def __init__(
        self,
        turn: StepState,
        keeper: RegisterStore,
        homes: Ring,
        handover: HintedHandoff,
        options: DynamoOptions,
        *,
        counters: Counter[str],
    ) -> None:
        self._turn = turn
        self._keeper = keeper
        self._homes = homes
        self._handover = handover
        self._options = options
        self._counters = counters
        self._place = 0
        """Of the peer whose turn it is."""
        self._after = b""
        """Everything up to this key has been compared with it."""
        self._asked_at: float | None = None
        """When it was asked; None while no answer is due."""
        self._due_at = 0.0
        self._left = 0
        """So many keys may be compared before the next pause."""
        self._goes_on = False
        self._inbox: list[tuple[ReplicaId, RangeDigest | RangeMatch | RangeMismatch | RecordRequest]] = []

    def tick(self) -> None:
        """Some time has passed: is it time for more?"""
        now, pause = self._turn.now, self._options.exchange_s
        if now < self._due_at:
            return
        self._due_at = now + pause
        if self._asked_at is not None:
            if now < self._asked_at + TIMEOUT_INTERVALS * pause:
                return
            self._turn_to_next()
        self._left = RANGE_KEYS
        self._goes_on = True

    def hear(self, sender: ReplicaId, message: RangeDigest | RangeMatch | RangeMismatch | RecordRequest) -> None:
        """A message, which is looked at when everything that this turn writes is together."""
        self._inbox.append((sender, message))

    def settle(self) -> None:
        """The turn's writes are together."""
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
                    self._even_out(sender, message)
                case _:
                    pass  # late
        if self._goes_on:
            self._goes_on = False
            stamps, last = self._stretch(self._turn.others[self._place], self._after, END)
            self._asked_at = self._turn.now
            peer = self._turn.others[self._place]
            self._turn.send(peer, RangeDigest(self._after, last, _digest(stamps)), self._turn.written)

    # ----------------------------------------------------------------------------------------------------- comparing

    def _awaits(self, sender: ReplicaId, after: bytes) -> bool:
        return self._asked_at is not None and sender == self._turn.others[self._place] and after == self._after

    def _advance(self, last: bytes) -> None:
        """Up to there nothing differs any more, once what was sent has arrived."""
        self._asked_at = None
        if last == END:
            self._counters["comparisons"] += 1
            self._turn_to_next()
        else:
            self._after = last
            self._goes_on = self._left > 0

    def _turn_to_next(self) -> None:
        self._place = (self._place + 1) % len(self._turn.others)
        self._after = b""
        self._asked_at = None

    def _stretch(self, peer: ReplicaId, after: bytes, last: bytes) -> tuple[Stamps, bytes]:
        """The stamps of keys that both have to hold, behind ``after`` and up to ``last`` or where it becomes too much.
        What is held here for others is remembered on the way."""
        found: list[tuple[bytes, Stamp]] = []
        seen = size = 0
        for key, record in self._turn.scan(TABLE, after + b"\x00" if after else b"", last + b"\x00"):
            assert isinstance(record, Register)
            homes = self._homes.of(key)
            if not self._homes.own(key):
                self._handover.owe(key, record.stamp, homes)
            elif peer in homes:
                found.append((key, record.stamp))
            seen += 1
            size += len(record.record)
            if seen == RANGE_KEYS or size > self._options.chunk_bytes_max:
                last = key
                break
        self._left -= seen
        return tuple(found), last

    def _answer(self, sender: ReplicaId, message: RangeDigest) -> None:
        stamps, last = self._stretch(sender, message.after, message.last)
        if last == message.last and _digest(stamps) == message.digest:
            self._turn.send(sender, RangeMatch(message.after, last), self._turn.written)
        else:
            self._turn.send(sender, RangeMismatch(message.after, last, stamps), self._turn.written)

    def _even_out(self, sender: ReplicaId, message: RangeMismatch) -> None:
        """Ask for what the peer has later, and send what it lacks."""
        stamps, last = self._stretch(sender, message.after, message.last)
        own, theirs = dict(stamps), {key: stamp for key, stamp in message.stamps if key <= last}
        wanted = tuple(key for key, stamp in theirs.items() if stamp > own.get(key, NEVER))
        lacking = [key for key, stamp in own.items() if stamp > theirs.get(key, NEVER)]
        self._counters["differences"] += len(wanted) + len(lacking)
        if wanted:
            self._turn.send(sender, RecordRequest(wanted))
        self._send(sender, lacking)
        self._advance(last)
        self._goes_on = self._asked_at is None and bool(self._after)

    def _send(self, sender: ReplicaId, keys: Sequence[bytes]) -> None:
        found = ((key, self._keeper.held(key)[1]) for key in keys)
        kept = [StoreItem(0, key, held.stamp, held.record) for key, held in found if held is not None]
        self._keeper.ask((sender,), (), kept, self._turn.written)


def _digest(stamps: Stamps) -> bytes:
    return blake2b(_encode(stamps), digest_size=16).digest()
