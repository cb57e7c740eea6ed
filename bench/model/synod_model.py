"""The model of this build: batches, disks, and processes that share the cores of one machine.

What the study's model leaves out is what this store lives on. Whatever has accumulated travels as one frame, is
proposed in one turn, and shares one sync; so an operation costs something by itself (``per operation``) and a share of
what its batch costs (``per frame``, ``per command``). For a batch of b operations of a client:

    served(b)  the client, one replica that decides alone and syncs, and the ways between: everything but replication
    round(b)   a frame to each of the others, syncs of all logs side by side, answers until a quorum has it, between
               transports and logs alone, less the sync that is in served(b) already; all processes on the cores and
               the disk of the machine, and asleep while they wait
    crowd(b)   when the leader applies and answers, the others apply the batch before: n processes on the same cores
    path(b)    = served + round + the leader's and a follower's steps + crowd
    work(b)    processor time of all processes for the batch

    W(C)       = max( D + path(b),  C·work(b)/(b·cores) + D )       latency; D the network's share (`network_latency`)
    X(C)       = C / W(C)                                           throughput (Little's law)

A closed loop gathers: the answers to one batch leave in one frame, so their successors come together again, and b = C
as long as the limit of a run allows. With ``batch_max`` = 1 every operation is a command of its own, and only frames,
turns and syncs are shared. Clients of several regions gather by region, each with its own D.

Where reads and writes are mixed, each kind has its own frames (`replica.client.session.batching`): those who were
answered by a frame of one kind and go on with the other wait for half of its cycle in the mean, unless the way is long.
A read is a round without syncs; it waits for the commit that keeps the leader's thread when it arrives.

An open loop at rate R is a bulk service: what arrives while a frame is unanswered leaves with the next, so b is the
fixed point of b = max(1, R·path(b)), and whoever meets an unanswered frame (the share p = RTe^{RT}/(1 + RTe^{RT}) of
Poisson arrivals, T = path(b)) waits for half of T in the mean.

A replica's loop around its turns (``loop``: events gathered, effects carried out) is paid by each replica of a cluster:
once by a follower on a write's way and once more by the leader for the votes, and by both again for what follows.

``contention`` says how much more processor time the same work takes where there are more processes than cores: whoever
is woken finds the caches full of what another did meanwhile, and the two threads of a core share it. Rounds were
measured in company; all else is multiplied by it.

Assumptions: every process runs one Python thread; all processes of one machine share ``cores`` and one disk, in several
regions as well. Constants come from `calibration`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from bench.model.calibration import Calibration
from deploy.topology import Topology
from replica.client.session.batching import FRAME_SPACING_S

from . import network_latency
from .errors import ModelError, Saturated, positive
from .rounds import round_of

__all__ = ["Deployment", "PredictedPoint", "RegionLatency", "capacity", "closed_loop", "open_loop"]

BATCH_OPERATIONS_MAX: Final = 512
"""The operations that a client puts in one run at most."""

ITERATIONS_PER_ROUND: Final = 2
"""Of a replica's loop in a round: what a frame brings and what is durable then."""

FIXED_POINT_STEPS_MAX: Final = 200
"""After so many a fixed point is as near as it will come."""

UNBATCHED_PROTOCOLS: Final = frozenset({"epaxos", "abd", "wpaxos"})
"""Protocols to which every operation is a command of its own, whatever travelled together."""


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    """What is to be predicted."""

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
    """What is not local is owned by the other regions, evenly; else by the leader's."""
    write_share: float = 1.0
    value_bytes: int = 128


class RegionLatency(msgspec.Struct, frozen=True, kw_only=True):
    """Of the clients in one region."""

    region: str
    latency_ms: float
    network_ms: float


class PredictedPoint(msgspec.Struct, frozen=True, kw_only=True):
    """A point of the curve."""

    in_flight: float
    throughput: float
    """Operations a second."""
    latency_ms: float
    """Mean over all operations."""
    regions: tuple[RegionLatency, ...]
    batch: float
    limit: str
    """``path``: waiting for one another; ``cores``: every core is busy."""
    parts_ms: Mapping[str, float]
    """Where the latency goes; adds up to the latency of the first region when the path is the limit."""


