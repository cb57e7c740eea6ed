"""`Cluster`: the API for creating, running and reconfiguring a cluster that is kept in a directory.

It is a facade over `ClusterDirectory` (files), `Supervisor` (replica processes), `ClusterNetwork` (link shaping and
partitions) and `Reconfigurer` (membership changes).
"""

from __future__ import annotations

import shlex
import shutil
import time
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self

from deploy.administration import admin, etcd
from deploy.administration.members import POLL_S, ProtocolSwitch
from deploy.configuration.hosts import load_hosts
from deploy.configuration.layout import FILE_NAME, ClusterLayout, PlaceLayout, ReplicaLayout, default_directory, load
from deploy.drivers import find_driver, start_script
from deploy.emulation.disk_faults import HUNG
from deploy.emulation.packet_links import RelayCounters
from deploy.emulation.topology import is_topology_file, load_topology
from deploy.local_cluster.claims import Claim, drop_abandoned_claim
from deploy.local_cluster.directory import (
    BASE_PORT,
    REPLICAS_MAX,
    ClusterDirectory,
    ClusterError,
    absolute_name,
    cluster_errors,
    place_replicas,
)
from deploy.local_cluster.etcd_reconfiguration import EtcdReconfigurer
from deploy.local_cluster.network import ClusterNetwork
from deploy.local_cluster.reconfiguration import Reconfigurer
from deploy.local_cluster.shaping import LinkRoundTrip, parse_shaping
from deploy.local_cluster.supervisor import READY_TIMEOUT_S, STOP_TIMEOUT_S, ReplicaStatus, Supervisor
from replica.consensus.timing import require_overridable
from replica.files.unfinished import MARKER, describe_unfinished, marked_unfinished

if TYPE_CHECKING:
    from replica.node.config import NodeConfig

__all__ = ["BASE_PORT", "READY_TIMEOUT_S", "Cluster", "ClusterError", "ReplicaStatus", "default_directory"]


