"""JSON schemas of benchmark results: the results directory's `Manifest`, and a `RunResult` for each run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal, TypeAlias

import msgspec

FORMAT: Final = 4
"""Format version. New fields get defaults; changing a field's meaning increments the version.

Format 1 pooled the latencies of all regions. They are weighted when such a run is read. Up to format 2, an open loop's
histograms held the operations that ended in the measurement interval. Such a run has no `Summary.unfinished`.
From format 4 on, a directory may hold several sittings, whose runs must not be compared. Earlier ones have only one.
"""

CEILING_FACTOR: Final = 1.5
"""A throughput within this factor of the generator's ceiling is client-bound."""

_OUTAGES: Final = frozenset({"kill", "crash", "stop", "pause", "partition", "power-off"})
"""The faults that could take a region down in the releases that did not record `FaultEvent.lost_regions`."""

CHECKED_MIN: Final = 50
"""A verdict on a sample of fewer operations is flagged."""

FAULT_DELAY_MAX_S: Final = 0.5
"""A fault that begins or ends later than this after its time is flagged."""

STALL_MARGIN_MS: Final = 250.0
"""A wait is a stall only if it exceeds the slowest completed operation by this much."""

BLOCKS: Final = 10
"""The measurement interval is divided into this many equal blocks. Changing it needs a new `FORMAT`."""

LOG_LINES: Final = 20
"""Trailing lines of each replica's log that are stored with a failure."""

Scalar: TypeAlias = int | float | str | bool
Origin: TypeAlias = Literal["intended", "sent"]
Answer: TypeAlias = Literal["ok", "violation", "unknown", "not applicable"]
Durability: TypeAlias = Literal["sync", "none"]


class ResultsError(Exception):
    """A results directory is missing or unreadable. The message names the file."""


# ------------------------------------------------------------------------------------------------------ the manifest


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The machine that ran the benchmark."""

    system: str = ""
    release: str = ""
    architecture: str = ""
    processor: str = ""
    cores: int = 0
    memory_bytes: int = 0
    load_average: float = 0.0
    """One-minute load average at the start of the benchmark."""


class PlannedRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run listed in the manifest. It is complete once its file exists."""

    id: str
    experiment: str
    label: str
    """The target's display name."""
    axis: str = ""
    value: Scalar = ""
    repetition: int = 0


class Skipped(msgspec.Struct, frozen=True, kw_only=True):
    """A target that was not run, with the reason."""

    experiment: str
    label: str
    reason: str


class Manifest(msgspec.Struct, kw_only=True):
    """A benchmark's configuration and environment. ``suite`` is the resolved suite, including defaults."""

    format: int = FORMAT
    name: str
    summary: str = ""
    command: list[str] = []
    created: str = ""
    """UTC, ISO 8601."""
    finished: str = ""
    """Empty while the suite is running, or if it was interrupted."""
    versions: dict[str, str] = {}
    machine: Machine = Machine()
    seed: int = 0
    suite: dict[str, Any] = {}
    planned: list[PlannedRun] = []
    skipped: list[Skipped] = []
    notes: list[str] = []
    """Remarks for the report: run order, cross-checks and limits."""
    ceilings: list[Ceiling] = []
    modules: dict[str, dict[str, str]] = {}
    """For the inputs ``imports`` and ``synod``, the digest of each module. It serves only to name what has changed."""
    earlier_suites: list[dict[str, Any]] = []
    """The suite of each earlier sitting, if repetitions or targets were added after it had finished."""


class Ceiling(msgspec.Struct, frozen=True, kw_only=True):
    """An upper bound on throughput at one load, measured against a stub server or a single replica."""

    rpc: str
    """``session`` (Synod's) or ``etcd``."""
    in_flight: int
    throughput: float
    """Operations per second, summed over the generator processes."""
    p50_ms: float = 0.0
    processes: int = 1
    """Generators in each region."""
    value_bytes: int = 0
    """Size of the written values."""
    responder: str = "instant"
    """``instant`` for the stub server, or ``null`` for the full system with one unreplicated node."""
    sessions: int = 1
    """The sessions that each generator used in turn."""


