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

TIMEOUT_ROUND_TRIPS: Final = {
    "election_timeout_min_s": 1.5,
    "election_timeout_max_s": 3.0,
    "roster_lease_s": 3.0,
    "suspicion_s": 2.0,
    "suspicion_timeout_s": 2.0,
}
"""The least value of each timeout, in multiples of the longest round trip between replicas."""


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """A protocol with its leader's region and its options."""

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

    @property
    def label(self) -> str:
        """The name in tables, unique among the candidates."""
        quorums = [f"{name}={self.options[name]}" for name in QUORUM_OPTIONS if name in self.options]
        return " ".join([self.protocol, *quorums]) + (f", leader in {self.leader}" if self.leader else "")

    @property
    def cluster_options(self) -> dict[str, Scalar]:
        """The options, including the leader's region."""
        return self.options | ({LEADER_REGION: self.leader} if self.leader else {})

    @property
    def leader_varies(self) -> bool:
        """True if latency depends on a leader or sequencer that cannot be kept in one region."""
        return not self.leader and (self.spec.capabilities.routing == "leader" or self.spec.name == "sdpaxos")

    @property
    def drawbacks(self) -> list[str]:
        """What the protocol costs besides latency."""
        capabilities = self.spec.capabilities
        drawbacks = {
            _describe_exposure(self.sole_holder).capitalize(): bool(self.sole_holder),
            "Reads are linearizable only while clock drift is bounded": capabilities.local_reads,
            "Any replica that fails pauses all writes": capabilities.local_reads
            or (capabilities.total_order and capabilities.routing != "leader"),
            "Its latency changes with the winner of each election": self.leader_varies,
            "Members cannot be replaced, and the protocol cannot be switched": not capabilities.reconfiguration,
            "It cannot recover from the permanent loss of a quorum": self.spec.by_member,
            "It has no watches, leases, etcd API or metadata store": not capabilities.total_order,
        }
        return [text for text, applies in drawbacks.items() if applies]


def find_candidates(scenario: Scenario, protocols: Iterable[str]) -> tuple[list[Candidate], dict[str, str]]:
    """Return the qualifying configurations, and the reason for each protocol that has none."""
    candidates: list[Candidate] = []
    dropped: dict[str, str] = {}
    for protocol in protocols:
        try:
            candidates += _configurations(scenario, protocol)
        except ConfigurationError as error:
            dropped[protocol] = str(error).removeprefix("members: ")
    return candidates, dropped


def _configurations(scenario: Scenario, protocol: str) -> list[Candidate]:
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
    leaders = (scenario.leader,) if scenario.leader else scenario.regions
    candidates, reasons = [], []
    for quorum_options in _quorum_choices(spec, len(scenario.placement)):
        options: dict[str, Scalar] = {**quorum_options, **_timeouts(scenario, defaults)}
        try:
            regions, replicas = _require_tolerance(scenario, spec, options)
            sole_holder = _require_durability(scenario, spec, options)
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
            )
            for leader in (leaders if LEADER_REGION in option_names(spec) else ("",))
        ]
    if not candidates:
        raise reasons[0]
    return candidates


def _needed(scenario: Scenario) -> list[str]:
    if scenario.purpose != "kv":
        return list(_CAPABILITIES)
    kinds = scenario.workload.shares.keys()
    by_kind = {"total_order": {"scan", "list-runs"}, "transactions": TRANSACTIONAL, "compare_and_set": {"add"}}
    return ["linearizable", "crash_recovery", *(name for name, needing in by_kind.items() if kinds & needing)]


def _quorum_choices(spec: ProtocolSpec, replicas: int) -> Iterator[dict[str, int]]:
    """Yield the default quorums, or every size up to a majority: larger ones are both slower and less available."""
    names = option_names(spec)
    if {"q1", "q2"} <= names:
        yield from ({"q1": replicas + 1 - q2, "q2": q2} for q2 in range((replicas + 1) // 2, 0, -1))
    elif "f_z" in names:
        yield {}
        yield from ({"f_z": zones} for zones in range((replicas + 1) // 2) if zones != 1)  # 1 is the default
    else:
        yield {}


def _timeouts(scenario: Scenario, defaults: object) -> dict[str, Scalar]:
    """Return the timeouts whose defaults are too short for the network."""
    longest_s = max(scenario.topology.round_trip(*pair) for pair in product(scenario.regions, repeat=2)) / 1e3
    least_s = {name: math.ceil(10 * trips * longest_s) / 10 for name, trips in TIMEOUT_ROUND_TRIPS.items()}
    return {name: seconds for name, seconds in least_s.items() if getattr(defaults, name, math.inf) < seconds}


def _require_tolerance(scenario: Scenario, spec: ProtocolSpec, options: dict[str, Scalar]) -> tuple[int, int]:
    """Return how many regions, and how many replicas, may fail. Raises `ConfigurationError` if too few may."""
    configuration = configuration_of(spec.name, scenario.placement, options)
    validate_configuration(spec, configuration)
    quorums, members = quorums_of(spec, configuration), configuration.members
    by_region = [{member.replica for member in members if member.region == region} for region in scenario.regions]
    replicas = _tolerated(quorums, [{member.replica} for member in members])
    regions = replicas if len(by_region) == len(members) else _tolerated(quorums, by_region)
    if regions < scenario.survive_regions or replicas < scenario.survive_replicas:
        raise ConfigurationError(f"its quorums survive the loss of only {describe_losses(regions, replicas)}")
    return regions, replicas


def _require_durability(scenario: Scenario, spec: ProtocolSpec, options: dict[str, Scalar]) -> str:
    """Return `Candidate.sole_holder`. Raises `ConfigurationError` if a majority is safer, unless that is waived."""
    configuration = configuration_of(spec.name, scenario.placement, options)
    quorums, members = quorums_of(spec, configuration), configuration.members
    by_region = [{member.replica for member in members if member.region == region} for region in scenario.regions]
    for holder, groups in (("replica", [{member.replica} for member in members]), ("region", by_region)):
        if len(groups) > 1 and any(map(quorums.phase2, groups)):
            if holder not in scenario.waived and not any(map(Majority(configuration.replicas).phase2, groups)):
                raise ConfigurationError(f"{_describe_exposure(holder)}; --survive-{holder}s 0 accepts that")
            return holder
    return ""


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