class Cluster:
    """A cluster kept in a directory. Methods save the layout after each change and raise `ClusterError`."""

    def __init__(self, folder: Path, layout: ClusterLayout) -> None:
        self.notes: list[str] = []
        """Warnings for the user, such as a fallback to another shaping method."""
        with cluster_errors():
            self._driver = find_driver(layout.driver)
        self._directory = ClusterDirectory(folder, layout)
        self._supervisor = Supervisor(self._directory, self._driver)
        self._network = ClusterNetwork(self._directory, self._driver, self._supervisor, self.notes)
        reconfigurer = EtcdReconfigurer if layout.system == "etcd" else Reconfigurer
        self._reconfigurer = reconfigurer(self._directory, self._driver, self._supervisor, self._network)

    @classmethod
    def open(cls, folder: str | Path) -> Self:
        """Open an existing cluster."""
        _require_finished(Path(folder))
        with cluster_errors():
            return cls(Path(folder), load(Path(folder)))

    @classmethod
    def exists(cls, folder: str | Path) -> bool:
        """Return True if the directory holds a cluster."""
        return (Path(folder) / FILE_NAME).exists()

    @classmethod
    def create(
        cls,
        folder: str | Path,
        *,
        replicas: int = 3,
        protocol: str = "multipaxos",
        options: dict[str, int | float | str | bool] | None = None,
        driver: str = "process",
        topology: str = "",
        base_port: int = BASE_PORT,
        node: dict[str, Any] | None = None,
        metrics: bool = False,
        tls: bool = False,
        image: str = "",
        shaping: str = "auto",
        system: Literal["synod", "etcd"] = "synod",
        etcd_image: str = "",
        hosts: str | Path = "",
        disk_faults: bool = False,
        congestion_control: str = "",
        restoring: bool = False,
    ) -> Self:
        """Create a cluster's directory and validate the configuration of every replica, without starting any.

        ``base_port`` is the first client port (peer ports are 100 higher, metrics ports 200); 0 picks free ports.
        ``node`` holds further configuration fields for every replica. ``tls`` enables mutual TLS with a CA in the
        directory. ``image`` is the container image, and ``shaping`` one of `deploy.local_cluster.shaping.SHAPINGS`.
        With ``shaping="relay"``, ``congestion_control`` selects TCP's algorithm on the links, such as ``cubic``.

        ``hosts`` names a hosts file (`deploy.configuration.hosts`), which replaces ``driver`` and ``base_port``.
        The hosts must have the image: see `deploy.containers.host_setup.prepare`.

        With ``system="etcd"`` the replicas are etcd members, from ``etcd_image`` or else the ``PATH``, and ``options``
        are their flags. That is for benchmarks: there is no TLS, and only netem or the relay can shape the links.

        ``disk_faults`` enables `hang_disk` and `slow_disk`. Each sync then passes through a supervisor process.
        ``restoring`` is for a caller that has marked the directory as unfinished, and goes on to fill it.
        """
        folder = Path(folder)
        if not restoring:
            _require_finished(folder)
        if cls.exists(folder):
            raise ClusterError(f"{folder} holds a cluster already: `synod cluster up` without options resumes it")
        if not 1 <= replicas <= REPLICAS_MAX:
            raise ClusterError(f"replicas: {replicas} is not a number from 1 to {REPLICAS_MAX}")
        if tls and driver == "docker":
            raise ClusterError(
                "tls: not with --driver docker, whose replicas cannot read the cluster's certificates: create some "
                "with `synod certs`, mount them, and name them in the configuration (security.peer, security.client)"
            )
        if disk_faults and system == "etcd" and (hosts or driver == "docker"):
            raise ClusterError("disk_faults: not for etcd in containers, whose image cannot intercept syncs")
        if tls and system == "etcd":
            raise ClusterError("tls: not supported for etcd")
        with cluster_errors():
            layout = ClusterLayout(
                cluster=uuid.uuid4().hex,
                driver="hosts" if hosts else driver,
                protocol=absolute_name(protocol),
                options=dict(options or {}),
                topology=str(Path(topology).absolute()) if is_topology_file(topology) else topology,
                node=dict(node or {}),
                tls=tls,
                last_replica=replicas,
                image=image,
                shaping=parse_shaping(shaping),
                system=system,
                etcd_image=etcd_image,
                hosts=load_hosts(hosts, load_topology(topology) if topology else None) if hosts else [],
                disk_faults=disk_faults,
                congestion_control=congestion_control,
            )
            place_replicas(layout, base_port=base_port, metrics=metrics)
        cluster = cls(folder, layout)
        cluster._directory.issue_certificates()
        if system == "synod":
            cluster.configurations()
        cluster._directory.save()
        return cluster

    @property
    def folder(self) -> Path:
        """The cluster's directory."""
        return self._directory.path

    @folder.setter
    def folder(self, path: Path) -> None:
        self._directory.path = path

    @property
    def layout(self) -> ClusterLayout:
        """The cluster's description."""
        return self._directory.layout

    @layout.setter
    def layout(self, layout: ClusterLayout) -> None:
        self._directory.layout = layout

    @property
    def access(self) -> admin.Access:
        """The client credentials for this cluster."""
        return self._directory.access

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all replicas."""
        return self._directory.endpoints

    def configurations(self) -> list[NodeConfig]:
        """Return the validated configuration of each replica, as of its first start."""
        return self._directory.configurations()

    def claim(self) -> None:
        """Make the cluster temporary: if this process dies before it deletes the data, the next benchmark does."""
        try:
            self._directory.claim = Claim(self.folder, self.layout)
        except OSError as error:
            self.notes.append(f"if this process is killed, its cluster will not be found and removed: {error}")

    def formatted(self) -> None:
        """Record that the data directories are formatted, so that the first start does not format them."""
        for replica in self.layout.replicas:
            replica.formatted = True
        self._directory.save()

    # --------------------------------------------------------------------------------------------------- whole cluster

    def up(self, *, wait: bool = True, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Start every replica that is not running; with ``wait``, return once all are ready."""
        drop_abandoned_claim(self.layout.cluster)
        with cluster_errors():
            self._driver.check(self.layout)
        self._network.choose_shaping()
        for replica in self.layout.replicas:
            self._supervisor.ensure_running(replica)
        if wait:
            self.wait_ready(timeout_s=timeout_s)
            self.apply_topology()
            self._network.apply_partition()

    def down(self, *, timeout_s: float = STOP_TIMEOUT_S) -> list[int]:
        """Stop all replicas and release the cluster's resources, keeping the data. Return the ids that were killed.

        Also works on a cluster that started only in part, or after the managing process crashed.
        """
        return self._supervisor.stop_all(timeout_s)

    def remove(self) -> None:
        """Delete the directory and the data. All replicas must be down."""
        if running := ", ".join(str(each.replica) for each in self._supervisor.running()):
            raise ClusterError(f"replicas {running} are running: take the cluster down first")
        self._supervisor.release(wipe=True)
        self.remove_directory(self.folder)

    @staticmethod
    def remove_directory(folder: Path) -> None:
        """Delete the directory of a cluster that is down. Until it is gone, it is marked as unfinished."""
        with marked_unfinished(folder, shlex.join(["synod", "cluster", "down", "--wipe", "--folder", str(folder)])):
            for entry in sorted(folder.iterdir()):
                if entry.is_dir() and not entry.is_symlink():
                    shutil.rmtree(entry)
                elif entry.name != MARKER:
                    entry.unlink()
        if not folder.is_symlink():
            folder.rmdir()

    def discard_volumes(self) -> None:
        """Delete the data outside the cluster's directory, killing the replicas that run in containers."""
        self._supervisor.release(wipe=True)

    def abandon(self) -> None:
        """Kill all replicas and delete the cluster, after a failed start."""
        for replica in self.layout.replicas:
            self._supervisor.retire(replica, 0.0)
        self.remove()

    def status(self) -> list[ReplicaStatus]:
        """Return the status of every replica, running or not."""
        return self._supervisor.status()

    def leader(self, *, timeout_s: float = 0.0) -> int | None:
        """Return the id of the most up-to-date replica that reports itself as leader, or None.

        Waits up to ``timeout_s`` for an election, unless no replica runs or the protocol serves without a leader.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            statuses = self.status()
            if leading := [s for s in statuses if s.ready and s.leader == s.replica]:
                return max(leading, key=lambda s: (s.epoch, s.decided)).replica
            leaderless = all(s.ready and not s.leader for s in statuses if s.running)
            if leaderless or time.monotonic() >= deadline:
                return None
            time.sleep(POLL_S)

    def transfer_leadership(self, leader: int, successor: int) -> None:
        """Make ``leader`` hand over to ``successor``."""
        address = self._directory.replica(leader).client
        with cluster_errors():
            if self.layout.system == "etcd":
                etcd.transfer_leadership(address, self.layout.replica(successor).client)
            else:
                admin.transfer_leadership(address, successor, access=self.access)

    def wait_ready(
        self, replicas: Sequence[int] | None = None, *, timeout_s: float = READY_TIMEOUT_S
    ) -> list[ReplicaStatus]:
        """Wait until ``replicas`` (default: all) are ready. Fails at once if one of them exits."""
        return self._supervisor.wait_ready(replicas, timeout_s)

    # ----------------------------------------------------------------------------------------------------- one replica

    def start(self, replica: int, *, wait: bool = True, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Start a replica, and apply the topology and any partition as soon as possible."""
        entry = self._directory.replica(replica)
        self._supervisor.start(entry)
        if self.layout.topology or self._directory.saved_partition():
            by_transport = self.layout.topology and self.layout.shaped_by not in {"netem", "relay", "none"}
            by_script = self._driver.shapes_at_start and start_script.is_needed(self.layout)
            if by_script:  # the script must have ended before its shaping is verified, but a partition cannot wait
                self._network.apply_partition([replica])
            if by_transport or by_script or not self._driver.device:
                self._supervisor.wait_responding(entry, timeout_s)  # the kernel's settings need no response
            self.apply_topology([replica])
            self._network.apply_partition([replica])
        if wait:
            self.wait_ready([replica], timeout_s=timeout_s)

    def stop(self, replica: int, *, timeout_s: float = STOP_TIMEOUT_S) -> bool:
        """Shut a replica down. Return False if it had to be killed."""
        clean = self._supervisor.stop(self._directory.replica(replica), timeout_s)
        self._directory.save()
        return clean

    def restart(self, replica: int, *, wait: bool = True, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Stop a replica if it is running, and start it again."""
        self.stop(replica)
        self.start(replica, wait=wait, timeout_s=timeout_s)

    def kill(self, replica: int) -> None:
        """Kill a replica with SIGKILL."""
        with cluster_errors():
            self._driver.kill(self.folder, self.layout.replica(replica))
        self._directory.save()

    def pause(self, replica: int) -> None:
        """Suspend a replica's process."""
        with cluster_errors():
            self._driver.pause(self.folder, self.layout.replica(replica))

    def resume(self, replica: int) -> None:
        """Undo `pause`."""
        with cluster_errors():
            self._driver.resume(self.folder, self.layout.replica(replica))

    def slow_disk(self, replica: int, delay_s: float) -> None:
        """Delay each of a replica's syncs by ``delay_s``, until `heal_disk`. Needs ``disk_faults`` at `create`."""
        if not self.layout.disk_faults:
            raise ClusterError("this cluster's syncs cannot be delayed: create it with disk_faults=True")
        if not delay_s >= 0:
            raise ClusterError(f"delay_s: {delay_s} is not a number of seconds")
        with cluster_errors():
            self._driver.delay_syncs(self.folder, self.layout.replica(replica), delay_s)

    def hang_disk(self, replica: int) -> None:
        """Block a replica's syncs until `heal_disk` or `slow_disk`."""
        self.slow_disk(replica, HUNG)

    def heal_disk(self, replica: int) -> None:
        """Undo `hang_disk` or `slow_disk`. Blocked syncs complete."""
        self.slow_disk(replica, 0.0)

    def log_tail(self, replica: int, lines: int = 20) -> list[str]:
        """Return the last lines of a replica's log."""
        return self._supervisor.log_tail(replica, lines)

    # --------------------------------------------------------------------------------------------------------- network

    def apply_topology(self, replicas: Sequence[int] | None = None) -> None:
        """Shape the links of ``replicas`` (default: all running) to match the topology. Injected faults remain."""
        self._network.apply_topology(replicas)

    def place_clients(self, regions: Sequence[str]) -> str:
        """Create a client host with the region's links in each region that has none; `down` removes them.

        Returns an empty string, or the reason why clients must run on this machine instead.
        """
        return self._network.place_clients(regions)

    def python_in(
        self, region: str, arguments: Sequence[str], environment: Mapping[str, str], client: int = 0
    ) -> list[str]:
        """Return the command that runs Python on the client host of a region's ``client``; see `Driver.python_in`."""
        place = self.layout.place(region, client)
        if place is None:
            raise ClusterError(f"there is no client host in region {region!r}")
        with cluster_errors():
            return self._driver.python_in(place, arguments, environment)

    def round_trips(self) -> list[LinkRoundTrip]:
        """Return the declared and the measured round trip of every pair of replicas."""
        return self._network.round_trips()

    def congestion_control(self) -> str:
        """Return TCP's congestion control on the links; empty unless their packets are shaped."""
        return self._network.congestion_control()

    def relay_counters(self) -> RelayCounters | None:
        """Return the traffic on each link and the packet relay's own lag, or None if there is no relay."""
        return self._network.relay_counters()

    def connect_times(self, unit: ReplicaLayout | PlaceLayout, addresses: Sequence[str]) -> dict[str, list[float]]:
        """Return the times in ms of TCP handshakes from the network of a replica or client host, by address."""
        return self._network.connect_times(unit, addresses)

    def partition(self, groups: Sequence[Sequence[int]]) -> None:
        """Block traffic between ``groups`` of replicas until `heal`, even across restarts.

        A replica in no group is isolated. Clients still reach every replica.
        """
        self._network.partition(groups)

    def heal(self) -> None:
        """End the partition."""
        self._network.partition([])

    # ------------------------------------------------------------------------------------------------------ membership

    def replace(
        self,
        old: int,
        new: int | None = None,
        *,
        options: Mapping[str, int | float | str | bool] | None = None,
        force: bool = False,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> int:
        """Replace replica ``old`` online and return the new replica's id. ``options`` changes protocol options too.

        The new replica starts empty, fetches the state, and votes once its peers have recorded its disk. Only then is
        the old one stopped. If the change is rejected, the new replica is stopped and nothing has changed. If the
        outcome is unknown, it keeps running, and repeating the call resumes the change. ``force`` accepts very long
        timeouts among the options.
        """
        return self._reconfigurer.replace(old, new, options, timeout_s, force=force)

    def add(
        self,
        new: int | None = None,
        *,
        region: str = "",
        options: Mapping[str, int | float | str | bool] | None = None,
        force: bool = False,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> int:
        """Add a replica online and return its id once it votes and is ready. Failures are handled as in `replace`."""
        return self._reconfigurer.add(new, region, options, timeout_s, force=force)

    def remove_member(self, replica: int, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Remove a replica online, then stop it. Its directory is kept.

        Fails without a change for the last member, or if the remaining live replicas would not form a quorum.
        """
        self._reconfigurer.remove(replica, timeout_s)
        try:
            self.wait_ready([each.replica for each in self._supervisor.running()], timeout_s=timeout_s)
        except ClusterError as error:
            self.notes.append(f"not all remaining replicas are ready: {error}")

    def switch_protocol(
        self,
        name: str,
        options: Mapping[str, int | float | str | bool] | None = None,
        *,
        reset: bool = False,
        dry_run: bool = False,
        force: bool = False,
        timeout_s: float = admin.SWITCH_TIMEOUT_S,
    ) -> ProtocolSwitch:
        """Switch to another protocol, or to other options, online. Returns once the new protocol accepts commands.

        Current options that the new protocol also has are kept, unless ``reset``. ``dry_run`` only makes the checks.
        ``force`` accepts very long timeouts.
        The call is idempotent.
        """
        if isinstance(self._reconfigurer, EtcdReconfigurer):
            raise ClusterError("etcd has only one protocol")
        return self._reconfigurer.switch_protocol(
            name, options, reset=reset, dry_run=dry_run, force=force, timeout_s=timeout_s
        )

    def override_timeouts(self, overrides: Mapping[str, int | float | str | bool]) -> None:
        """Set ``protocol.timeout_overrides`` for the replicas that start from now on. An empty mapping removes them."""
        with cluster_errors():
            require_overridable(overrides)
        protocol = dict(self.layout.node.get("protocol", {}))
        if protocol.pop("timeout_overrides", {}) != overrides:
            self.layout.node["protocol"] = protocol | ({"timeout_overrides": dict(overrides)} if overrides else {})
            self._directory.save()

    def recover(self, survivors: Sequence[int]) -> None:
        """Form a new cluster from ``survivors`` after the permanent loss of a majority.

        Writes that no survivor has on disk are lost (`replica.storage.quorum_loss`). All replicas are stopped; `up`
        starts the survivors. Repeating an interrupted call completes it.
        """
        self._reconfigurer.recover(survivors)


def _require_finished(folder: Path) -> None:
    if problem := describe_unfinished(folder):
        raise ClusterError(problem)
