"""Planted bugs in key migration (VPaxos, WanKeeper) and the checks expected to detect them."""

from replica.consensus.placement.planted import BUGS, planted
from replica.consensus.vpaxos import PROTOCOL as VPAXOS
from replica.consensus.wankeeper import PROTOCOL as WANKEEPER
from replica.simulation.zoo import Specimen

OPTIONS = {"a proposal is relayed before it is decided": {"zones": 2, "local_master": True}}
"""Two regions survive no loss of a region, so each decides alone and relays."""

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset({"one order per key", "one value per slot", "decided implies durable", "liveness"}),
        spec=planted(bug, base=sound),
        sound=sound,
        options=OPTIONS.get(bug, {}),
    )
    for sound in (VPAXOS, WANKEEPER)
    for bug, consequence in BUGS.items()
)
