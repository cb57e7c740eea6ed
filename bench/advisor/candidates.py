"""The configurations that meet a scenario's requirements, selected by what each protocol declares."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations, product
from typing import Final

import msgspec

from bench.model.request_latency import configuration_of
from bench.results import Scalar
from bench.workloads.config import TRANSACTIONAL
from deploy.emulation.topology import Topology
from replica.consensus.interface import (
    LEADER_REGION,
    ConfigurationError,
    ProtocolSpec,
    option_names,
    parse_options,
    validate_configuration,
)
from replica.consensus.membership import quorums_of
from replica.consensus.quorums import Majority, Quorums
from replica.consensus.registry import find_protocol

from .scenario import Scenario

_CAPABILITIES: Final = {
    "linearizable": "linearizable reads",
    "total_order": "total order of writes",
    "transactions": "multi-key transactions",
    "compare_and_set": "compare-and-set",
    "exactly_once": "exactly-once retries",
    "crash_recovery": "crash recovery",
}

QUORUM_OPTIONS: Final = ("quorums", "q1", "q2", "f", "e", "f_z", "f_n")

VIEW_LEASE_S_MIN: Final = 1.0

TIMEOUT_ROUND_TRIPS: Final = {
    "election_timeout_min_s": 1.5,
    "election_timeout_max_s": 3.0,
    "roster_lease_s": 3.0,
    "suspicion_s": 2.0,
    "suspicion_timeout_s": 2.0,
}
"""The least value of each timeout, in multiples of the longest round trip between replicas."""


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """A protocol with its replicas' regions, its leader's region and its options."""

    protocol: str
    """The name that `find_protocol` accepts."""
    spec: ProtocolSpec
    leader: str
    """Empty if the protocol has no leader that can be placed."""
    options: dict[str, Scalar]
    survives_regions: int
    survives_replicas: int
    sole_holder: str
    """Is "replica" or "region" if one of several can acknowledge a write alone; otherwise empty."""
    placement: tuple[str, ...]
    """The region of each replica, in id order."""
    placed: bool = False
    """True if `--place` chose the placement."""
    weaker_quorums: bool
    """True if majorities of the same replicas would survive more failures, or hold a write in more places."""

    @property
    def regions(self) -> tuple[str, ...]:
        """The regions that have replicas."""
        return tuple(dict.fromkeys(self.placement))

    @property
    def quorums(self) -> tuple[str, ...]:
        """The options that set its quorums, as ``name=value``, and whether a chain reads under leases."""
        sizes = tuple(f"{name}={self.options[name]}" for name in QUORUM_OPTIONS if name in self.options)
        return (*sizes, "with leases") if "view_lease_s" in self.options else sizes

    @property
    def label(self) -> str:
        """The name in tables, unique among the candidates."""
        sites = [f"in {' + '.join(self.placement)}"] if self.placed else []
        return " ".join([self.protocol, *self.quorums, *sites]) + (f", leader in {self.leader}" if self.leader else "")

    @property
    def cluster_options(self) -> dict[str, Scalar]:
        """The options, including the leader's region."""
        return self.options | ({LEADER_REGION: self.leader} if self.leader else {})

    @property
    def leader_varies(self) -> bool:
        """True if latency depends on a leader or sequencer that cannot be kept in one region."""
        return not self.leader and _has_leader(self.spec)

    @property
    def drawbacks(self) -> list[str]:
        """What the protocol costs besides latency."""
        exposure = [_describe_exposure(self.sole_holder).capitalize()] if self.sole_holder else []
        return list(dict.fromkeys(exposure + self.concessions))

    @property
    def concessions(self) -> list[str]:
        """What it gives up, compared with MultiPaxos with majorities of the same replicas."""
        capabilities = self.spec.offers(parse_options(self.spec, self.options))
        concessions = {
            "Its quorums survive fewer failures than majorities would": self.weaker_quorums,
            "Reads are linearizable only while clock drift is bounded": capabilities.local_reads,
            "Any replica that fails pauses all writes": capabilities.local_reads
            or (capabilities.total_order and capabilities.routing != "leader"),
            "A follower that fails pauses the writes of its clients": capabilities.follower_writes,
            "Its latency changes with the winner of each election": self.leader_varies,
            "Members cannot be replaced, and the protocol cannot be switched": not capabilities.reconfiguration,
            "It cannot recover from the permanent loss of a quorum": self.spec.by_member
            or not (capabilities.reconfiguration and capabilities.total_order),
            "It has no watches, leases, etcd API or metadata store": not capabilities.total_order,
        }
        return [text for text, applies in concessions.items() if applies]


