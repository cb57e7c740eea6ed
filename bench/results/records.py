"""What is written of a benchmark: the manifest, and everything about each run."""

from __future__ import annotations

from typing import Any, Final, Literal, TypeAlias

import msgspec

FORMAT: Final = 1
"""The version of the layout. Fields are only appended, with defaults; a change of meaning raises it."""

CEILING_FACTOR: Final = 1.5
"""A throughput that the generator's ceiling exceeds by less than this is limited by the harness."""

LOG_LINES: Final = 20
"""So many last lines of each replica's log are kept with a failure."""

Scalar: TypeAlias = int | float | str | bool
Origin: TypeAlias = Literal["intended", "sent"]
Answer: TypeAlias = Literal["ok", "violation", "unknown", "not applicable"]
Durability: TypeAlias = Literal["sync", "none"]


class ResultsError(Exception):
    """A folder holds no results, or results that cannot be used; the text says which file and why."""


# ------------------------------------------------------------------------------------------------------ the manifest


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """Where it ran."""

    system: str = ""
    release: str = ""
    architecture: str = ""
    processor: str = ""
    cores: int = 0
    memory_bytes: int = 0
    load_average: float = 0.0
    """Of the last minute, when the benchmark began: what else was running."""


class PlannedRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run that the manifest announces; it has been done once its file is there."""

    id: str
    experiment: str
    label: str
    """The target, as tables name it."""
    axis: str = ""
    value: Scalar = ""
    repetition: int = 0


class Skipped(msgspec.Struct, frozen=True, kw_only=True):
    """What was not run, and why: never in silence."""

    experiment: str
    label: str
    reason: str


class Manifest(msgspec.Struct, kw_only=True):
    """What was asked for and where. ``suite`` is the whole configuration as it was resolved, defaults included."""

    format: int = FORMAT
    name: str
    summary: str = ""
    command: list[str] = []
    created: str = ""
    """UTC, ISO 8601."""
    finished: str = ""
    """Empty while it runs, and for ever if it was interrupted."""
    versions: dict[str, str] = {}
    machine: Machine = Machine()
    seed: int = 0
    suite: dict[str, Any] = {}
    planned: list[PlannedRun] = []
    skipped: list[Skipped] = []
    notes: list[str] = []
    """Sentences for the reader: how it was interleaved, cross-checks, what limited it."""
    ceilings: list[Ceiling] = []


class Ceiling(msgspec.Struct, frozen=True, kw_only=True):
    """What the generator reached against a responder that answers at once, speaking the same RPC."""

    rpc: str
    """``session`` (Synod's) or ``etcd``."""
    in_flight: int
    throughput: float
    """Operations a second, of all generator processes together."""
    p50_ms: float = 0.0
    processes: int = 1
    """Generators in each region."""
    value_bytes: int = 0
    """Of what was written."""
    responder: str = "instant"
    """``instant``, or ``null``: the whole system with one replica that decides alone."""


# ------------------------------------------------------------------------------------------------------------ a run


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    """What was measured, with everything that must be equal (or said) when two are compared."""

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
    """Operations of one session that are proposed as one command; 0: not applicable."""
    consistency: str = "linearizable"
    """How reads are done."""
    topology: str = ""
    leader: str = ""
    """The region in which the leader was to stand; empty: none was asked for, or the protocol has no single leader."""
    simulated: bool = False
    driver: str = "process"
    """Where the replicas ran: ``process``, ``docker``, ``namespace``."""
    placed: bool = False
    """Load generators ran as the replicas did, in their network; else they were processes of the machine."""
    version: str = ""
    node: dict[str, Any] = {}
    """Further fields of the replicas' configuration."""


class Point(msgspec.Struct, frozen=True, kw_only=True):
    """Where on the experiment's axis. ``parameters`` holds all that may vary within the experiment."""

    axis: str = ""
    value: Scalar = ""
    parameters: dict[str, Scalar] = {}


class Series(msgspec.Struct, kw_only=True):
    """Counts in consecutive windows from the start of the run, the warm-up and the cool-down included."""

    window_s: float = 1.0
    completed: list[int] = []
    failed: list[int] = []
    """Refused for certain."""
    unknown: list[int] = []
    """It is not known whether they took effect."""
    p50_ms: list[float | None] = []
    p99_ms: list[float | None] = []
    regions: dict[str, list[int]] = {}
    """``completed`` by the region of the client."""
    region_mean_ms: dict[str, list[float | None]] = {}
    """The mean latency of these."""

    def mean_ms(self, region: str, from_s: float, to_s: float) -> float | None:
        """The mean latency of what clients in ``region`` completed in the windows within that time; None: nothing."""
        counts, means = self.regions.get(region, []), self.region_mean_ms.get(region, [])
        total, count = 0.0, 0
        for index, (completed, mean) in enumerate(zip(counts, means, strict=False)):
            start = index * self.window_s
            if mean is not None and from_s - 1e-9 <= start and start + self.window_s <= to_s + 1e-9:
                total += mean * completed
                count += completed
        return total / count if count else None


class Latencies(msgspec.Struct, kw_only=True):
    """One histogram, of the measured part alone."""

    region: str
    """Of the client; empty where there is one region."""
    kind: str
    """``read``, ``write``, ``transaction``, ``scan`` …"""
    origin: Origin
    hdr: str
    """Microseconds; see `decode_histogram`."""


class Summary(msgspec.Struct, kw_only=True):
    """The figures of the measured part. Latencies in ms, of all regions and kinds: those of an open loop from the
    intended start, those of a closed loop from sending."""

    operations: int = 0
    failed: int = 0
    unknown: int = 0
    throughput: float = 0.0
    """Completed operations a second."""
    offered: float = 0.0
    """What an open loop meant to send, a second; 0 for a closed loop."""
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
    """It had not ended with the measured part."""


class FaultEvent(msgspec.Struct, kw_only=True):
    """A fault that was injected: ``at_s`` and ``until_s`` in seconds from the start of the run."""

    at_s: float
    kind: str
    until_s: float | None = None
    replica: int = 0
    peer: int = 0
    detail: str = ""
    error: str = ""
    """Why it could not be injected; empty when it was."""


class Resources(msgspec.Struct, kw_only=True):
    """What one process used during the measured part."""

    name: str
    """``replica 1``, ``generator 1`` …"""
    replica: int = 0
    role: str = ""
    cpu_user_s: float = 0.0
    cpu_system_s: float = 0.0
    memory_bytes: int = 0
    disk_written_bytes: int = 0
    """As Linux counts it: what was dirtied in its cache. Where a file system caches large folios (ext4 from Linux 6.16
    on) a page that is written counts as its whole folio, several times what reaches the device."""
    disk_read_bytes: int = 0
    network_sent_bytes: int = 0
    network_received_bytes: int = 0


class Stage(msgspec.Struct, kw_only=True):
    """Time spent in one stage on the way of an operation, as a replica measured it."""

    name: str
    """``queue``, ``batch``, ``sync``, ``network``, ``quorum``, ``apply`` …"""
    replica: int = 0
    count: int = 0
    mean_ms: float = 0.0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    hdr: str = ""


class Link(msgspec.Struct, kw_only=True):
    """A round trip: between the replicas of two regions, or from a region's clients to its replica."""

    one: str
    other: str
    declared_ms: float
    achieved_ms: float | None = None
    client: bool = False


class Network(msgspec.Struct, kw_only=True):
    """The network that was declared and the one that was measured before the run."""

    topology: str = ""
    shaper: str = ""
    """``none``, ``transport``, ``netem``, ``simulated``."""
    links: list[Link] = []
    as_declared: bool = True
    problems: list[str] = []


class RunVerdict(msgspec.Struct, kw_only=True):
    """Was what the clients saw linearizable? ``sampled`` is the share of the run's operations that was judged."""

    answer: Answer = "unknown"
    reason: str = "nothing was judged"
    sampled: float = 0.0
    operations: int = 0
    history: str = ""
    """The file, relative to the folder."""
    until_s: float | None = None
    """What was asked later in the run was not judged, since the sample was full; None: the sample is of all of it."""
    digests: Literal["agree", "differ", "not compared"] = "not compared"
    """The replicas' states at the end, at one frontier."""
    digest_detail: str = ""

    @property
    def good(self) -> bool:
        """Nothing speaks against the run, and something was shown."""
        return self.answer == "ok" and self.digests != "differ"

    @property
    def bad(self) -> bool:
        """The run was shown to be wrong."""
        return self.answer == "violation" or self.digests == "differ"

    @property
    def said(self) -> str:
        """Why it is wrong, or not known to be right."""
        reasons = [self.reason] if self.answer != "ok" else []
        if self.digests == "differ":
            reasons.append(self.digest_detail)
        return "; ".join(reasons)


class Failure(msgspec.Struct, kw_only=True):
    """Why there are no figures, or figures that end early."""

    reason: str
    logs: dict[str, list[str]] = {}
    """The last lines of each replica's log, by its name."""


class RunResult(msgspec.Struct, kw_only=True):
    """Everything about one run."""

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
    """Of the clients, one generator process or more each."""
    measured_s: tuple[float, float] = (0.0, 0.0)
    """From and to, in seconds from the start: what the summary and the histograms are of."""
    summary: Summary = msgspec.field(default_factory=Summary)
    series: Series = msgspec.field(default_factory=Series)
    latencies: list[Latencies] = []
    faults: list[FaultEvent] = []
    resources: list[Resources] = []
    stages: list[Stage] = []
    counters: dict[str, int] = {}
    """What the protocol counted during the measured part, by its own names, of all replicas together."""
    leader: str = ""
    """Who led when the measured part began, by region, or by replica where there are no regions; empty: nobody."""
    leader_at_end: str = ""
    """Who led when it ended."""
    network: Network | None = None
    verdict: RunVerdict = msgspec.field(default_factory=RunVerdict)
    ceiling: float = 0.0
    """What the generator can do at this load, in operations a second; 0: not measured."""
    harness_limited: bool = False
    """Within `CEILING_FACTOR` of the ceiling: no ratio may be claimed."""
    null: float = 0.0
    """What the protocol ``null`` (the whole system, with one replica that decides alone) reached at the same point, in
    operations a second; 0: it was not measured."""
    failure: Failure | None = None
    errors: dict[str, int] = {}
    """How often each kind of error was met."""
    notes: list[str] = []

    @property
    def usable(self) -> bool:
        """There are figures."""
        return self.failure is None and self.summary.operations > 0

    @property
    def cores_of_others(self) -> float:
        """Processor that programs beside this run's replicas and generators used, in cores; 0 if it is not known."""
        seconds = self.measured_s[1] - self.measured_s[0]
        machine = next((each for each in self.resources if each.name == "machine"), None)
        if machine is None or seconds <= 0:
            return 0.0
        own = sum(each.cpu_user_s + each.cpu_system_s for each in self.resources if each is not machine)
        return max(0.0, (machine.cpu_user_s + machine.cpu_system_s - own) / seconds)

    @property
    def leader_astray(self) -> bool:
        """It did not stand all the time where it was to stand."""
        wanted = self.deployment.leader
        return bool(wanted) and not self.leader == self.leader_at_end == wanted

    @property
    def early_faults(self) -> list[FaultEvent]:
        """Faults that struck before the measured part began: the figures do not show what they did at once."""
        return [fault for fault in self.faults if not fault.error and fault.at_s < self.measured_s[0]]

    @property
    def late_faults(self) -> list[FaultEvent]:
        """Faults that struck when the measured part was over: the figures know nothing of them."""
        return [fault for fault in self.faults if not fault.error and fault.at_s >= self.measured_s[1]]

    @property
    def stood_still(self) -> bool:
        """Was nothing completed any more when the measured part ended? Then nobody knows for how long."""
        return self.summary.gap_open and self.summary.gap_s * 1e3 > self.summary.max_ms

    @property
    def near_null(self) -> bool:
        """Agreement costs so little of this figure that it says more of the system around the protocol."""
        return bool(self.null) and self.summary.throughput * CEILING_FACTOR > self.null
