"""The helpers that `test_kill` shares with other tests."""

from __future__ import annotations

from deploy import Cluster
from deploy.administration import admin


def digests_at_one_position(cluster: Cluster) -> list[str]:
    """Return each replica's state digest, once all have applied the same position.

    A retry of an executed batch may still be in flight after its client has all replies. It changes only the session's
    last-used time, but that is part of the state.
    """
    while True:
        frontier = max(status.applied for status in cluster.wait_ready())
        replies = [admin.digest(endpoint, frontier) for endpoint in cluster.endpoints]
        if len({reply.applied for reply in replies}) == 1:
            return [reply.digest for reply in replies]
