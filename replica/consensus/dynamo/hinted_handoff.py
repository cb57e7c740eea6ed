"""Hinted hand-off: records on their way to homes that have not confirmed them.

A hint is remembered while this replica runs. After a restart the exchange finds again what others lack, and what is
held here for others.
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
"""Records that are sent again at once."""


class Hint(msgspec.Struct):
    """What some homes lack."""

    key: bytes
    stamp: Stamp
    missing: list[ReplicaId]
    again_at: float


class HintedHandoff:
    """The hints of one replica."""

    def __init__(
        self,
        turn: StepState,
        keeper: RegisterStore,
        homes: Ring,
        options: DynamoOptions,
        *,
        counters: Counter[str],
        number: Callable[[], int],
    ) -> None:
        """``number`` makes requests."""
        self._turn = turn
        self._keeper = keeper
        self._homes = homes
        self._options = options
        self._counters = counters
        self._number = number
        self._hints: dict[int, Hint] = {}
        """By request, the oldest first."""
        self._guests: set[bytes] = set()
        """Keys of hints that are held here for their homes alone."""

    def owe(self, key: bytes, stamp: Stamp, missing: Iterable[ReplicaId], request: int = 0) -> None:
        """These homes lack what is held here. They have been sent it as ``request``; 0: they have not."""
        if not self._homes.own(key):
            if key in self._guests:
                return
            self._guests.add(key)
        now = self._turn.now
        again_at = now + self._options.repeat_s if request else now
        self._hints[request or self._number()] = Hint(key, stamp, list(missing), again_at)
        if len(self._hints) > self._options.hints_max:
            self._forget(next(iter(self._hints)))

    def stored(self, sender: ReplicaId, request: int) -> None:
        """Somebody has a record, or a later one, on disk."""
        hint = self._hints.get(request)
        if hint is None or sender not in hint.missing:
            return
        hint.missing.remove(sender)
        if not hint.missing:
            self._forget(request)
            if not self._homes.own(hint.key):
                self._counters["handed_over"] += 1
                self._keeper.drop(hint.key, hint.stamp)

    def due(self) -> Iterator[tuple[ReplicaId, StoreItem]]:
        """What is to be sent again, to those who are there."""
        now, sent, size = self._turn.now, 0, 0
        for request, hint in list(self._hints.items()):
            if hint.again_at > now:
                continue
            there = [each for each in hint.missing if not self._homes.is_silent(each)]
            if not there:
                continue
            held = self._keeper.held(hint.key)[1]
            if held is None:
                self._forget(request)  # it was handed over with another hint
                continue
            if sent == SENT_MAX or size > RETRANSMIT_BYTES_MAX:
                break
            hint.again_at = now + self._options.repeat_s
            sent, size = sent + 1, size + len(held.record)
            self._counters["hints_sent"] += 1
            for peer in there:
                yield peer, StoreItem(request, hint.key, held.stamp, held.record)

    def _forget(self, request: int) -> None:
        self._guests.discard(self._hints.pop(request).key)

    def check(self) -> None:
        """What must hold between two steps."""
        assert len(self._hints) <= self._options.hints_max
        assert all(hint.missing for hint in self._hints.values())
        assert self._guests <= {hint.key for hint in self._hints.values()}
