"""Who holds a key, and who has been heard of."""

from __future__ import annotations

from zlib import crc32

from replica.consensus.interface import ReplicaId
from replica.consensus.step import StepState


class Ring:
    """The members in a ring; a key's homes are ``n`` in a row, from a place that its hash gives."""

    def __init__(self, turn: StepState, members: tuple[ReplicaId, ...], n: int, silence_s: float) -> None:
        self._turn = turn
        self._silence_s = silence_s
        self._rings = [(members[place:] + members[:place])[: n or len(members)] for place in range(len(members))]
        self._own = [turn.replica in ring for ring in self._rings]
        self._begun_at: float | None = None
        self._heard_at: dict[ReplicaId, float] = {}

    def of(self, key: bytes) -> tuple[ReplicaId, ...]:
        """The homes of a key."""
        return self._rings[crc32(key) % len(self._rings)]

    def own(self, key: bytes) -> bool:
        """Is this replica one of them?"""
        return self._own[crc32(key) % len(self._rings)]

    def begin(self) -> None:
        """From now on others can be heard of."""
        self._begun_at = self._turn.now

    def heard(self, replica: ReplicaId) -> None:
        """A message has come."""
        self._heard_at[replica] = self._turn.now

    def is_silent(self, replica: ReplicaId) -> bool:
        """Has nothing been heard of it for long?"""
        return self._heard_at.get(replica, 0.0) < self._turn.now - self._silence_s

    def is_gone(self, replica: ReplicaId) -> bool:
        """Is it silent, although it has had the time to be heard of?"""
        began = self._begun_at
        return began is not None and began < self._turn.now - self._silence_s and self.is_silent(replica)

    def nearest(self, key: bytes, count: int) -> tuple[ReplicaId, ...]:
        """So many homes beside this replica, those that are not silent first."""
        others = [each for each in self.of(key) if each != self._turn.replica]
        return tuple(sorted(others, key=self.is_silent)[:count])
