"""Sets up a run's emulated network, and verifies its round-trip times against the topology.

Loopback, scheduling and machine load add to every round trip, and the emulation may be wrong. So before each run the
round trips are measured over the links that the run will use:

- *replica to replica*: by the replicas, with probes that share the queues of protocol messages;
- *client to replica*: from each region on a separate stream, with pings, which cost one round trip and one main
  loop iteration. Clients inside the replicas' network run
  ``python -m bench.runs.networks URL ENDPOINT…`` there.

etcd and plug-in targets have no such probes, so their links are measured as TCP handshakes.

A link's round trip is the median of `SAMPLES`. A link that is out of tolerance is measured again alone, and that result
counts. If it deviates by more than both `TOLERANCE` and `TOLERANCE_MS`, the run is flagged.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from bench.results import Link, Network
from bench.shaping import shaped_port, shaped_url
from bench.targets.member_network import MemberNetwork
from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.configuration.layout import ReplicaLayout
from deploy.drivers import hosts
from deploy.emulation.packet_links import RelayCounters
from deploy.emulation.topology import Topology, is_topology_file, load_topology, resolve_topology
from replica.client.port import ClientStream, Port, PortOptions, StreamLost
from replica.client.transport.grpc import GrpcPort
from replica.system.threads import run_to_completion
from replica.wire.typed import WIRE_VERSION, ClientFrame, Hello

SAMPLES: Final = 10
"""Round trips measured per link."""

TIMEOUT_S: Final = 20.0

START_TIMEOUT_S: Final = 120.0
"""Extra time to start probe processes inside the replicas' network."""

TOLERANCE: Final = 0.10
TOLERANCE_MS: Final = 2.0
"""A round trip may deviate from the configured one by the larger of the two tolerances."""

Pair = tuple[str, str]


