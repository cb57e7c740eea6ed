"""Analytic performance model of Synod, with batching, fsync and processes that share one machine's cores.

The SIGMOD 2019 study's model omits batching, which dominates here. Queued operations share a frame, a protocol step
and an fsync, so each has its own cost (``per operation``) plus a share of its batch's (``per frame``, ``per command``).
For a client's batch of b operations:

    served(b)  latency without replication: the client, one syncing replica, and the hops between them
    round(b)   a frame to each peer, concurrent fsyncs and a quorum of replies, measured between bare transports and
               logs on this machine, minus the fsync that served(b) includes
    crowd(b)   delay from the followers applying the previous batch on the same cores while the leader applies this one
    path(b)    = served + round + the leader's and a follower's protocol steps + crowd
    work(b)    CPU time of all processes for the batch

    W(C)       = max( D + path(b),  C·work(b)/(b·cores) + D )       latency; D is the network (`_network`)
    X(C)       = C / W(C)                                           throughput (Little's law)

In a closed loop the replies to a batch share a frame, so the next operations form a batch again and b = C, up to the
batch limit. With ``batch_max`` = 1 each operation is its own command, and only frames, iterations and fsyncs are
shared. Each region's clients batch separately, with their own D.

In a mixed workload, reads and writes use separate frames. A caller that switches kind waits on average half a cycle of
the other kind, unless the link is slow. A read is a round without fsync, and waits for any commit that is blocking the
leader's thread.

An open loop at rate R is a bulk-service queue: arrivals during an outstanding frame leave with the next, so b is the
fixed point of b = max(1, R·path(b)). With T = path(b), the fraction p = RTe^{RT}/(1 + RTe^{RT}) of Poisson arrivals
meets an outstanding frame and waits T/2 on average.

Every replica pays the main loop overhead (``loop``): on a write's critical path once at a follower and once at the
leader for the votes, and at both again afterwards. ``contention`` is the factor by which CPU time grows with more
processes than cores, from cold caches and shared hyperthreads. Rounds are measured under contention; all other costs
are multiplied by it.

All those costs are measured back to back. Between regions a process sleeps until a message arrives, and wakes with cold
caches. For total-order protocols, D includes that time (``wake``) for each message on the critical path.

The model assumes one Python thread per process, and that all processes share ``cores`` and one disk, even across
emulated regions. Its constants come from `bench.calibration`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from statistics import fmean
from typing import Final

import msgspec

from bench.model.calibration import Calibration
from deploy.emulation.topology import Topology
from replica.client.session.batching import FRAME_SPACING_S
from replica.consensus.interface import ConfigurationError
from replica.consensus.registry import find_protocol

from . import errors, network_latency
from .errors import ModelError, Saturated, check_topology, positive
from .request_latency import MODELLED, LatencyModel, Overheads, Traffic, configuration_of
from .rounds import PROTOCOLS, round_of

BATCH_OPERATIONS_MAX: Final = 512
"""The client's maximum batch size."""

ITERATIONS_PER_ROUND: Final = 2
"""Main loop iterations per round: one for the frame, and one for its durability."""

FIXED_POINT_STEPS_MAX: Final = 200

TRAFFIC_STEPS: Final = 3
"""Iterations between a closed loop's rates and the waits that they cause."""

UNBATCHED_PROTOCOLS: Final = frozenset({"epaxos", "abd", "wpaxos"})
"""Protocols that make every operation its own command, even within one frame."""


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster and workload to predict."""

    protocol: str
    replicas: int = 3
    topology: Topology | None = None
    """None: everything on loopback."""
    leader: str | None = None
    """The region of the leader; the first by default."""
    durability: str = "sync"
    batch_max: int = BATCH_OPERATIONS_MAX
    q2: int | None = None
    zone_failures: int = 0
    conflict: float = 0.0
    locality: float | None = None
    spread: bool = False
    """Non-local objects are owned evenly by the other regions, rather than by the leader's."""
    write_share: float = 1.0
    value_bytes: int = 128
    clients: Mapping[str, float] = {}
    """Each region's share of the clients; equal shares if empty."""

    def __post_init__(self) -> None:
        check_topology(self.topology)


