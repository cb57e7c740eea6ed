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
    "mencius: a skip is learned without a quorum",
    "n2paxos: the leader's vote is enough",
    "sdpaxos: what has a place is never filled",
    "vpaxos: a proposal is relayed before it is decided",
    "wankeeper: a proposal is relayed before it is decided",
    "wpaxos: quorums that do not intersect",
}
"""Specimens that the seeds 0:100 miss with three replicas, as `make zoo` shows. Their own settings or other seeds find
them.
"""
