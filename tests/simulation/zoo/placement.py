"""Planted bugs in key migration (VPaxos, WanKeeper) and the checks expected to detect them."""

from replica.consensus.placement.planted import BUGS, planted
from replica.consensus.vpaxos import PROTOCOL as VPAXOS
from replica.consensus.wankeeper import PROTOCOL as WANKEEPER
from replica.simulation.zoo import Specimen

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset({"one order per key", "one value per slot", "decided implies durable", "liveness"}),
        spec=planted(bug, base=sound),
        sound=sound,
    )
    for sound in (VPAXOS, WANKEEPER)
    for bug, consequence in BUGS.items()
)