# ------------------------------------------------------------------------------------------------------------ a run


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    """The system under test, with the settings that matter when two runs are compared."""

    target: str
    """``synod``, ``etcd``, ``bare`` …"""
    label: str
    """The name in tables and legends."""
    protocol: str = ""
    options: dict[str, Scalar] = {}
    replicas: int = 3
    durability: Durability = "sync"
    sync_mode: str = ""
    batch_max: int = 0
    """Maximum operations of one session per command; 0 if not applicable."""
    consistency: str = "linearizable"
    """Read consistency."""
    topology: str = ""
    leader: str = ""
    """The requested leader region; empty if none was requested or there is no single leader."""
    simulated: bool = False
    driver: str = "process"
    """Where the replicas ran: ``process``, ``docker``, ``namespace``, ``hosts``."""
    placed: bool = False
    """True if the load generators ran inside the replicas' network rather than on the host."""
    version: str = ""
    node: dict[str, Any] = {}
    """Further fields of the replicas' configuration."""
    batching: bool = True
    """False if all batching was off."""
    reads_rerouted: bool | None = None
    """Whether simulated clients may read at other replicas than those of 0.7.0 did. It is None for real clients, and
    in runs of 0.7.0 and earlier.
    """
    leaves_silent_followers: bool | None = None
    """Whether simulated clients use followers, and leave one that its peers find gone. It is None for real clients, and
    in runs of 0.10.0 and earlier.
    """


class Point(msgspec.Struct, frozen=True, kw_only=True):
    """A position on the experiment's axis. ``parameters`` holds everything that may vary in the experiment."""

    axis: str = ""
    value: Scalar = ""
    parameters: dict[str, Scalar] = {}


class Series(msgspec.Struct, kw_only=True):
    """Counts in consecutive windows from the start of the run, the warm-up and the cool-down included."""

    window_s: float = 1.0
    completed: list[int] = []
    failed: list[int] = []
    """Operations that definitely failed."""
    unknown: list[int] = []
    """Operations with an unknown outcome."""
    p50_ms: list[float | None] = []
    p99_ms: list[float | None] = []
    regions: dict[str, list[int]] = {}
    """``completed`` by the region of the client."""
    region_mean_ms: dict[str, list[float | None]] = {}
    """Mean latency by the region of the client."""

    def rates(self, counts: Sequence[int]) -> list[float]:
        """Return counts per second. The last window has no length, since it also counts what ended after the load."""
        return [count / self.window_s for count in counts[:-1]]

    def mean_ms(self, region: str, from_s: float, to_s: float) -> float | None:
        """Return the mean latency of ``region`` over the windows in a time range, or None if none completed."""
        counts, means = self.regions.get(region, []), self.region_mean_ms.get(region, [])
        total, count = 0.0, 0
        for index, (completed, mean) in enumerate(zip(counts, means, strict=False)):
            start = index * self.window_s
            if mean is not None and from_s - 1e-9 <= start and start + self.window_s <= to_s + 1e-9:
                total += mean * completed
                count += completed
        return total / count if count else None


class Latencies(msgspec.Struct, kw_only=True):
    """A latency histogram of the operations that ended in the measurement interval or, in an open loop, were due."""

    region: str
    """The client's region; empty without a topology."""
    kind: str
    """``read``, ``write``, ``transaction``, ``scan`` …, or a call of a metadata mix."""
    origin: Origin
    hdr: str
    """Microseconds; see `decode_histogram`."""
    block_counts: list[int] = []
    """The histogram's operations in each of the `BLOCKS` blocks; empty in runs of 0.7.0 and earlier."""
    block_sums_ms: list[float] = []
    """The sum of their latencies."""
    block_completions: list[int] = []
    """The operations that ended in each block, which give the throughput. Empty if they are ``block_counts``."""