class RegionLatency(msgspec.Struct, frozen=True, kw_only=True):
    """The predicted latency of one region's clients."""

    region: str
    latency_ms: float
    network_ms: float


class PredictedPoint(msgspec.Struct, frozen=True, kw_only=True):
    """The predicted throughput and latency at one load."""

    in_flight: float
    throughput: float
    """Operations per second."""
    latency_ms: float
    """Mean over the regions, weighted by their shares of the clients."""
    regions: tuple[RegionLatency, ...]
    batch: float
    limit: str
    """The bottleneck: ``path`` (critical path latency) or ``cores`` (CPU saturation)."""
    parts_ms: Mapping[str, float]
    """Latency breakdown. It sums to the first region's latency if the limit is ``path``."""


class _Costs(msgspec.Struct, frozen=True, kw_only=True):
    """Costs of one batch, in µs."""

    parts: dict[str, float]
    work: float
    leader: float
    """Time on the leader's thread, excluding fsync."""
    commit: float
    """Time for which the leader's own commit blocks its thread."""

    @property
    def path(self) -> float:
        return sum(self.parts.values())


def _validate(deployment: Deployment) -> None:
    if deployment.durability not in {"sync", "none"}:
        raise ModelError(f"durability: {deployment.durability!r} is neither 'sync' nor 'none'")
    if deployment.batch_max < 1:
        raise ModelError(f"batch_max: {deployment.batch_max} is not a positive number")
    positive("value_bytes", deployment.value_bytes)


def _costs(constants: Calibration, deployment: Deployment, batch: float, *, writes: bool = True) -> _Costs:
    """Return the costs of one batch, excluding the network."""
    protocol, n = deployment.protocol, deployment.replicas
    if deployment.topology is not None and protocol in MODELLED and protocol not in PROTOCOLS:
        protocol = "multipaxos"  # these are built on it, and between regions their CPU time matters little
    zones = n if deployment.topology is None else min(n, len(deployment.topology.replica_regions))
    shape = round_of(
        protocol,
        n,
        q2=deployment.q2,
        zones=zones,
        zone_failures=min(deployment.zone_failures, zones - 1),
        conflict=deployment.conflict if protocol == "epaxos" else 0.0,
        write_share=1.0 if writes else 0.0,
    )
    commands = batch if protocol in UNBATCHED_PROTOCOLS else max(1.0, batch / deployment.batch_max)
    steps = constants.steps_of(protocol, n)
    alone = constants.steps["null/1"].leading_us(commands, batch) if "null/1" in constants.steps else 0.0
    contention = constants.contention(n + 1, batch)
    loop = contention * constants.loop_us if n > 1 else 0.0
    leading = contention * max(0.0, steps.leading_us(commands, batch) - alone)
    following = contention * steps.following_us(commands, batch)
    applying = contention * (commands * constants.apply_command_us + batch * constants.apply_operation_us)
    # Bytes beyond the calibrated value size cost CPU at both ends of the client's frame. For replication frames, the
    # leader pays once per peer and each peer once.
    extra_bytes_us = batch * max(0.0, deployment.value_bytes - constants.value_bytes) * constants.byte_us
    to_peer = (batch - 1) * deployment.value_bytes * constants.byte_us / 2 if writes else 0.0
    synced = deployment.durability == "sync" and writes
    if synced:
        served = constants.synced_frame_us + batch * constants.synced_operation_us
    else:
        served = constants.served_frame_us + batch * constants.served_operation_us
    served += extra_bytes_us + (commands - 1) * constants.served_command_us
    client = constants.client_frame_us + batch * constants.client_operation_us + extra_bytes_us / 2
    node = constants.node_frame_us + batch * constants.node_operation_us + extra_bytes_us / 2
    node += (commands - 1) * constants.node_command_us
    served += (contention - 1) * (client + node)
    client, node = contention * client, contention * node

    answers = shape.quorum - 1
    phases = max(1.0, shape.phases) if answers else 0.0
    answered, leader_cpu, follower_cpu = constants.round_of(n, answers, batch, synced=synced)
    peers = n - 1
    together = deployment.topology is None
    at_once = max(1.0, peers / constants.cores) if together else 1.0
    # The single-replica latency already includes the leader's own commit.
    commit, committing, _ = constants.round_of(1, 0, batch, synced=True) if synced else (0.0, 0.0, 0.0)
    vote = 0.0
    if answers:
        # Unsynced rounds were measured with one operation's bytes, and synced rounds with the whole batch's.
        transfer = (peers + 1) * to_peer if not synced else 0.0
        reached = answered + transfer + (loop + following) * at_once + loop
        vote = max(0.0, phases * reached - commit)
        leader_cpu = max(0.0, leader_cpu - committing)
    crowd = 0.0
    if together and peers:
        rate = min(1.0, constants.cores / n)
        # Until the followers finish, the leader and the client run at this reduced rate.
        crowd = applying * (1 / rate - 1)
    parts = {
        "client and one replica": served,
        "protocol": leading,
        "the quorum": vote,
        "the others' state machines": max(0.0, crowd),
    }
    logged = constants.unsynced_us + (batch - 1) * constants.log_operation_us if writes and not synced else 0.0
    peer_bytes_us = 0.0 if synced else 2 * to_peer
    looping = ITERATIONS_PER_ROUND * loop * phases
    work = client + node + leading + looping + phases * (leader_cpu + peers * (follower_cpu + peer_bytes_us))
    work += peers * (following + applying + logged + looping)
    return _Costs(parts=parts, work=work, leader=node + leading + looping + phases * leader_cpu, commit=commit)


