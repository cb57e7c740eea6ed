"""Predicts capacity and latency of the protocols that `synod advise` recommends, and lists the assumptions made.

Surviving the loss of a region requires every write quorum to span regions. With that requirement, each protocol is
estimated twice: with all regions up, and with the leader's region lost.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from deploy.emulation.topology import Topology, load_topology

from . import quorum_latency
from .advice import Advice, extrapolations
from .errors import ModelError, check_topology
from .message_costs import STUDY_FIGURES, MessageCosts
from .network_latency import NetworkTime, network_ms
from .rounds import PROTOCOLS, capacity, round_of, service_ms

ZONED: Final = frozenset({"vpaxos", "wankeeper", "wpaxos"})
"""Protocols with object ownership and per-zone quorums."""

HASHED: Final = "kpaxos"
GROUPS: Final = "multipaxos, one a region"
"""One MultiPaxos cluster per region's partition, with its leader in that region and replicas in all regions."""

GROUPED: Final = frozenset({HASHED, GROUPS})
"""Protocols with one leader per group and majority quorums, modelled as zones that need a majority of regions."""

USUAL_LOCALITY: Final = 0.8
"""The locality assumed for "mostly used from one region"."""


class Requirements(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters that the decision tree does not cover. None selects a default, which is reported."""

    topology: str | None = None
    replicas: int | None = None
    leader: str | None = None
    local: float | None = None
    """The fraction of operations on objects owned in the client's region."""
    conflict: float | None = None
    """The fraction of operations that conflict with concurrent ones."""
    write_share: float | None = None
    value_bytes: int = 100
    durable: bool = True


class ProtocolEstimate(msgspec.Struct, frozen=True, kw_only=True):
    """The predicted performance of one protocol."""

    protocol: str
    capacity: float
    """Operations per second, counting only message costs."""
    regions_ms: dict[str, float]
    """Mean latency of each region's clients on an idle system."""
    lost: str = ""
    """The region that is down."""


class AdviceEstimates(msgspec.Struct, frozen=True, kw_only=True):
    """The estimates for all protocols, with their assumptions."""

    protocols: list[ProtocolEstimate]
    assumptions: list[str]
    extrapolating: list[str]


def estimate_advice(advice: Advice, requirements: Requirements, answers: Mapping[str, bool]) -> AdviceEstimates:
    """Estimate the recommended protocols and a single-leader baseline. Raises `ModelError`.

    All ``answers`` apply, including those that the path through the tree did not need.
    """
    wan, survive_region = (answers.get(name, False) for name in ("wan", "region-failure"))
    return _Estimator(advice, requirements, wan=wan, survive_region=survive_region).estimate()


class _Estimator:
    def __init__(self, advice: Advice, requirements: Requirements, *, wan: bool, survive_region: bool) -> None:
        self._assumed: dict[str, None] = {}
        self._advice = advice
        self._requirements = requirements
        name = requirements.topology or ("wan5" if wan else None)
        if name and not requirements.topology:
            self._assume("the round trips are those between five cloud regions (--topology)")
        self._topology: Topology | None = None if name is None else load_topology(name)
        check_topology(self._topology)
        if name is None and (requirements.leader is not None or requirements.local is not None):
            self._assume("all replicas are on one LAN, so --leader and --local have no effect (--wan, --topology)")
        self._regions = 1 if self._topology is None else len(self._topology.replica_regions)
        self._survive_region = survive_region and self._regions > 1
        self._replicas = requirements.replicas or max(3, self._regions)
        if requirements.replicas is None:
            each = "one in each region" if self._regions > 2 else "in all"
            self._assume(f"there are {self._replicas} replicas, {each} (--replicas)")
        self._writes = self._given(requirements.write_share, 0.5, "half of the operations write (--writes)")

    def _assume(self, sentence: str) -> None:
        self._assumed[sentence] = None

    def _given(self, value: float | None, usual: float, sentence: str) -> float:
        if value is None:
            self._assume(sentence)
            return usual
        return value

    def estimate(self) -> AdviceEstimates:
        leaf = self._advice.leaf
        names = [name for name in (*leaf.built, *leaf.missing) if name in PROTOCOLS or name == HASHED]
        names += [GROUPS] if HASHED in names else []
        names += [name for name in ("multipaxos",) if name not in names]
        prices = [self._estimate_protocol(name) for name in names]
        if self._survive_region:
            lost = self._requirements.leader or self._regions_of()[0]
            prices += [self._estimate_protocol(name, lost=lost) for name in names]
        self._assume("there is no queueing, and message costs are the study's rather than this machine's")
        longest = 0.0 if self._topology is None else max(self._topology.round_trip_ms.values(), default=0.0)
        notes = extrapolations(
            replicas=self._replicas,
            round_trip_ms_max=longest,
            value_bytes=self._requirements.value_bytes,
            durable=self._requirements.durable,
        )
        return AdviceEstimates(protocols=prices, assumptions=list(self._assumed), extrapolating=notes)

    def _regions_of(self) -> tuple[str, ...]:
        assert self._topology is not None, "there are regions only in a topology"
        return self._topology.replica_regions

    def _estimate_protocol(self, protocol: str, *, lost: str | None = None) -> ProtocolEstimate:
        options = self._options(protocol, lost)
        modelled = "wpaxos" if protocol in GROUPED else protocol
        shape = round_of(
            modelled,
            self._replicas,
            q2=options.get("q2"),
            zones=min(self._regions if self._topology is not None else 3, self._replicas),
            zone_failures=options.get("zone_failures", 0),
            conflict=options.get("conflict", 0.0),
            write_share=self._writes,
        )
        costs: MessageCosts = msgspec.structs.replace(
            STUDY_FIGURES, message_bytes=100 + self._requirements.value_bytes, penalty=2.0 if shape.penalty else 1.0
        )
        served = service_ms(shape, costs)
        if self._topology is None:
            waited = shape.phases * quorum_latency.lan_ms(self._replicas, shape.quorum)
            times = [NetworkTime(region="lan", to_leader_ms=quorum_latency.STUDY_LAN_MEAN_MS, quorum_ms=waited)]
        else:
            times = network_ms(modelled, self._topology, self._replicas, write_share=self._writes, lost=lost, **options)
        return ProtocolEstimate(
            protocol=protocol,
            capacity=capacity(shape, costs),
            regions_ms={entry.region: entry.total_ms + served for entry in times},
            lost=lost or "",
        )

    def _options(self, protocol: str, lost: str | None) -> dict[str, Any]:
        """Return a protocol's model parameters, recording an assumption for each default."""
        requirements = self._requirements
        result: dict[str, Any] = {}
        if protocol == "fpaxos" and self._replicas > 2:
            result["q2"] = 2
            self._assume("fpaxos commits with two replicas, and needs all but one to elect a leader")
        if protocol == "epaxos":
            result["conflict"] = self._given(requirements.conflict, 0.0, "no two operations interfere (--conflict)")
        if self._topology is None:
            return result
        if protocol in {"multipaxos", "fpaxos", "raft"} | ZONED:
            result["leader"] = self._place(lost)
        if protocol in GROUPED:
            # A majority of the regions, as many replicas in each.
            result |= {"zone_failures": (self._regions - 1) // 2, "spread": True}
        if protocol == HASHED:
            result["locality"] = 1 / self._regions
            self._assume("kpaxos shards keys by hash, so each region leads an equal share of every client's keys")
        elif protocol in ZONED | GROUPED:
            result["locality"] = self._given(
                requirements.local,
                USUAL_LOCALITY,
                f"{USUAL_LOCALITY:.0%} of the operations are on objects owned in their client's region (--local)",
            )
        if protocol in ZONED:
            if not self._survive_region:
                self._assume("objects are committed within one region, so losing a region loses its objects")
            else:
                result["zone_failures"] = 1
                self._assume(f"{protocol} commits in two regions, so that one may be lost")
        return result

    def _place(self, lost: str | None) -> str:
        """Return the region of the leader, which also owns the non-local objects."""
        regions = self._regions_of()
        if lost is not None:
            left: Mapping[str, float] = {
                name: sum(self._topology.round_trip(name, other) for other in regions if other != lost)
                for name in regions
                if name != lost and self._topology is not None
            }
            place = min(left, key=lambda name: left[name])
            self._assume(f"once {lost} is lost, the leader is elected in {place}, the nearest to the others")
            return place
        if self._requirements.leader is not None:
            if self._requirements.leader not in regions:
                raise ModelError(
                    f"leader: the topology has no region {self._requirements.leader!r} "
                    f"(available: {', '.join(regions)})"
                )
            return self._requirements.leader
        self._assume(f"single leaders and non-local objects are in {regions[0]} (--leader)")
        return regions[0]