def find_candidates(scenario: Scenario, protocols: Iterable[str]) -> tuple[list[Candidate], dict[str, str]]:
    """Return the qualifying configurations, and the reason for each protocol that has none."""
    candidates: list[Candidate] = []
    dropped: dict[str, str] = {}
    for protocol in protocols:
        try:
            candidates += find_configurations(scenario, protocol)
        except ConfigurationError as error:
            dropped[protocol] = str(error).removeprefix("members: ")
    return candidates, dropped


def find_configurations(scenario: Scenario, protocol: str) -> list[Candidate]:
    """Return one protocol's candidates. Raises `ConfigurationError` if there is none."""
    try:
        spec = find_protocol(protocol)
    except ConfigurationError:
        raise
    except Exception as error:  # a plug-in is user code, and may raise anything on import
        raise ConfigurationError(f"cannot be loaded: {type(error).__name__}: {error}") from error
    defaults = parse_options(spec, {})
    capabilities = spec.offers(defaults)
    if missing := [_CAPABILITIES[name] for name in _needed(scenario) if not getattr(capabilities, name)]:
        raise ConfigurationError(f"no {', no '.join(missing)}")
    if capabilities.local_reads and not scenario.trust_clocks:
        raise ConfigurationError("its reads depend on bounded clock drift")
    leaders = list(filter(scenario.may_lead, scenario.regions)) if LEADER_REGION in option_names(spec) else [""]
    if not leaders:
        raise ConfigurationError("--no-leader-in leaves no region for its leader")
    if leaders == [""] and _has_leader(spec) and scenario.no_leader_in.intersection(scenario.placement):
        raise ConfigurationError("its leader cannot be kept out of a region")
    majority = Majority(range(1, len(scenario.placement) + 1))
    usual_tolerance, usual_holder = _tolerance(scenario, majority), _sole_holder(scenario, majority)
    candidates, reasons = [], []
    for quorum_options in (*_quorum_choices(spec, len(scenario.placement)), *_lease_choices(spec, scenario)):
        options: dict[str, Scalar] = {
            **quorum_options,
            **needed_timeouts(scenario.topology, scenario.regions, defaults),
        }
        try:
            configuration = configuration_of(spec.name, scenario.placement, options)
            validate_configuration(spec, configuration)
            quorums = quorums_of(spec, configuration)
            (regions, replicas), sole_holder = _tolerance(scenario, quorums), _sole_holder(scenario, quorums)
            if regions < scenario.survive_regions or replicas < scenario.survive_replicas:
                raise ConfigurationError(f"its quorums survive the loss of only {describe_losses(regions, replicas)}")
            if sole_holder not in {"", usual_holder, *scenario.waived}:
                raise ConfigurationError(f"{_describe_exposure(sole_holder)}; --survive-{sole_holder}s 0 accepts that")
        except ConfigurationError as error:
            reasons.append(error)
            continue
        candidates += [
            Candidate(
                protocol=protocol,
                spec=spec,
                leader=leader,
                options=options,
                survives_regions=regions,
                survives_replicas=replicas,
                sole_holder=sole_holder,
                placement=scenario.placement,
                weaker_quorums=regions < usual_tolerance[0]
                or replicas < usual_tolerance[1]
                or sole_holder not in {"", usual_holder},
            )
            for leader in leaders
        ]
    if not candidates:
        raise reasons[0]
    return candidates


def _has_leader(spec: ProtocolSpec) -> bool:
    return spec.capabilities.routing == "leader" or spec.name == "sdpaxos"


