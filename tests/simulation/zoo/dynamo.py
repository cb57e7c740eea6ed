"""Planted bugs of Dynamo and the checks expected to detect them."""

from replica.consensus.dynamo import PROTOCOL
from replica.consensus.dynamo.planted import BUGS, planted
from replica.simulation.zoo import Specimen

CAUGHT_BY = {
    "acknowledged before its sync": {"acknowledged implies durable"},
    "replicas are never compared": {"convergence"},
    "stamps begin anew after a restart": {"no acknowledged write is lost", "acknowledged implies durable"},
    "versions without writer id": {"convergence", "one record per stamp"},
}

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(CAUGHT_BY[bug]),
        spec=planted(bug),
        sound=PROTOCOL,
    )
    for bug, consequence in BUGS.items()
)
