"""Schema, loading and validation of benchmark suite files (TOML).

    summary = "the cost of conflicts"
    repetitions = 3

    [[targets]]                          # one or more; `--target` and `--protocol` override them
    target = "synod"
    protocol = "multipaxos"

    [[experiments]]
    name = "conflict"
    title = "Latency under conflicts"
    workload = "conflict"                # a built-in workload or a file
    changes = { "value.bytes" = 64 }     # workload overrides, by path

    [experiments.sweep]                  # the parameter to vary
    axis = "workload.conflict.percent"   # or a field of load, cluster or history, or "workload" for whole workloads
    values = [0, 25, 50, 75, 100]

    [experiments.load]
    loop = "closed"
    in_flight = 64
    seconds = 5.0

    [experiments.cluster]
    replicas = 3
    topology = "wan3"

    [[experiments.faults]]               # see bench.suites.faults
    at_s = 3.0
    kind = "kill"
    replica = "leader"

The whole suite, including its workloads and the protocols' capabilities, is validated before anything starts. An error
names the field.

Runs are interleaved, so that background noise affects all targets equally: each repetition runs every target at a point
before moving on, and every other repetition reverses the target order. Consecutive runs with the same configuration
reuse a deployment; otherwise a new one starts with empty data directories.
"""

from __future__ import annotations

from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import msgspec

from bench.results import Durability, Scalar
from bench.suites.paths import resolve_paths
from bench.workloads.config import WEIGHT_MAX, WorkloadError, format_validation_error, load_workload
from replica.files.textfiles import TextFileError, is_toml_name, read_toml

IN_FLIGHT_MAX: Final = 4096
"""The maximum number of outstanding operations per session."""

SECONDS_MAX: Final = 86_400.0

REPLICAS_MAX: Final = 99


class _OmittedFloat(float):
    """The default of a field whose omission matters, since msgspec does not report which fields were given."""


class _OmittedInt(int):
    """Like `_OmittedFloat`."""


_DEFAULT_RATE: Final = _OmittedFloat(1000)
_DEFAULT_FRACTION: Final = _OmittedFloat(0.02)
_DEFAULT_OPERATIONS_MAX: Final = _OmittedInt(20_000)

Consistency: TypeAlias = Literal["linearizable", "stale", "read-index", "log", "lease", "quorum"]


class SuiteError(ValueError):
    """A suite is invalid. The message names the field."""


