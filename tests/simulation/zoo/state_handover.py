"""Planted bugs in state handover for protocols without a total order: copying too early, or from too few members.

Dynamo's variants are scripted tests in `tests.unit.consensus`: they lose the data of a departing member, which is
indistinguishable from a lost disk.
"""

from replica.consensus.abd import planted as abd
from replica.consensus.epaxos import planted as epaxos
from replica.consensus.handover.planted import BUGS
from replica.consensus.wpaxos import planted as wpaxos
from replica.simulation.zoo import Specimen
from tests.simulation.zoo._profiles import only

DIVERGED = {
    "one value per slot",
    "one order per key",
    "invariants of the protocol",
    "one configuration per epoch",
    "state digests",
    "decided implies durable",
    "linearizability",
    "liveness",
}

SCRIPTED_ONLY = {("abd", "copied before it is frozen")}
"""Covered by a scripted test in `tests.unit.consensus`: it needs a message lost within a few milliseconds."""

BUSY = {"profile": only("busy replacement", times=2, network=True), "operations": 20}

SETTINGS = {
    ("epaxos", "copied before it is frozen"): {"profile": only("replace", times=3, network=True), "operations": 100},
    ("wpaxos", "copied before it is frozen"): BUSY,
    ("wpaxos", "gathered from too few"): BUSY,
}

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(DIVERGED),
        spec=package.planted(bug),
        sound=package.PROTOCOL,
        rare=True,
        **SETTINGS.get((package.PROTOCOL.name, bug), {}),
    )
    for package in (abd, epaxos, wpaxos)
    for bug, consequence in BUGS.items()
    if (package.PROTOCOL.name, bug) not in SCRIPTED_ONLY
)
