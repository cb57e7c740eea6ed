"""Dynamo's hinted handoff: resends records to home replicas that have not acknowledged them.

Hints are kept in memory. After a restart, anti-entropy finds what peers lack and what is stored here for other homes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

from replica.consensus.abd.messages import Stamp, StoreItem
from replica.consensus.abd.registers import RETRANSMIT_BYTES_MAX, RegisterStore
from replica.consensus.interface import ReplicaId
from replica.consensus.step import StepState

from .options import DynamoOptions
from .ring import Ring

SENT_MAX: Final = 512
"""Records resent at once."""


class Hint(msgspec.Struct):
    """A record that some of its homes lack."""

    key: bytes
    stamp: Stamp
    missing: list[ReplicaId]
    again_at: float


class HintedHandoff:
    def __init__(
        self,
        state: StepState,
        storage: RegisterStore,
        homes: Ring,
        options: DynamoOptions,
        *,
        counters: Counter[str],
        number: Callable[[], int],
    ) -> None:
        """``number`` returns an unused request id."""
        self._state = state
        self._storage = storage
        self._ring = homes
        self._options = options
        self._counters = counters
        self._number = number
        self._hints: dict[int, Hint] = {}
        """By request id, oldest first."""
        self._foreign_keys: set[bytes] = set()
        """Hinted keys of which this replica is not a home."""

    def add(self, key: bytes, stamp: Stamp, missing: Iterable[ReplicaId], request: int = 0) -> None:
        """Record that the ``missing`` homes lack a record. It was sent as ``request``, or not at all if that is 0."""
        if not self._ring.is_home(key):
            if key in self._foreign_keys:
                return
            self._foreign_keys.add(key)
        now = self._state.now
        again_at = now + self._options.repeat_s if request else now
        self._hints[request or self._number()] = Hint(key, stamp, list(missing), again_at)
        if len(self._hints) > self._options.hints_max:
            self._forget(next(iter(self._hints)))

    def stored(self, sender: ReplicaId, request: int) -> None:
        """Handle a peer's acknowledgement that it has the record, or a later one, on disk."""
        hint = self._hints.get(request)
        if hint is None or sender not in hint.missing:
            return
        hint.missing.remove(sender)
        if not hint.missing:
            self._forget(request)
            if not self._ring.is_home(hint.key):
                self._counters["handed_over"] += 1
                self._storage.drop(hint.key, hint.stamp)

    def due(self) -> Iterator[tuple[ReplicaId, StoreItem]]:
        """Yield the records to resend, each with a reachable home."""
        now, sent, size = self._state.now, 0, 0
        for request, hint in list(self._hints.items()):
            if hint.again_at > now:
                continue
            reachable = [each for each in hint.missing if not self._ring.is_silent(each)]
            if not reachable:
                continue
            held = self._storage.held(hint.key)[1]
            if held is None:
                self._forget(request)  # another hint has handed it off
                continue
            if sent == SENT_MAX or size > RETRANSMIT_BYTES_MAX:
                break
            hint.again_at = now + self._options.repeat_s
            sent, size = sent + 1, size + len(held.record)
            self._counters["hints_sent"] += 1
            for peer in reachable:
                yield peer, StoreItem(request, hint.key, held.stamp, held.record)

    def _forget(self, request: int) -> None:
        self._foreign_keys.discard(self._hints.pop(request).key)

    def check(self) -> None:
        """Assert the invariants that hold between steps."""
        assert len(self._hints) <= self._options.hints_max
        assert all(hint.missing for hint in self._hints.values())
        assert self._foreign_keys <= {hint.key for hint in self._hints.values()}