def _client_shares(deployment: Deployment) -> Mapping[str, float]:
    if deployment.topology is None:
        return {"": 1.0}
    names = deployment.topology.regions.names
    return deployment.clients or dict.fromkeys(names, 1 / len(names))


def _network(
    constants: Calibration, deployment: Deployment, rates: Mapping[str, float]
) -> list[network_latency.NetworkTime]:
    """Return the network time in each client region, given the regions' operations per second."""
    if deployment.topology is None:
        return [network_latency.NetworkTime(region="", to_leader_ms=0.0, quorum_ms=0.0)]
    if deployment.protocol in MODELLED:
        return _total_order_network(constants, deployment, deployment.topology, rates)
    times = network_latency.network_ms(
        deployment.protocol,
        deployment.topology,
        deployment.replicas,
        leader=deployment.leader,
        q2=deployment.q2,
        zone_failures=deployment.zone_failures,
        conflict=deployment.conflict,
        locality=deployment.locality,
        spread=deployment.spread,
        write_share=deployment.write_share,
    )
    return [time for time in times if time.region in _client_shares(deployment)]


def _total_order_network(
    constants: Calibration, deployment: Deployment, topology: Topology, rates: Mapping[str, float]
) -> list[network_latency.NetworkTime]:
    placement = network_latency.regions_of(topology, deployment.replicas)
    protocol, q2, writes = deployment.protocol, deployment.q2, errors.share("write_share", deployment.write_share)
    try:
        model = LatencyModel(
            find_protocol(protocol),
            configuration_of(protocol, placement, {"q2": q2} if q2 and protocol == "fpaxos" else {}),
            topology,
            overheads=Overheads(message_ms=constants.wake_ms(max(topology.round_trip_ms.values(), default=0.0))),
            traffic=Traffic(
                writes={region: rate * writes for region, rate in rates.items()},
                reads={region: rate * (1 - writes) for region, rate in rates.items()},
            ),
            leader=network_latency.leader_region(topology, placement, deployment.leader),
        )
    except ConfigurationError as error:
        raise ModelError(str(error)) from None
    times = []
    for region in _client_shares(deployment):
        latency = model.latency(region)
        beyond_ms = writes * latency.write_ms + (1 - writes) * latency.read_ms - latency.local_read_ms
        times.append(
            network_latency.NetworkTime(region=region, to_leader_ms=latency.local_read_ms, quorum_ms=beyond_ms)
        )
    return times


class _Flow(msgspec.Struct, frozen=True, kw_only=True):
    """The operations of one region's client."""

    latency_ms: float
    batch: float
    work_us: float
    """CPU time per operation."""
    parts: dict[str, float]
    """Breakdown of the mean latency in µs, excluding the network."""