class Shaper:
    """A cluster's emulated network. The cluster shapes replica links, and `bench.shaping` client links."""

    def __init__(self, cluster: Cluster | MemberNetwork) -> None:
        self.relay_lag = ""
        """A warning if a packet relay has fallen behind under the load."""
        self._counters_before: RelayCounters | None = None
        self._cluster = cluster
        self._name = cluster.layout.topology
        self._topology: Topology | None = load_topology(self._name) if self._name else None

    @property
    def regions(self) -> list[str]:
        """The client regions; a single empty name without a topology."""
        return list(self._topology.regions.names) if self._topology is not None else [""]

    async def start(self) -> None:
        """Apply the topology to the links between the current replicas."""
        await run_to_completion(self._cluster.apply_topology)

    async def begin_load(self) -> None:
        """Mark the start of the period that `relay_lag` covers."""
        self._counters_before = await asyncio.to_thread(self._cluster.relay_counters)

    async def end_load(self) -> None:
        """Set `relay_lag`. Raises `ClusterError` if the relay died."""
        counters = await asyncio.to_thread(self._cluster.relay_counters)
        self.relay_lag = "" if counters is None else counters.describe_lag(self._counters_before)

    def nearest_replicas(self, region: str) -> list[int]:
        """Return the replicas than which none is nearer to ``region``. Without a topology, all other regions tie."""
        replicas = self._cluster.layout.replicas
        least = min(self._distance(region, each) for each in replicas)
        return [each.replica for each in replicas if self._distance(region, each) == least]

    def _distance(self, region: str, replica: ReplicaLayout) -> float:
        if self._topology is not None:
            return self._topology.round_trip(region, replica.region)
        return bool(region) and replica.region != region

    def endpoints(self, region: str, client: int = 0, *, home: int = 0) -> str:
        """Return the URL for a Synod client in ``region``, nearest replica first. It keeps a client at its ``home``."""
        layout, topology = self._cluster.layout, self._topology
        place = layout.place(region, client)
        replicas = sorted(layout.replicas, key=lambda each: (self._distance(region, each), each.replica < home))
        places = {replica.client: replica.region for replica in replicas}
        reached = {each.client: each.client_from(place) for each in replicas if each.client_from(place) != each.client}
        # netem and the relay only delay the traffic of clients inside the replicas' network.
        by_library = topology is not None and topology.shaped and layout.shaped_by != "none"
        if place is not None and layout.shapes_packets:
            by_library = False
        if not (by_library or reached or home):
            return ",".join(places)
        return shaped_url(
            places, region=region, topology=self._path() if by_library else "", reached=reached, home=bool(home)
        )

    def etcd_endpoints(self, region: str, client: int, first: int | None) -> str:
        """Return the addresses for a client of etcd's API in ``region``, from ``first`` on. Raises `ClusterError`."""
        layout = self._cluster.layout
        place = layout.place(region, client)
        if place is None and layout.shaped_by in {"netem", "relay", "transport"}:
            raise ClusterError("clients of etcd's API get a topology's delays only inside the replicas' network")
        replicas = sorted(layout.replicas, key=lambda each: each.replica != first)
        return ",".join(each.client_from(place) for each in replicas)

    def _placed(self, region: str) -> bool:
        return self._cluster.layout.place(region) is not None

    def _path(self) -> str:
        """Return the topology's name or absolute path, valid from any working directory."""
        if self._cluster.layout.hosts and is_topology_file(self._name):
            return hosts.TOPOLOGY
        return resolve_topology(self._name)

    async def measure(self) -> Network:
        """Measure every link and compare it with the topology."""
        replicas = self._cluster.layout.replicas
        network = await self._measure(
            [(one, other) for one in self.regions for other in replicas], [replica.replica for replica in replicas]
        )
        missed = [link for link in network.links if not _within_tolerance(link)]
        if not missed:
            return network
        # Measuring all links at once may itself have overloaded the machine, so retry the outliers one by one.
        clients = {(link.one, link.other) for link in missed if link.client}
        places = {place for link in missed if not link.client for place in (link.one, link.other)}
        again = []
        for region, place in sorted(clients):
            ways = [(region, replica) for replica in replicas if replica.region == place]
            again.append(await self._measure(ways, []))
        for one in replicas:
            if one.region in places:
                again += [await self._measure([], [one.replica])]
        result = {(link.one, link.other, link.client): link for link in network.links}
        for second in again:
            for link in second.links:
                key = link.one, link.other, link.client
                if not _within_tolerance(result[key]):
                    result[key] = link
        return check_links(list(result.values()), name=self._name, shaper=network.shaper)

    async def _measure(self, clients: Sequence[tuple[str, ReplicaLayout]], replicas: Sequence[int]) -> Network:
        if isinstance(self._cluster, MemberNetwork) or self._cluster.layout.system == "etcd":
            between, ways = await asyncio.to_thread(self._by_handshakes, clients, replicas)
        else:
            between = await self._between_replicas(replicas)
            ways = await self._from_clients(clients)
        shaper = self._cluster.layout.shaped_by or "none"
        return compare(self._topology, between, ways, name=self._name, shaper=shaper)

    def _by_handshakes(
        self, clients: Sequence[tuple[str, ReplicaLayout]], requested: Sequence[int]
    ) -> tuple[dict[Pair, list[float]], dict[Pair, list[float]]]:
        """Return the round trips between replicas, and those from clients, as times of TCP handshakes."""
        cluster, layout = self._cluster, self._cluster.layout
        between: dict[Pair, list[float]] = {}
        ways: dict[Pair, list[float]] = {}
        if layout.driver == "process":
            return between, ways
        for one in map(layout.replica, requested):
            others = {each.peer: each.region for each in layout.replicas if each is not one}
            for address, samples in cluster.connect_times(one, list(others)).items():
                between.setdefault(_ordered((one.region, others[address])), []).extend(samples)
        for region in dict.fromkeys(region for region, _ in clients):
            if (place := layout.place(region)) is not None:
                others = {each.client_from(place): each.region for at, each in clients if at == region}
                for address, samples in cluster.connect_times(place, list(others)).items():
                    ways.setdefault((region, others[address]), []).extend(samples)
        return between, ways

    async def _between_replicas(self, requested: Sequence[int]) -> dict[Pair, list[float]]:
        places = {replica.replica: replica.region for replica in self._cluster.layout.replicas}

        def ask(address: str) -> dict[int, list[float]]:
            try:
                return admin.measure_links(address, SAMPLES, timeout_s=TIMEOUT_S)
            except admin.AdminError as error:
                raise ClusterError(f"the network could not be measured: {error}") from error

        result: dict[Pair, list[float]] = {}
        replicas = [replica for replica in self._cluster.layout.replicas if replica.replica in requested]
        answers = await asyncio.gather(*(asyncio.to_thread(ask, replica.client) for replica in replicas))
        for replica, answer in zip(replicas, answers, strict=True):
            for peer, samples in answer.items():
                pair = replica.region, places.get(peer, replica.region)
                result.setdefault(_ordered(pair), []).extend(samples)
        return result

    async def _from_clients(self, ways: Sequence[tuple[str, ReplicaLayout]]) -> dict[Pair, list[float]]:
        result: dict[Pair, list[float]] = {}
        ports = {region: _port(self.endpoints(region)) for region, _ in ways if not self._placed(region)}

        async def one(region: str, replica: ReplicaLayout) -> None:
            result.setdefault((region, replica.region), []).extend(await round_trips(ports[region], replica.client))

        async def there(region: str, replicas: Sequence[ReplicaLayout]) -> None:
            url, requested = self.endpoints(region), [replica.client for replica in replicas]
            command = self._cluster.python_in(region, ["-m", "bench.runs.networks", url, *requested], {})
            message = msgspec.json.decode(await _command_output(command), type=dict[str, list[float]])
            for replica in replicas:
                result.setdefault((region, replica.region), []).extend(message[replica.client])

        places = {region for region, _ in ways if self._placed(region)}
        timeout_s = TIMEOUT_S + START_TIMEOUT_S * bool(places)
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.gather(
                    *(one(region, replica) for region, replica in ways if region not in places),
                    *(there(place, [each for region, each in ways if region == place]) for place in sorted(places)),
                )
        except TimeoutError:
            raise ClusterError(
                f"the network could not be measured: a replica did not answer reads within {timeout_s:g} s"
            ) from None
        except StreamLost as lost:
            raise ClusterError(f"the network could not be measured: {lost}") from None
        finally:
            for port in ports.values():
                await port.close()
        return result


