"""Preferred leaders for multi-log protocols: each log's leadership returns to its *home* replica when that is up.

A log may list several homes; the first live one should lead. A replica elected in the home's absence transfers
leadership back once the home is reachable. Transfers are rate-limited, so that a home that is up but unable to lead
causes only occasional pauses.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from replica.consensus.interface import ReplicaId, Yield
from replica.consensus.options import LogOptions

from .embedding import EmbeddedProtocol

HANDOVER_TIMEOUTS: Final = 4
"""Election timeouts to wait before transferring leadership to a home, and between attempts."""


class PreferredLeaders:
    """Tracks which homes are up, and starts leadership transfers to them."""

    def __init__(self, replica: ReplicaId, homes: Sequence[Sequence[ReplicaId]], options: LogOptions) -> None:
        """`homes` lists each log's homes in order of preference."""
        self._replica = replica
        self._homes = homes
        self._options = options
        self._heard_at: dict[ReplicaId, float] = {}
        self._hand_over_at: dict[int, float] = {}

    def heard(self, replica: ReplicaId, now: float) -> None:
        """Record a message from `replica`."""
        self._heard_at[replica] = now

    def hand_over(self, parts: Iterable[EmbeddedProtocol], now: float) -> Iterator[EmbeddedProtocol]:
        """Queue `Yield` for each log that is due to return home, and yield those logs. Call on every tick."""
        interval = HANDOVER_TIMEOUTS * self._options.election_timeout_max_s
        for part in parts:
            if self._homes[part.number][0] == self._replica or part.status().leader != self._replica:
                self._hand_over_at[part.number] = now + interval
            elif now >= self._hand_over_at.setdefault(part.number, now + interval):
                self._hand_over_at[part.number] = now + interval
                home = self._better(self._homes[part.number], now)
                if home is not None:
                    part.events.append(Yield(home))
                    yield part

    def successor(self, log: int, now: float) -> ReplicaId | None:
        """Return the log's first live home other than this replica, if any."""
        return next((home for home in self._homes[log] if home != self._replica and self._is_up(home, now)), None)

    def _better(self, homes: Sequence[ReplicaId], now: float) -> ReplicaId | None:
        """Return the first live home that ranks above this replica, if any."""
        first = next((home for home in homes if home == self._replica or self._is_up(home, now)), self._replica)
        return None if first == self._replica else first

    def _is_up(self, replica: ReplicaId, now: float) -> bool:
        return self._heard_at.get(replica, 0.0) > now - self._options.election_timeout_min_s
