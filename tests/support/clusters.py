"""Waits for clusters of processes, in which a busy machine may cause an election or delay a follower at any time."""

from tests.support.trainings import wait_until


def wait_for_leader(cluster):
    """Return the leader's id, waiting for the end of any election."""
    return wait_until(cluster.leader, "a leader")


def wait_for_all(cluster, condition, what):
    """Wait until every replica is ready and its status meets ``condition``."""
    wait_until(lambda: all(status.ready and condition(status) for status in cluster.status()), what)


def wait_caught_up(cluster):
    """Wait until every replica has applied what any has now. A ready follower may still be behind."""
    frontier = max(status.applied for status in cluster.wait_ready())
    wait_for_all(cluster, lambda status: status.applied >= frontier, f"position {frontier} applied everywhere")
