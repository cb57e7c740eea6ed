"""Synod as etcd's clients meet it: the same load as on etcd, a call an operation, through `replica.gateways.etcd`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bench.suites.config import ClusterShape, TargetEntry
from bench.targets.synod import SynodTarget
from bench.workloads.config import METADATA_KINDS, Workload


class GatewayTarget(SynodTarget):
    """A cluster whose replicas serve etcd's interface."""

    rpc = "etcd"

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        self.shape.node.setdefault("etcd", {"enabled": True})

    def _label(self) -> str:
        return f"{super()._label()}, by etcd's interface"

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        if not self.spec.capabilities.total_order:
            return f"{self.spec.name} orders by object, and etcd's interface needs one order"
        if "add" in workload.shares or METADATA_KINDS & workload.shares.keys():
            return "etcd's interface has no addition that is evaluated where it is applied"
        return super().refusal(workload, faults)

    def url(self, region: str) -> str:
        """The leader first: forwarding costs a hop that etcd is spared as well."""
        assert self.cluster is not None
        leader = self.cluster.leader()
        replicas = sorted(self.cluster.layout.replicas, key=lambda each: each.replica != leader)
        return ",".join(each.client for each in replicas)
