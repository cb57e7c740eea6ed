"""Attributes a run's latency to the stages of the write path, and its resource usage to replicas.

Two sources are read before and after the measurement interval, so the run itself is not disturbed:

- the replicas' metrics (`Admin.Metrics`): stage times of sampled commands, and bytes to and from peers;
- the operating system, for local processes: CPU, memory and disk. Other replicas report their own usage.

The *decide* stage, from the protocol step to the delivery of a command, covers concurrent work: the leader's fsync and,
for each follower, a round trip, a main-loop iteration and an fsync. So *decide* is split into:

- *sync*: the leader's measured fsync, which stands for the followers';
- *network*: the probed delays on the protocol's critical path, as far as they fit in the remaining time. A probe also
  waits for busy event loops, so this estimate never displaces a measurement;
- *quorum*: the rest, which is queueing and processing at the followers, or their slower disks.

These add up to *decide*, and with *queue*, *batch* and *apply* to *total*. Only means are split; percentiles are
reported for directly measured stages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterable, Mapping, Sequence
from statistics import fmean
from typing import Final

import msgspec
import psutil
from prometheus_client.parser import text_string_to_metric_families

from bench.model.request_latency import LatencyModel, Overheads, Traffic
from bench.results import Resources, Stage
from bench.runs.process_usage import MachineMeter
from deploy import Cluster
from deploy.administration import admin, etcd
from deploy.configuration.layout import ClusterLayout, ReplicaLayout
from deploy.emulation.topology import Regions, Topology, load_topology
from replica.consensus.interface import Configuration, ConfigurationError, Member
from replica.consensus.registry import find_protocol
from replica.node.telemetry.stages import STAGES

STACK: Final = ("queue", "batch", "sync", "network", "quorum", "apply")
"""The stages that add up to the server-side latency, in plotting order."""

PROTOCOL_METRIC_PREFIX: Final = "synod_protocol_"

GAUGES: Final = ("queued", "in_flight")
"""Metrics with that prefix that are not counters."""

REQUEST_COUNTERS: Final = ("synod_operations_proposed_total", "synod_reads_served_total")

Buckets = dict[float, float]
"""Cumulative counts by upper bound in seconds."""


class Reading(msgspec.Struct, kw_only=True):
    """A snapshot of one replica's cumulative counters."""

    replica: int
    process: int = 0
    region: str = ""
    role: str = ""
    leads: bool = False
    round_trips_ms: dict[int, float] = {}
    """By peer."""
    values: dict[str, float] = {}
    buckets: dict[str, Buckets] = {}
    cpu_user_s: float = 0.0
    cpu_system_s: float = 0.0
    memory_bytes: int = 0
    disk_written_bytes: int = 0
    disk_read_bytes: int = 0
    requests: int = 0


class Observer:
    """Reads the replicas' counters at both ends of the measurement interval, skipping unreachable replicas.

    ``leader`` is the leader at the latest reading, and ``counters`` the protocol's counts in between.
    """

    def __init__(self, cluster: Cluster, unreachable: Container[int] = ()) -> None:
        self._unreachable = unreachable
        """The replicas that are known to be down. Reading a silent one would take a timeout."""
        self._cluster = cluster
        self._before: dict[int, Reading] = {}
        self.leader = ""
        self.counters: dict[str, int] = {}
        self._machine = MachineMeter()

    async def begin(self) -> None:
        """Take the initial readings."""
        self._before = await self._read()
        self.leader = leader_of(self._before.values())
        self._machine.begin()

    async def end(self) -> tuple[list[Stage], list[Resources]]:
        """Return the stage times and the resource usage since `begin`."""
        machine = self._machine.end()  # first, because the reading of a silent replica takes a timeout
        after = await self._read()
        self.leader = leader_of(after.values())
        stages: list[Stage] = []
        resources: list[Resources] = []
        quorum = quorum_of(self._cluster.layout.options, len(self._cluster.layout.replicas))
        paths_ms = critical_paths_ms(self._cluster.layout, after)
        for replica, now in sorted(after.items()):
            before = self._before.get(replica)
            if before is None or before.process != now.process or before.cpu_user_s > now.cpu_user_s:
                before = Reading(replica=replica)  # restarted, so all its counts belong to this run
            for name, count in counters_between(before, now).items():
                self.counters[name] = self.counters.get(name, 0) + count
            stages.extend(stages_between(before, now, quorum=quorum, path_ms=paths_ms.get(replica)))
            resources.append(resources_between(before, now))
        if self._cluster.layout.hosts:
            return stages, resources
        return stages, [*resources, machine]

    async def _read(self) -> dict[int, Reading]:
        entries = [entry for entry in self._cluster.layout.replicas if entry.replica not in self._unreachable]
        reader = read_etcd if self._cluster.layout.system == "etcd" else read
        readings = await asyncio.gather(*(asyncio.to_thread(reader, entry) for entry in entries))
        return {reading.replica: reading for reading in readings if reading is not None}


