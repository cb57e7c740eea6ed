"""Planted bugs of CASPaxos and the checks expected to detect them."""

from replica.consensus.caspaxos import PROTOCOL
from replica.consensus.caspaxos.planted import BUGS, planted
from replica.simulation.zoo import Specimen
from tests.simulation.zoo._profiles import only

SETTINGS = {
    "own vote counted before its sync": {
        "profile": only("slow disk", "power cut", times=4, disks=True, flips=False),
        "operations": 100,
    },
    "a read believes the highest": {"profile": only("abandoned writes", times=5), "operations": 20},
}

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset({"linearizability", "acknowledged implies decided"}),
        spec=planted(bug),
        sound=PROTOCOL,
        rare=bug == "a read believes the highest",
        **SETTINGS.get(bug, {}),
    )
    for bug, consequence in BUGS.items()
)
