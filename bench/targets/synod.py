"""Benchmark target for real Synod clusters, started through `deploy`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from bench.results import Deployment
from bench.suites.config import ClusterShape, SuiteError, TargetEntry
from bench.suites.faults import CRASHES, RECONFIGURATIONS, FaultError, parse_faults
from bench.targets import clusters
from bench.targets.base import Digests, Target, TargetError
from bench.verdicts.agreement import (
    Contents,
    ReplicaDigest,
    compare,
    describe_difference,
    format_replicas,
    read_through,
)
from bench.workloads.config import TRANSACTIONAL, Workload
from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.drivers.docker import DEFAULT_IMAGE
from replica import __version__
from replica.client.port import StreamLost
from replica.consensus.interface import Capabilities, ConfigurationError, ProtocolSpec, parse_options
from replica.consensus.registry import find_protocol
from replica.consensus.switching import why_not_switchable
from replica.simulation.replay import format_traceback
from replica.text.plurals import counted

CATCH_UP_TIMEOUT_S: Final = 20.0
"""Time for lagging replicas to catch up before digests are compared."""

POLL_S: Final = 0.1

READ_TIMEOUT_S: Final = 60.0
"""Timeout for reading the replicas' contents."""

KEYS_MATCH: Final = ", in earlier responses: the keys that were read are identical now"

NO_KEYS: Final = "no key was recorded that could be read through each replica"

REGISTERS_COMPARED_MAX: Final = 1000
"""Maximum keys of a register protocol to read through each replica after a run."""

CONVERGENCE_ATTEMPTS: Final = 100
"""How often an eventually consistent protocol is read before it counts as diverged."""

_READ_MODES: Final = frozenset({"read-index", "log", "lease", "quorum"})


@lru_cache(maxsize=64)
def _find(name: str) -> ProtocolSpec:
    """Cache `find_protocol`, which scans all installed packages and is needed for every planned run."""
    return find_protocol(name)


