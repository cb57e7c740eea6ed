"""Network namespaces with a topology's links, for the members and clients of a plug-in target."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from bench.suites.config import ClusterShape
from deploy.configuration.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.drivers import relay_control
from deploy.drivers.namespace import NamespaceDriver
from deploy.emulation import connect_times
from deploy.emulation.packet_links import RelayCounters
from deploy.emulation.topology import load_topology
from deploy.local_cluster import shaping
from deploy.local_cluster.claims import Claim
from deploy.local_cluster.directory import cluster_errors, place_replicas
from deploy.local_cluster.network import new_place


class MemberNetwork:
    """The hosts that the namespace driver would give a cluster, without its replicas.

    The methods that `deploy.Cluster` also has mean the same here. All raise `ClusterError`.
    """

    def __init__(self, directory: Path, shape: ClusterShape, method: shaping.Shaping) -> None:
        self._directory = directory
        self._driver = NamespaceDriver()
        self._claim: Claim | None = None
        self.layout = ClusterLayout(
            cluster=uuid.uuid4().hex,
            driver="namespace",
            protocol="",
            topology=shape.topology,
            shaping=method,
            congestion_control=shape.congestion_control,
            last_replica=shape.replicas,
        )
        with cluster_errors():
            place_replicas(self.layout, base_port=0, metrics=False)

    def create(self) -> None:
        """Create the members' namespaces, and shape their links."""
        with suppress(OSError):  # it only lets a later benchmark clean up if this one is killed
            self._claim = Claim(self._directory, self.layout)
        with cluster_errors():
            for member in self.layout.replicas:
                self._driver.make_network(self.layout, member)
            if self.layout.relayed or (self.layout.topology and load_topology(self.layout.topology).shaped):
                self.layout.shaped_by, _ = shaping.choose(self._driver, self._directory, self.layout, started=False)
        self.apply_topology()

    def remove(self) -> None:
        """Remove all namespaces, and kill what runs in them."""
        with cluster_errors():
            self._driver.release(self._directory, self.layout, wipe=True)
        if self._claim is not None:
            claim, self._claim = self._claim, None
            claim.release()

    def wrap(self, member: int, command: list[str]) -> list[str]:
        """Return the command that runs ``command`` in a member's namespace."""
        return self._driver.command(self.layout.replica(member), command)

    def apply_topology(self) -> None:
        if self.layout.shapes_packets:
            with cluster_errors():
                topology = load_topology(self.layout.topology)
                shaping.shape(self._driver, self._directory, self.layout, topology, self.layout.replicas)
                shaping.shape_places(self._driver, self._directory, self.layout, topology)

    def place_clients(self, regions: Sequence[str]) -> str:
        layout = self.layout
        with cluster_errors():
            for region in regions:
                if layout.place(region) is None:
                    place = new_place(layout, len(layout.places), region)
                    self._driver.make_place(layout, place)
                    layout.places.append(place)
        self.apply_topology()
        return ""

    def python_in(
        self, region: str, arguments: Sequence[str], environment: Mapping[str, str], client: int = 0
    ) -> list[str]:
        place = self.layout.place(region, client)
        assert place is not None
        return self._driver.python_in(place, arguments, environment)

    def connect_times(self, unit: ReplicaLayout | PlaceLayout, addresses: Sequence[str]) -> dict[str, list[float]]:
        script = connect_times.script(self._driver.python, addresses, shaping.SAMPLES)
        with cluster_errors():
            return connect_times.parse(self._driver.in_network(self._directory, self.layout, unit, script))

    def congestion_control(self) -> str:
        with cluster_errors():
            return shaping.congestion_control(self._driver, self._directory, self.layout, self.layout.replicas)

    def relay_counters(self) -> RelayCounters | None:
        with cluster_errors():
            return relay_control.read_counters(self._driver, self.layout) if self.layout.relayed else None