def _flow(
    constants: Calibration, deployment: Deployment, network: network_latency.NetworkTime, in_flight: float
) -> _Flow:
    """Model one closed-loop client with ``in_flight`` operations on an otherwise idle machine."""
    writes = deployment.write_share
    net_us = network.total_ms * 1e3

    def costs(batch: float, *, of_writes: bool) -> _Costs:
        size = min(max(1.0, batch), float(BATCH_OPERATIONS_MAX))
        return _costs(constants, deployment, size, writes=of_writes)

    if writes in {0.0, 1.0}:
        batch = max(1.0, min(in_flight, float(BATCH_OPERATIONS_MAX)))
        result = costs(batch, of_writes=writes == 1.0)
        batches = max(1.0, in_flight / batch)
        parts = {name: us * batches for name, us in result.parts.items()}
        return _Flow(
            latency_ms=network.total_ms + result.path * batches / 1e3,
            batch=batch,
            work_us=result.work / batch,
            parts=parts,
        )
    # A caller that switches between reads and writes meets an outstanding frame of the other kind.
    meeting = (in_flight - 1) / in_flight if in_flight > 1 and net_us < FRAME_SPACING_S * 1e6 else 0.0
    of_writes, of_reads = max(1.0, in_flight * writes), max(1.0, in_flight * (1 - writes))
    rounds = 0
    while True:
        writing, reading = costs(of_writes, of_writes=True), costs(of_reads, of_writes=False)
        cycle_w = net_us + writing.path * max(1.0, of_writes / BATCH_OPERATIONS_MAX)
        behind = meeting * writing.commit**2 / (2 * cycle_w)
        cycle_r = net_us + reading.path * max(1.0, of_reads / BATCH_OPERATIONS_MAX) + behind
        gathering = writes * cycle_w * meeting * (1 - writes) / 2 + (1 - writes) * cycle_r * meeting * writes / 2
        latency = writes * cycle_w + (1 - writes) * cycle_r + gathering
        rate = in_flight / latency
        wanted = max(1.0, rate * writes * cycle_w), max(1.0, rate * (1 - writes) * cycle_r)
        rounds += 1
        if rounds == FIXED_POINT_STEPS_MAX or abs(wanted[0] - of_writes) + abs(wanted[1] - of_reads) < 1e-6:
            break
        of_writes, of_reads = (of_writes + wanted[0]) / 2, (of_reads + wanted[1]) / 2
    parts = {name: writes * us + (1 - writes) * reading.parts[name] for name, us in writing.parts.items()}
    parts["gathering"] = gathering
    parts["behind a commit"] = (1 - writes) * behind
    return _Flow(
        latency_ms=latency / 1e3,
        batch=writes * of_writes + (1 - writes) * of_reads,
        work_us=writes * writing.work / min(of_writes, BATCH_OPERATIONS_MAX)
        + (1 - writes) * reading.work / min(of_reads, BATCH_OPERATIONS_MAX),
        parts=parts,
    )


def _rates(in_flight: Sequence[float], latencies_ms: Sequence[float]) -> list[float]:
    """Return each region's operations per second, by Little's law."""
    return [count / latency_ms * 1e3 for count, latency_ms in zip(in_flight, latencies_ms, strict=True)]