def _needed(scenario: Scenario) -> list[str]:
    if scenario.purpose != "kv":
        return list(_CAPABILITIES)
    kinds = scenario.workload.shares.keys()
    by_kind = {"total_order": {"scan", "list-runs"}, "transactions": TRANSACTIONAL, "compare_and_set": {"add"}}
    return ["linearizable", "crash_recovery", *(name for name, needing in by_kind.items() if kinds & needing)]


def _quorum_choices(spec: ProtocolSpec, replicas: int) -> Iterator[dict[str, float]]:
    """Yield the default quorums, or every size up to a majority: larger ones are both slower and less available."""
    names = option_names(spec)
    if {"q1", "q2"} <= names:
        for q2 in range((replicas + 1) // 2, 0, -1):
            yield {"q1": replicas + 1 - q2, "q2": q2}
    elif "f_z" in names:
        yield {}
        for zones in range((replicas + 1) // 2):
            if zones != 1:  # 1 is the default
                yield {"f_z": zones}
    else:
        yield {}


def _lease_choices(spec: ProtocolSpec, scenario: Scenario) -> Iterator[dict[str, float]]:
    """Yield a chain's view lease, if clocks are trusted."""
    if scenario.trust_clocks and "view_lease_s" in option_names(spec):
        longest_s = max(scenario.topology.round_trip(*pair) for pair in product(scenario.regions, repeat=2)) / 1e3
        yield {"view_lease_s": max(VIEW_LEASE_S_MIN, round(TIMEOUT_ROUND_TRIPS["roster_lease_s"] * longest_s, 1))}


def needed_timeouts(topology: Topology, regions: Sequence[str], defaults: object) -> dict[str, Scalar]:
    """Return the timeouts whose defaults are too short for replicas in ``regions``."""
    longest_s = max(topology.round_trip(*pair) for pair in product(regions, repeat=2)) / 1e3
    least_s = {name: math.ceil(10 * trips * longest_s) / 10 for name, trips in TIMEOUT_ROUND_TRIPS.items()}
    return {name: seconds for name, seconds in least_s.items() if getattr(defaults, name, math.inf) < seconds}


def _failure_domains(scenario: Scenario) -> tuple[list[set[int]], list[set[int]]]:
    """Return the replicas of each region, and each replica by itself."""
    members = list(enumerate(scenario.placement, 1))
    by_region = [{replica for replica, at in members if at == region} for region in scenario.regions]
    return by_region, [{replica} for replica, _ in members]


def _tolerance(scenario: Scenario, quorums: Quorums) -> tuple[int, int]:
    """Return how many regions, and how many replicas, may fail."""
    by_region, by_replica = _failure_domains(scenario)
    replicas = _tolerated(quorums, by_replica)
    return replicas if len(by_region) == len(by_replica) else _tolerated(quorums, by_region), replicas


def _sole_holder(scenario: Scenario, quorums: Quorums) -> str:
    """Return `Candidate.sole_holder`."""
    by_region, by_replica = _failure_domains(scenario)
    holders = (("replica", by_replica), ("region", by_region))
    return next((holder for holder, groups in holders if len(groups) > 1 and any(map(quorums.phase2, groups))), "")


def _describe_exposure(holder: str) -> str:
    return f"only one {holder} may have an acknowledged write, which is lost if that {holder} is destroyed"


def _tolerated(quorums: Quorums, groups: Sequence[set[int]]) -> int:
    """Return the largest number of groups whose loss always leaves quorums to elect and to decide."""
    for count in range(1, len(groups)):
        for lost in combinations(groups, count):
            survivors = quorums.members.difference(*lost)
            if not (quorums.phase1(survivors) and quorums.phase2(survivors)):
                return count - 1
    return len(groups) - 1


def describe_losses(regions: int, replicas: int) -> str:
    """Return a text such as "1 region or 2 replicas"."""
    return f"{regions} region{'s' * (regions != 1)} or {replicas} replica{'s' * (replicas != 1)}"