async def _command_output(command: Sequence[str]) -> bytes:
    """Run a command and return its standard output. Raises `ClusterError`."""
    process = await asyncio.create_subprocess_exec(
        *command, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    try:
        out, errors = await process.communicate()
    except asyncio.CancelledError:
        process.kill()
        await process.wait()
        raise
    if process.returncode:
        lines = errors.decode(errors="replace").strip().splitlines()
        raise ClusterError(f"the network could not be measured: {lines[-1] if lines else 'no output'}")
    return out


def _port(url: str) -> Port:
    return shaped_port(url, PortOptions()) if url.startswith("shaped:") else GrpcPort(url, PortOptions())


def _ordered(pair: Pair) -> Pair:
    return min(pair), max(pair)


async def round_trips(port: Port, endpoint: str, samples: int = SAMPLES) -> list[float]:
    """Return the latencies in ms of ``samples`` sequential pings. Raises `StreamLost`."""
    stream: ClientStream = await port.attach(endpoint, Hello(wire_version=WIRE_VERSION, client="synod-bench-probe"))
    result = []
    try:
        frame = await stream.receive()
        if frame.rejections:
            raise StreamLost(f"{endpoint}: {frame.rejections[0].message}")
        for _ in range(samples + 1):
            began = time.monotonic()
            await stream.send(ClientFrame(ping=True))
            while not (await stream.receive()).HasField("pong"):
                pass
            result.append(1000 * (time.monotonic() - began))
    finally:
        await stream.close()
    return result[1:]  # the first includes connection setup


def compare(
    topology: Topology | None,
    replicas: Mapping[Pair, Sequence[float]],
    clients: Mapping[Pair, Sequence[float]],
    *,
    name: str,
    shaper: str,
) -> Network:
    """Compare measured round trips, in ms, with the topology."""
    links = []
    for measured, client in ((replicas, False), (clients, True)):
        for (one, other), samples in sorted(measured.items()):
            declared = topology.round_trip(one, other) if topology is not None else 0.0
            achieved = statistics.median(samples) if samples else None
            links.append(Link(one=one, other=other, declared_ms=declared, achieved_ms=achieved, client=client))
    return check_links(links, name=name, shaper=shaper)


def check_links(links: list[Link], *, name: str, shaper: str) -> Network:
    """Return a `Network` that lists the links that are out of tolerance."""
    network = Network(topology=name, shaper=shaper, links=links)
    for link in links:
        if _within_tolerance(link):
            continue
        between = f"{'clients in ' if link.client else ''}{link.one or 'here'} and {link.other or 'here'}"
        if link.achieved_ms is None:
            network.problems.append(f"between {between} no round trip could be measured")
        else:
            network.problems.append(
                f"between {between} a round trip takes {link.achieved_ms:.1f} ms instead of {link.declared_ms:g} ms"
            )
    network.as_declared = not network.problems
    return network


def _within_tolerance(link: Link) -> bool:
    achieved = link.achieved_ms
    return achieved is not None and abs(achieved - link.declared_ms) <= max(TOLERANCE * link.declared_ms, TOLERANCE_MS)


async def _probe(url: str, endpoints: Sequence[str]) -> dict[str, list[float]]:
    """Measure the round trips from this process to each endpoint."""
    port = _port(url)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            result = await asyncio.gather(*(round_trips(port, endpoint) for endpoint in endpoints))
            return dict(zip(endpoints, result, strict=True))
    finally:
        await port.close()


def main() -> None:
    """Run the probe and print its results as JSON."""
    url, *endpoints = sys.argv[1:]
    sys.stdout.write(msgspec.json.encode(asyncio.run(_probe(url, endpoints))).decode() + "\n")


if __name__ == "__main__":
    main()