def closed_loop(constants: Calibration, deployment: Deployment, in_flight: float) -> PredictedPoint:
    """Predict a closed loop of ``in_flight`` operations, divided among the regions. Raises `ModelError`."""
    _validate(deployment)
    positive("in_flight", in_flight)
    shares = _client_shares(deployment)

    def flows_of(times: Sequence[network_latency.NetworkTime]) -> list[_Flow]:
        return [_flow(constants, deployment, time, in_flight * shares[time.region]) for time in times]

    networks = _network(constants, deployment, {})
    regions = [network.region for network in networks]
    counts = [in_flight * shares[region] for region in regions]
    flows = flows_of(networks)
    for _ in range(TRAFFIC_STEPS if deployment.topology else 0):
        rates = _rates(counts, [flow.latency_ms for flow in flows])
        networks = _network(constants, deployment, dict(zip(regions, rates, strict=True)))
        flows = flows_of(networks)
    latencies = [flow.latency_ms for flow in flows]
    rates = _rates(counts, latencies)
    limit = "path"
    work = sum(flow.work_us * rate for flow, rate in zip(flows, rates, strict=True)) / sum(rates)
    possible = constants.cores * 1e6 / work
    if sum(rates) > possible:
        # CPU-bound: find the extra wait, equal for all regions, at which throughput matches the CPU capacity.
        limit = "cores"
        low, high = 0.0, in_flight / possible * 1e3
        for _ in range(60):
            waiting = (low + high) / 2
            if sum(_rates(counts, [latency + waiting for latency in latencies])) > possible:
                low = waiting
            else:
                high = waiting
        latencies = [latency + high for latency in latencies]
        rates = _rates(counts, latencies)
    total = sum(rates)
    return PredictedPoint(
        in_flight=in_flight,
        throughput=total,
        latency_ms=fmean(latencies, counts),
        regions=tuple(
            RegionLatency(region=network.region, latency_ms=latency, network_ms=network.total_ms)
            for network, latency in zip(networks, latencies, strict=True)
        ),
        batch=sum(flow.batch for flow in flows) / len(flows),
        limit=limit,
        parts_ms={
            **{name: us / 1e3 for name, us in flows[0].parts.items()},
            "network": networks[0].total_ms,
        },
    )


def _mixed(deployment: Deployment, of: Callable[[bool], float]) -> float:
    """The mean over writes and reads."""
    share = deployment.write_share
    return (share * of(True) if share > 0 else 0.0) + ((1 - share) * of(False) if share < 1 else 0.0)


def capacity(constants: Calibration, deployment: Deployment) -> float:
    """Return the maximum operations per second, at the largest batch size."""
    _validate(deployment)
    largest = float(BATCH_OPERATIONS_MAX)

    def costs(writes: bool) -> _Costs:
        return _costs(constants, deployment, largest, writes=writes)

    by_cores = constants.cores * 1e6 * largest / _mixed(deployment, lambda w: costs(w).work)
    by_leader = 1e6 * largest / _mixed(deployment, lambda w: costs(w).leader + costs(w).commit)
    return min(by_cores, by_leader)


def open_loop(constants: Calibration, deployment: Deployment, rate: float) -> PredictedPoint:
    """Predict an open loop at ``rate`` operations per second. Raises `Saturated` or `ModelError`."""
    _validate(deployment)
    positive("rate", rate)
    possible = capacity(constants, deployment)
    if rate >= possible:
        raise Saturated(rate, possible)
    rates = {region: rate * share for region, share in _client_shares(deployment).items()}
    networks = _network(constants, deployment, rates)
    latencies: list[float] = []
    batches: list[float] = []
    visible: dict[str, float] = {}
    for network in networks:
        share = rates[network.region]
        long = network.total_ms > FRAME_SPACING_S * 1e3
        batch, rounds = 1.0, 0
        while True:
            path_us = _mixed(
                deployment,
                lambda writes, batch=batch, network=network: (  # type: ignore[misc]
                    _costs(constants, deployment, batch, writes=writes).path
                ),
            )
            cycle_s = path_us / 1e6 + (0.0 if long else network.total_ms / 1e3)
            wanted = 1.0 if long else min(float(BATCH_OPERATIONS_MAX), max(1.0, share * cycle_s))
            rounds += 1
            if rounds == FIXED_POINT_STEPS_MAX or abs(wanted - batch) < 1e-6:
                break
            batch = (batch + wanted) / 2
        offered = min(share * cycle_s, 50.0)
        met = 0.0 if long else offered * math.exp(offered) / (1 + offered * math.exp(offered))
        waited_ms = met * cycle_s / 2 * 1e3
        latencies.append(network.total_ms + waited_ms + path_us / 1e3)
        batches.append(batch)
        visible = visible or {"gathering": waited_ms, "path": path_us / 1e3, "network": network.total_ms}
    mean = fmean(latencies, [rates[network.region] for network in networks])
    return PredictedPoint(
        in_flight=rate * mean / 1e3,
        throughput=rate,
        latency_ms=mean,
        regions=tuple(
            RegionLatency(region=network.region, latency_ms=latency, network_ms=network.total_ms)
            for network, latency in zip(networks, latencies, strict=True)
        ),
        batch=sum(batches) / len(batches),
        limit="path",
        parts_ms=visible,
    )