class SynodTarget(Target):
    """A cluster of replicas in processes of this machine, in containers or in network namespaces."""

    rpc = "session"
    deployable = True

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        self.protocol = entry.protocol or "multipaxos"
        try:
            self.spec: ProtocolSpec = _find(self.protocol)
        except ConfigurationError as error:
            raise TargetError(str(error)) from None
        except Exception as error:
            # A protocol from a file is user code, and may raise anything on import.
            message = f"{type(error).__name__}: {error}{format_traceback(error)}"
            raise TargetError(f"protocol: {self.protocol} cannot be loaded: {message}") from error
        capabilities = self.spec.capabilities
        self.revisions = "all" if capabilities.total_order else "none" if capabilities.registers else "key"
        self.led = self.spec.capabilities.routing == "leader"
        self.linearizable = capabilities.linearizable
        self.replicas = 1 if self.spec.name == "null" else shape.replicas
        self._sync_mode: str = shape.sync_mode

    @property
    def capabilities(self) -> Capabilities:
        with suppress(ConfigurationError):  # `check` reports invalid options
            return self.spec.offers(parse_options(self.spec, self.shape.options))
        return self.spec.capabilities

    def describe(self) -> Deployment:
        shape = self.shape
        return Deployment(
            target="synod",
            label=self.entry.label or self._label(),
            protocol=self.protocol,
            options=shape.options,
            replicas=self.replicas,
            durability=shape.durability,
            sync_mode=self._sync_mode,
            batch_max=shape.command_operations_max,
            batching=shape.batching,
            consistency=shape.consistency,
            topology=shape.topology,
            leader=shape.leader if self.led else "",
            driver=shape.runtime,
            placed=self.cluster is not None and bool(self.cluster.layout.places),
            version=__version__,
            node=shape.node,
        )

    def _label(self) -> str:
        name = short_name(self.protocol)
        changed = [f"{field} {value}" for field, value in sorted(self.entry.cluster.items()) if field != "options"]
        changed += [f"{name} {value}" for name, value in sorted(self.entry.cluster.get("options", {}).items())]
        return ", ".join([name, *changed])

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        clusters.check_driver(self.shape)
        return self._workload_refusal(workload) or self._fault_refusal(faults)

    def _workload_refusal(self, workload: Workload) -> str:
        """Return which operation or read mode the protocol lacks, or ""."""
        capabilities, offered = self.spec.capabilities, self.capabilities
        name = self.spec.name
        if workload.calls and not (capabilities.total_order and capabilities.transactions):
            return f"{name} has no total order over all keys, which the metadata store needs"
        transactional = sorted(TRANSACTIONAL & workload.shares.keys())
        if transactional and not capabilities.transactions:
            return f"{name} has no transactions over several keys, which mix.{transactional[0]} needs"
        if ("scan" in workload.shares or "list-runs" in workload.shares) and not capabilities.total_order:
            return f"{name} orders each key separately, and a scan needs a total order"
        if "add" in workload.shares and not capabilities.compare_and_set:
            return f"{name} has no read-modify-write, which mix.add needs"
        if self.shape.consistency in _READ_MODES and self.shape.consistency not in capabilities.reads | offered.reads:
            ways = ", ".join(sorted(capabilities.reads)) or "none"
            return f"{name} has no reads by {self.shape.consistency} (available: {ways})"
        if self.shape.consistency in _READ_MODES - offered.reads:
            return f"{name} has no reads by {self.shape.consistency} with these options (see --option)"
        has_reads = "read" in workload.shares or "update" in workload.shares
        if has_reads and not capabilities.linearizable and self.shape.consistency != "stale":
            return f"{name} has no linearizable reads: measure it and its baselines with consistency = stale"
        return ""

    def _fault_refusal(self, faults: Sequence[Mapping[str, object]]) -> str:
        """Return why the topology or a fault cannot be applied to this cluster, or ""."""
        name, capabilities = self.spec.name, self.spec.capabilities
        if name == "null" and self.shape.topology:
            return "null has one replica and no network between replicas"
        if faults and name == "null":
            return "null has one replica and tolerates no faults"
        if not capabilities.crash_recovery and any(fault.get("kind") in CRASHES for fault in faults):
            return f"{name} does not recover from a crash"
        hangs = not self.simulated and any(fault.get("kind") == "hung-disk" for fault in faults)
        if hangs and self.shape.durability != "sync":
            return "a hung disk needs durability = sync"
        if hangs and (reason := clusters.disk_fault_refusal(self.shape)):
            return reason
        return self._reconfiguration_refusal(faults)

    def _reconfiguration_refusal(self, faults: Sequence[Mapping[str, object]]) -> str:
        """Return why a scheduled membership change or switch is unsupported. Raises `SuiteError` if it is invalid."""
        try:
            changes = [fault for fault in parse_faults(faults) if fault.kind in RECONFIGURATIONS]
            for switch in (fault for fault in changes if fault.kind == "switch"):
                following = _find(switch.protocol)
                parse_options(following, switch.options)
                if reason := why_not_switchable(self.spec) or why_not_switchable(following):
                    return f"no switch is possible: {reason}"
                if self.shape.consistency in _READ_MODES - following.capabilities.reads:
                    return f"{following.name} has no reads by {self.shape.consistency}"
        except (FaultError, ConfigurationError) as error:
            raise SuiteError(f"faults: {error}") from None
        if changes and not self.spec.capabilities.reconfiguration:
            return f"{self.spec.name} cannot change its members"
        return ""

    def images(self) -> list[str]:
        return [self.shape.image or DEFAULT_IMAGE]

    def check(self, folder: Path) -> None:
        try:
            self._create(folder, "process")
        except ClusterError as error:
            raise TargetError(str(error)) from None

    def start(self, folder: Path) -> None:
        try:
            self.cluster = self._create(folder, self.shape.runtime)
            self.cluster.claim()
            self.cluster.up()
            mode = next((s.sync_mode for s in self.cluster.status() if s.sync_mode), self.shape.sync_mode)
            self._sync_mode = mode
        except ClusterError as error:
            raise TargetError(str(error)) from None

    def _create(self, directory: Path, driver: str) -> Cluster:
        """Create and validate a cluster without starting it. Raises `ClusterError`."""
        shape = self.shape
        node = dict(shape.node)
        node |= {"durability": shape.durability, "sync_mode": shape.sync_mode, "batch_max": shape.batch_max}
        if not shape.batching:
            node["batching"] = False
        node.setdefault("enable_fault_injection", True)
        node["compaction"] = {"initial_keep_s": 0.0} | dict(node.get("compaction", {}))  # etcd keeps its history too
        return Cluster.create(
            directory / "cluster",
            replicas=self.replicas,
            protocol=self.protocol,
            options=dict(shape.options),
            topology=shape.topology,
            base_port=0,
            node=node,
            driver=driver,
            shaping=clusters.shaping_of(shape) if driver == shape.runtime else "auto",
            congestion_control=shape.congestion_control if driver == shape.runtime else "",
            image=shape.image,
            hosts=shape.hosts if driver == "hosts" else "",
            disk_faults=shape.durability == "sync" and clusters.intercepts_syncs(shape, self.faults),
        )

    @property
    def leading_region(self) -> str:
        """The region for the leader; empty without regions or a single leader."""
        return clusters.leading_region(self.shape) if self.led else ""

    def place_leader(self) -> None:
        if self.led and self.cluster is not None:
            clusters.place_leader(self.cluster, self.shape)

    def url(self, region: str) -> str:
        assert self.cluster is not None
        replicas = sorted(self.cluster.layout.replicas, key=lambda each: each.region != region)
        return ",".join(each.client for each in replicas)

    def stop(self) -> None:
        if self.cluster is not None:
            cluster, self.cluster = self.cluster, None
            clusters.destroy(cluster)

    def dead(self) -> list[str]:
        return clusters.dead(self.cluster)

    def logs(self, lines: int) -> dict[str, list[str]]:
        return clusters.logs(self.cluster, lines)

    def digests(self) -> Digests:
        return self.agreement(())

    def agreement(self, keys: Sequence[bytes]) -> Digests:
        assert self.cluster is not None
        running = {each.replica: each.client for each in self.cluster.status() if each.running}
        if len(running) < 2:
            return "not compared", "fewer than two replicas are running"
        try:
            if self.spec.capabilities.registers:
                return self._compare_registers(running, keys)
            return self._compare_states(running, keys)
        except (admin.AdminError, StreamLost, TimeoutError) as error:
            return "not compared", str(error) or "a replica did not answer in time"

    def _compare_states(self, running: Mapping[int, str], keys: Sequence[bytes]) -> Digests:
        """Compare state digests at a common frontier."""
        deadline = time.monotonic() + CATCH_UP_TIMEOUT_S
        frontier = 0
        while True:
            try:
                replies = {replica: admin.digest(address, frontier) for replica, address in running.items()}
            except admin.AdminError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(POLL_S)
                continue
            result = {
                replica: ReplicaDigest.of_reply(reply.applied, reply.digest) for replica, reply in replies.items()
            }
            same, message = compare(result)
            # Closing a session is a command too, so retry until the digests are of one frontier.
            if same is not None or time.monotonic() > deadline:
                break
            frontier = max(each.applied for each in result.values())
            time.sleep(POLL_S)
        if same is None:
            return "not compared", message
        if same:
            return "agree", message
        ordered = self.spec.capabilities.total_order
        contents = _contents(running, None if ordered else keys, applied=True)
        return "differ", describe_difference(contents, ordered=ordered) or message + KEYS_MATCH

    def _compare_registers(self, running: Mapping[int, str], keys: Sequence[bytes]) -> Digests:
        """Compare the results of reads through each replica."""
        requested = keys[:REGISTERS_COMPARED_MAX]
        if not requested:
            return "not compared", NO_KEYS
        stale = not self.linearizable
        message = ""
        # A write with an unknown outcome may take effect between two replicas' reads, so read twice. Eventually
        # consistent protocols get more time.
        for _ in range(CONVERGENCE_ATTEMPTS if stale else 2):
            message = describe_difference(_contents(running, requested, applied=stale), ordered=False)
            if not message:
                return (
                    "agree",
                    f"{counted(len(requested), 'key')} read the same through {format_replicas(sorted(running))}",
                )
            time.sleep(POLL_S)
        return "differ", message

    def processes(self) -> dict[str, int]:
        return clusters.processes(self.cluster)


def _contents(running: Mapping[int, str], keys: Sequence[bytes] | None, *, applied: bool) -> dict[int, Contents]:
    """Read ``keys``, or all keys, from each replica in sequence."""

    async def read() -> dict[int, Contents]:
        async with asyncio.timeout(READ_TIMEOUT_S):
            return {replica: await read_through(address, keys, applied=applied) for replica, address in running.items()}

    return asyncio.run(read())


def short_name(protocol: str) -> str:
    """Shorten ``path.py:ATTRIBUTE`` to the file or package name, plus the attribute unless it is PROTOCOL."""
    where, colon, attribute = protocol.rpartition(":")
    if not colon or not where.endswith(".py"):
        return protocol
    path = Path(where)
    name = path.resolve().parent.name if path.stem == "__init__" else path.stem
    return name if attribute == "PROTOCOL" else f"{name}:{attribute}"
