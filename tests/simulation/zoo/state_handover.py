"""Changes of members without one order: copying too early, and from too few.

Those of Dynamo are told in `tests.unit.consensus.test_handover`: they lose what a member takes along that leaves, and
nobody outside can tell that from a lost disk.
"""

from replica.consensus.abd import planted as abd
from replica.consensus.epaxos import planted as epaxos
from replica.consensus.handover.planted import BUGS
from replica.consensus.wpaxos import planted as wpaxos
from replica.simulation.zoo import Specimen

DIVERGED = {
    "one value per slot",
    "one order per key",
    "invariants of the protocol",
    "one configuration per epoch",
    "state digests",
    "linearizability",
    "liveness",
}

STORIES = {("abd", "copied before it is frozen")}
"""Told in `tests.unit.consensus.test_handover`: only a message that is lost within a few milliseconds shows it."""

SPECIMENS = tuple(
    Specimen(
        bug=bug,
        consequence=consequence,
        caught_by=frozenset(DIVERGED),
        spec=package.planted(bug),
        sound=package.PROTOCOL,
        operations=300,
        rare=True,
    )
    for package in (abd, epaxos, wpaxos)
    for bug, consequence in BUGS.items()
    if (package.PROTOCOL.name, bug) not in STORIES
)
