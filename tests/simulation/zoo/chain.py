"""Planted bugs of chain replication and CRAQ, and the checks expected to detect them."""

from replica.consensus.chain import CRAQ
from replica.consensus.chain.planted import BUGS, planted
from replica.simulation.zoo import Specimen

CAUGHT_BY = {
    # The invariant checker requires a majority of disks, but a chain relies on all, so a value may be lost first.
    "passed on before its sync": {"decided implies durable", "one value per slot"},
    "a newcomer is let in without a freeze": {"liveness", "decided implies durable", "one value per slot"},
    "a deposed tail answers": {"linearizability"},
}

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(CAUGHT_BY[bug]),
        spec=planted(bug),
        sound=CRAQ,
        rare=bug == "a deposed tail answers",
    )
    for bug, consequence in BUGS.items()
)
