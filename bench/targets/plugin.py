"""The interface for benchmarking other systems: a target that runs their members.

A plug-in says how a member is started and how an operation is executed. The harness supplies the workloads, the process
faults, the network, the CPU accounting and the verdict.
"""

from __future__ import annotations

import asyncio
import signal
import time
from abc import abstractmethod
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import ClassVar, Final

from msgspec.structs import replace

from bench.load.generator import GeneratorSpec
from bench.load.plugins import PluginClient
from bench.results import Deployment, Scalar
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets import clusters
from bench.targets.base import SYNOD_TUNING, Digests, Target, TargetError, TargetUnavailable
from bench.targets.member_network import MemberNetwork
from bench.targets.member_process import MemberProcess
from bench.workloads.config import Workload
from deploy import ClusterError, ClusterLayout
from deploy.configuration.layout import ReplicaLayout
from deploy.drivers.base import HOST
from deploy.local_cluster.directory import absolute_name

FAULTS: Final = ("kill", "crash", "stop", "pause", "power-off", "heal")

START_TIMEOUT_S: Final = 120.0
STOP_TIMEOUT_S: Final = 10.0
CATCH_UP_TIMEOUT_S: Final = 20.0
POLL_S: Final = 0.1


class PluginTarget(Target):
    """Another system, whose members run on this machine and sync every write. Subclasses also define ``url``."""

    client: ClassVar[type[PluginClient]]
    """The client, which is created in each generator process with the result of ``url``."""

    operations: ClassVar[frozenset[str]] = frozenset({"read", "write", "update", "insert", "delete"})
    """The kinds in a workload's mix that the client executes."""

    default_options: ClassVar[Mapping[str, Scalar]] = {}
    """The options that the target's own ``cluster.options`` may set."""

    uses_member_hosts: ClassVar[bool] = False
    """True if each member listens at its `member_host`. It can then run in a network namespace, with a topology."""

    rpc = "plug-in"
    revisions = "none"
    lacks = SYNOD_TUNING
    has_own_options = True

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        if not hasattr(self, "client"):
            raise TargetError(f"target: {entry.target} lacks the attribute client")
        self.members = range(1, shape.replicas + 1)
        """The members' ids."""
        self.options = {**self.default_options, **entry.cluster.get("options", {})}
        for name, value in self.options.items():
            if type(value) is not type(self.default_options.get(name)):
                raise TargetError(
                    f"cluster.options: {entry.target} does not take {name} = {value!r} "
                    f"(its defaults: {dict(self.default_options)})"
                )
        self._directory = Path()
        self._processes: dict[int, MemberProcess] = {}
        self._member_network: MemberNetwork | None = None

    @property
    def emulated_hosts(self) -> MemberNetwork | None:
        return self._member_network

    def member_host(self, member: int) -> str:
        """Return a member's IP address: that of its namespace once the target starts, or else loopback."""
        return self._member_network.layout.replica(member).address if self._member_network else HOST

    def member_region(self, member: int) -> str:
        """Return a member's region once the target starts; "" without a topology."""
        return self._member_network.layout.replica(member).region if self._member_network else ""

    @abstractmethod
    def version(self) -> str:
        """Return the system's version. Raise `TargetUnavailable` if it is not installed."""

    @abstractmethod
    def command(self, member: int, directory: Path) -> list[str]:
        """Configure a member in ``directory``, which survives restarts. Return its foreground command."""

    @abstractmethod
    def role(self, member: int) -> str:
        """Return "leader", another word for a member that serves, or "". Use a timeout: it may be paused."""

    def state_digest(self, member: int) -> str:
        """Return a digest of a member's contents, to compare the members after a run; by default "" for none."""
        return ""

    def start_member(self, member: int) -> None:
        """Start or restart a member, without waiting for it."""
        if member not in self._processes:
            log = self._log(member)
            log.parent.mkdir(exist_ok=True)
            command = self.command(member, log.parent)
            if self._member_network is not None:
                command = self._member_network.wrap(member, command)
            self._processes[member] = MemberProcess(command, log)

    def stop_member(self, member: int, *, graceful: bool) -> None:
        """Stop a member if it runs, by SIGTERM or SIGKILL."""
        if member in self._processes:
            self._processes.pop(member).stop(STOP_TIMEOUT_S if graceful else 0.0)

    def pause_member(self, member: int, *, paused: bool) -> None:
        """Pause or resume a member, by SIGSTOP or SIGCONT."""
        if member in self._processes:
            self._processes[member].send_signal(signal.SIGSTOP if paused else signal.SIGCONT)
        elif paused:
            raise TargetError(f"replica {member} is not running")

    def describe(self) -> Deployment:
        name = type(self).__name__
        try:
            version = self.version()
        except TargetUnavailable:  # `refusal` reports it
            version = ""
        changed = [f"{option} {value}" for option, value in self.entry.cluster.get("options", {}).items()]
        return Deployment(
            target=name,
            label=self.entry.label or ", ".join([f"{name} {version}".strip(), *changed]),
            options=self.options,
            replicas=self.shape.replicas,
            sync_mode="its own",
            consistency=self.shape.consistency,
            topology=self.shape.topology,
            leader=self.shape.leader,
            driver=self.shape.runtime,
            placed=self._member_network is not None and bool(self._member_network.layout.places),
            version=version,
        )

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        self.version()
        shape = self.shape
        if clusters.in_containers(shape) or shape.durability != "sync":
            return "a plug-in target runs only with --driver process or namespace, and durability = sync"
        if (shape.topology or shape.driver == "namespace") and not self.uses_member_hosts:
            return "this plug-in runs only with --driver process and no topology: it does not set uses_member_hosts"
        clusters.check_driver(shape)
        if reason := clusters.packet_shaping_refusal(shape, "a plug-in's links"):
            return reason
        if shape.consistency not in {"linearizable", "stale"}:
            return f"a plug-in target has no reads by {shape.consistency}"
        if any(fault.get("kind") not in FAULTS for fault in faults):
            return f"a plug-in target gets only the faults {', '.join(FAULTS)}"
        lacking = sorted(workload.shares.keys() - self.operations)
        return f"its client does not execute mix.{lacking[0]}" if lacking else ""

    def start(self, folder: Path) -> None:
        self._directory = folder.absolute()
        if self.shape.driver == "namespace":
            try:
                self._member_network = MemberNetwork(self._directory, self.shape, clusters.shaping_of(self.shape))
                self._member_network.create()
            except ClusterError as error:
                raise TargetError(str(error)) from None
        with _reported_as(TargetError):
            for member in self.members:
                self.start_member(member)
            _wait_until_serving(self, self.members, START_TIMEOUT_S)

    def prepare(self, specs: list[GeneratorSpec]) -> list[GeneratorSpec]:
        return [replace(spec, plugin=absolute_name(self.entry.target), plugin_options=self.options) for spec in specs]

    def stop(self) -> None:
        for member in self.members:
            self.stop_member(member, graceful=False)
        if self._member_network is not None:
            self._member_network.remove()

    def dead(self) -> list[str]:
        started = dict(self._processes)  # faults change it on another thread
        return [f"replica {member}" for member, process in started.items() if not process.running]

    def processes(self) -> dict[str, int]:
        running = dict(self._processes)  # faults change it on another thread
        return {f"replica {member}": process.pid for member, process in running.items()}

    def logs(self, lines: int) -> dict[str, list[str]]:
        tails = {}
        for member in self.members:
            if self._log(member).exists():
                with self._log(member).open(errors="replace") as log:
                    tails[f"replica {member}"] = [line.rstrip() for line in deque(log, lines)]
        return tails

    def digests(self) -> Digests:
        try:
            with _reported_as(TargetError):
                _wait_until_serving(self, self.members, START_TIMEOUT_S)
                digests = self._converged_digests()
        except TargetError as error:
            return "not compared", str(error)
        if len(digests) < 2 or not all(digests):
            return "not compared", "fewer than two members give a digest"
        detail = ", ".join(f"{member}: {digest}" for member, digest in enumerate(digests, 1))
        return ("agree" if len(set(digests)) == 1 else "differ"), detail

    def _converged_digests(self) -> list[str]:
        deadline = time.monotonic() + CATCH_UP_TIMEOUT_S
        while True:
            digests = [self.state_digest(member) for member in self.members]
            if len(set(digests)) == 1 or time.monotonic() > deadline:
                return digests
            time.sleep(POLL_S)

    def _log(self, member: int) -> Path:
        return self._directory / f"member-{member}" / "output.log"


