"""Planted bugs of ABD and the checks expected to detect them."""

from replica.consensus.abd import PROTOCOL
from replica.consensus.abd.planted import BUGS, planted
from replica.simulation.zoo import Specimen

CAUGHT_BY = {
    "versions without writer id": {"linearizability", "one record per stamp"},
    "reader without write-back": {"linearizability"},
    "acknowledged before its sync": {"linearizability"},
    "a stamp shared by two writes": {"linearizability", "one record per stamp"},
    "stamps used again after a crash": {"linearizability", "one record per stamp"},
}

RARE: set[str] = set()

RESTARTS = {"stamps used again after a crash"}
"""Need restarts under heavy writing, so longer runs without permanent losses find them sooner."""

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(CAUGHT_BY[bug]),
        spec=planted(bug),
        sound=PROTOCOL,
        profile="recoverable" if bug in RESTARTS else "all",
        operations=600 if bug in RESTARTS else 300,
        rare=bug in RARE,
    )
    for bug, consequence in BUGS.items()
)
