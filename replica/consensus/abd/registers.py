"""Durable register storage of ABD and Dynamo: one versioned record per key, with query and store handling.

Replies report only durable state: each, even the replica's own, waits until the write that it reports is on disk.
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
"""Estimated size of a message item, without its key and record."""

RETRANSMIT_BYTES_MAX: Final = 8 << 20
"""Bytes of records retransmitted at once, plus at most one record. The link would drop more."""

RECENT_MAX: Final = 8192
RECENT_RECORD_BYTES_MAX: Final = 1024
"""Bounds of the cache of recently written registers: their number, and the size of a record."""


class RegisterStore:
    """Stores records, answers peers, and counts this replica's own replies once they are durable."""

    def __init__(
        self,
        state: StepState,
        chunk_bytes_max: int,
        heard: Callable[[ReplicaId, QueryResult], None],
        stored: Callable[[ReplicaId, int], None],
    ) -> None:
        """``heard`` and ``stored`` receive this replica's own replies to queries and stores."""
        self._state = state
        self.chunk_bytes_max = chunk_bytes_max
        self._on_result = heard
        self._stored = stored
        self.fresh: dict[bytes, Register] = {}
        """This step's writes, which use the next ticket."""
        self._undurable: dict[bytes, tuple[Ticket, Register]] = {}
        """Writes that are not yet known to be durable, by key."""
        self._recent: dict[bytes, Register] = {}
        """Cache of durable registers: a write looks its key up in both phases."""
        self._votes: dict[Ticket, list[tuple[int, QueryResult | None]]] = {}
        """This replica's replies that wait for a ticket: to a query, or (None) to a store."""
        self._outgoing: dict[tuple[ReplicaId, Ticket], tuple[list[QueryResult], list[int]]] = defaultdict(
            lambda: ([], [])
        )

    # ---------------------------------------------------------------------------------------------------------- storage

    def held(self, key: bytes) -> tuple[Ticket, Register | None]:
        """Return the ticket that must be durable before a key's register is reported, and the register."""
        fresh = self.fresh.get(key)
        if fresh is not None:
            return self._state.next_ticket, fresh
        if key in self._undurable:
            return self._undurable[key]
        if key in self._recent:
            return NO_TICKET, self._recent[key]
        register = self._state.stable.get(TABLE, key)
        assert register is None or isinstance(register, Register)
        return NO_TICKET, register

    def stamp_of(self, key: bytes) -> Stamp:
        held = self.held(key)[1]
        return NEVER if held is None else held.stamp

    def find(self, query: QueryItem) -> tuple[Ticket, QueryResult]:
        """Return the ticket that the reply to a query must wait for, and the reply."""
        ticket, register = self.held(query.key)
        if register is None:
            return ticket, QueryResult(query.request, NEVER)
        return ticket, QueryResult(query.request, register.stamp, register.record if query.reads else None)

    def hold(self, item: StoreItem) -> Ticket:
        """Store a record unless a later one is stored. Return the ticket that makes the register durable."""
        ticket, held = self.held(item.key)
        if held is None or item.stamp > held.stamp:
            self.fresh[item.key] = Register(item.stamp, item.record)
            ticket = self._state.next_ticket
        return ticket

    def drop(self, key: bytes, stamp: Stamp) -> None:
        """Delete a key's register unless it is later than ``stamp``."""
        held = self.held(key)[1]
        if held is not None and held.stamp <= stamp and key not in self.fresh:
            self._undurable.pop(key, None)
            self._recent.pop(key, None)
            self._state.writes.append(Discard(TABLE, key, key + b"\x00"))

    # ---------------------------------------------------------------------------------------------------------- replies

    def on_query(self, sender: ReplicaId, wanted: Iterable[QueryItem]) -> None:
        """Queue replies to a peer's queries."""
        for ticket, found in map(self.find, wanted):
            self._outgoing[sender, ticket][0].append(found)

    def on_store(self, sender: ReplicaId, kept: Iterable[StoreItem]) -> None:
        """Store a peer's records and queue the acknowledgements."""
        for each in kept:
            self._outgoing[sender, self.hold(each)][1].append(each.request)

    def count_own(self, ticket: Ticket, found: QueryResult | None, request: int) -> None:
        """Count this replica's own reply once ``ticket`` is durable."""
        if ticket > self._state.durable:
            self._votes.setdefault(ticket, []).append((request, found))
        elif found is not None:
            self._on_result(self._state.replica, found)
        else:
            self._stored(self._state.replica, request)

    def persisted(self, ticket: Ticket) -> None:
        """Record that all writes up to ``ticket`` are durable."""
        self._state.durable = ticket
        recent = self._recent
        if len(recent) > RECENT_MAX:
            recent.clear()
        for key in [key for key, (waiting, _) in self._undurable.items() if waiting <= ticket]:
            register = recent[key] = self._undurable.pop(key)[1]
            if len(register.record) > RECENT_RECORD_BYTES_MAX:
                del recent[key]
        for request, found in self._votes.pop(ticket, ()):
            self.count_own(ticket, found, request)

    # ---------------------------------------------------------------------------------------------------- end of a step

    def write(self) -> None:
        """Add this step's registers to its writes."""
        state = self._state
        state.writes += map(Put, repeat(TABLE), self.fresh, self.fresh.values())
        self._undurable.update(zip(self.fresh, zip(repeat(state.next_ticket), self.fresh.values()), strict=False))
        self.fresh = {}

    def send_replies(self) -> None:
        sends, chunk = self._state.effects.sends, self.chunk_bytes_max
        for (peer, after), (found, requests) in self._outgoing.items():
            for some_found in split_by_size(found, _result_bytes, chunk):
                sends.append(Send((peer,), QueryReply(some_found), after))
            for some_requests in split_by_size(requests, _request_bytes, chunk):
                sends.append(Send((peer,), StoreAck(some_requests), after))
        self._outgoing.clear()

    def send_requests(
        self,
        peers: tuple[ReplicaId, ...],
        wanted: Iterable[QueryItem],
        kept: Iterable[StoreItem],
        after: Ticket = NO_TICKET,
    ) -> None:
        """Send queries at once, and stores once ``after`` is durable."""
        sends, chunk = self._state.effects.sends, self.chunk_bytes_max
        for some_wanted in split_by_size(wanted, _query_bytes, chunk):
            sends.append(Send(peers, Query(some_wanted)))
        for some_kept in split_by_size(kept, _store_bytes, chunk):
            sends.append(Send(peers, Store(some_kept), after))

    def check(self) -> None:
        """Assert the invariants that hold between steps."""
        assert not self.fresh
        assert not self._outgoing
        assert all(ticket > self._state.durable for ticket, _ in self._undurable.values())


def split_by_size(items: Iterable[T], size_of: Callable[[T], int], bytes_max: int) -> Iterator[tuple[T, ...]]:
    """Yield the items in order, in chunks of at most ``bytes_max``. A larger item forms a chunk of its own."""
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


def _query_bytes(query: QueryItem) -> int:
    return ITEM_BYTES + len(query.key)


def _result_bytes(found: QueryResult) -> int:
    return ITEM_BYTES + len(found.record or b"")


def _store_bytes(item: StoreItem) -> int:
    return ITEM_BYTES + len(item.key) + len(item.record)


def _request_bytes(_: int) -> int:
    return ITEM_BYTES
