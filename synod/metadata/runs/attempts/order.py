"""The place of a new attempt among those of its run, from recorded facts. Wall clocks alone never decide.

An attempt that has been connected since its start is the newest. For any other, these facts count, in this order:

1. A launcher has counted its restarts.
2. One attempt has seen the other, in their spool directory or in its checkpoint.
3. Their `ClockReading`s are of one boot, or of synchronized clocks.

Steps prove nothing, because a job may go back to an older checkpoint, or start over. If more than one place remains,
nothing is written, and the user states the place.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from replica.client.errors import Unavailable
from synod.metadata.model.clocks import is_later
from synod.metadata.model.errors import WrongState
from synod.metadata.runs.attempts.records import CREATOR, StoredAttempt, in_order, restarts_since

GAP_MS: Final = 1024
"""How far an attempt is moved past a neighbour whose clock disagrees. At least ten more fit in between."""


class AttemptUnknown(Unavailable):
    """No recorded fact says which attempt of its run a spool is, or belongs to. A live run spools, as in an outage."""

    advice = "once the job has ended, `synod md sync` prints the command that states it"

    def __init__(self, message: str, run: int = 0) -> None:
        super().__init__(message)
        self.run = run
        """The id of the run; 0 if that is in doubt too."""

    @classmethod
    def of(cls, run: int, numbers: Sequence[int], verb: str) -> AttemptUnknown:
        choices = " or ".join(map(str, numbers))
        return cls(
            f"by what was recorded, this spool {verb} attempt {choices} of run {run}, so nothing was uploaded", run
        )


def compare_starts(new: StoredAttempt, other: StoredAttempt) -> int:
    """Return a positive number if ``new`` has provably started later, a negative one if earlier, and else 0."""
    if other.key == CREATOR:  # only the id of an existing run resumes one without a key
        return 1
    return (
        restarts_since(new.launch, other.launch)
        or (other.key in new.predecessors) - (new.key in other.predecessors)
        or is_later(new.clock, other.clock) - is_later(other.clock, new.clock)
    )


def _find_possible_positions(new: StoredAttempt, attempts: Sequence[StoredAttempt]) -> range:
    """Return the positions after the last attempt that is provably earlier, up to the first that is provably later."""
    signs = [compare_starts(new, other) for other in attempts]
    first = max((at + 1 for at, sign in enumerate(signs) if sign > 0), default=0)
    last = next((at for at in range(first, len(signs)) if signs[at] < 0), len(signs))
    return range(first, last + 1)


def find_position(
    run: int, new: StoredAttempt, attempts: Sequence[StoredAttempt], *, connected: bool, stated: int
) -> int:
    """Return how many of a run's attempts precede a new one. Raises `AttemptUnknown`.

    ``stated`` is the number that the user has given the new one, or 0. It overrules no fact.
    """
    if connected:
        earlier = (at + 1 for at, other in enumerate(attempts) if restarts_since(new.launch, other.launch) >= 0)
        return max(earlier, default=0)
    possible = _find_possible_positions(new, attempts)
    found = [at for at in possible if stated in {0, at + 1}]
    if len(found) != 1:
        raise AttemptUnknown.of(run, [at + 1 for at in possible], "becomes")
    return found[0]


def place(new: StoredAttempt, attempts: Sequence[StoredAttempt], position: int) -> StoredAttempt:
    """Return an attempt with a time that sorts it at a position. Raises `WrongState` if there is none.

    Only times order stored attempts, and they never change. So a new attempt keeps its time only if that leaves space
    for the attempts that may yet arrive between it and a neighbour: 3 ms if the launcher counts three restarts.
    """
    before, after = attempts[:position][-1:], attempts[position:][:1]
    earliest = [each.time_ms + max(restarts_since(new.launch, each.launch), 1) for each in before]
    latest = [each.time_ms - max(restarts_since(each.launch, new.launch), 1) for each in after]
    if all(new.time_ms >= each for each in earliest) and all(new.time_ms <= each for each in latest):
        return new
    if not (before and after):
        return replace(new, time_ms=earliest[0] + GAP_MS if before else latest[0] - GAP_MS)
    placed = replace(new, time_ms=(earliest[0] + latest[0]) // 2)
    if in_order([*before, placed, *after])[1] is not placed:
        raise WrongState(
            f"no time is free between the attempts {position} and {position + 1} of the run, where this spool belongs. "
            "Nothing was uploaded; --endpoints uploads it to another store"
        )
    return placed