class Summary(msgspec.Struct, kw_only=True):
    """Totals of the measurement interval, over all regions and operation kinds.

    Latencies are in ms, from the intended start in an open loop and from sending in a closed loop. They are
    weighted by the run's ``client_shares`` and ``call_shares``.
    """

    operations: int = 0
    failed: int = 0
    unknown: int = 0
    throughput: float = 0.0
    """Completed operations per second."""
    offered: float = 0.0
    """Offered load of an open loop, in operations per second; 0 for a closed loop."""
    mean_ms: float = 0.0
    p50_ms: float = 0.0
    p90_ms: float = 0.0
    p95_ms: float = 0.0
    p99_ms: float = 0.0
    p999_ms: float = 0.0
    max_ms: float = 0.0
    gap_s: float = 0.0
    """The longest time without a completed operation."""
    gap_open: bool = False
    """The longest gap was still open at the end of the measurement interval."""
    samples: float = 0.0
    """The effective sample size of the weighted latencies; 0 if it is ``operations``."""
    failovers: int = 0
    """How often a key-value client left a replica that had served it, in the whole run. Without faults, 0 is right."""
    leader_probes: int = 0
    """How often a silent replica made Synod's client ask the others for the leader, in the whole run."""
    waiting_s: float | None = None
    """How long a client had been waiting at the end of the measurement interval; None if that was not recorded."""
    unfinished: int | None = None
    """Operations of an open loop that were due in the interval, but neither completed nor failed. It is None for a
    closed loop, and for a load generator of 0.8.0 or earlier.
    """
    slowest_ended_ms: float | None = None
    """The highest latency among the operations that ended in the interval; None if it is ``max_ms``."""

    @property
    def unsuccessful(self) -> int:
        """The operations that no latency covers: they failed, have an unknown outcome, or never ended."""
        return self.failed + self.unknown + (self.unfinished or 0)


class FaultEvent(msgspec.Struct, kw_only=True):
    """A fault that was injected: ``at_s`` and ``until_s`` in seconds from the start of the run."""

    at_s: float
    kind: str
    until_s: float | None = None
    replica: int = 0
    peer: int = 0
    detail: str = ""
    error: str = ""
    """Why the fault could not be injected or healed; empty on success."""
    pause_s: tuple[float, float] | None = None
    """Start and end of the longest time without a completed operation during the fault; None if not measured."""
    late_s: float = 0.0
    """How long its injection or its healing had to wait, for earlier faults or for an election."""
    address: Literal["", "refused", "silent"] = ""
    """What the replica's peers saw: refused connections, which start a fast failover, or silence. It is empty if the
    replica went on answering, and in runs of 0.8.0 and earlier.
    """
    lost_regions: list[str] | None = None
    """The regions whose replicas it all took down or cut off; None if not recorded, as up to 0.9.0."""
    recovered_s: float | None = None
    """When the cluster could commit again, by its replicas' status. It is None if the cluster had no single outage that
    began with the fault and ended within the run, or if that was not observed, as up to 0.10.0.
    """
    elected: bool = False
    """True if that was when a new leader began to accept commands, and False if it was when the log advanced again."""
    elections_s: list[float] | None = None
    """When a new leader began to accept commands, from this fault until the next; None if that was not observed."""
    applied: bool = False
    """True if a real cluster got it, which matters beside an ``error``: its healing may be what failed."""

    @property
    def was_injected(self) -> bool:
        """True if it disturbed the cluster."""
        return self.kind != "heal" and (self.applied or not self.error)

    @property
    def recovery_ms(self) -> float | None:
        """The time from the fault until the cluster could commit again."""
        return None if self.recovered_s is None else 1e3 * (self.recovered_s - self.at_s)

    def precedes_cause(self, other: FaultEvent, stalled_s: float, margin_ms: float = STALL_MARGIN_MS) -> bool:
        """Return True if ``other`` came later, and is the likelier cause of an outage that began at ``stalled_s``.

        An outage is dated from the last progress, which is a little before its cause. So the nearer fault counts:
        of faults at 2 s and 5 s, the second caused an outage from 4.98 s, and the first one from 2.01 s.
        Commits in flight outlast a fault, so it stays a cause of any outage that begins within ``margin_ms``.
        """
        is_later = other.at_s > self.at_s and not other.error and other.kind != "heal"
        progressed_s = stalled_s - self.at_s
        return is_later and 1e3 * progressed_s > margin_ms and other.at_s - stalled_s < progressed_s

    @property
    def is_late(self) -> bool:
        """True if the run did not have the schedule that was asked for."""
        return self.late_s > FAULT_DELAY_MAX_S

    @property
    def pause_ms(self) -> float | None:
        """The length of that pause."""
        return None if self.pause_s is None else 1e3 * (self.pause_s[1] - self.pause_s[0])


class Phase(msgspec.Struct, kw_only=True):
    """A part of the measurement interval in which no fault begins or ends."""

    name: str
    """``before``, ``during kill``, ``after kill`` or the like."""
    from_s: float
    to_s: float
    throughput: float
    """The operations that completed in it, per second."""
    mean_ms: float | None
    """The mean latency of the completed operations that began in it, weighted by region; None without one."""
    elections: int | None
    """The leaders that were elected in it, from the first fault on; None if that was not observed."""


