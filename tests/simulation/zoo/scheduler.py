"""Planted bugs in the scheduler, run under MultiPaxos, and the checks expected to detect them."""

from tests.simulation.zoo.infrastructure import specimen

SPECIMENS = (
    specimen(
        "scheduler",
        "a reply before its fsync",
        "a vote is counted, and a client answered, while the write is still in flight",
        {"decided implies durable", "promises are kept"},
        replies_wait_for_sync=False,
    ),
    specimen(
        "scheduler",
        "a read answered before deferred applies",
        "a new leader's read misses a write that its predecessor has acknowledged",
        {"linearizability"},
        reads_wait_for_applies=False,
    ),
    specimen(
        "scheduler",
        "no step-down",
        "a leader with a hung or nearly full disk keeps sending heartbeats, and the cluster stops",
        {"liveness under lasting faults"},
        steps_down=False,
    ),
)
