"""Mean latency of a write, a linearizable read and a local read, by protocol and client region.

Each formula follows the messages on a request's critical path, and routes it as Synod's client does. Quorums come from
the protocol's own quorum system. Replicas are not saturated, but a request may wait for *other* requests that are
ordered before it; those arrive as Poisson processes (`mean_completion_ms`, and `contention` for Mencius and EPaxos).
Jitter and loss are ignored.

A protocol without a formula of its own, such as a plug-in, gets the one that its capabilities suggest.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import cached_property
from itertools import pairwise
from statistics import fmean
from typing import Final

import msgspec
import numpy as np

from deploy.emulation.topology import Topology
from replica.client.session.routing import is_clearly_nearer, is_worth_a_follower_read
from replica.consensus.chain import ChainOptions
from replica.consensus.interface import Configuration, Member, Options, ProtocolSpec, parse_options
from replica.consensus.membership import quorums_of
from replica.consensus.mencius.protocol import WAITERS_MAX

from .contention import EPaxosPaths, Times, epaxos_ms, mencius_ms
from .errors import check_topology
from .rounds import fast_quorum

MODELLED: Final = frozenset(
    {"bodega", "chain", "craq", "fpaxos", "mencius", "multipaxos", "n2paxos", "null", "pigpaxos", "raft", "sdpaxos"}
)
"""The total-order protocols whose formulas follow their code. So does that of EPaxos, for commands on single keys."""

INTEGRATION_STEPS: Final = 32

CONFLICTS_MIN: Final = 0.01
"""Keys are ignored if fewer of a region's commands than this meet another on them."""


class Overheads(msgspec.Struct, frozen=True, kw_only=True):
    """Time that is not spent on a link."""

    message_ms: float = 0.0
    """Sending, receiving and handling one message."""
    sync_ms: float = 0.0


class KeyClass(msgspec.Struct, frozen=True, kw_only=True):
    """Keys that are about equally popular, and that the clients of several regions use."""

    shares: Mapping[str, float]
    """The fraction of each region's commands that are on one of these keys."""
    keys: float
    """The effective number of keys, over which those commands spread evenly."""


class Traffic(msgspec.Struct, frozen=True, kw_only=True):
    """The load on the cluster. Rates are per second, by client region."""

    writes: Mapping[str, float] = {}
    reads: Mapping[str, float] = {}
    callers: Mapping[str, float] = {}
    """In a closed loop, the callers in each region. A caller's request never overlaps its own earlier ones."""
    shared_keys: Sequence[KeyClass] = ()
    """The keys on which commands can conflict."""
    locality: float = 0.0
    """The fraction of commands on keys that the nearest replica owns. Any replica may own the other keys."""

    def own_rate(self, rates: Mapping[str, float], region: str) -> float:
        """Return the part of ``rates`` that comes from one caller in ``region``; 0 in an open loop."""
        return rates.get(region, 0.0) / self.callers.get(region, math.inf)


class RequestLatency(msgspec.Struct, frozen=True, kw_only=True):
    """Mean latencies of one region's clients."""

    write_ms: float
    read_ms: float
    local_read_ms: float
    """A read at a known revision, which needs no quorum."""


def configuration_of(protocol: str, placement: Sequence[str], options: Options) -> Configuration:
    """Return the configuration of a new cluster whose replicas are in these regions."""
    members = (Member(replica, region=region, zone=region) for replica, region in enumerate(placement, 1))
    return Configuration(1, tuple(members), protocol, options)


def mean_completion_ms(alone_ms: float, predecessors: Iterable[tuple[float, float]]) -> float:
    """Return the mean latency of a request that takes ``alone_ms``, but completes no sooner than its predecessors.

    Each source of predecessors has a rate λ per second, and the latency w that the latest possible one imposes; one
    that is a ms older imposes w − a. So P(latency ≤ x) = exp(−Σ λ·max(0, w − x)) for x ≥ ``alone_ms``.
    """
    sources = [(rate / 1e3, worst_ms) for rate, worst_ms in predecessors if rate and worst_ms > alone_ms]
    if not sources:
        return alone_ms
    step_ms = (max(worst_ms for _, worst_ms in sources) - alone_ms) / INTEGRATION_STEPS
    midpoints = (alone_ms + (step + 0.5) * step_ms for step in range(INTEGRATION_STEPS))
    return alone_ms + step_ms * sum(
        1 - math.exp(-sum(rate * max(0.0, worst_ms - x) for rate, worst_ms in sources)) for x in midpoints
    )


