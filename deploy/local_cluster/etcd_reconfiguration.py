"""Membership changes of an etcd cluster: add, replace and remove.

As in Synod, a new member catches up before it votes: it joins as a learner, and is then promoted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from deploy.administration import etcd
from deploy.administration.admin import AdminError
from deploy.configuration.layout import ReplicaLayout
from deploy.local_cluster.directory import ClusterError, cluster_errors
from deploy.local_cluster.reconfiguration import BaseReconfigurer, ProtocolOptions

POLL_S: Final = 0.25

Member = dict[str, Any]
"""An entry of etcd's member list."""


class EtcdReconfigurer(BaseReconfigurer):
    """Implements the membership methods of `Cluster` for etcd. An interrupted change cannot be resumed."""

    def replace(
        self, old: int, new: int | None, options: ProtocolOptions | None, timeout_s: float, *, force: bool = False
    ) -> int:
        leaving = self._directory.replica(old)
        if not self._supervisor.alive(leaving):  # etcd adds no member while one is down
            self.remove(old, timeout_s)
            return self.add(new, leaving.region, options, timeout_s)
        added = self.add(new, leaving.region, options, timeout_s)
        self.remove(old, timeout_s)
        return added

    def add(
        self, new: int | None, region: str, options: ProtocolOptions | None, timeout_s: float, *, force: bool = False
    ) -> int:
        layout = self._directory.layout
        if options:
            raise ClusterError("etcd has no protocol options that change with its members: nothing was changed")
        new = self._directory.new_replica_id(new)
        entry = ReplicaLayout(replica=new, client="", peer="", region=region, joining=True)
        with cluster_errors():
            self._driver.place(layout, entry, base_port=0, metrics=False)
        request = {"peerURLs": [etcd.peer_url(entry)], "isLearner": True}
        self._change(entry, "add", lambda member: None if member else request, timeout_s)
        layout.last_replica = new
        layout.replicas.append(entry)
        self._supervisor.start(entry)
        self._network.apply_topology()
        self._network.apply_partition()
        self._change(entry, "promote", lambda member: _by_id(member) if member.get("isLearner") else None, timeout_s)
        self._supervisor.wait_ready([new], timeout_s)
        return new

    def remove(self, replica: int, timeout_s: float) -> None:
        leaving = self._directory.replica(replica)
        if len(self._directory.layout.replicas) == 1:
            raise ClusterError(f"replica {replica} is the last member: nothing was changed")
        self._change(leaving, "remove", lambda member: _by_id(member) if member else None, timeout_s)
        self._supervisor.retire(leaving, 0.0)
        self._directory.layout.replicas.remove(leaving)
        self._directory.save()

    def recover(self, survivors: Sequence[int]) -> None:
        raise ClusterError("recovery from quorum loss is not supported for etcd")

    def _change(
        self, entry: ReplicaLayout, verb: str, pending: Callable[[Member], dict[str, Any] | None], timeout_s: float
    ) -> None:
        """Repeat a change until it is applied. ``pending`` maps the member's list entry to the request, or to None.

        etcd rejects changes until its members have been connected for five seconds, and a learner that lags.
        """
        deadline = time.monotonic() + timeout_s
        problem = "no other member is running"
        while time.monotonic() < deadline:
            for other in self._directory.layout.replicas:
                if other is entry:
                    continue
                try:
                    members = etcd.call(other.client, "cluster/member/list").get("members", [])
                    request = pending(next((m for m in members if etcd.peer_url(entry) in m["peerURLs"]), {}))
                    if request is not None:
                        etcd.call(other.client, f"cluster/member/{verb}", request)
                except AdminError as error:
                    problem = str(error)
                else:
                    return
            time.sleep(POLL_S)
        raise ClusterError(f"etcd did not {verb} replica {entry.replica} within {timeout_s:g} s: {problem}")


def _by_id(member: Member) -> dict[str, Any]:
    return {"ID": member["ID"]}
