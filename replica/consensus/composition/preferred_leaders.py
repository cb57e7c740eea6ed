"""Logs that each have a home: a replica that leads one while it is up. Shared by the protocols with several leaders.

Whoever is elected while the home is away hands the log back once the home has been heard of again. That is asked for
now and then only, so that a home which is up and cannot lead costs a pause now and then, and not all the time. A log
may have several homes: the first of them that is up leads it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from replica.consensus.interface import ReplicaId, Yield
from replica.consensus.options import LogOptions

from .embedding import EmbeddedProtocol

HANDOVER_TIMEOUTS: Final = 4
"""A log that somebody else leads is handed home after so many election timeouts, and not sooner again."""


class Homes:
    """The homes of several logs, as one replica sees them."""

    def __init__(self, replica: ReplicaId, homes: Sequence[Sequence[ReplicaId]], options: LogOptions) -> None:
        """``homes``: by log, the best one first."""
        self._replica = replica
        self._homes = homes
        self._options = options
        self._heard_at: dict[ReplicaId, float] = {}
        self._hand_over_at: dict[int, float] = {}

    def heard(self, replica: ReplicaId, now: float) -> None:
        """A message has come."""
        self._heard_at[replica] = now

    def hand_over(self, parts: Iterable[EmbeddedProtocol], now: float) -> Iterator[EmbeddedProtocol]:
        """To be asked with every tick: the logs that go home now, which have been told."""
        rest = HANDOVER_TIMEOUTS * self._options.election_timeout_max_s
        for part in parts:
            if self._homes[part.number][0] == self._replica or part.status().leader != self._replica:
                self._hand_over_at[part.number] = now + rest
            elif now >= self._hand_over_at.get(part.number, now + rest):
                self._hand_over_at[part.number] = now + rest
                home = self._better(self._homes[part.number], now)
                if home is not None:
                    part.events.append(Yield(home))
                    yield part

    def heir(self, log: int, now: float) -> ReplicaId | None:
        """Who should lead a log after this replica: its first other home that is up, if there is one."""
        return next((home for home in self._homes[log] if home != self._replica and self._is_up(home, now)), None)

    def _better(self, homes: Sequence[ReplicaId], now: float) -> ReplicaId | None:
        """The first home that is up; None where this replica is as good."""
        first = next((home for home in homes if home == self._replica or self._is_up(home, now)), self._replica)
        return None if first == self._replica else first

    def _is_up(self, replica: ReplicaId, now: float) -> bool:
        return self._heard_at.get(replica, 0.0) > now - self._options.election_timeout_min_s
