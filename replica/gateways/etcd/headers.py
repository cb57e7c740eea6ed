"""etcd response headers: cluster id, member id, revision and Raft term."""

from __future__ import annotations

import hashlib
import re
from time import monotonic
from typing import Final

from replica.gateways.store import Store
from replica.wire.etcd import rpc_pb2 as pb

from .ranges import to_etcd_revision

TERM_CACHE_S: Final = 0.1
"""How long the term is cached."""

FIRST_REVISION: Final = 1
"""The revision of an empty etcd store."""

_NUMBER: Final = re.compile(r"\d+")


def cluster_id(cluster: str) -> int:
    """Derive a numeric id from the cluster's name."""
    return int.from_bytes(hashlib.sha256(cluster.encode()).digest()[:8], "big")


def term_of(ballot: str) -> int:
    """Derive a Raft term that grows with each leader. ``ballot`` begins with the epoch and a round number."""
    epoch, number, *_ = (*map(int, _NUMBER.findall(ballot)), 0, 0)
    return max(0, epoch - 1) << 32 | number


class Headers:
    """Builds one replica's response headers."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._cluster_id = cluster_id(store.engine.config.cluster)
        self._member_id = store.engine.config.replica
        self._term_until = 0.0
        self._response = pb.PutResponse(
            header=pb.ResponseHeader(cluster_id=self._cluster_id, member_id=self._member_id)
        )
        self._header = self._response.header

    @property
    def term(self) -> int:
        """The current leader's term."""
        if monotonic() >= self._term_until:
            self._refresh_term()
        return self._header.raft_term

    def _refresh_term(self) -> None:
        self._term_until = monotonic() + TERM_CACHE_S
        if (driver := self._store.engine.member_driver) is None:
            return
        # Without a single leader the replicas' ballots may differ, and clients such as Patroni take a lower term for a
        # stale member. So all report the epoch's highest term.
        lowest = 1 if driver.capabilities.routing == "leader" else (driver.epoch << 32) - 1
        self._header.raft_term = max(lowest, term_of(driver.status().ballot))

    def at(self, revision: int) -> pb.ResponseHeader:
        """Return the header of a response at a Synod revision."""
        self._store.acknowledged = max(self._store.acknowledged, revision)
        return pb.ResponseHeader(
            cluster_id=self._cluster_id,
            member_id=self._member_id,
            revision=to_etcd_revision(revision) or FIRST_REVISION,
            raft_term=self.term,
        )

    def encode(self, revision: int) -> bytes:
        """Encode a response that has only a header. It reuses one message, which is much cheaper than a new one."""
        store = self._store
        if revision > store.acknowledged:  # noqa: PLR1730 - hot path: runs for every put
            store.acknowledged = revision
        if monotonic() >= self._term_until:
            self._refresh_term()
        self._header.revision = revision + FIRST_REVISION
        return self._response.SerializeToString()

    def now(self) -> pb.ResponseHeader:
        """Return the header of a response at the current revision."""
        return self.at(self._store.history.revision)
