"""Planted bugs of KPaxos and the checks expected to detect them."""

from replica.consensus.kpaxos import PROTOCOL
from replica.consensus.kpaxos.planted import BUGS, planted
from replica.simulation.zoo import Specimen

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(
            {
                "one order per key",
                "one value per slot",
                "linearizability",
                "decided implies durable",
                "prefixes",
                "liveness",
            }
        ),
        spec=planted(bug),
        sound=PROTOCOL,
    )
    for bug, consequence in BUGS.items()
)
