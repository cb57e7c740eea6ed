"""The planted bugs that the default `synod simulate` cannot be relied on to find. The manual lists the same."""

from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.leader.planted import SCRIPTED_BUGS
from tests.simulation.zoo import epaxos, state_handover

SCRIPTED = {
    *(f"multipaxos, raft: {bug}" for bug in SCRIPTED_BUGS),
    *(f"{protocol}: {bug}" for protocol, bug in state_handover.SCRIPTED_ONLY),
    *(f"dynamo: {bug}" for bug in HANDOVER_BUGS),
    *(f"epaxos: {bug}" for bug in epaxos.SCRIPTED_ONLY),
    "craq: view leases are forgotten in a restart",
}
"""Bugs without a specimen. A unit test scripts the messages that expose each."""

PROVOKED = {
    "caspaxos: a read believes the highest",
    "caspaxos: own vote counted before its sync",
    "craq: a deposed tail answers",
    "epaxos: copied before it is frozen",
    "epaxos: single-ballot recovery",
    "mencius: a skip is learned without a quorum",
    "multipaxos: any vote adopted",
    "multipaxos: log completion matched by slot only",
    "n2paxos: the leader's vote is enough",
    "raft: stale lease read after a pause",
    "sdpaxos: a snapshot forgets half an entry of the order",
    "sdpaxos: what has a place is never filled",
    "storage: a corrupt record passes for none",
    "storage: a rolled-back disk is accepted",
    "storage: what a crash left is acted upon unsynced",
    "vpaxos: a proposal is relayed before it is decided",
    "wankeeper: a proposal is relayed before it is decided",
    "wpaxos: copied before it is frozen",
    "wpaxos: gathered from too few",
    "wpaxos: quorums that do not intersect",
}
"""Specimens that are only known to be found with their own settings. Remove one if `make zoo` finds it in the seeds
0:100 with three replicas.
"""
