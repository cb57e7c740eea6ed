"""What begins every answer: the cluster, who answers, how far the store is, and under which leader."""

from __future__ import annotations

import hashlib
import re
from time import monotonic
from typing import Final

from replica.gateways.store import Store
from replica.wire.etcd import rpc_pb2 as pb

from .ranges import to_etcd_revision

__all__ = ["Headers", "cluster_id"]

TERM_S: Final = 0.1
"""How old what is said of the leader may be."""

FIRST_REVISION: Final = 1
"""etcd's store begins there."""

_NUMBER: Final = re.compile(r"\d+")


def cluster_id(cluster: str) -> int:
    """A number for the name of a cluster."""
    return int.from_bytes(hashlib.sha256(cluster.encode()).digest()[:8], "big")


def term_of(ballot: str) -> int:
    """A number that grows with the leaders; ``ballot`` begins with the epoch and a number within it."""
    epoch, number, *_ = (*map(int, _NUMBER.findall(ballot)), 0, 0)
    return max(0, epoch - 1) << 32 | number


class Headers:
    """Makes the headers of one replica."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._cluster_id = cluster_id(store.engine.config.cluster)
        self._member_id = store.engine.config.replica
        self._term_until = 0.0
        self._answer = pb.PutResponse(header=pb.ResponseHeader(cluster_id=self._cluster_id, member_id=self._member_id))
        self._header = self._answer.header

    @property
    def term(self) -> int:
        """Of the present leader."""
        if monotonic() >= self._term_until:
            self._look_at_term()
        return self._header.raft_term

    def _look_at_term(self) -> None:
        self._term_until = monotonic() + TERM_S
        self._header.raft_term = term_of(self._store.engine.driver.status().ballot)

    def at(self, revision: int) -> pb.ResponseHeader:
        """The header of an answer that was true at a revision of the store."""
        self._store.told = max(self._store.told, revision)
        return pb.ResponseHeader(
            cluster_id=self._cluster_id,
            member_id=self._member_id,
            revision=to_etcd_revision(revision) or FIRST_REVISION,
            raft_term=self.term,
        )

    def alone(self, revision: int) -> bytes:
        """An answer that is nothing but that header, encoded. To change a message costs far less than to make one."""
        store = self._store
        if revision > store.told:  # noqa: PLR1730 - this is paid for each put
            store.told = revision
        if monotonic() >= self._term_until:
            self._look_at_term()
        self._header.revision = revision + FIRST_REVISION
        return self._answer.SerializeToString()

    def now(self) -> pb.ResponseHeader:
        """The header of an answer that is true now."""
        return self.at(self._store.history.revision)