class PluginMembers:
    """A plug-in target as a `bench.runs.faults.ProcessControl`."""

    def __init__(self, target: PluginTarget) -> None:
        self._target = target
        replicas = [ReplicaLayout(replica=member, client="", peer="") for member in target.members]
        self.layout = ClusterLayout(cluster="", driver="process", protocol="", replicas=replicas)

    def leader(self) -> int | None:
        with _reported_as(ClusterError):
            return next((member for member in self._target.members if self._target.role(member) == "leader"), None)

    def start(self, replica: int, *, wait: bool, timeout_s: float) -> None:
        with _reported_as(ClusterError):
            self._target.start_member(replica)
        if wait:
            self.wait_ready([replica], timeout_s=timeout_s)

    def wait_ready(self, replicas: list[int], *, timeout_s: float) -> None:
        with _reported_as(ClusterError):
            _wait_until_serving(self._target, replicas, timeout_s)

    def kill(self, replica: int) -> None:
        with _reported_as(ClusterError):
            self._target.stop_member(replica, graceful=False)

    def stop(self, replica: int) -> None:
        with _reported_as(ClusterError):
            self._target.stop_member(replica, graceful=True)

    def pause(self, replica: int) -> None:
        with _reported_as(ClusterError):
            self._target.pause_member(replica, paused=True)

    def resume(self, replica: int) -> None:
        with _reported_as(ClusterError):
            self._target.pause_member(replica, paused=False)


def leader_region(target: PluginTarget) -> str:
    """Return the region of the member that leads, or "". The harness cannot move it, but latencies depend on it."""
    leader = PluginMembers(target).leader() if target.shape.topology else None
    return "" if leader is None else target.member_region(leader)


async def open_reader(target: PluginTarget, timeout_s: float) -> PluginClient:
    """Connect a client once all members serve. Raises `TargetError`."""
    with _reported_as(TargetError, "the final read of the written keys"):
        await asyncio.to_thread(_wait_until_serving, target, target.members, START_TIMEOUT_S)
        url = await asyncio.to_thread(target.url, "")
        client = target.client(url, consistency=target.shape.consistency, timeout_s=timeout_s, options=target.options)
        await asyncio.wait_for(client.open(), START_TIMEOUT_S)
    return client


def _wait_until_serving(target: PluginTarget, members: Iterable[int], timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    for member in members:
        while not target.role(member):
            if target.dead():
                raise TargetError("a member exited before all of them served")
            if time.monotonic() > deadline:
                raise TargetError(f"replica {member} did not serve within {timeout_s:g} s")
            time.sleep(POLL_S)


@contextmanager
def _reported_as(kind: type[Exception], source: str = "the plug-in") -> Iterator[None]:
    """Turn whatever a plug-in raises into the error that the harness records with the run."""
    try:
        yield
    except TargetError as error:
        raise kind(str(error)) from error
    except Exception as error:
        raise kind(f"{source} raised {type(error).__name__}: {error}") from error
