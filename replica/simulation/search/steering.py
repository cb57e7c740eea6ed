"""Turns a missing cause into the schedule that would show its harm. A correct protocol passes that schedule."""

from __future__ import annotations

from collections.abc import Sequence

from replica.consensus.interface import ReplicaId
from replica.simulation.search.causes import ReadCauses
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.interventions import RECENT_STEPS


def commit_write(conductor: Conductor, group: Sequence[ReplicaId]) -> None:
    """Let ``group`` try to decide a write without the other replicas."""
    conductor.connect(group)
    conductor.stalled.clear()
    conductor.muted_type = ""
    for replica in group:
        conductor.sync(replica)
    observed = conductor.execution.oracle.observed
    known = len(observed)
    for replica in conductor.by_urgency(group):
        proposer = conductor.elect(replica)
        conductor.propose(proposer, "put a")
        conductor.drain()
        for units in (0.4, 2.0):  # a retransmission, then a recovery
            if len(observed) > known:
                return
            conductor.tick(proposer, units)
            conductor.drain()


def overwrite_decision(conductor: Conductor, lacking: Sequence[ReplicaId]) -> None:
    """Cut the power of a majority that has not stored a decision, and let it decide again."""
    for replica in lacking:
        conductor.restart(replica, power=True)
    commit_write(conductor, lacking)


def overtake_read(conductor: Conductor, causes: ReadCauses) -> None:
    """Repeat a read on a new cluster, after a write by the replicas that did not confirm it.

    Those that did confirm it receive the same messages as before, so only a clock can keep them from the same answer.
    """
    execution = conductor.execution
    for action in causes.independent[len(execution.steps) :]:  # the replicas have been started
        execution.execute(action)
    others = sorted(execution.nodes.keys() - causes.confirmers)
    if execution.shared_clock:  # a lease must also hold if one of its grantors restarts
        for replica in conductor.by_urgency(others)[conductor.draw.randint(1, len(others)) :]:
            conductor.restart(replica)
    if conductor.draw.random() < 0.5:  # and if what is on its way to them arrives, such as a transfer of leadership
        conductor.connect(others)
        conductor.in_flight.extend(conductor.held(RECENT_STEPS // 4))
        conductor.drain()
    commit_write(conductor, others)
    for action in causes.dependent:
        execution.execute(action)