class LatencyModel:
    """One cluster in a steady state."""

    def __init__(
        self,
        spec: ProtocolSpec,
        configuration: Configuration,
        topology: Topology,
        *,
        overheads: Overheads,
        traffic: Traffic,
        leader: str = "",
        lost: str = "",
        down: AbstractSet[int] = frozenset(),
    ) -> None:
        """``leader`` is the leader's region, by default the first.

        The replicas in the region ``lost`` are down, and so are those with an id in ``down``.
        """
        check_topology(topology)
        self._name = spec.name
        options = parse_options(spec, configuration.options)
        self._capabilities = spec.offers(options)
        self._view_lease_ms = 0.0
        if isinstance(options, ChainOptions):
            self._view_lease_ms = 1e3 * options.view_lease_s * (1 - options.lease_drift)
        self._quorums = quorums_of(spec, configuration)
        self._size = len(configuration.members)
        self._topology, self._overheads, self._traffic = topology, overheads, traffic
        self._regions = {
            member.replica: member.region
            for member in configuration.members
            if (not lost or member.region != lost) and member.replica not in down
        }
        self._leader = min(self._regions, key=lambda replica: self._regions[replica] != leader)
        self._decisions_ms: dict[int, float] = {}
        # These two halve the CPU time of a search for a placement in 20 sites.
        self._commands_ms: dict[int, float] = {}
        self._nearest_to: dict[str, int] = {}

    def latency(self, region: str) -> RequestLatency:
        """Return the latencies of a client in ``region``; infinite without a quorum."""
        if self._capabilities.follower_writes:
            return self._through_nearest(region)
        if self._capabilities.routing == "leader":
            return self._through_leader(region)
        replica = self._nearest(region)
        trip_ms = self._client_trip_ms(region, replica)
        write_ms = read_ms = self._command_ms(replica)
        if self._view_lease_ms:
            read_ms = self._leased_read_ms(region, replica)
        elif self._name == "craq":
            read_ms = self._query_ms(region, replica, self._farthest_trip_ms(replica))
        elif self._capabilities.registers:
            read_ms = self._quorum_ms(replica, self._quorums.phase1)
        elif self._name == "epaxos":
            for key_class, writes_ms, reads_ms in self._epaxos_waits:
                write_ms += key_class.shares.get(region, 0.0) * writes_ms[replica]
                read_ms += key_class.shares.get(region, 0.0) * reads_ms[replica]
        return RequestLatency(write_ms=trip_ms + write_ms, read_ms=trip_ms + read_ms, local_read_ms=trip_ms)

    def replication_ms(self, replica: int) -> float:
        """Return the time from a write's arrival at ``replica`` to its execution there.

        If only a leader takes writes, it is that replica.
        """
        if self._capabilities.follower_writes:
            return self._forwarded_ms(replica)
        if self._capabilities.routing != "leader":
            return self._command_ms(replica)
        if self._capabilities.local_reads:  # a write waits for every replica
            return max(self._decision_ms(replica), self._farthest_trip_ms(replica) + self._overheads.sync_ms)
        return self._decision_ms(replica)

    # ------------------------------------------------------------------------------------------------ links and quorums

    def _nearest(self, region: str) -> int:
        if region not in self._nearest_to:
            self._nearest_to[region] = min(self._regions, key=lambda replica: self._client_trip_ms(region, replica))
        return self._nearest_to[region]

    def _client_trip_ms(self, region: str, replica: int) -> float:
        return self._topology.round_trip(region, self._regions[replica]) + 2 * self._overheads.message_ms

    def _hop_ms(self, sender: int, receiver: int) -> float:
        if sender == receiver:
            return 0.0
        return self._topology.delay(self._regions[sender], self._regions[receiver]) + self._overheads.message_ms

    def _trip_ms(self, one: int, other: int) -> float:
        return 0.0 if one == other else self._client_trip_ms(self._regions[one], other)

    def _farthest_trip_ms(self, replica: int) -> float:
        return max(self._trip_ms(replica, peer) for peer in self._regions)

    def _quorum_ms(self, replica: int, suffices: Callable[[AbstractSet[int]], bool]) -> float:
        """Return the time until the replies to a broadcast suffice."""
        replied: set[int] = set()
        for trip_ms, peer in sorted((self._trip_ms(replica, peer), peer) for peer in self._regions):
            replied.add(peer)
            if suffices(replied):
                return trip_ms
        return math.inf

    def _decision_ms(self, replica: int) -> float:
        """Return the time from a proposal to its decision, at the proposer."""
        if replica not in self._decisions_ms:
            self._decisions_ms[replica] = self._quorum_ms(replica, self._quorums.phase2) + self._overheads.sync_ms
        return self._decisions_ms[replica]

    def _arrivals(self, *rates: Mapping[str, float]) -> list[tuple[int, float]]:
        """Return each replica that gets requests, with their rate."""
        by_replica = dict.fromkeys(self._regions, 0.0)
        for by_region in rates:
            for region, rate in by_region.items():
                by_replica[self._nearest(region)] += rate
        return [(replica, rate) for replica, rate in by_replica.items() if rate]

    # ------------------------------------------------------------------------------------------------------- one leader

    def _through_leader(self, region: str) -> RequestLatency:
        leader, nearby, capabilities = self._leader, self._nearest(region), self._capabilities
        leader_ms, nearby_ms = self._client_trip_ms(region, leader), self._client_trip_ms(region, nearby)
        if not is_clearly_nearer(nearby_ms / 1e3, leader_ms / 1e3):
            nearby, nearby_ms = leader, leader_ms
        decision_ms = self.replication_ms(leader)
        if capabilities.local_reads:
            # A follower's read waits for the writes that it has accepted.
            writes = self._traffic.writes
            write_rate = 0.0 if nearby == leader else sum(writes.values()) - self._traffic.own_rate(writes, region)
            read_ms = nearby_ms + mean_completion_ms(0.0, [(write_rate, decision_ms)])
        elif capabilities.reads <= {"log"}:
            read_ms = leader_ms + decision_ms
        elif capabilities.follower_reads and is_worth_a_follower_read(
            nearby_ms / 1e3, leader_ms / 1e3, quorum_free=False
        ):
            read_ms = nearby_ms + self._read_index_ms(nearby)
        else:
            read_ms = leader_ms + self._read_index_ms(leader)
        return RequestLatency(write_ms=leader_ms + decision_ms, read_ms=read_ms, local_read_ms=nearby_ms)

    def _through_nearest(self, region: str) -> RequestLatency:
        """Return the latencies where followers take writes. A read waits for those that the leader has proposed."""
        replica, writes = self._nearest(region), self._traffic.writes
        trip_ms, write_ms = self._client_trip_ms(region, replica), self._forwarded_ms(replica)
        if math.isinf(write_ms):
            return RequestLatency(write_ms=math.inf, read_ms=math.inf, local_read_ms=trip_ms)
        write_rate = sum(writes.values()) - self._traffic.own_rate(writes, region)
        read_ms = mean_completion_ms(self._read_index_ms(replica), [(write_rate, write_ms)])
        return RequestLatency(write_ms=trip_ms + write_ms, read_ms=trip_ms + read_ms, local_read_ms=trip_ms)

    def _forwarded_ms(self, replica: int) -> float:
        """Return the time for a command to reach the leader, and for a quorum's votes to reach ``replica``."""
        if math.isinf(self._decision_ms(self._leader)):
            return math.inf
        return self._hop_ms(replica, self._leader) + self._votes_ms(self._leader, replica)

    def _read_index_ms(self, reader: int) -> float:
        """Return the time to obtain a read index. A follower's request counts as its acknowledgement."""
        trip_ms = self._trip_ms(reader, self._leader)
        return trip_ms + self._quorum_ms(self._leader, lambda acks: self._quorums.meets_every_phase1({reader, *acks}))

    # --------------------------------------------------------------------------------------------- any replica proposes

    def _command_ms(self, replica: int) -> float:
        """Return the time from a command's arrival at ``replica`` to its execution there."""
        if replica not in self._commands_ms:
            self._commands_ms[replica] = self._compute_command_ms(replica)
        return self._commands_ms[replica]

    def _compute_command_ms(self, replica: int) -> float:
        formulas = {
            "chain": self._chain_ms,
            "craq": self._chain_ms,
            "epaxos": self._epaxos_ms,
            "mencius": lambda at: self._mencius_ms[at],
            "sdpaxos": self._sdpaxos_ms,
        }
        if self._name in formulas:
            return formulas[self._name](replica)
        if self._capabilities.registers:
            return self._quorum_ms(replica, self._quorums.phase1) + self._decision_ms(replica)
        if self._capabilities.routing == "head-tail":
            return self._chain_ms(replica)
        if self._capabilities.total_order:
            return self._relayed_ms(replica, self._leader, replica)
        local = 0.0 if self._name == "kpaxos" else self._traffic.locality  # its keys never move
        anywhere_ms = fmean(self._relayed_ms(replica, owner, replica) for owner in self._regions)
        return local * self._decision_ms(replica) + (1 - local) * anywhere_ms

    def _relayed_ms(self, origin: int, proposer: int, learner: int) -> float:
        """Return the time until ``learner`` knows a decision that ``origin`` has caused at ``proposer``."""
        return self._hop_ms(origin, proposer) + self._decision_ms(proposer) + self._hop_ms(proposer, learner)

    def _chain_ms(self, replica: int) -> float:
        hops = pairwise([replica, *self._regions, replica])
        return sum(self._hop_ms(*hop) for hop in hops) + len(self._regions) * self._overheads.sync_ms

    def _leased_read_ms(self, region: str, replica: int) -> float:
        """Return the time to ask the tail. A CRAQ member stops waiting as soon as it is clean."""
        tail = max(self._regions)
        trip_ms = self._trip_ms(replica, tail)
        if self._view_lease_ms <= self._farthest_trip_ms(tail):  # its leases end before they arrive
            return self._query_ms(region, replica, trip_ms + self._farthest_trip_ms(replica))
        if self._name != "craq":
            return self._query_ms(region, replica, trip_ms)
        onward = [member for member in self._regions if member >= replica]
        dirty_ms = sum(self._hop_ms(*hop) for hop in pairwise([*onward, replica]))
        writes = self._traffic.writes
        write_rate = sum(writes.values()) - self._traffic.own_rate(writes, region)
        dirty_share = 1 - math.exp(-write_rate * dirty_ms / 1e3)
        # A dirty period is a busy period of an M/D/∞ queue. The end of a short one comes before the tail's reply.
        ends_early = (1 - dirty_share) * trip_ms / dirty_ms if dirty_ms else 0.0
        return dirty_share * self._query_ms(region, replica, trip_ms) * (1 - min(1.0, ends_early) / 2)

    def _query_ms(self, region: str, replica: int, query_ms: float) -> float:
        """Return the time of a chain member's query, and of the wait for the one query that may be in flight."""
        reads = self._traffic.reads
        read_rate = sum(rate for at, rate in self._arrivals(reads) if at == replica)
        offered = query_ms / 1e3 * (read_rate - self._traffic.own_rate(reads, region))
        busy = offered / (offered + math.exp(-offered))
        return query_ms * (1 + busy / 2)

    def _matrix(self, of: Callable[[int, int], float]) -> Times:
        """Return a value for each pair of the replicas that are up, in the order of their ids."""
        return np.array([[of(one, other) for other in self._regions] for one in self._regions])

    def _rates(self, *rates: Mapping[str, float]) -> Times:
        by_replica = dict(self._arrivals(*rates))
        return np.array([by_replica.get(replica, 0.0) for replica in self._regions])

    def _fast_quorum_ms(self, replica: int) -> float:
        return self._quorum_ms(replica, lambda acks: len(acks) >= fast_quorum(self._size))

    def _epaxos_ms(self, replica: int) -> float:
        """Return the time of a command without conflicts."""
        fast_ms = self._fast_quorum_ms(replica)
        if math.isinf(fast_ms):
            return 2 * self._decision_ms(replica) + self._overheads.sync_ms
        return fast_ms + 2 * self._overheads.sync_ms

    @cached_property
    def _epaxos_waits(self) -> list[tuple[KeyClass, dict[int, float], dict[int, float]]]:
        """What conflicts add to a write and to a read of each class of keys, by replica."""
        alone_ms = np.array([self._command_ms(replica) for replica in self._regions])
        if np.isinf(alone_ms).any():
            return []
        has_fast_path = len(self._regions) >= fast_quorum(self._size)
        awaited_ms = {replica: self._fast_quorum_ms(replica) for replica in self._regions}
        paths = EPaxosPaths(
            hops=self._matrix(self._hop_ms),
            fast=alone_ms,
            accept=has_fast_path * np.array([self._decision_ms(replica) for replica in self._regions]),
            quorums=self._matrix(lambda replica, peer: self._trip_ms(replica, peer) <= awaited_ms[replica]),
            sync_ms=self._overheads.sync_ms,
        )
        waits = []
        for key_class in self._traffic.shared_keys:
            write_rates, read_rates = (
                self._rates({at: rate * key_class.shares.get(at, 0.0) / key_class.keys for at, rate in rates.items()})
                for rates in (self._traffic.writes, self._traffic.reads)
            )
            concurrent = (write_rates + read_rates).sum() * alone_ms.max() / 1e3
            if write_rates.any() and concurrent * max(key_class.shares.values()) >= CONFLICTS_MIN:
                writes_ms, reads_ms = epaxos_ms(write_rates, read_rates, paths)
                waits.append((key_class, self._by_replica(writes_ms - alone_ms), self._by_replica(reads_ms - alone_ms)))
        return waits

    @cached_property
    def _mencius_ms(self) -> dict[int, float]:
        """The time of a command at each replica, with the wait for the other logs."""
        commits_ms = self._matrix(lambda proposer, learner: self._relayed_ms(proposer, proposer, learner))
        if np.isinf(commits_ms).any():
            return dict.fromkeys(self._regions, math.inf)
        traffic = self._traffic.writes, self._traffic.reads
        notified = np.array([self._few_waiters_share(replica, self._arrivals(*traffic)) for replica in self._regions])
        skips_ms = notified * np.minimum(commits_ms, self._matrix(self._votes_ms)) + (1 - notified) * commits_ms
        return self._by_replica(mencius_ms(self._rates(*traffic), self._matrix(self._hop_ms), commits_ms, skips_ms))

    def _by_replica(self, values: Times) -> dict[int, float]:
        return dict(zip(self._regions, values.tolist(), strict=True))

    def _few_waiters_share(self, replica: int, arrivals: Sequence[tuple[int, float]]) -> float:
        """Return the probability that few enough other replicas wait for a skip, so that ``replica`` gets its votes."""
        if len(self._regions) <= WAITERS_MAX + 1:
            return 1.0
        mean = sum(1 - math.exp(-rate * self._decision_ms(at) / 1e3) for at, rate in arrivals if at != replica)
        return math.exp(-mean) * sum(mean**count / math.factorial(count) for count in range(WAITERS_MAX))

    def _votes_ms(self, proposer: int, learner: int) -> float:
        """Return the time from a proposal until ``learner`` has a quorum of votes, its own and the proposer's too."""
        paths_ms = sorted(self._hop_ms(proposer, voter) + self._hop_ms(voter, learner) for voter in self._regions)
        return max(self._hop_ms(proposer, learner), paths_ms[self._quorums.phase2_size - 1]) + self._overheads.sync_ms

    def _sdpaxos_ms(self, replica: int) -> float:
        """Return the wait for the command, for its position, and for the commands at earlier positions."""
        sequencer = self._leader
        ordered_ms = self._relayed_ms(replica, sequencer, replica)
        if self._size <= 3:  # the sequencer's vote and the local one are a majority
            ordered_ms = self._trip_ms(replica, sequencer) + self._overheads.sync_ms
        predecessors = []
        for origin, rate in self._arrivals(self._traffic.writes, self._traffic.reads):
            proposed_ms = self._hop_ms(replica, sequencer) - self._hop_ms(origin, sequencer)
            predecessors.append((rate, proposed_ms + self._relayed_ms(origin, origin, replica)))
        return mean_completion_ms(max(self._decision_ms(replica), ordered_ms), predecessors)