def read(entry: ReplicaLayout) -> Reading | None:
    """Read one replica's counters, or return None if it is unreachable."""
    try:
        status = admin.status(entry.client)
        text = admin.metrics(entry.client)
    except admin.AdminError:
        return None
    reading = Reading(replica=entry.replica, process=entry.process, region=entry.region, role=status.role)
    reading.leads = status.leader == entry.replica
    reading.round_trips_ms = {peer.replica: peer.round_trip_ms for peer in status.members if peer.round_trip_ms > 0}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if sample.name.endswith("_bucket"):
                name = sample.name.removesuffix("_bucket")
                reading.buckets.setdefault(name, {})[float(sample.labels["le"])] = sample.value
            elif not sample.labels:
                reading.values[sample.name] = sample.value
    reading.requests = int(sum(reading.values.get(name, 0) for name in REQUEST_COUNTERS))
    reading.cpu_user_s = reading.values.get("synod_processor_seconds_total", 0.0)
    reading.memory_bytes = int(reading.values.get("synod_resident_bytes", 0))
    reading.disk_written_bytes = int(reading.values.get("synod_log_written_bytes_total", 0))
    if entry.process:
        _read_process_counters(entry.process, reading)
    return reading


def read_etcd(entry: ReplicaLayout) -> Reading | None:
    """Like `read`, for an etcd member, which reports no stages."""
    try:
        families = list(text_string_to_metric_families(etcd.metrics(entry.client)))
    except admin.AdminError:
        return None
    values = {sample.name: sample.value for family in families for sample in family.samples if not sample.labels}
    requests = sum(
        sample.value
        for family in families
        for sample in family.samples
        if sample.name == "grpc_server_started_total" and sample.labels.get("grpc_service") == "etcdserverpb.KV"
    )
    leads = bool(values.get("etcd_server_is_leader"))
    reading = Reading(
        replica=entry.replica,
        process=entry.process,
        region=entry.region,
        role="leader" if leads else "follower",
        leads=leads,
        requests=int(requests),
        cpu_user_s=values.get("process_cpu_seconds_total", 0.0),
        memory_bytes=int(values.get("process_resident_memory_bytes", 0)),
    )
    if entry.process:
        _read_process_counters(entry.process, reading)
    return reading


def _read_process_counters(process: int, reading: Reading) -> None:
    try:
        result = psutil.Process(process)
        times = result.cpu_times()
        reading.cpu_user_s, reading.cpu_system_s = times.user, times.system
        reading.memory_bytes = result.memory_info().rss
        counters = result.io_counters()
        reading.disk_written_bytes, reading.disk_read_bytes = counters.write_bytes, counters.read_bytes
    except (psutil.Error, AttributeError):
        return  # exited, not ours, or unsupported: keep the replica's own metrics


def leader_of(readings: Iterable[Reading]) -> str:
    """Return the leader's region, or its name without a topology; empty unless exactly one replica leads."""
    leading = [each for each in readings if each.leads]
    if len(leading) != 1:
        return ""
    return leading[0].region or f"replica {leading[0].replica}"


def counters_between(before: Reading, now: Reading) -> dict[str, int]:
    """Return the increase of a replica's protocol counters between two readings."""
    result = {}
    for name, value in now.values.items():
        if name.startswith(PROTOCOL_METRIC_PREFIX):
            result[name.removeprefix(PROTOCOL_METRIC_PREFIX)] = int(value - before.values.get(name, 0.0))
    for gauge in GAUGES:
        result.pop(gauge, None)
    return result


def resources_between(before: Reading, now: Reading) -> Resources:
    """Return a replica's resource usage between two readings."""

    def delta(name: str) -> int:
        return int(now.values.get(name, 0.0) - before.values.get(name, 0.0))

    return Resources(
        name=f"replica {now.replica}",
        replica=now.replica,
        role=now.role,
        cpu_user_s=now.cpu_user_s - before.cpu_user_s,
        cpu_system_s=now.cpu_system_s - before.cpu_system_s,
        memory_bytes=now.memory_bytes,
        requests=now.requests - before.requests,
        disk_written_bytes=now.disk_written_bytes - before.disk_written_bytes,
        disk_read_bytes=now.disk_read_bytes - before.disk_read_bytes,
        network_sent_bytes=delta("synod_peer_sent_bytes_total"),
        network_received_bytes=delta("synod_peer_received_bytes_total"),
        messages_sent=delta("synod_peer_sent_messages_total")
        if "synod_peer_sent_messages_total" in now.values
        else None,
    )


def quorum_of(options: Mapping[str, object], replicas: int) -> int:
    """Return the replication quorum size: the option ``q2``, or a majority."""
    reported = options.get("q2")
    return reported if isinstance(reported, int) and reported > 0 else replicas // 2 + 1