class FaultImpact(msgspec.Struct, kw_only=True):
    """What a run's faults did to the operations of one region's clients.

    It counts every operation that overlaps the measurement interval, also one that ended after it.
    """

    region: str
    """The clients' region; empty without a topology."""
    operations: int
    delayed: int
    """Operations that completed, but took more than ``threshold_ms``."""
    failed: int
    """Operations that failed, or whose outcome is unknown."""
    threshold_ms: float
    """`STALL_MARGIN_MS` more than the region's 99th percentile before the first fault."""
    longest_wait_ms: float
    """The longest time that an operation took to complete or to fail, from the first fault on."""
    disrupted_s: float
    """The time during which operations were being delayed or were failing."""
    time_share: float | None = None
    """In a closed loop, the fraction of the clients' time that went into delayed and failed operations."""

    @property
    def share(self) -> float:
        """The fraction of the load that was affected.

        A closed loop sends nothing while it waits, so an outage of any length delays only one operation of each client.
        There the share of time stands for the operations that independent clients would have sent meanwhile.
        """
        if self.time_share is not None:
            return self.time_share
        return (self.delayed + self.failed) / max(1, self.operations)


class Resources(msgspec.Struct, kw_only=True):
    """One process's resource usage during the measurement interval."""

    name: str
    """``replica 1``, ``generator 1`` …"""
    replica: int = 0
    role: str = ""
    cpu_user_s: float = 0.0
    cpu_system_s: float = 0.0
    memory_bytes: int = 0
    disk_written_bytes: int = 0
    """Page cache bytes dirtied, as Linux counts them. With large folios (ext4 since Linux 6.16) a written page counts
    as its whole folio, several times what reaches the device.
    """
    disk_read_bytes: int = 0
    network_sent_bytes: int = 0
    network_received_bytes: int = 0
    messages_sent: int | None = None
    """Messages to other replicas; None if the system does not count them."""
    requests: int | None = None
    """Operations that it served for clients; None if they were not counted, as up to 0.11.0."""


class Stage(msgspec.Struct, kw_only=True):
    """Time spent in one stage of the write path, as measured by a replica."""

    name: str
    """``queue``, ``batch``, ``sync``, ``network``, ``quorum``, ``apply`` …"""
    replica: int = 0
    count: int = 0
    mean_ms: float = 0.0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    hdr: str = ""
    client_share: float = 0.0
    """The fraction of the clients for which this is the nearest replica; 0 without regions, or if they use a leader."""


class Link(msgspec.Struct, kw_only=True):
    """A round trip: between the replicas of two regions, or from a region's clients to its replica."""

    one: str
    other: str
    declared_ms: float
    achieved_ms: float | None = None
    client: bool = False


class Network(msgspec.Struct, kw_only=True):
    """The configured network, and the round trips measured before the run."""

    topology: str = ""
    shaper: str = ""
    """``none``, ``transport``, ``netem``, ``relay``, ``simulated``."""
    links: list[Link] = []
    as_declared: bool = True
    problems: list[str] = []
    fallback: str = ""
    """Why the links were not shaped by netem, where that was expected."""
    congestion_control: str = ""
    """TCP's congestion control, if packets were shaped."""
    relay_lag: str = ""
    """A warning if the packet relay fell behind under the load."""
    message_loss: str = ""
    """A warning if the topology's loss dropped whole messages instead of packets."""
    drops_packets: bool = False
    """True if a link has random loss or a limited bandwidth. Runs of 0.8.0 and earlier did not record it."""

    @property
    def method(self) -> str:
        """The shaper, with the congestion control if there is one."""
        return f"{self.shaper} with TCP {self.congestion_control}" if self.congestion_control else self.shaper

    @property
    def warnings(self) -> list[str]:
        """What a reader of the run's figures must know about its links."""
        fallback = self.fallback and f"without netem: {self.fallback}"
        return [warning for warning in (fallback, self.message_loss, self.relay_lag) if warning]


class Clock(msgspec.Struct, kw_only=True):
    """The monotonic clock of a generator on another host, relative to that of the machine that ran the benchmark."""

    generator: int
    host: str
    offset_before_ms: float
    uncertainty_before_ms: float
    offset_after_ms: float
    uncertainty_after_ms: float
    widened_ms: float
    """How much longer each of its operations is in the history than it was measured."""


