"""What ABD leaves to the next epoch: its registers, copied from other members key by key.

Of two registers the one with the higher stamp is kept, as always. First only stamps are compared: members that all
heard the same have nothing to send.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nsmallest
from itertools import islice
from typing import Final
from typing import Protocol as TypingProtocol

from replica.consensus.handover import HandoverState, StateHandover
from replica.consensus.interface import Frontier, Record, ReplicaId
from replica.consensus.step import StepState

from .messages import TABLE, Fetch, FetchReply, ListStamps, Register, Stamp, StampList

LISTED_KEYS_MAX: Final = 2048
"""Keys in one answer."""

WRITTEN_MAX: Final = 1 << 16
"""So many keys are remembered as written since somebody began a copy; beyond that it has to compare all again."""

_LAST: Final = b"\xff" * 251
"""After every register's key (`replica.consensus.interface.bounded_key`)."""


class RegisterHolder(TypingProtocol):
    """Who holds the registers."""

    def end(self) -> bool:
        """The epoch ends: take on nothing more. True once nothing is under way."""

    def stamp_of(self, key: bytes) -> Stamp:
        """The stamp of what is held under a key."""

    def take(self, key: bytes, stamp: Stamp, record: bytes) -> None:
        """Hold this, unless something later is held."""


class _CopyProgress:
    """How far a copy of what one member holds has come."""

    __slots__ = ("after", "complete", "ends", "last", "missing")

    def __init__(self) -> None:
        self.after = b""
        """Everything up to this key is here."""
        self.last = b""
        self.ends = False
        self.missing: dict[bytes, None] = {}
        """What is still to be fetched up to ``last``."""
        self.complete = False


class RegisterHandover(HandoverState):
    """The registers of one replica, as others copy them, and its copies of theirs."""

    rehearses = True

    def __init__(self, turn: StepState, holder: RegisterHolder, chunk_bytes_max: int) -> None:
        self._turn = turn
        self._holder = holder
        self._chunk_bytes_max = chunk_bytes_max
        self._copies: dict[tuple[ReplicaId, bool], _CopyProgress] = {}
        self.asked: dict[tuple[ReplicaId, bool], ListStamps] = {}
        """Surveys to be answered when the turn's writes are together."""
        self.written: dict[ReplicaId, set[bytes]] = {}
        """By who copies before the epoch is frozen: the keys written since it began."""
        self.inheritance: StateHandover
        """Knows whether somebody may copy what this replica holds."""

    def freeze(self) -> bool:
        """See the base."""
        return self._holder.end()

    def frontier(self) -> Frontier:
        """See the base: registers have no order, and nothing is applied."""
        return {}

    def copied(self, source: ReplicaId, *, frozen: bool) -> bool:
        """See the base."""
        copy = self._copies.get((source, frozen))
        return copy is not None and copy.complete

    def copy(self, source: ReplicaId, *, frozen: bool) -> None:
        """See the base."""
        copy = self._copies.setdefault((source, frozen), _CopyProgress())
        if copy.missing:
            self._turn.send(source, Fetch(frozen, tuple(copy.missing)))
        elif not copy.complete:
            self._turn.send(source, ListStamps(frozen, copy.after, frozen and self.copied(source, frozen=False)))

    def on_message(self, sender: ReplicaId, message: ListStamps | StampList | Fetch | FetchReply) -> None:
        """Somebody copies, or tells what is copied."""
        if isinstance(message, ListStamps):
            if self.inheritance.may_tell(frozen=message.frozen):
                self.asked[sender, message.frozen] = message
                if self.inheritance.closing and not message.frozen and not message.after:
                    # One that is repeated or late changes nothing: what is remembered then is more than needed.
                    self.written.setdefault(sender, set())
        elif isinstance(message, Fetch):
            if self.inheritance.may_tell(frozen=message.frozen):
                self._send(sender, message)
        else:
            copy = self._copies.get((sender, message.frozen))
            if copy is None or copy.complete:
                return
            if isinstance(message, FetchReply):
                self._fetched(sender, copy, message)
            elif message.after == copy.after and not copy.missing:
                self._compare(sender, copy, message)

    def _compare(self, sender: ReplicaId, copy: _CopyProgress, message: StampList) -> None:
        stamp_of = self._holder.stamp_of
        copy.last, copy.ends = message.last, message.ends
        copy.missing = {key: None for key, stamp in message.stamps if stamp > stamp_of(key)}
        self._advance(sender, copy, message.frozen)

    def _fetched(self, sender: ReplicaId, copy: _CopyProgress, message: FetchReply) -> None:
        news = False
        for key, stamp, record in message.registers:
            if key in copy.missing:
                del copy.missing[key]
                self._holder.take(key, stamp, record)
                news = True
        if news:
            self._advance(sender, copy, message.frozen)

    def _advance(self, sender: ReplicaId, copy: _CopyProgress, frozen: bool) -> None:
        if not copy.missing:
            copy.after, copy.complete = copy.last, copy.ends
        if not copy.complete:
            self.copy(sender, frozen=frozen)

    def _send(self, to: ReplicaId, message: Fetch) -> None:
        """Answer with as much as fits a message, and one register at least."""
        found: list[tuple[bytes, Stamp, bytes]] = []
        size = 0
        for key in message.keys:
            register = self._turn.stable.get(TABLE, key)
            if isinstance(register, Register):
                size += len(key) + len(register.record)
                if found and size > self._chunk_bytes_max:
                    break
                found.append((key, register.stamp, register.record))
        self._turn.send(to, FetchReply(message.frozen, tuple(found)))

    def wrote(self, keys: Iterable[bytes]) -> None:
        """These are being written, while somebody copies."""
        for replica, written in list(self.written.items()):
            written.update(keys)
            if len(written) > WRITTEN_MAX:
                del self.written[replica]

    def settle(self) -> None:
        """The turn's writes are together: answer surveys with them. What is told of is durable first, and so is the
        decree that froze this replica."""
        turn = self._turn
        asked, self.asked = self.asked, {}
        for (sender, frozen), survey in asked.items():
            if survey.since and sender in self.written:
                keys = nsmallest(LISTED_KEYS_MAX, (key for key in self.written[sender] if key > survey.after))
                stamps = tuple((key, self._holder.stamp_of(key)) for key in keys)
            else:
                found = turn.scan(TABLE, survey.after + b"\x00" if survey.after else b"", _LAST)
                stamps = tuple((key, _stamp(record)) for key, record in islice(found, LISTED_KEYS_MAX))
            ends = len(stamps) < LISTED_KEYS_MAX
            last = stamps[-1][0] if stamps else survey.after
            turn.send(sender, StampList(frozen, survey.after, last, ends, stamps), turn.written)


def _stamp(record: Record) -> Stamp:
    assert isinstance(record, Register)
    return record.stamp
