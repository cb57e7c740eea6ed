"""Chain replication and CRAQ: what can go wrong in a chain and at its ends."""

from replica.consensus.chain import CRAQ
from replica.consensus.chain.planted import BUGS, planted
from replica.simulation.zoo import Specimen

CAUGHT_BY = {
    # The witness asks for a majority of disks. A chain counts on every member's, so a value may be lost before that.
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
