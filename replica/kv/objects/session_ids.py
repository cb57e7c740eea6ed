"""Generates unique session IDs without coordination between replicas.

An ID is a Lamport clock with the replica and its incarnation (start count) in the low bits::

    clock (31 bits) · replica (12) · incarnation (20)

The clock advances with each new session, and never lags the IDs seen in commands or failures. IDs are unique across
replicas, and across restarts because the incarnation is durable, so none need to be reserved. The clock may restart
low; that costs only a rejection by a key with a higher floor.
"""

from __future__ import annotations

from typing import Final

from replica.kv.operations import REVISION_MAX

_REPLICA_BITS: Final = 12
_INCARNATION_BITS: Final = 20
_CLOCK_SHIFT: Final = _REPLICA_BITS + _INCARNATION_BITS

REPLICAS_MAX: Final = (1 << _REPLICA_BITS) - 1
"""The highest replica ID that fits a session ID."""

CLOCK_AHEAD_MAX: Final = 1 << 16
"""How far another replica's clock may be ahead, through sessions that were not used yet. Exhausting the clock with
forged IDs takes 32,768 commands.
"""

INCARNATIONS_MAX: Final = (1 << _INCARNATION_BITS) - 1
"""The number of starts after which a replica must be replaced."""


class SessionIdGenerator:
    """Generates the session IDs of one incarnation of a replica."""

    def __init__(self, replica: int, incarnation: int) -> None:
        """Raises `ValueError` when replica or incarnation do not fit."""
        if not 0 < replica <= REPLICAS_MAX:
            raise ValueError(f"replica {replica} cannot name sessions: ids up to {REPLICAS_MAX} can")
        if not 0 <= incarnation <= INCARNATIONS_MAX:
            raise ValueError(
                f"replica {replica} has started {incarnation} times, and names sessions up to {INCARNATIONS_MAX} "
                "starts: replace it by a new replica"
            )
        self._low = replica << _INCARNATION_BITS | incarnation
        self._clock = 0

    def observe(self, session: int) -> None:
        """Advance the clock, so that new IDs exceed ``session``."""
        self._clock = max(self._clock, session >> _CLOCK_SHIFT)

    def is_plausible(self, session: int) -> bool:
        """Return False for an ID so far ahead that it must be forged. Observing it could exhaust every replica's
        clock.
        """
        return session >> _CLOCK_SHIFT <= self._clock + CLOCK_AHEAD_MAX

    def next_id(self) -> int:
        """Return a new, globally unique ID."""
        self._clock += 1
        session = self._clock << _CLOCK_SHIFT | self._low
        if session > REVISION_MAX:
            raise OverflowError("the clock of sessions has run out")
        return session