class Saturation(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A search that raises the load until throughput stops growing or latency exceeds a bound."""

    first: float = 1
    """First load: operations in flight (closed loop) or operations per second (open loop)."""
    factor: float = 2.0
    """Factor between consecutive loads."""
    last: float = 1024
    """Maximum load."""
    gain: float = 0.05
    """Stop after two consecutive steps that each add less than this fraction of throughput."""
    p99_ms: float = 0.0
    """Stop after a step whose 99th percentile latency exceeds this; 0 for no bound."""


class Load(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Load generation settings. Counts and rates are totals over all generator processes."""

    loop: Literal["closed", "open"] = "closed"
    """``closed`` keeps ``in_flight`` operations outstanding; ``open`` sends at ``rate`` regardless of responses."""
    in_flight: int = 64
    """Outstanding operations of a closed loop. An open loop has at most 4096. For a metadata mix: the users."""
    rate: float = _DEFAULT_RATE
    """Offered load of an open loop, in operations per second."""
    arrivals: Literal["poisson", "constant"] = "poisson"
    """Arrival process of an open loop."""
    seconds: float = 5.0
    """Length of the measurement interval."""
    warm_up_s: float = 1.0
    """Unmeasured load before the measurement interval."""
    cool_down_s: float = 0.25
    """Unmeasured load after the measurement interval."""
    processes: int = 1
    """Generator processes per region. Raised automatically for conflict workloads, which need several clients."""
    regions: int = 0
    """Number of the topology's regions that have clients; 0 for all."""
    preload_at: Literal["leader", "farthest"] = "leader"
    """The region from which keys are preloaded, and so their first owner in protocols with object ownership.
    ``leader``: the leader's region, or else the first. ``farthest``: the client region farthest from each key's home
    region.
    """
    timeout_s: float = 10.0
    """Timeout of one operation."""
    window_s: float = 1.0
    """Bucket width of the time series."""
    saturation: Saturation | None = None
    """Search for the saturation point instead of using a fixed load. Excludes ``sweep``."""
    request: Literal["", "put", "get", "cas", "page", "count", "batch"] = ""
    """Send only this request from etcd's Go client, round-robin over all replicas. The workload supplies ``keys``,
    ``value.bytes`` and, for pages, ``scans.length``. No history is recorded.
    """
    clients: dict[str, float] = {}
    """Relative numbers of clients by region, which need not have a replica; equal by default. They divide the load, and
    weight every overall latency. Excludes ``regions``.
    """
    pinned: bool = False
    """Each generator process uses only one of its equally near replicas, instead of all of them in turn."""
    explicit_rate: bool | None = None
    """Whether ``rate`` was given, even at its default value, which a closed loop refuses. Filled in if omitted."""

    def __post_init__(self) -> None:
        is_omitted = isinstance(self.rate, _OmittedFloat)
        if is_omitted:
            msgspec.structs.force_setattr(self, "rate", float(self.rate))
        if self.explicit_rate is None:
            msgspec.structs.force_setattr(self, "explicit_rate", not is_omitted)

    def settings(self) -> dict[str, Any]:
        """Return the fields that shape the load, as a run's result records them."""
        return {name: value for name, value in msgspec.to_builtins(self).items() if name != "explicit_rate"}


class ClusterShape(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The cluster to deploy. A target that does not support a setting is skipped, with the reason."""

    replicas: int = 3
    """Number of replicas."""
    topology: str = ""
    """A built-in topology, a .toml file or a table of pings; empty for plain loopback."""
    leader: str = ""
    """The region to which leadership is transferred before each run. Empty: the first region, best effort. Ignored by
    protocols without a single leader. With ``options.leader_region`` instead, it also returns there after a fault.
    """
    durability: Durability = "sync"
    """``sync`` calls fsync on every commit; ``none`` never does."""
    sync_mode: Literal["inline", "thread", "auto"] = "inline"
    """Whether fsync runs on the main loop or on a writer thread; with ``auto`` the replica chooses."""
    batch_max: int = 512
    """Maximum operations of one session per command. With 1, concurrent commands still share slots and messages."""
    batching: bool = True
    """False turns all batching off: each operation gets its own command, slot, messages, frames and fsync."""
    consistency: Consistency = "linearizable"
    """Read consistency, or a specific read mode of the protocol."""
    options: dict[str, Scalar] = {}
    """Protocol options."""
    node: dict[str, Any] = {}
    """Further fields of the replicas' configuration."""
    simulated: dict[str, float] = {}
    """For simulated replicas: overrides of the calibrated costs by name (such as ``sync_s``), ``one_by_one = 1`` to
    turn off all batching but that of ``batch_max``, ``leader_reads = 1`` to read at the leader even if a follower is
    nearer, and ``throttle``, the most operations per second of a closed-loop caller.
    """
    driver: Literal["process", "docker", "namespace"] = "process"
    """Whether replicas run as local processes, in containers or in network namespaces."""
    shaping: Literal["auto", "netem", "relay", "transport", "none", "packets"] = "auto"
    """How links between replicas are shaped. netem and the relay also shape clients inside the replicas' network; all
    other clients are shaped in the client transport. ``packets`` is netem where the kernel has it, and the relay
    elsewhere.
    """
    image: str = ""
    """Container image; empty for the one that `synod cluster image` builds. If an experiment names ``synod:bench``,
    `synod bench` builds that image whenever it is missing or has other code.
    """
    endpoints: str = ""
    """The addresses of a running cluster. This field and the next three are set by `synod bench run --endpoints`."""
    prefix: str = ""
    """The prefix of all keys that are touched in that cluster."""
    key_space: str = ""
    """The name of this benchmark's keys under the prefix."""
    reuse: bool = False
    """Keep the loaded keys for later runs."""
    etcd_image: str = ""
    """Container image of the etcd target; empty to build one from the ``etcd`` on the ``PATH``."""
    hosts: str = ""
    """A hosts file. Replicas and load generators then run in containers on those machines, whatever ``driver`` says."""
    congestion_control: str = ""
    """TCP's congestion control with ``shaping = "relay"``, such as ``cubic``; empty for the kernel's default."""

    @property
    def runtime(self) -> str:
        """The name of the deployment driver in effect."""
        return "hosts" if self.hosts else self.driver

    @property
    def command_operations_max(self) -> int:
        """The ``batch_max`` in effect."""
        return self.batch_max if self.batching else 1


class HistoryOptions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Sampling and budget of the linearizability check."""

    fraction: float = _DEFAULT_FRACTION
    """Fraction of the key groups to record. With 0, the verdict is unknown. Otherwise a run of up to 5 000
    operations is checked whole. With faults, so is one of up to 200 000, unless the sample is ``explicit``.
    """
    operations_max: int = _DEFAULT_OPERATIONS_MAX
    """Maximum sampled operations per run. Later ones are not checked. To cover faults, up to ten times as many."""
    states_max: int = 1_000_000
    """Maximum states that the checker explores before the verdict is unknown."""
    seconds_max: float = 20.0
    """Maximum time that the checker takes before the verdict is unknown."""
    explicit: bool | None = None
    """Whether ``fraction`` or ``operations_max`` was given, even at its default value. It is filled in if omitted."""

    def __post_init__(self) -> None:
        if self.explicit is None:
            is_omitted = isinstance(self.fraction, _OmittedFloat) and isinstance(self.operations_max, _OmittedInt)
            msgspec.structs.force_setattr(self, "explicit", not is_omitted)
        # The markers must not reach an encoder, or another instance.
        msgspec.structs.force_setattr(self, "fraction", float(self.fraction))
        msgspec.structs.force_setattr(self, "operations_max", int(self.operations_max))

    @property
    def has_default_sample(self) -> bool:
        """True if the sample's size was neither given nor replaced later. The checker's budget does not count."""
        size = (self.fraction, self.operations_max)
        return not self.explicit and size == (_DEFAULT_FRACTION, _DEFAULT_OPERATIONS_MAX)


class TargetEntry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One system under test."""

    target: str = "synod"
    """The kind of system, as `synod bench list` shows it, or a plug-in as ``path.py:CLASS``."""
    protocol: str = ""
    """Protocol name or ``path.py:ATTRIBUTE``; empty for ``multipaxos``."""
    label: str = ""
    """Name in tables and legends; derived from the other fields by default."""
    cluster: dict[str, Any] = {}
    """Overrides of the experiment's ``cluster`` for this target."""
    experiments: list[str] = []
    """The experiments to run for this target; empty for all."""


class Sweep(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The parameter that an experiment varies."""

    axis: str
    """``workload``, or a dotted field of ``workload``, ``load``, ``cluster`` or ``history``."""
    values: list[Scalar]
    """One value per point."""
    title: str = ""
    """Axis label, including the unit."""


class Experiment(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A series of points along one axis."""

    name: str
    """Unique name of letters, digits and hyphens."""
    title: str = ""
    """Heading in reports; the name by default."""
    plot: Literal["", "curve", "bars", "regions", "timeline", "cdf"] = ""
    """Preferred plot, stored as a hint. Reports choose plots by the axis."""
    workload: str = "uniform"
    """A built-in workload, a .toml file or a trace."""
    changes: dict[str, Any] = {}
    """Overrides of workload fields, by dotted path."""
    sweep: Sweep | None = None
    """The parameter to vary. Without it, the experiment has one point."""
    load: Load = Load()
    """Load generation settings."""
    cluster: ClusterShape = ClusterShape()
    """The cluster to deploy."""
    history: HistoryOptions = HistoryOptions()
    """Settings of the linearizability check."""
    faults: list[dict[str, Any]] = []
    """Faults to inject in each run."""
    repetitions: int = 0
    """Repetitions of each point; 0 for the suite's setting."""
    fresh: bool = False
    """Start a new deployment for every run."""
    resident: bool = False
    """Keep all targets deployed, idle between their runs, until the experiment ends. This avoids restarts and loads the
    data only once.
    """


class Suite(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A benchmark suite: targets, and the experiments to run on them."""

    name: str = ""
    """The suite's name; the file name by default."""
    summary: str = ""
    """One-line description for `synod bench list` and the report."""
    seed: int = 1
    """Seed from which all operations and arrival times are derived."""
    repetitions: int = 3
    """Repetitions of each point. Confidence intervals are computed over them."""
    turns: Literal["points", "targets", "deployments"] = "points"
    """Run order within a repetition. ``points`` runs all targets at one point before the next. ``targets`` runs all
    points of one target first, which needs fewer deployments but is less fair on a shared machine. ``deployments``
    runs all experiments of one target first, on one cluster until a run has injected faults. In containers, its round
    trips are then measured only once.
    """
    targets: list[TargetEntry] = []
    """The systems under test."""
    experiments: list[Experiment] = []
    """The experiments, in order."""
    calibrate: bool = False
    """Run one pass of `synod model calibrate` before each experiment and at the end, so that predictions match the
    machine's state during the suite.
    """
    baseline: str = ""
    """Label, or label prefix, of the target that ratios refer to. Empty: the first system other than Synod, or else the
    first target.
    """

    def repetitions_of(self, experiment: Experiment) -> int:
        """Return how often each point of one of its experiments is run."""
        return experiment.repetitions or self.repetitions


def available_suites() -> list[str]:
    """Return the names of the built-in suites."""
    directory = files("bench") / "suites"
    return sorted(entry.name.removesuffix(".toml") for entry in directory.iterdir() if entry.name.endswith(".toml"))


def load_suite(name: str) -> Suite:
    """Load a built-in suite by name, or a file by path. Raises `SuiteError`."""
    if is_toml_name(name):
        path = Path(name)
    elif name in available_suites():
        path = Path(str(files("bench") / "suites" / f"{name}.toml"))
    else:
        raise SuiteError(
            f"suite: there is no {name!r} (available: {', '.join(available_suites())}; or give a .toml file)"
        )
    try:
        table = read_toml(path)
    except TextFileError as error:
        raise SuiteError(f"suite: {error}") from None
    except OSError as error:
        raise SuiteError(f"suite: {name} cannot be read: {error.strerror}") from None
    table.setdefault("name", path.stem)
    return parse_suite(resolve_paths(table, path.parent))


def parse_suite(table: Mapping[str, Any]) -> Suite:
    """Parse and validate a suite's TOML table. Raises `SuiteError`."""
    try:
        suite = msgspec.convert(table, Suite)
    except msgspec.ValidationError as error:
        raise SuiteError(format_validation_error(error, "suite", Suite)) from None
    _validate(suite)
    return suite


SECONDS_MIN: Final = 0.1
"""The shortest useful measurement interval."""


def scaled(experiment: Experiment, factor: float) -> Experiment:
    """Return the experiment with all durations and fault times multiplied by ``factor``."""
    if factor == 1.0:
        return experiment
    load = experiment.load
    times = {name: getattr(load, name) * factor for name in ("warm_up_s", "cool_down_s", "window_s")}
    shorter = msgspec.structs.replace(load, seconds=max(SECONDS_MIN, load.seconds * factor), **times)
    faults = [
        {name: value * factor if name in {"at_s", "for_s"} else value for name, value in table.items()}
        for table in experiment.faults
    ]
    return msgspec.structs.replace(experiment, load=shorter, faults=faults)


def _validate(suite: Suite) -> None:
    if not suite.experiments:
        raise SuiteError("suite.experiments: there is none")
    names = [experiment.name for experiment in suite.experiments]
    for name in names:
        if names.count(name) > 1:
            raise SuiteError(f"suite.experiments: {name!r} appears more than once")
        if not name or not name.replace("-", "").isalnum():
            raise SuiteError(f"suite.experiments.name: {name!r} is not made of letters, digits and hyphens")
    if suite.repetitions < 1:
        raise SuiteError(f"suite.repetitions: {suite.repetitions} is less than 1")
    for entry in suite.targets:
        for name in entry.experiments:
            if name not in names:
                raise SuiteError(f"suite.targets.experiments: there is no experiment {name!r}")
    for experiment in suite.experiments:
        try:
            load_workload(experiment.workload, experiment.changes)
        except WorkloadError as error:
            raise SuiteError(f"experiment {experiment.name}: {error}") from None
        if experiment.sweep is not None and experiment.load.saturation is not None:
            raise SuiteError(f"experiment {experiment.name}: sweep: cannot be combined with load.saturation")


def validate_load(load: Load) -> None:
    """Raise `SuiteError` if the load settings are invalid."""
    for name, low, high in (
        ("in_flight", 1, IN_FLIGHT_MAX),
        ("processes", 1, 64),
        ("regions", 0, 64),
        ("rate", 0.001, 10_000_000),
        ("seconds", SECONDS_MIN, SECONDS_MAX),
        ("warm_up_s", 0.0, SECONDS_MAX),
        ("cool_down_s", 0.0, SECONDS_MAX),
        ("timeout_s", 0.01, 3600.0),
        ("window_s", 0.01, 3600.0),
    ):
        value = getattr(load, name)
        if not low <= value <= high:
            raise SuiteError(f"load.{name}: {value} is not between {low} and {high}")
    for region, weight in load.clients.items():
        if not 0 <= weight <= WEIGHT_MAX:
            raise SuiteError(f"load.clients.{region}: {weight} is not a weight between 0 and {WEIGHT_MAX}")
    if load.clients and not any(load.clients.values()):
        raise SuiteError("load.clients: all weights are 0")
    if load.clients and load.regions:
        raise SuiteError("load.clients: cannot be combined with load.regions")
    if load.request and (load.loop != "closed" or load.processes != 1):
        raise SuiteError("load.request: etcd's Go client runs a closed loop in one process")
    steps = load.saturation
    if steps is not None and not (0 < steps.first <= steps.last and steps.factor > 1 and 0 <= steps.gain < 1):
        raise SuiteError("load.saturation: 0 < first <= last, factor > 1 and 0 <= gain < 1 must hold")


def validate_shape(shape: ClusterShape) -> None:
    """Raise `SuiteError` if the cluster settings are invalid."""
    if not 1 <= shape.replicas <= REPLICAS_MAX:
        raise SuiteError(f"cluster.replicas: {shape.replicas} is not between 1 and {REPLICAS_MAX}")
    if shape.batch_max < 1:
        raise SuiteError(f"cluster.batch_max: {shape.batch_max} is less than 1")
    if not shape.batching and shape.sync_mode == "thread":
        raise SuiteError("cluster.batching: cannot be off with sync_mode thread, which syncs several commits at once")
    if not shape.simulated.get("throttle", 0) >= 0:
        raise SuiteError("cluster.simulated.throttle: must be a positive rate, or 0 for no limit")


def validate_history(history: HistoryOptions) -> None:
    """Raise `SuiteError` if the history settings are invalid."""
    if not 0 <= history.fraction <= 1:
        raise SuiteError(f"history.fraction: {history.fraction} is not between 0 and 1")
    if history.operations_max < 1 or history.states_max < 1 or history.seconds_max <= 0:
        raise SuiteError("history: operations_max, states_max and seconds_max must be positive")
