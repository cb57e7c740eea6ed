"""Planted bugs of SDPaxos and the checks expected to detect them."""

from replica.consensus.composition.planted import IGNORES_SEAL
from replica.consensus.sdpaxos import PROTOCOL
from replica.consensus.sdpaxos.planted import BUGS, planted
from replica.simulation.zoo import Specimen

CAUGHT_BY = {
    "commands delivered without their order": {"one value per slot"},
    "an order believed before it is decided": {"one value per slot"},
    "a snapshot forgets half an entry of the order": {"one value per slot", "liveness"},
    "what has a place is never filled": {"liveness"},
    IGNORES_SEAL: {"prefixes", "one value per slot"},
}

MINORITIES = {"an order believed before it is decided": "network", "what has a place is never filled": "all"}
"""Need a minority to receive something that the majority proceeds without: five replicas and these fault profiles. They
take a few dozen seeds.
"""

HALVES = {"a snapshot forgets half an entry of the order"}
"""Need an order entry that covers many commands, so each slot holds one command."""

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(CAUGHT_BY[bug]),
        spec=planted(bug),
        sound=PROTOCOL,
        replicas=5 if bug in MINORITIES else 3,
        profile=MINORITIES.get(bug, "all"),
        options={"batch_max": 1} if bug in HALVES else {},
        operations=300 if bug in MINORITIES else 500,
        rare=bug in MINORITIES,
    )
    for bug, consequence in BUGS.items()
)
