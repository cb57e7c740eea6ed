"""Planted bugs of PigPaxos and the checks expected to detect them."""

from replica.consensus.pigpaxos import PROTOCOL
from replica.consensus.pigpaxos.planted import BUGS, planted
from replica.simulation.zoo import Specimen

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(
            {"decided implies durable", "one value per slot", "linearizability", "relayed votes were cast"}
        ),
        spec=planted(bug),
        sound=PROTOCOL,
        replicas=5,
    )
    for bug, consequence in BUGS.items()
)
