"""Partitioning of a PigPaxos leader's followers into relay groups."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from replica.consensus.interface import Configuration, ReplicaId

DEFAULT_GROUPS: Final = 2
"""Groups in a single region. Fewer mean less work for the leader, but with one a failed relay stalls every round."""


def groups_of(configuration: Configuration, leader: ReplicaId, count: int) -> tuple[tuple[ReplicaId, ...], ...]:
    """Return the leader's followers grouped by region or, if `count` is set, in that many similar-sized groups."""
    followers = [member for member in configuration.members if member.replica != leader]
    followers.sort(key=lambda member: (member.region, member.replica))
    regions = sorted({member.region for member in followers})
    if not count and len(regions) > 1:
        return tuple(tuple(member.replica for member in followers if member.region == region) for region in regions)
    # The followers are sorted by region, so each group's members are as close together as possible.
    parts = min(len(followers), count or DEFAULT_GROUPS)
    bounds = [part * len(followers) // parts for part in range(parts + 1)] if parts else []
    return tuple(tuple(member.replica for member in followers[first:last]) for first, last in pairwise(bounds))
