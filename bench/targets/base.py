"""The `Target` interface for systems under test, and the registry of targets.

A target represents one deployment. It is created from a `ClusterShape`, started with empty data directories, loaded
through its RPC interface, and stopped. Its methods block, so the runner calls them from a thread. A target that cannot
run here raises `TargetUnavailable` before anything starts, and is reported as skipped.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from types import MappingProxyType
from typing import Final, Literal

from bench.load.clients import ANONYMOUS
from bench.load.generator import GeneratorResult, GeneratorSpec
from bench.load.history import FinalRead
from bench.load.measurements import Window
from bench.load.plugins import GROUP, import_plugin
from bench.results import Deployment, FaultEvent, Network, Resources
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets.member_network import MemberNetwork
from bench.verdicts.linearizability import Revisions
from bench.workloads.config import Workload
from deploy import Cluster
from replica.consensus.interface import Capabilities
from replica.plugins import entry_points

Digests = tuple[Literal["agree", "differ", "not compared"], str]

SYNOD_TUNING: Final = frozenset({"batch_max", "batching", "sync_mode", "options", "node"})
"""The fields of `ClusterShape` that configure only Synod's replicas."""


class TargetError(Exception):
    """A target could not be started, or has died."""


class TargetUnavailable(TargetError):
    """The target cannot run on this machine, or does not support the request."""


class Target(ABC):
    """One deployment of one system."""

    rpc: str = "session"
    """The interface that its generators use: ``session``, ``etcd`` or ``bare``."""

    judged: bool = True
    """True if its responses form a history that can be checked."""

    linearizable: bool = True
    """True if it promises linearizability. Otherwise a non-linearizable history is not a violation."""

    revisions: Revisions = "all"

    simulated: bool = False
    """True if it generates its own load in virtual time (`generate`), without any process."""

    deployable: bool = False
    """True if it can be deployed on other hosts."""

    lacks: frozenset[str] = frozenset()
    """The tuning fields of `ClusterShape` that have no effect on it; see `bench.runs.applicability`."""

    has_own_options: bool = False
    """True if it takes the ``cluster.options`` of its own entry, though not those of an experiment."""

    cluster: Cluster | None = None
    """The Synod or etcd cluster, for fault injection, shaping and attribution. None for other targets."""

    @property
    def emulated_hosts(self) -> Cluster | MemberNetwork | None:
        """The owner of the links between its members, and of the clients' hosts; None if it has no such network."""
        return self.cluster

    @property
    def capabilities(self) -> Capabilities | None:
        """What its protocol offers to clients; None if it is not one of Synod's."""
        return None

    @property
    def ordered(self) -> bool:
        """True if revisions form a total order over all keys."""
        return self.revisions == "all"

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        self.entry = entry
        self.shape = shape
        self.seed = 1
        """Seed of a simulated target; set before it starts."""
        self.faults: Sequence[Mapping[str, object]] = ()
        """The faults of the run that it is deployed for; set before it starts."""
        self.measured_networks: dict[tuple[str, ...], Network] = {}
        """The round trips that were measured on this deployment, by the clients' regions."""
        self.credentials = ANONYMOUS
        """For a cluster that the benchmark does not start itself; set before `start`."""

    @abstractmethod
    def describe(self) -> Deployment:
        """Describe the deployment for the results. May be called before `start`."""

    @abstractmethod
    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        """Return why the workload or faults are unsupported, or "". Raises `TargetUnavailable` if it cannot run."""

    def images(self) -> list[str]:
        """Return the images that other hosts need, Synod's first. May build them, and raise `DriverError`."""
        return []

    def check(self, folder: Path) -> None:
        """Validate the configuration without starting anything; may write under ``folder``. Raises `TargetError`."""
        return

    @abstractmethod
    def start(self, folder: Path) -> None:
        """Start the system with its data under ``folder``, and wait until it serves. Raises `TargetError`."""

    def place_leader(self) -> None:
        """Move the leader to the configured region, if any. Raises `TargetError`."""
        return

    def prepare(self, specs: list[GeneratorSpec]) -> list[GeneratorSpec]:
        """Make the system ready for a run, and return the generators' configurations. Raises `TargetError`."""
        return specs

    def preloaded(self) -> None:
        """Record that the generators of the prepared run have loaded their keys. Raises `TargetError`."""
        return

    @abstractmethod
    def url(self, region: str) -> str:
        """Return the URL for clients in ``region``."""

    def nearest_urls(self, region: str) -> list[str]:
        """Return a URL for each member that is an equally good choice for ``region``; none to use only `url`."""
        return []

    @abstractmethod
    def stop(self) -> None:
        """Stop all processes, keeping their data. Idempotent."""

    @abstractmethod
    def dead(self) -> list[str]:
        """Return the names of the processes that exited unexpectedly."""

    @abstractmethod
    def logs(self, lines: int) -> dict[str, list[str]]:
        """Return the last ``lines`` of each process's log."""

    @abstractmethod
    def digests(self) -> Digests:
        """Compare the replicas' final states. Called after all writes have stopped."""

    def agreement(self, keys: Sequence[bytes]) -> Digests:
        """Like `digests`, with ``keys`` to read where states cannot be compared directly."""
        return self.digests()

    def generate(self, specs: Sequence[GeneratorSpec]) -> tuple[list[GeneratorResult], Window]:
        """Simulate a run, and return the generators' results and its window. Raises `TargetError`."""
        raise TargetError(f"{self.entry.target} is not a simulated target")

    def simulate_reads(self, keys: Sequence[bytes], in_flight: int) -> tuple[list[FinalRead], str]:
        """Read keys after the latest simulated run. Return the reads that succeeded, and the reason if some did not."""
        return [], f"{self.entry.target} does not simulate reads"

    def used(self) -> list[Resources]:
        """Return the replicas' resource usage in the latest simulated run."""
        return []

    def counted(self) -> dict[str, int]:
        """Return the protocol's counters for the latest simulated run."""
        return {}

    def fault_events(self) -> list[FaultEvent]:
        """Return the faults that were injected in the latest simulated run."""
        return []

    def led_by(self) -> tuple[str, str]:
        """Return the leader at both ends of the latest simulated measurement interval."""
        return "", ""

    def note(self) -> str:
        """Return a remark for the manifest, or ""."""
        return ""

    def network(self) -> Network | None:
        """Return the network of a simulated target."""
        return None

    def processes(self) -> dict[str, int]:
        """Return the process ids by name."""
        return {}


