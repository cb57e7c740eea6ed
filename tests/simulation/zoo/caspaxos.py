"""Planted bugs of CASPaxos and the checks expected to detect them."""

from replica.consensus.caspaxos import PROTOCOL
from replica.consensus.caspaxos.planted import BUGS, planted
from replica.simulation.zoo import Specimen

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset({"linearizability", "acknowledged implies decided"}),
        spec=planted(bug),
        sound=PROTOCOL,
        rare=bug != "promises nothing",
    )
    for bug, consequence in BUGS.items()
)
