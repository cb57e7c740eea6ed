"""SDPaxos: what can go wrong between commands and their order."""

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
"""Shown where a few have heard of something and the others go on without them: with five replicas, and these faults.
They take some dozens of seeds."""

HALVES = {"a snapshot forgets half an entry of the order"}
"""Shown where an entry stands for many commands: with one in each slot."""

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
