"""The registers of one replica: what it holds for everybody, and what it answers about that. Shared by the protocols
that keep a stamped record a key (ABD, Dynamo).

Whoever is told "this is what I hold" or "stored" may count on it: an answer waits for the ticket of the write that it
tells of, and the replica's own answer counts no earlier.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat
from typing import Final, TypeVar

from replica.consensus.interface import NO_TICKET, Discard, Put, ReplicaId, Send, Ticket
from replica.consensus.step import StepState

from .messages import (
    NEVER,
    TABLE,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    Register,
    Stamp,
    Store,
    StoreAck,
    StoreItem,
)

T = TypeVar("T")

ITEM_BYTES: Final = 64
"""What an item of a message counts beside its key and record."""

RETRANSMIT_BYTES_MAX: Final = 8 << 20
"""Bytes of records that are repeated at once, or one record more: what a link would drop is not worth its encoding."""

RECENT_MAX: Final = 8192
RECENT_RECORD_BYTES_MAX: Final = 1024
"""So many registers that were written lately stay in memory, with records of up to this size."""


class RegisterStore:
    """Holds records, answers others, and counts the own answers when they are durable."""

    def __init__(
        self,
        turn: StepState,
        chunk_bytes_max: int,
        heard: Callable[[ReplicaId, QueryResult], None],
        stored: Callable[[ReplicaId, int], None],
        *,
        hasty: bool = False,
    ) -> None:
        """``heard`` and ``stored`` are told of the own answers. ``hasty`` is a planted mistake: a record passes for
        durable before it is."""
        self._turn = turn
        self._chunk_bytes_max = chunk_bytes_max
        self._heard = heard
        self._stored = stored
        self._hasty = hasty
        self.fresh: dict[bytes, Register] = {}
        """What this step writes, under the turn's next ticket."""
        self._undurable: dict[bytes, tuple[Ticket, Register]] = {}
        """What was written and is not known to be durable, by key."""
        self._recent: dict[bytes, Register] = {}
        """Some of what is durable: a write looks its key up in both of its rounds."""
        self._votes: dict[Ticket, list[tuple[int, QueryResult | None]]] = {}
        """The own answers that wait for a ticket: to a query, or (None) to a store."""
        self._outgoing: dict[tuple[ReplicaId, Ticket], tuple[list[QueryResult], list[int]]] = defaultdict(
            lambda: ([], [])
        )

    # --------------------------------------------------------------------------------------------------------- holding

    def held(self, key: bytes) -> tuple[Ticket, Register | None]:
        """What this replica holds under a key, and the ticket that must be durable before anybody is told."""
        fresh = self.fresh.get(key)
        if fresh is not None:
            return self._turn.next_ticket, fresh
        if key in self._undurable:
            return self._undurable[key]
        if key in self._recent:
            return NO_TICKET, self._recent[key]
        register = self._turn.stable.get(TABLE, key)
        assert register is None or isinstance(register, Register)
        return NO_TICKET, register

    def stamp_of(self, key: bytes) -> Stamp:
        """The stamp of what is held under a key."""
        held = self.held(key)[1]
        return NEVER if held is None else held.stamp

    def find(self, wanted: QueryItem) -> tuple[Ticket, QueryResult]:
        """The answer to a query, and the ticket that it has to wait for."""
        ticket, register = self.held(wanted.key)
        if register is None:
            return ticket, QueryResult(wanted.request, NEVER)
        return ticket, QueryResult(wanted.request, register.stamp, register.record if wanted.reads else None)

    def hold(self, kept: StoreItem) -> Ticket:
        """Hold a record unless a later one is held already; the ticket after which this is durable."""
        ticket, held = self.held(kept.key)
        if held is None or kept.stamp > held.stamp:
            self.fresh[kept.key] = Register(kept.stamp, kept.record)
            ticket = self._turn.next_ticket
        return NO_TICKET if self._hasty else ticket

    def drop(self, key: bytes, stamp: Stamp) -> None:
        """Hold nothing under a key any more, unless it is later than ``stamp``."""
        held = self.held(key)[1]
        if held is not None and held.stamp <= stamp and key not in self.fresh:
            self._undurable.pop(key, None)
            self._recent.pop(key, None)
            self._turn.writes.append(Discard(TABLE, key, key + b"\x00"))

    # --------------------------------------------------------------------------------------------------------- answers

    def queried(self, sender: ReplicaId, wanted: Iterable[QueryItem]) -> None:
        """Somebody asks what is held."""
        for ticket, found in map(self.find, wanted):
            self._outgoing[sender, ticket][0].append(found)

    def asked_to_store(self, sender: ReplicaId, kept: Iterable[StoreItem]) -> None:
        """Somebody has records held here."""
        for each in kept:
            self._outgoing[sender, self.hold(each)][1].append(each.request)

    def vote(self, ticket: Ticket, found: QueryResult | None, request: int) -> None:
        """Count the own answer, once what it tells is durable."""
        if ticket > self._turn.durable:
            self._votes.setdefault(ticket, []).append((request, found))
        elif found is not None:
            self._heard(self._turn.replica, found)
        else:
            self._stored(self._turn.replica, request)

    def persisted(self, ticket: Ticket) -> None:
        """What was written up to this ticket is durable."""
        self._turn.durable = ticket
        recent = self._recent
        if len(recent) > RECENT_MAX:
            recent.clear()
        for key in [key for key, (waiting, _) in self._undurable.items() if waiting <= ticket]:
            register = recent[key] = self._undurable.pop(key)[1]
            if len(register.record) > RECENT_RECORD_BYTES_MAX:
                del recent[key]
        for request, found in self._votes.pop(ticket, ()):
            self.vote(ticket, found, request)

    # --------------------------------------------------------------------------------------------- the end of a turn

    def write(self) -> None:
        """Have written what this step holds anew."""
        turn = self._turn
        turn.writes += map(Put, repeat(TABLE), self.fresh, self.fresh.values())
        self._undurable.update(zip(self.fresh, zip(repeat(turn.next_ticket), self.fresh.values()), strict=False))
        self.fresh = {}

    def answer(self) -> None:
        """Send the answers that have gathered."""
        sends, chunk = self._turn.effects.sends, self._chunk_bytes_max
        for (peer, after), (found, requests) in self._outgoing.items():
            for some_found in split_by_size(found, _found_bytes, chunk):
                sends.append(Send((peer,), QueryReply(some_found), after))
            for some_requests in split_by_size(requests, _request_bytes, chunk):
                sends.append(Send((peer,), StoreAck(some_requests), after))
        self._outgoing.clear()

    def ask(
        self,
        peers: tuple[ReplicaId, ...],
        wanted: Iterable[QueryItem],
        kept: Iterable[StoreItem],
        after: Ticket = NO_TICKET,
    ) -> None:
        """Send questions, and records once ``after`` is durable."""
        sends, chunk = self._turn.effects.sends, self._chunk_bytes_max
        for some_wanted in split_by_size(wanted, _wanted_bytes, chunk):
            sends.append(Send(peers, Query(some_wanted)))
        for some_kept in split_by_size(kept, _kept_bytes, chunk):
            sends.append(Send(peers, Store(some_kept), after))

    def check(self) -> None:
        """What must hold between two steps."""
        assert not self.fresh
        assert not self._outgoing
        assert all(ticket > self._turn.durable for ticket, _ in self._undurable.values())


def split_by_size(items: Iterable[T], size_of: Callable[[T], int], bytes_max: int) -> Iterator[tuple[T, ...]]:
    """The items in order, in pieces of so many bytes, or of one item each where that alone has more."""
    piece: list[T] = []
    total = 0
    for item in items:
        size = size_of(item)
        if piece and total + size > bytes_max:
            yield tuple(piece)
            piece, total = [], 0
        piece.append(item)
        total += size
    if piece:
        yield tuple(piece)


def _wanted_bytes(wanted: QueryItem) -> int:
    return ITEM_BYTES + len(wanted.key)


def _found_bytes(found: QueryResult) -> int:
    return ITEM_BYTES + len(found.record or b"")


def _kept_bytes(kept: StoreItem) -> int:
    return ITEM_BYTES + len(kept.key) + len(kept.record)


def _request_bytes(_: int) -> int:
    return ITEM_BYTES
