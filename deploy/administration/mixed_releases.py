"""Compares the replicas that a consistency check has left out because they run another release than its coordinator.

Fingerprints are compared only within a release. The digest of a whole state means the same in every release, but it
describes whatever position the replica has reached. So the replicas are asked together until their positions coincide.
"""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations
from typing import Final, NamedTuple

from deploy.administration import admin
from replica.wire.v1 import admin_pb2

OTHER_RELEASE: Final = "it runs another release"
"""How every release begins the problem of such a replica."""

ATTEMPTS: Final = 5
"""Each makes every replica read its whole state."""


class Comparison(NamedTuple):
    """The result of `compare_digests`."""

    digests: dict[int, admin_pb2.DigestReply]
    """Of the largest group of replicas that have answered at one position; empty if no two have."""
    differ: bool


def compare_digests(addresses: Mapping[int, str], access: admin.Access, timeout_s: float) -> Comparison:
    """Compare the states of replicas, given by id. One that gives no digest is left out."""
    best, position = dict[int, admin_pb2.DigestReply](), 0

    def fetch(address: str) -> admin_pb2.DigestReply | None:
        try:
            return admin.digest(address, position, timeout_s=timeout_s, access=access)
        except admin.AdminError:
            return None

    with ThreadPoolExecutor(max(1, len(addresses))) as pool:
        for _ in range(ATTEMPTS):
            answers = zip(addresses, pool.map(fetch, addresses.values()), strict=True)
            replies = {replica: reply for replica, reply in answers if reply is not None}
            for one, other in combinations(replies.values(), 2):
                if _position_of(one) == _position_of(other):
                    group = {each: reply for each, reply in replies.items() if _position_of(reply) == _position_of(one)}
                    if one.digest != other.digest:
                        return Comparison(group, differ=True)
                    best = max(best, group, key=len)
            if len(best) >= len(replies):
                break
            position = max(reply.applied for reply in replies.values())
    return Comparison(best, differ=False)


def _position_of(reply: admin_pb2.DigestReply) -> tuple[int, str]:
    """Under a protocol that orders by key, a hash of all keys' positions precedes the digest."""
    return reply.applied, reply.digest.rpartition("-")[0]