class MetadataVerdict(msgspec.Struct, kw_only=True):
    """The check of the metadata store's contents after a run."""

    objects: int = 0
    """Objects whose invariants were checked."""
    points: int = 0
    """Acknowledged points that were looked up, without those of the preload."""
    violations: list[str] = []


class RunVerdict(msgspec.Struct, kw_only=True):
    """The result of a run's consistency checks. ``sampled`` is the fraction of operations checked."""

    answer: Answer = "unknown"
    reason: str = "nothing was checked"
    sampled: float = 0.0
    operations: int = 0
    history: str = ""
    """The history file, relative to the results directory."""
    until_s: float | None = None
    """When the recording filled up; later operations were not checked. None if it covers the whole run."""
    digests: Literal["agree", "differ", "not compared"] = "not compared"
    """Whether the replicas' final states match, compared at the same frontier."""
    digest_detail: str = ""
    preloaded: int = 0
    """How many of ``operations`` are not the load's: the preload, the canaries and the reads after the run."""
    metadata: MetadataVerdict | None = None
    """For a metadata mix, whose ``operations`` are the reads and moves of aliases."""
    caveat: str = ""
    """Why the check could have missed a lost write or a stale read, such as keys that were not read back."""

    @property
    def checked(self) -> int:
        """The number of the run's own operations that were checked."""
        return max(0, self.operations - self.preloaded)

    @property
    def thin(self) -> bool:
        """True if "linearizable" rests on a sample that is too small to mean much."""
        return self.answer == "ok" and self.checked < CHECKED_MIN and self.sampled < 1 and self.metadata is None

    @property
    def good(self) -> bool:
        """True if the history is linearizable and the replicas did not diverge."""
        return self.answer == "ok" and self.digests != "differ"

    @property
    def bad(self) -> bool:
        """True if the history is not linearizable or the replicas diverged."""
        return self.answer == "violation" or self.digests == "differ"

    @property
    def said(self) -> str:
        """The explanation of a failed or inconclusive check."""
        reasons = [self.reason] if self.answer != "ok" else []
        if self.digests == "differ":
            reasons.append(self.digest_detail)
        return "; ".join(reasons)


class Failure(msgspec.Struct, kw_only=True):
    """The reason why a run has no measurements, or ended early."""

    reason: str
    logs: dict[str, list[str]] = {}
    """The last lines of each replica's log, by its name."""


