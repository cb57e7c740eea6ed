"""A simulated cluster in virtual time: its network, its leader placement and its benchmark runs."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import chain, permutations
from typing import Any, Final

from msgspec.structs import replace

from bench.load.canaries import CANARIES, create_canaries, recording_of
from bench.load.driver import PRELOAD_IN_FLIGHT
from bench.load.generator import GeneratorResult, GeneratorSpec, trace_shares, window_of
from bench.load.history import FinalRead, Recorder
from bench.load.measurements import LatencyCollector, Window
from bench.load.spreading import Rotation, Turns, homes_of, spread_of
from bench.results import FaultEvent, Link, Network, Resources
from bench.results.recovery import CommitLog
from bench.shaping import UNSHAPED
from bench.simulated.canaries import SimulatedCanary
from bench.simulated.clients import SimulatedClient, SimulatedLoad
from bench.simulated.costs import Costs
from bench.simulated.disk_faults import DiskWatchdog
from bench.simulated.failover import FailureDetector, SilenceWatch
from bench.simulated.faults import Condition, FaultInjector
from bench.simulated.links import Links
from bench.simulated.replica import SimulatedReplica, SimulationLimit
from bench.simulated.routing import FollowerChoice
from bench.simulated.status_polling import poll_status
from bench.suites.config import ClusterShape
from bench.suites.faults import ON_DISKS, Fault
from bench.verdicts.agreement import Contents, ReplicaDigest
from bench.workloads.operations import OperationStream
from deploy.emulation.topology import OneWayLink, Topology
from replica.consensus.composition.preferred_leaders import HANDOVER_TIMEOUTS
from replica.consensus.interface import Capabilities, Configuration, Member, ProtocolSpec, parse_options
from replica.consensus.membership import with_checked_leader_region
from replica.kv.operations import Get, Got
from replica.simulation.environment.world import World
from replica.simulation.server.state import ObjectState, TotalOrderState

ONE_BY_ONE: Final = "one_by_one"
THROTTLE: Final = "throttle"
LEADER_READS: Final = "leader_reads"
SWITCHES: Final = frozenset({ONE_BY_ONE, THROTTLE, LEADER_READS})
"""The keys of `ClusterShape.simulated` that are not costs."""

LAN_S: Final = 0.00005
"""One-way switch and wire delay, added to every link of the topology."""

ELECTION_S_MAX: Final = 120.0
"""Virtual seconds to wait for the first leader."""

STARTUP_ELECTIONS: Final = 2 + HANDOVER_TIMEOUTS
"""Election timeouts that a multi-leader protocol gets to elect each log's leader and move it to its home replica."""

HANDOVER_S: Final = 2.0
"""Virtual seconds before a leadership transfer is retried."""

QUIET_S: Final = 0.05
"""Pause before the start of a run."""

CONVERGE_S: Final = 5.0
"""Virtual seconds between the last run and the comparison of replica states."""

CONVERGE_LAN_S: Final = 1.0
"""The same without a topology."""

SLICE_S: Final = 0.02
"""Virtual seconds between checks of a condition."""

PLACE_S_MAX: Final = 30.0
"""Virtual seconds allowed for moving the leader to the requested region."""

DRAIN_S_MAX: Final = 60.0
"""Virtual seconds allowed for outstanding operations to complete."""


