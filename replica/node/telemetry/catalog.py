"""Lists every metric that a replica can export, without starting one: the source of the metrics reference."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from prometheus_client.registry import Collector

from replica.kv.operations import Quota

from .metrics import GAUGES, NodeMetrics
from .peer_metrics import PeerMetrics


class MetricInfo(NamedTuple):
    """One metric family. ``name`` is as it is scraped, so a counter's ends in ``_total``."""

    name: str
    type: str
    labels: tuple[str, ...]
    help: str


def metric_catalog(*collectors: Callable[[NodeMetrics], Collector]) -> list[MetricInfo]:
    """Return the replica's metrics and those of further ``collectors``, such as
    `replica.gateways.etcd.metrics.EtcdMetrics`.

    ``synod_protocol_NAME`` stands for one gauge per protocol counter. The ``process_*`` metrics exist on Linux only.
    """
    metrics = NodeMetrics()
    metrics.gauges, metrics.round_trips, metrics.counted = dict.fromkeys(GAUGES, 0), {0: 0.0}, {"NAME": 0}
    metrics.protocol, metrics.certificate_expiry = "NAME", {("peer", "leaf"): 0.0}
    metrics.peers = {0: PeerMetrics()}
    metrics.quotas = [Quota(b"", 0, 0)]
    for make in collectors:
        metrics.registry.register(make(metrics))
    return [
        MetricInfo(
            f"{family.name}_total" if family.type == "counter" else family.name,
            family.type,
            tuple(label for label in family.samples[0].labels if label != "le"),
            family.documentation,
        )
        for family in metrics.registry.collect()
    ]