class _Costs(msgspec.Struct, frozen=True, kw_only=True):
    """Of one batch, µs."""

    parts: dict[str, float]
    work: float
    leader: float
    """How long the batch keeps the leader's only thread, syncs apart."""
    commit: float
    """How long the leader's own commit keeps it."""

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
    """One batch of ``batch`` operations, the network's share not counted."""
    protocol, n = deployment.protocol, deployment.replicas
    zones = n if deployment.topology is None else min(n, len(deployment.topology.regions.names))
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
    # Bytes beyond what the times by operation were measured with cost both ends of the client's frame; those of a
    # frame to the others are paid by the leader's loop for each, and by the one that takes it in.
    way = batch * max(0.0, deployment.value_bytes - constants.value_bytes) * constants.byte_us
    to_peer = (batch - 1) * deployment.value_bytes * constants.byte_us / 2 if writes else 0.0
    synced = deployment.durability == "sync" and writes
    if synced:
        served = constants.synced_frame_us + batch * constants.synced_operation_us
    else:
        served = constants.served_frame_us + batch * constants.served_operation_us
    served += way + (commands - 1) * constants.served_command_us
    client = constants.client_frame_us + batch * constants.client_operation_us + way / 2
    node = constants.node_frame_us + batch * constants.node_operation_us + way / 2
    node += (commands - 1) * constants.node_command_us
    served += (contention - 1) * (client + node)
    client, node = contention * client, contention * node

    answers = shape.quorum - 1
    phases = max(1.0, shape.phases) if answers else 0.0
    answered, asking, answering = constants.round_of(n, answers, batch, synced=synced)
    peers = n - 1
    together = deployment.topology is None
    at_once = max(1.0, peers / constants.cores) if together else 1.0
    # The leader's own commit is in what one replica by itself takes.
    commit, committing, _ = constants.round_of(1, 0, batch, synced=True) if synced else (0.0, 0.0, 0.0)
    vote = 0.0
    if answers:
        # Rounds were measured with the bytes of one operation, or synced with those of all.
        carried = (peers + 1) * to_peer if not synced else 0.0
        reached = answered + carried + (loop + following) * at_once + loop
        vote = max(0.0, phases * reached - commit)
        asking = max(0.0, asking - committing)
    crowd = 0.0
    if together and peers:
        rate = min(1.0, constants.cores / n)
        # Until they are through with it, the leader's work and the client's proceed at that rate.
        crowd = applying * (1 / rate - 1)
    parts = {
        "client and one replica": served,
        "protocol": leading,
        "the quorum": vote,
        "the others' state machines": max(0.0, crowd),
    }
    logged = constants.unsynced_us + (batch - 1) * constants.log_operation_us if writes and not synced else 0.0
    carrying = 0.0 if synced else 2 * to_peer
    looping = ITERATIONS_PER_ROUND * loop * phases
    work = client + node + leading + looping + phases * (asking + peers * (answering + carrying))
    work += peers * (following + applying + logged + looping)
    return _Costs(parts=parts, work=work, leader=node + leading + looping + phases * asking, commit=commit)


def _network(deployment: Deployment) -> list[network_latency.NetworkTime]:
    if deployment.topology is None:
        return [network_latency.NetworkTime(region="", to_leader_ms=0.0, quorum_ms=0.0)]
    return network_latency.network_ms(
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


class _Flow(msgspec.Struct, frozen=True, kw_only=True):
    """The operations of one region's client."""

    latency_ms: float
    batch: float
    work_us: float
    """Processor time an operation."""
    parts: dict[str, float]
    """Of the mean operation, µs; without the network."""


def _flow(
    constants: Calibration, deployment: Deployment, network: network_latency.NetworkTime, in_flight: float
) -> _Flow:
    """``in_flight`` operations of one client in a closed loop, on a machine that is idle otherwise."""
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
    # Who changes from one kind to the other meets a frame of it that is under way.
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


def closed_loop(constants: Calibration, deployment: Deployment, in_flight: float) -> PredictedPoint:
    """``in_flight`` operations, spread evenly over the regions, each followed by the next one. Raises `ModelError`."""
    _validate(deployment)
    positive("in_flight", in_flight)
    networks = _network(deployment)
    share = in_flight / len(networks)
    flows = [_flow(constants, deployment, network, share) for network in networks]
    latencies = [flow.latency_ms for flow in flows]
    rates = [share / latency * 1e3 for latency in latencies]
    limit = "path"
    work = sum(flow.work_us * rate for flow, rate in zip(flows, rates, strict=True)) / sum(rates)
    possible = constants.cores * 1e6 / work
    if sum(rates) > possible:
        # The cores are the limit: everybody waits longer by the same time, until they carry no more than they can.
        limit = "cores"
        low, high = 0.0, in_flight / possible * 1e3
        for _ in range(60):
            waiting = (low + high) / 2
            if sum(share / (latency + waiting) * 1e3 for latency in latencies) > possible:
                low = waiting
            else:
                high = waiting
        latencies = [latency + high for latency in latencies]
        rates = [share / latency * 1e3 for latency in latencies]
    total = sum(rates)
    return PredictedPoint(
        in_flight=in_flight,
        throughput=total,
        latency_ms=in_flight / total * 1e3,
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
    """Operations a second that the machine can carry in the largest batches."""
    _validate(deployment)
    largest = float(BATCH_OPERATIONS_MAX)

    def costs(writes: bool) -> _Costs:
        return _costs(constants, deployment, largest, writes=writes)

    by_cores = constants.cores * 1e6 * largest / _mixed(deployment, lambda w: costs(w).work)
    by_leader = 1e6 * largest / _mixed(deployment, lambda w: costs(w).leader + costs(w).commit)
    return min(by_cores, by_leader)


def open_loop(constants: Calibration, deployment: Deployment, rate: float) -> PredictedPoint:
    """Arrivals at ``rate`` operations a second, whatever happens to those before. Raises `Saturated`, `ModelError`."""
    _validate(deployment)
    positive("rate", rate)
    possible = capacity(constants, deployment)
    if rate >= possible:
        raise Saturated(rate, possible)
    networks = _network(deployment)
    share = rate / len(networks)
    latencies: list[float] = []
    batches: list[float] = []
    visible: dict[str, float] = {}
    for network in networks:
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
    mean = sum(latencies) / len(latencies)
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