class Simulation:
    """A cluster in virtual time, which can serve several runs."""

    def __init__(
        self,
        spec: ProtocolSpec,
        shape: ClusterShape,
        *,
        topology: Topology | None,
        costs: Costs,
        seed: int,
        options: Mapping[str, Any] | None = None,
    ) -> None:
        """Raises `ConfigurationError` if the protocol rejects the options or the membership."""
        self.world = World(seed)
        self.costs = costs
        self.spec = spec
        self.shape = shape
        self.topology = topology
        self._links = Links(seed, self._link)
        self._regions: dict[int, str] = {}
        self._clients: dict[int, SimulatedClient] = {}
        self._homes: dict[int, int] = {}
        """The replica that a client prefers to the equally near ones."""
        self._interrupted = False
        self._watchdogs: dict[int, DiskWatchdog] = {}
        self._refused: set[tuple[int, int]] = set()
        """The pairs of a running replica and a peer whose address refuses its connections."""
        self._one_by_one = not shape.batching or bool(shape.simulated.get(ONE_BY_ONE))
        self.fault_events: list[FaultEvent] = []
        ids = range(1, shape.replicas + 1)
        for replica in ids:
            self._regions[replica] = topology.region_of(replica - 1) if topology is not None else ""
        configuration = Configuration(
            epoch=1,
            members=tuple(Member(replica, region=self._regions[replica]) for replica in ids),
            protocol=spec.name,
            options=dict(options if options is not None else shape.options),
        )
        self._new_replica = partial(
            SimulatedReplica,
            self.world,
            spec=spec,
            configuration=with_checked_leader_region(spec, configuration),
            costs=costs,
            send_frame=self._send,
            sync_mode=shape.sync_mode,
            durable=shape.durability == "sync",
            one_by_one=self._one_by_one,
            by_lease=shape.consistency == "lease",
        )
        self.replicas = {replica: self._new_replica(replica=replica) for replica in ids}
        self._detector = FailureDetector(self.replicas, self._links, lambda: self.leader)

    # ------------------------------------------------------------------------------------------------------ the network

    def _link(self, one: int, other: int) -> OneWayLink:
        here, there = self._regions[one], self._regions[other]
        if self.topology is None:
            return replace(UNSHAPED, delay_ms=1000 * LAN_S)
        link = self.topology.link_between(here, there)
        return replace(link, delay_ms=link.delay_ms + 1000 * LAN_S)

    def _send(self, source: int, target: int, size: int, content: Any) -> None:
        receiver = self.replicas[target] if target > 0 else self._clients[target]
        for at, arrived_size, arrived in self._links.transmit(self.world.now, (source, target), size, content):
            self.world.at(at, receiver.receive, source, arrived_size, arrived)

    def network(self) -> Network | None:
        """Describe the simulated links, or return None without a topology."""
        if self.topology is None:
            return None
        regions = list(dict.fromkeys(self._regions[replica] for replica in self.replicas))
        result = Network(topology=self.shape.topology, shaper="simulated")
        for client in (False, True):
            for index, one in enumerate(regions):
                for other in regions if client else regions[index + 1 :]:
                    declared = self.topology.round_trip(one, other)
                    result.links.append(
                        Link(
                            one=one,
                            other=other,
                            declared_ms=declared,
                            achieved_ms=declared + 2000 * LAN_S,
                            client=client,
                        )
                    )
        return result

    # ----------------------------------------------------------------------------------------------------- the cluster

    def start(self) -> None:
        """Start all replicas, and advance time until one accepts commands. Raises `SimulationLimit`."""
        for server in self.replicas.values():
            self.world.at(self.world.now, server.start)
        deadline = self.world.now + ELECTION_S_MAX
        self._advance(self.world.now + SLICE_S)  # a protocol may have no status before it has started
        while not any(server.coordinator.status().accepting for server in self.replicas.values()):
            if self.world.now >= deadline:
                raise SimulationLimit(f"no replica of {self.spec.name} takes commands after {ELECTION_S_MAX:g} s")
            self._advance(self.world.now + SLICE_S)
        if self.spec.capabilities.routing != "leader":
            options = parse_options(self.spec, self.shape.options)
            self._advance(self.world.now + STARTUP_ELECTIONS * getattr(options, "election_timeout_max_s", 0.0))

    def place_leader(self, region: str) -> bool:
        """Move the leader to ``region``. Return False on timeout. Raises `SimulationLimit`."""
        successor = next(replica for replica in self.replicas if self._regions[replica] == region)
        deadline = self.world.now + PLACE_S_MAX
        in_place = False
        while not in_place or self.leader_region != region:
            if self.world.now >= deadline:
                return False
            # Check twice: another replica may already be campaigning.
            in_place = self.leader_region == region
            if self.leader and not in_place:
                self.replicas[self.leader].hand_over(successor)
            self._advance(self.world.now + HANDOVER_S)
        return True

    def interrupt(self) -> None:
        """Make the current run raise `SimulationLimit`. May be called from any thread."""
        self._interrupted = True

    def _advance(self, until: float) -> None:
        """Advance time in slices, checking for an interrupt between them."""
        while self.world.now < until:
            if self._interrupted:
                raise SimulationLimit("the simulation was interrupted")
            self.world.run(min(until, self.world.now + SLICE_S))

    def _route(self, endpoint: int, hint: int) -> int:
        """Pick a client's replica: the hinted one, else the leader if only it takes writes, else the nearest."""
        if hint and self.replicas[hint].available:
            return hint
        capabilities = self.spec.capabilities
        if capabilities.routing == "leader" and not capabilities.follower_writes and (leader := self.leader):
            return leader
        return self._nearest(endpoint)

    def _nearest(self, endpoint: int) -> int:
        """Return a client's nearest replica, preferably one that it has not left for its silence."""
        available = [replica for replica, server in self.replicas.items() if server.available]
        silent = {replica: order for order, replica in enumerate(self._clients[endpoint].avoided, 1)}
        return min(
            available or self.replicas, key=lambda replica: (silent.get(replica, 0), self._distance(endpoint, replica))
        )

    def _distance(self, endpoint: int, replica: int) -> tuple[float, int]:
        """Return a client's round trip to a replica, and a tie-breaker that counts from the client's home."""
        home = self._homes.get(endpoint, -endpoint)
        return self._links.round_trip_s(endpoint, replica), (replica - home) % len(self.replicas)

    def _follower_choice(self, endpoint: int, capabilities: Capabilities) -> FollowerChoice | None:
        if not capabilities.follower_reads or self.shape.consistency not in {"linearizable", "read-index"}:
            return None
        distance = partial(self._distance, endpoint)
        return FollowerChoice(
            {replica: distance(replica)[0] for replica in sorted(self.replicas, key=distance)},
            lambda replica: self.replicas[replica].available,
            quorum_free=capabilities.local_reads,
        )

    @property
    def leader(self) -> int:
        """The first replica that accepts commands, or 0. Of rival leaders, the one that most replicas follow."""
        statuses = {
            replica: server.coordinator.status() for replica, server in self.replicas.items() if server.available
        }
        accepting = [replica for replica, status in statuses.items() if status.accepting]
        if self.spec.capabilities.routing == "leader":
            followers = Counter(status.leader for status in statuses.values())
            accepting.sort(key=lambda replica: -followers[replica])
        return accepting[0] if accepting else 0

    @property
    def leader_region(self) -> str:
        """The leader's region, or its name without a topology; empty if there is no leader."""
        return self._regions[self.leader] or f"replica {self.leader}" if self.leader else ""

    # ----------------------------------------------------------------------------------------------------------- a run

    def generate(
        self, specs: Sequence[GeneratorSpec], faults: Sequence[Fault] = ()
    ) -> tuple[list[GeneratorResult], Window]:
        """Execute one run. Return each generator's results and the run's window. Raises `SimulationLimit`."""
        world = self.world
        world.events = 0
        # A region's generators take turns together. Apart, their turns would collide, which makes Mencius skip, and
        # its throughput would depend on their number.
        turns = {spec.region: Turns() for spec in specs}
        rotations = [self._rotation(spec, turns[spec.region]) for spec in specs]
        clients = [client for rotation in rotations for client in rotation.sessions]
        canary_clients = [[self._client(spec) for _ in range(CANARIES * spec.canaries)] for spec in specs]
        self._open_sessions([*clients, *chain(*canary_clients)])
        streams = [spec.operations(share) for spec, share in zip(specs, trace_shares(specs), strict=True)]
        loaded = [Recorder(stream, sys.maxsize) for stream in streams]
        for spec, rotation, stream, recorder in zip(specs, rotations, streams, loaded, strict=True):
            if spec.preload:
                self._preload(rotation, stream, recorder, spec.preload)
        window = window_of(specs[0].load, world.now + QUIET_S)
        collectors = [
            LatencyCollector(window, spec.load.window_s, open_loop=spec.load.loop == "open") for spec in specs
        ]
        recorders = [spec.recorder(stream, window.start) for stream, spec in zip(streams, specs, strict=True)]
        loads = [
            SimulatedLoad(rotation, spec, stream, collector, recorder)
            for rotation, spec, stream, collector, recorder in zip(
                rotations, specs, streams, collectors, recorders, strict=True
            )
        ]
        for load in loads:
            load.start(window.start, window.end, throttle=self.shape.simulated.get(THROTTLE, 0.0))
        canaries = [
            list(map(SimulatedCanary, create_canaries(spec.canary_prefix, spec.client, window), own_clients))
            for spec, own_clients in zip(specs, canary_clients, strict=True)
        ]
        self.fault_events = self._schedule_faults(faults, window) if faults else []
        self._advance(window.measured_from)
        counted = self._counted()
        self.led_by = [self.leader_region]
        start = {r: (m.busy_s, m.sent_bytes, m.received_bytes, m.sent_messages) for r, m in self.replicas.items()}
        clients_begun = [_busy_s(rotation) for rotation in rotations]
        for client in clients:
            client.answered_by.clear()
        self._advance(window.measured_to)
        self._account(start, sum((client.answered_by for client in clients), Counter[int]()))
        self.led_by.append(self.leader_region)
        self.counters = {name: count - counted.get(name, 0) for name, count in self._counted().items()}
        used = [_busy_s(rotation) - begin for rotation, begin in zip(rotations, clients_begun, strict=True)]
        self._advance(window.end)
        self._until(lambda: not any(load.outstanding for load in loads), "everything was answered")
        self._until(lambda: all(each.is_finished for each in chain(*canaries)), "the canaries were answered")
        self._until(lambda: all(server.available for server in self.replicas.values()), "every replica had returned")
        results = [
            GeneratorResult(
                measured=collector.finish(),
                recording=recorder.finish(_identity),
                loaded=load.finish(_identity),
                cpu_user_s=seconds,
                cpu_system_s=0.0,
                memory_bytes=0,
                canaries=recording_of(each.canary for each in own),
                sessions=rotation.replicas,
            )
            for collector, recorder, load, seconds, own, rotation in zip(
                collectors, recorders, loaded, used, canaries, rotations, strict=True
            )
        ]
        return results, window

    def _open_sessions(self, clients: Sequence[SimulatedClient]) -> None:
        for client in clients:
            client.open()
        self._until(lambda: all(client.session for client in clients), "a session was opened for every client")

    def _schedule_faults(self, faults: Sequence[Fault], window: Window) -> list[FaultEvent]:
        """Schedule the faults and the reactions to them, and return the list that will record them."""
        for replica in self.replicas:
            if replica not in self._watchdogs:
                self._watch_disk(replica)
        if any(fault.kind not in {*ON_DISKS, "heal"} for fault in faults):
            for client in self._clients.values():
                client.resends_writes = self.replicas[1].coordinator.capabilities.exactly_once
                SilenceWatch(client, self._detector)
        regions = {replica: self._regions[replica] for replica in self.replicas}
        injector = FaultInjector(
            self.world, window.start, regions=regions, leader=lambda: self.leader, apply=self._apply_faults
        )
        injector.schedule(faults, window.end)
        if self.spec.capabilities.total_order:
            commits = CommitLog.of(self.spec.capabilities)
            poll_status(self.world, self.replicas, window, commits)
            self.world.at(window.end, commits.annotate, injector.events)
        return injector.events

    def _watch_disk(self, replica: int) -> None:
        self._watchdogs[replica] = DiskWatchdog(
            self.replicas[replica], self._watchdogs, self._clients, self._links, self._detector
        )

    def _apply_faults(self, conditions: Mapping[int, Condition]) -> None:
        for replica, condition in conditions.items():
            self._set_process(replica, condition)
            self.replicas[replica].cpu.set_paused(condition.down or condition.paused)
            self.replicas[replica].disk.delay_s = condition.sync_delay_s
        for replica, peer in self._links.apply(conditions):
            server = self.replicas[replica]
            server.cpu.call_soon(partial(server.reconnect, peer))
        self._refuse_connections(conditions)
        if self._links.is_healthy and not any(condition.paused for condition in conditions.values()):
            for client in self._clients.values():
                client.avoided.clear()

    def _refuse_connections(self, conditions: Mapping[int, Condition]) -> None:
        """Let each replica find out which of the machines that it can reach run no process."""
        refused = {
            (replica, peer)
            for (replica, own), (peer, other) in permutations(conditions.items(), 2)
            if not own.down and other.down and not other.powered_off and own.sides == other.sides
            if not self._links.is_dropped(replica, peer)
        }
        for replica, peer in sorted(refused - self._refused):
            # The reset of the stream arrives, and then a new connection takes a round trip to be refused.
            delay_ms = 2 * self._link(peer, replica).delay_ms + self._link(replica, peer).delay_ms
            notify = partial(self._notify_refusal, replica, peer)
            self.world.after(delay_ms / 1000, self.replicas[replica].cpu.call_soon, notify)
        self._refused = refused

    def _notify_refusal(self, replica: int, peer: int) -> None:
        if (replica, peer) in self._refused:
            self.replicas[replica].on_refused(peer)

    def _set_process(self, replica: int, condition: Condition) -> None:
        server = self.replicas[replica]
        if condition.powered_off:
            if not server.lost_power:
                server.power_off()
        elif condition.down:
            if not server.crashed or server.available:
                server.crash()
                self._notify_clients(replica, lambda each: each.fail_over(replica, exactly_once=each.resends_writes))
        elif server.crashed:
            self.replicas[replica] = self._new_replica(replica=replica, previous=server)
            self.replicas[replica].start()
            self._watch_disk(replica)
            # A real client keeps trying the addresses that refuse it, so it finds the first replica that is back.
            lost = {replica, *(peer for peer, other in self.replicas.items() if other.crashed and not other.available)}
            self._notify_clients(replica, lambda client: client.reconnect(lost))

    def _notify_clients(self, replica: int, notify: Callable[[SimulatedClient], None]) -> None:
        for client in self._clients.values():
            self.world.after(self._link(replica, client.endpoint).delay_ms / 1000, notify, client)

    def _rotation(self, spec: GeneratorSpec, turns: Turns) -> Rotation[SimulatedClient]:
        """Create the sessions of a generator. Each has its own CPU, so that the number of generators limits nothing."""
        capabilities = self.spec.offers(parse_options(self.spec, self.shape.options))
        region = spec.region or self._regions[1]
        is_remote = bool(region) and region != self.leader_region
        spread = spread_of(capabilities, self.shape.consistency, spec.workload, is_remote=is_remote)
        if not spread or (spread == "reads" and self.shape.simulated.get(LEADER_READS)):
            return Rotation([self._client(spec)])
        topology = self.topology
        trips = {each: topology.round_trip(region, self._regions[each]) if topology else 0.0 for each in self.replicas}
        nearest = [replica for replica in trips if trips[replica] == min(trips.values())]
        homes = homes_of(nearest, spec.client % spec.load.processes, pinned=True) if spec.load.pinned else nearest
        sessions = [self._client(spec, home) for home in homes]
        return Rotation(sessions, self._client(spec) if spread == "reads" and len(homes) > 1 else None, turns)

    def _client(self, spec: GeneratorSpec, home: int = 0) -> SimulatedClient:
        endpoint = -1 - len(self._clients)
        if home:
            self._homes[endpoint] = home
        return self._new_client(spec.region or self._regions[1], lambda hint: self._route(endpoint, hint))

    def _new_client(self, region: str, route: Callable[[int], int]) -> SimulatedClient:
        number = len(self._clients)
        capabilities = self.spec.offers(parse_options(self.spec, self.shape.options))
        stale = self.shape.consistency == "stale"
        endpoint = -1 - number
        self._regions[endpoint] = region
        reads_nearby = capabilities.routing == "leader" and not self.shape.simulated.get(LEADER_READS)
        client = SimulatedClient(
            self.world,
            number,
            costs=self.costs,
            batch_max=self.shape.command_operations_max,
            one_by_one=self._one_by_one,
            # Reads go through the log for register protocols, and for protocols without another read mode.
            reads_in_log=capabilities.registers
            or (not stale and (self.shape.consistency == "log" or capabilities.reads == {"log"})),
            stale=stale,
            route=route,
            read_route=partial(self._nearest, endpoint) if reads_nearby and stale else None,
            followers=self._follower_choice(endpoint, capabilities) if reads_nearby else None,
            send_frame=self._send,
        )
        self._clients[endpoint] = client
        return client

    def _preload(
        self, rotation: Rotation[SimulatedClient], stream: OperationStream, recorder: Recorder, regions: Sequence[int]
    ) -> None:
        keys = iter(stream.loads(regions))
        outstanding = 0

        def issue_next() -> None:
            nonlocal outstanding
            entry = next(keys, None)
            if entry is None:
                return
            put, sampled = entry
            started = self.world.now
            recorded = sampled and recorder.admit(started)
            outstanding += 1

            def done(outcome: str, answer: Any) -> None:
                nonlocal outstanding
                outstanding -= 1
                if recorded:
                    recorder.add(put, started, self.world.now, outcome=outcome, answer=answer, intended=None)
                issue_next()

            rotation.choose(put).issue(put, done)

        for _ in range(PRELOAD_IN_FLIGHT):
            issue_next()
        self._until(lambda: not outstanding, "the keys were loaded")

    def _until(self, condition: Any, what: str) -> None:
        deadline = self.world.now + DRAIN_S_MAX
        while not condition():
            if self.world.now >= deadline:
                raise SimulationLimit(f"timed out after {DRAIN_S_MAX:g} s of virtual time, waiting until {what}")
            self._advance(self.world.now + SLICE_S)

    def _account(self, start: Mapping[int, tuple[float, int, int, int]], requests: Counter[int]) -> None:
        self.resources = [
            Resources(
                name=f"replica {replica}",
                replica=replica,
                role=server.coordinator.status().role,
                cpu_user_s=server.busy_s - start[replica][0],
                network_sent_bytes=server.sent_bytes - start[replica][1],
                network_received_bytes=server.received_bytes - start[replica][2],
                messages_sent=server.sent_messages - start[replica][3],
                requests=requests[replica],
            )
            for replica, server in self.replicas.items()
        ]

    def _counted(self) -> dict[str, int]:
        result: Counter[str] = Counter()
        for server in self.replicas.values():
            result.update(server.counters)
        return dict(result)

    resources: list[Resources]
    """Each replica's resource usage in the latest measurement interval."""

    counters: dict[str, int]
    """The protocol's counters in the latest measurement interval, summed over the replicas."""

    led_by: list[str]
    """The leader at the start and at the end of that interval."""

    def _converge(self) -> None:
        self._advance(self.world.now + (CONVERGE_LAN_S if self.topology is None else CONVERGE_S))

    def digests(self) -> dict[int, tuple[int, str]]:
        """Return each replica's applied position and state digest, after convergence."""
        return {replica: (each.applied, each.digest) for replica, each in self.replica_digests().items()}

    def replica_digests(self) -> dict[int, ReplicaDigest]:
        """Return each replica's digest after convergence. Not for register protocols."""
        self._converge()
        result = {}
        for replica, server in self.replicas.items():
            if isinstance(server.state, TotalOrderState):
                state = server.state.digest()
                result[replica] = ReplicaDigest(state.applied, state.digest)
            else:
                assert isinstance(server.state, ObjectState), "registers have no state to compare"
                by_object = server.state.machine.digest()
                result[replica] = ReplicaDigest(by_object.progress, by_object.digest, by_object.standing)
        return result

    def applied(self, keys: Sequence[bytes]) -> dict[int, Contents]:
        """Read ``keys`` from each replica's local state. Not for register protocols."""
        requested = [Get(key) for key in keys]
        result: dict[int, Contents] = {}
        for replica, server in self.replicas.items():
            assert isinstance(server.state, TotalOrderState | ObjectState), "registers are read through the protocol"
            results = [server.state.machine.query([get])[0] for get in requested]
            result[replica] = _items(keys, results)
        return result

    def read(self, keys: Sequence[bytes]) -> list[FinalRead]:
        """Read ``keys`` as the latest client, and return the reads that succeeded. Raises `SimulationLimit`."""
        client, invoked = next(reversed(self._clients.values())), self.world.now
        results: dict[bytes, Any] = {}
        for key in keys:
            client.issue(Get(key), partial(_store_result, results, key))
        self._until(lambda: len(results) == len(keys), "every key was read")
        return [FinalRead(key, each, invoked, self.world.now) for key, each in results.items() if isinstance(each, Got)]

    def read_through(self, keys: Sequence[bytes]) -> dict[int, Contents]:
        """Read ``keys`` as a client through each replica. Raises `SimulationLimit`."""
        self._converge()
        result: dict[int, Contents] = {}
        for replica in self.replicas:
            client = self._new_client(self._regions[replica], lambda _hint, replica=replica: replica)  # type: ignore[misc]
            self._open_sessions([client])
            results: dict[bytes, Any] = {}
            for key in keys:
                client.issue(Get(key), partial(_store_result, results, key))
            self._until(lambda results=results: len(results) == len(keys), "every key was read")
            result[replica] = _items(keys, [results[key] for key in keys])
        return result


def _busy_s(rotation: Rotation[SimulatedClient]) -> float:
    return sum(client.busy_s for client in rotation.sessions)


def _store_result(results: dict[bytes, Any], key: bytes, _outcome: str, answer: Any) -> None:
    results[key] = answer


def _items(keys: Sequence[bytes], results: Sequence[Any]) -> Contents:
    """Map each key to its item, or to None if the read failed."""
    return {key: result.item if isinstance(result, Got) else None for key, result in zip(keys, results, strict=True)}


def _identity(_operation: Any, answer: Any) -> Any:
    return answer
