"""State handover for ABD and Dynamo: copies registers from other members, key by key.

The higher stamp (timestamp) wins. Stamps are compared first, so members that agree send no records.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import nsmallest
from itertools import islice
from typing import Final

import msgspec

from replica.consensus.handover import HandoverState, StateHandover
from replica.consensus.interface import Configuration, Frontier, Message, Record, ReplicaId
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import TABLE, Fetch, FetchReply, ListStamps, Register, Stamp, StampList, StoreItem
from .registers import RegisterStore

LISTED_KEYS_MAX: Final = 2048
"""Keys in one `StampList`."""

WRITTEN_MAX: Final = 1 << 16
"""Keys tracked as written since a peer began its pre-copy. Beyond that, the peer compares all keys again."""

_LAST: Final = b"\xff" * 251
"""Sorts after every register's key (`replica.consensus.interface.bounded_key`)."""


class _CopyProgress(msgspec.Struct, eq=False):
    """Progress of copying one member's registers."""

    after: bytes = b""
    """Every register up to this key has been copied."""
    last: bytes = b""
    ends: bool = False
    missing: dict[bytes, None] = {}
    """Keys up to ``last`` that are still to be fetched."""
    complete: bool = False


class RegisterHandover(HandoverState):
    """Copies peers' registers, and serves this replica's registers to them."""

    rehearses = True

    def __init__(
        self,
        state: StepState,
        storage: RegisterStore,
        configuration: Configuration,
        quorums_of: Callable[[Configuration], Quorums],
        *,
        drain: Callable[[], bool],
        repeat_s: float,
    ) -> None:
        self._state = state
        self._storage = storage
        self._drain = drain
        self._copies: dict[tuple[ReplicaId, bool], _CopyProgress] = {}
        self.asked: dict[tuple[ReplicaId, bool], ListStamps] = {}
        """Requests to answer once the step's writes are collected."""
        self.written: dict[ReplicaId, set[bytes]] = {}
        """For each pre-copying peer, the keys written since it began."""
        self.handover = StateHandover(state, configuration, self, quorums_of, pause_s=repeat_s)

    def freeze(self) -> bool:
        return self._drain()

    def frontier(self) -> Frontier:
        """Return an empty frontier: registers have no log positions."""
        return {}

    def copied(self, source: ReplicaId, *, frozen: bool) -> bool:
        copy = self._copies.get((source, frozen))
        return copy is not None and copy.complete

    def copy(self, source: ReplicaId, *, frozen: bool) -> None:
        """Request the missing records, or the next page of stamps."""
        copy = self._copies.setdefault((source, frozen), _CopyProgress())
        if copy.missing:
            self._state.send(source, Fetch(frozen, tuple(copy.missing)))
        elif not copy.complete:
            self._state.send(source, ListStamps(frozen, copy.after, frozen and self.copied(source, frozen=False)))

    def on_message(self, sender: ReplicaId, message: Message) -> None:
        """Handle any message of reconfiguration."""
        if isinstance(message, ListStamps):
            if self.handover.may_tell(frozen=message.frozen):
                self.asked[sender, message.frozen] = message
                if self.handover.closing and not message.frozen and not message.after:
                    # A duplicate or late request is harmless: it only tracks more keys than needed.
                    self.written.setdefault(sender, set())
        elif isinstance(message, Fetch):
            if self.handover.may_tell(frozen=message.frozen):
                self._send(sender, message)
        elif not isinstance(message, StampList | FetchReply):
            self.handover.on_message(sender, message)
        else:
            copy = self._copies.get((sender, message.frozen))
            if copy is None or copy.complete:
                return
            if isinstance(message, FetchReply):
                self._on_fetch_reply(sender, copy, message)
            elif message.after == copy.after and not copy.missing:
                self._compare(sender, copy, message)

    def _compare(self, sender: ReplicaId, copy: _CopyProgress, message: StampList) -> None:
        stamp_of = self._storage.stamp_of
        copy.last, copy.ends = message.last, message.ends
        copy.missing = {key: None for key, stamp in message.stamps if stamp > stamp_of(key)}
        self._advance(sender, copy, message.frozen)

    def _on_fetch_reply(self, sender: ReplicaId, copy: _CopyProgress, message: FetchReply) -> None:
        progressed = False
        for key, stamp, record in message.registers:
            if key in copy.missing:
                del copy.missing[key]
                self._storage.hold(StoreItem(0, key, stamp, record))
                progressed = True
        if progressed:
            self._advance(sender, copy, message.frozen)

    def _advance(self, sender: ReplicaId, copy: _CopyProgress, frozen: bool) -> None:
        if not copy.missing:
            copy.after, copy.complete = copy.last, copy.ends
        if not copy.complete:
            self.copy(sender, frozen=frozen)

    def _send(self, to: ReplicaId, message: Fetch) -> None:
        """Reply with as many registers as fit a message, and at least one."""
        found: list[tuple[bytes, Stamp, bytes]] = []
        size = 0
        for key in message.keys:
            register = self._state.stable.get(TABLE, key)
            if isinstance(register, Register):
                size += len(key) + len(register.record)
                if found and size > self._storage.chunk_bytes_max:
                    break
                found.append((key, register.stamp, register.record))
        self._state.send(to, FetchReply(message.frozen, tuple(found)))

    def track_writes(self) -> None:
        """Track this step's writes for the peers that pre-copy. Call before `RegisterStore.write`."""
        for replica, written in list(self.written.items()):
            written.update(self._storage.fresh)
            if len(written) > WRITTEN_MAX:
                del self.written[replica]

    def answer_requests(self) -> None:
        """Answer `ListStamps` requests, once the step's writes and the decree that froze this replica are durable."""
        state = self._state
        asked, self.asked = self.asked, {}
        for (sender, frozen), request in asked.items():
            if request.since and sender in self.written:
                keys = nsmallest(LISTED_KEYS_MAX, (key for key in self.written[sender] if key > request.after))
                stamps = tuple((key, self._storage.stamp_of(key)) for key in keys)
            else:
                found = state.scan(TABLE, request.after + b"\x00" if request.after else b"", _LAST)
                stamps = tuple((key, _stamp(record)) for key, record in islice(found, LISTED_KEYS_MAX))
            ends = len(stamps) < LISTED_KEYS_MAX
            last = stamps[-1][0] if stamps else request.after
            state.send(sender, StampList(frozen, request.after, last, ends, stamps), state.written)


def _stamp(record: Record) -> Stamp:
    assert isinstance(record, Register)
    return record.stamp
