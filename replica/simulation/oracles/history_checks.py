"""What is checked about a run as a whole, once it has ended.

`replica.simulation.oracles.total_order` objects while a run is under way. What remains is real time: an operation that
began after another had ended must not take effect before it. In a total order every result carries the revision at
which its operation took effect, and the oracle has held every result against the one sequence of decisions; so
revisions are a witness, and comparing them with real time settles linearizability without a search.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from replica.kv import operations as kv
from replica.simulation.oracles.base import Oracle
from replica.simulation.violation import Violation
from replica.simulation.workload.history import FAIL, OK, PENDING, ClientOperation

Place: TypeAlias = tuple[int, int]
"""A revision, and 0 for the operation that made it, 1 for one that only saw it."""


def is_mutation(result: kv.AnyResult) -> bool:
    """Did the operation with this result change the store?"""
    match result:
        case kv.Written() | kv.Added():
            return True
        case kv.Deleted() | kv.LeaseRevoked():
            return result.count > 0
        case kv.Transacted():
            return any(is_mutation(each) for each in result.results)
        case _:
            return False


def place_of(result: kv.AnyResult) -> Place:
    """Where in the order of revisions the operation with this result stands."""
    return result.revision, 0 if is_mutation(result) else 1


def check_real_time(history: Sequence[ClientOperation]) -> int:
    """The order of revisions must agree with real time; returns how many operations that covers. Raises `Violation`.

    Every operation must stand at or behind the furthest place of all that ended before it began, a change strictly.
    """
    concerned = [
        (call, place_of(call.result))
        for call in history
        if call.outcome == OK and call.consistency != "stale" and call.result is not None
    ]
    moments = [(call.invoked, 1, index) for index, (call, _) in enumerate(concerned)]
    # At one instant an end sorts before a beginning: the stricter reading.
    moments += [(call.completed or 0.0, 0, index) for index, (call, _) in enumerate(concerned)]
    moments.sort()
    furthest: Place = (0, 0)
    who: ClientOperation | None = None
    for _, begins, index in moments:
        call, place = concerned[index]
        if begins:
            if place < furthest or (place == furthest and place[1] == 0):
                raise Violation(
                    "linearizability",
                    f"operation #{call.number} of client {call.client} ({call.operation!r}, {call.consistency}) began "
                    f"at {call.invoked:.6f} and took effect at revision {place[0]}, but "
                    + (
                        f"#{who.number} of client {who.client} ({who.operation!r}) had ended at "
                        f"{who.completed:.6f} and taken effect at revision {furthest[0]}"
                        if who is not None
                        else "another had taken effect before"
                    ),
                )
        elif place > furthest:
            furthest, who = place, call
    return len(concerned)


def check_refusals(history: Sequence[ClientOperation], oracle: Oracle) -> int:
    """What was refused definitely, and never asked for again, must not have been decided. Raises `Violation`."""
    failed = [call for call in history if call.outcome == FAIL]
    for call in failed:
        if oracle.was_decided(call.session, call.sequence):
            raise Violation(
                "definite refusals",
                f"operation {call.session}:{call.sequence} of client {call.client} was refused definitely and was "
                "decided all the same",
            )
    return len(failed)


def check_complete(history: Sequence[ClientOperation]) -> None:
    """Nothing is left without an outcome. Raises `Violation`."""
    for call in history:
        if call.outcome == PENDING:
            raise Violation(
                "liveness", f"operation #{call.number} of client {call.client} has no outcome: {call.operation!r}"
            )