def critical_paths_ms(layout: ClusterLayout, readings: Mapping[int, Reading]) -> dict[int, float]:
    """Return the network delay of an uncontended write at each replica; empty unless every link was probed."""
    regions = {entry.replica: entry.region for entry in layout.replicas}
    probes: dict[str, list[float]] = {}
    for replica, region in regions.items():
        for peer in regions.keys() - {replica}:
            if replica not in readings or peer not in readings[replica].round_trips_ms:
                return {}
            probes.setdefault(f"{region}.{regions[peer]}", []).append(readings[replica].round_trips_ms[peer])
    members = (Member(entry.replica, region=entry.region, zone=entry.zone or entry.region) for entry in layout.replicas)
    try:
        model = LatencyModel(
            find_protocol(layout.protocol),
            Configuration(1, tuple(members), layout.protocol, layout.options),
            Topology(Regions(tuple(regions.values())), {pair: fmean(times) for pair, times in probes.items()}),
            overheads=Overheads(),
            traffic=Traffic(locality=1.0),
            leader=leader_of(readings.values()),
        )
    except ConfigurationError:  # during a membership change, the options may not fit the layout
        return {}
    return {replica: model.replication_ms(replica) for replica in regions}


def stages_between(before: Reading, now: Reading, *, quorum: int, path_ms: float | None = None) -> list[Stage]:
    """Return the stage times of the commands that a replica served between two readings."""
    measured: dict[str, Stage] = {}
    for name in STAGES:
        family = f"synod_stage_{name}_seconds"
        buckets = {
            bound: count - before.buckets.get(family, {}).get(bound, 0.0)
            for bound, count in now.buckets.get(family, {}).items()
        }
        total = now.values.get(f"{family}_sum", 0.0) - before.values.get(f"{family}_sum", 0.0)
        count = int(max(buckets.values(), default=0.0))
        if count:
            measured[name] = Stage(
                name=name,
                replica=now.replica,
                count=count,
                mean_ms=1000 * total / count,
                p50_ms=1000 * quantile(buckets, 0.5),
                p99_ms=1000 * quantile(buckets, 0.99),
            )
    if "decide" not in measured:
        return []
    return split_stages(measured, round_trips_ms=list(now.round_trips_ms.values()), quorum=quorum, path_ms=path_ms)


def split_stages(
    measured: Mapping[str, Stage], *, round_trips_ms: Sequence[float], quorum: int, path_ms: float | None = None
) -> list[Stage]:
    """Split *decide* into *network*, *sync* and *quorum*, keeping the other stages.

    ``path_ms`` is the delay on the critical path; by default, the round trip that completes the quorum.
    """
    decide = measured["decide"]
    if path_ms is None:
        path_ms = max(sorted(round_trips_ms)[: quorum - 1], default=0.0)
    own = measured.get("sync")
    sync_ms = min(own.mean_ms if own is not None else 0.0, decide.mean_ms)
    network_ms = min(path_ms, decide.mean_ms - sync_ms)

    def part(name: str, mean_ms: float) -> Stage:
        return Stage(name=name, replica=decide.replica, count=decide.count, mean_ms=mean_ms)

    parts = {
        **{name: stage for name, stage in measured.items() if name not in {"sync", "decide"}},
        "network": part("network", network_ms),
        "quorum": part("quorum", decide.mean_ms - sync_ms - network_ms),
        "sync": part("sync", sync_ms),
    }
    if own is not None:
        parts["sync"].p50_ms, parts["sync"].p99_ms = own.p50_ms, own.p99_ms
    order = [*STACK, "total"]
    return [parts[name] for name in order if name in parts]


def assign_client_shares(stages: Sequence[Stage], layout: ClusterLayout, client_shares: Mapping[str, float]) -> None:
    """Set `Stage.client_share`, if each region's clients use their nearest replica.

    The counts cannot tell it: a replica traces one command at a time, so a distant one traces fewer of its commands.
    """
    traced = {stage.replica: stage.count for stage in stages if stage.name == "total"}
    regions = {entry.replica: entry.region for entry in layout.replicas if entry.replica in traced}
    if not (layout.topology and regions):
        return
    capabilities = find_protocol(layout.protocol).capabilities
    if capabilities.routing == "leader" and not capabilities.follower_writes:
        return
    topology = load_topology(layout.topology)
    shares = dict.fromkeys(traced, 0.0)
    for region, share in client_shares.items():
        _, nearest = min((topology.round_trip(region, other), other) for other in regions.values())
        serving = {replica: traced[replica] for replica in regions if regions[replica] == nearest}
        for replica, count in serving.items():
            shares[replica] += share * count / sum(serving.values())
    for stage in stages:
        stage.client_share = shares.get(stage.replica, 0.0)


def quantile(buckets: Buckets, share: float) -> float:
    """Return a quantile of cumulative counts, interpolated within its bucket."""
    wanted = share * max(buckets.values(), default=0.0)
    below_bound, below_count = 0.0, 0.0
    for bound, count in sorted(buckets.items()):
        if count >= wanted:
            if bound == float("inf") or count == below_count:
                return below_bound
            return below_bound + (bound - below_bound) * (wanted - below_count) / (count - below_count)
        below_bound, below_count = bound, count
    return below_bound