_TARGETS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "synod": "bench.targets.synod:SynodTarget",
        "etcd": "bench.targets.etcd:EtcdTarget",
        "gateway": "bench.targets.gateway:GatewayTarget",
        "bare": "bench.targets.pipeline:PipelineTarget",
        "simulated": "bench.targets.simulated:SimulatedTarget",
        "running": "bench.targets.running:RunningTarget",
        "running-etcd": "bench.targets.running:RunningEtcdTarget",
        "instant": "bench.targets.stub:StubTarget",
        "instant-etcd": "bench.targets.stub:StubEtcdTarget",
    }
)


def known_targets() -> list[str]:
    return sorted({*_TARGETS, *entry_points(group=GROUP).names})


def find_target(name: str) -> type[Target]:
    """Return the target class called ``name``, or the one that ``path.py:CLASS`` refers to. Raises `TargetError`."""
    if name not in _TARGETS:
        return _load_plugin(name)
    module, _, attribute = _TARGETS[name].partition(":")
    result: type[Target] = getattr(import_module(module), attribute)
    return result


def _load_plugin(name: str) -> type[Target]:
    offered = sorted({entry_point.value for entry_point in entry_points(group=GROUP).select(name=name)})
    if not offered and not name.rpartition(":")[0].endswith(".py"):
        raise TargetError(
            f"target: there is no {name!r} (available: {', '.join(known_targets())}; or name a file as path.py:CLASS)"
        )
    if len(offered) > 1:
        raise TargetError(f"target: {name!r} is offered more than once: {', '.join(offered)}; uninstall all but one")
    try:
        found = import_plugin(name)
    except Exception as error:  # a plug-in is user code, and may raise anything on import
        raise TargetError(f"target: {name} cannot be loaded: {type(error).__name__}: {error}") from error
    if not (isinstance(found, type) and issubclass(found, Target)):
        raise TargetError(f"target: {name} is not a subclass of bench.targets.PluginTarget")
    if inspect.isabstract(found):
        raise TargetError(f"target: {name} lacks the methods {', '.join(sorted(found.__abstractmethods__))}")
    return found
