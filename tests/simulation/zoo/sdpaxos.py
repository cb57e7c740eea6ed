"""Planted bugs of SDPaxos and the checks expected to detect them."""

from replica.consensus.composition.planted import IGNORES_SEAL
from replica.consensus.sdpaxos import PROTOCOL
from replica.consensus.sdpaxos.planted import BUGS, planted
from replica.simulation.zoo import Specimen
from tests.simulation.zoo._profiles import only

CAUGHT_BY = {
    "commands delivered without their order": {"one value per slot"},
    "an order believed before it is decided": {"one value per slot"},
    "a snapshot forgets half an entry of the order": {"one value per slot", "liveness"},
    "what has a place is never filled": {"liveness"},
    IGNORES_SEAL: {"prefixes", "one value per slot"},
}

SETTINGS = {
    "what has a place is never filled": {"replicas": 5, "profile": only("lost proposer", times=1), "operations": 20},
    "a snapshot forgets half an entry of the order": {"options": {"batch_max": 1}},
}
"""The first needs a minority to receive something that the majority proceeds without, and so five replicas. The second
needs an order entry that covers many commands, so each slot holds one command.
"""

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(CAUGHT_BY[bug]),
        spec=planted(bug),
        sound=PROTOCOL,
        **SETTINGS.get(bug, {}),
    )
    for bug, consequence in BUGS.items()
)