class RunResult(msgspec.Struct, kw_only=True):
    """The configuration, measurements and verdict of one run."""

    format: int = FORMAT
    id: str
    experiment: str
    deployment: Deployment
    point: Point = Point()
    repetition: int = 0
    seed: int = 0
    started: str = ""
    """UTC, ISO 8601."""
    workload: dict[str, Any] = {}
    load: dict[str, Any] = {}
    regions: list[str] = []
    """The client regions, each with one or more generator processes."""
    measured_s: tuple[float, float] = (0.0, 0.0)
    """The measurement interval, in seconds from the start. The summary and histograms cover only this."""
    summary: Summary = msgspec.field(default_factory=Summary)
    series: Series = msgspec.field(default_factory=Series)
    latencies: list[Latencies] = []
    faults: list[FaultEvent] = []
    resources: list[Resources] = []
    stages: list[Stage] = []
    counters: dict[str, int] = {}
    """The protocol's counters over the measurement interval, summed over the replicas."""
    leader: str = ""
    """The leader's region (or replica, without a topology) at the start of the interval; empty if none."""
    leader_at_end: str = ""
    """The same at the end of the interval."""
    network: Network | None = None
    verdict: RunVerdict = msgspec.field(default_factory=RunVerdict)
    ceiling: float = 0.0
    """The generator's maximum operations per second at this load; 0 if not measured."""
    harness_limited: bool = False
    """The throughput is within `CEILING_FACTOR` of the ceiling (client-bound), so no ratio is reported."""
    null: float = 0.0
    """Operations per second of the unreplicated protocol ``null`` at the same point; 0 if not measured."""
    failure: Failure | None = None
    errors: dict[str, int] = {}
    """Error counts by exception type."""
    notes: list[str] = []
    clocks: list[Clock] = []
    """Empty if all generators used this machine's clock."""
    client_shares: dict[str, float] = {}
    """Each region's declared fraction of the clients; empty without regions."""
    call_shares: dict[str, float] = {}
    """Each call's declared fraction of a metadata mix; empty for other workloads."""
    inputs: dict[str, str] = {}
    """Digests of its topology, workload, code, fault schedule, hosts and simulated costs, if it has them."""
    impacts: list[FaultImpact] = []
    """The effect of the faults on each client region; empty without faults, and in runs of 0.6.0 and earlier."""
    error_reasons: dict[str, list[str]] = {}
    """The first distinct messages of each type in ``errors``; empty in runs of 0.9.0 and earlier."""
    partial_trace: bool = False
    """True if the workload is a trace that lacks calls, or may lack some. The ``notes`` say why."""
    phases: list[Phase] = []
    """The figures before, during and after each fault; empty without faults, and in runs of 0.11.0 and earlier."""
    sessions: int = 0
    """The most replicas over which one generator spread its load; 0 in runs of 0.11.0 and earlier, which used one."""
    requests_sent: dict[str, int] = {}
    """The operations that were sent to each endpoint of a plug-in target or a running cluster, if they were spread."""
    sitting: int = 0
    """How often the directory had been extended when this run was planned."""

    @property
    def recovery_ms(self) -> float | None:
        """The longest time from a fault until the cluster could commit again; None if the last outage did not end."""
        if self.stood_still and self.faults and self.faults[-1].recovered_s is None:
            return None
        return max((fault.recovery_ms for fault in self.faults if fault.recovery_ms is not None), default=None)

    @property
    def usable(self) -> bool:
        """True if the run has measurements."""
        return self.failure is None and self.summary.operations > 0

    @property
    def cores_of_others(self) -> float:
        """Cores used by programs other than the replicas and generators; 0 if unknown."""
        seconds = self.measured_s[1] - self.measured_s[0]
        machine = next((each for each in self.resources if each.name == "machine"), None)
        if machine is None or seconds <= 0:
            return 0.0
        own = sum(each.cpu_user_s + each.cpu_system_s for each in self.resources if each is not machine)
        return max(0.0, (machine.cpu_user_s + machine.cpu_system_s - own) / seconds)

    @property
    def leader_astray(self) -> bool:
        """True if the leader was outside the requested region at the start, or left it although none was down."""
        wanted = self.deployment.leader
        may_move = any(fault.address for fault in self.faults)
        return bool(wanted) and (self.leader != wanted or (self.leader_at_end != wanted and not may_move))

    @property
    def lost_regions(self) -> set[str]:
        """The regions that are known to have lost all their replicas before the end of the measurement interval."""
        return {region for fault in self.faults for region in self._regions_lost_to(fault) or ()}

    def is_region_lost(self, region: str) -> bool | None:
        """Return whether a region is among `lost_regions`; None if the run has not recorded enough to tell."""
        if region in self.lost_regions:
            return True
        return None if any(self._regions_lost_to(fault) is None for fault in self.faults) else False

    def _regions_lost_to(self, fault: FaultEvent) -> list[str] | None:
        if fault.at_s >= self.measured_s[1]:
            return []
        if fault.lost_regions is not None:
            return fault.lost_regions
        if fault.kind not in _OUTAGES or not self.regions:
            return []
        named = [region for region in self.regions if fault.detail == f"{fault.kind} region {region}"]
        return named if named and not fault.error else None

    @property
    def early_faults(self) -> list[FaultEvent]:
        """Faults injected during the warm-up, whose immediate effect was not measured."""
        return [fault for fault in self.faults if not fault.error and fault.at_s < self.measured_s[0]]

    @property
    def late_faults(self) -> list[FaultEvent]:
        """Faults injected after the measurement interval, whose effect was not measured."""
        return [fault for fault in self.faults if not fault.error and fault.at_s >= self.measured_s[1]]

    @property
    def stood_still(self) -> bool:
        """True if the system was stalled at the end of the interval, so the stall's length is unknown."""
        summary = self.summary
        stall_s = summary.gap_s if summary.waiting_s is None else min(summary.gap_s, summary.waiting_s)
        slowest_ms = summary.max_ms if summary.slowest_ended_ms is None else summary.slowest_ended_ms
        return summary.gap_open and stall_s * 1e3 > slowest_ms + STALL_MARGIN_MS

    @property
    def near_null(self) -> bool:
        """True if the throughput is so close to the unreplicated baseline that it says little about the protocol."""
        return bool(self.null) and self.summary.throughput * CEILING_FACTOR > self.null
