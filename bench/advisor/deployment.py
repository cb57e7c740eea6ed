"""The shell commands that put a recommendation into effect."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from bench.results import Scalar
from deploy.commands.options import parse_option
from replica.consensus.interface import LEADER_REGION, ConfigurationError, option_names, parse_options
from replica.consensus.registry import find_protocol
from replica.consensus.switching import why_not_switchable
from replica.node.config import spell

from .candidates import QUORUM_OPTIONS, TIMEOUT_ROUND_TRIPS, Candidate, needed_timeouts
from .live import LiveCluster
from .member_changes import order_changes
from .scenario import Scenario

BACKUP_FILE: Final = "synod.backup"
RESTORED_DIRECTORY: Final = "data/restored"
SWITCH_LEVEL: Final = 2


class Procedure(msgspec.Struct, frozen=True):
    """Commands to run in order, and when they apply."""

    title: str
    commands: list[str]


def procedures(
    scenario: Scenario,
    candidate: Candidate,
    *,
    topology: str,
    cluster: LiveCluster | None = None,
    runtime: Sequence[str] = (),
    tls: Sequence[str] = (),
    directory: str = "",
    hosts: str = "",
) -> list[Procedure]:
    """Return how to start a new cluster, and how to move a running one.

    ``runtime`` has further arguments of `cluster up`, and ``tls`` those of commands that connect to ``cluster``.
    ``directory`` is that cluster's directory if it is a local one. ``hosts`` is the file of hosts for a new one.
    """
    shape = ["--replicas", str(len(candidate.placement)), "--topology", topology, "--protocol", candidate.protocol]
    shape += _option_flags(candidate.cluster_options)
    start = Procedure("Start a new cluster, with these links emulated", [_synod("cluster", "up", *shape, *runtime)])
    if hosts:
        command = _synod("cluster", "up", "--hosts", hosts, *shape, "--shaping", "none", *runtime)
        start = Procedure("Start a new cluster on the hosts", [command])
    target = ["--endpoints", ",".join(cluster.endpoints), *tls] if cluster else []
    specs = [candidate.spec]
    if cluster is not None:
        try:
            specs.append(find_protocol(cluster.protocol))
        except ConfigurationError:
            return [start, Procedure(f"To see how to move the running cluster, install {cluster.protocol} here", [])]
    obstacle = next(filter(None, map(why_not_switchable, specs)), "")
    if not obstacle and cluster is not None and not _has_placement(candidate, cluster):
        return [start, _move(scenario, candidate, cluster, directory, tls)]
    if not obstacle:
        return [start, _switch(candidate, cluster, target)]
    if cluster is not None and is_running(candidate, cluster):
        return [start, Procedure("The running cluster already has this configuration", [])]
    if tls:
        shape.append("--tls")
    commands = [
        _synod("backup", BACKUP_FILE, *target),
        _synod("restore", BACKUP_FILE, "--folder", RESTORED_DIRECTORY, "--base-port", "0", *shape),
        _synod("cluster", "up", "--folder", RESTORED_DIRECTORY),
    ]
    title = (
        f"Or stop the writers, and restore a backup ({obstacle}). These commands create the cluster on this machine, "
        "with emulated links; on your own hosts, use `synod restore --config`"
    )
    return [start, Procedure(title, commands)]


def is_running(candidate: Candidate, cluster: LiveCluster) -> bool:
    """Return True if the cluster has the candidate's protocol, placement, leader region and quorums."""
    return (
        candidate.protocol == cluster.protocol
        and _has_placement(candidate, cluster)
        and candidate.leader in {"", cluster.leader}
        and all(cluster.options.get(name, "") == spell(candidate.options.get(name, "")) for name in QUORUM_OPTIONS)
        and bool(float(cluster.options.get("view_lease_s", 0))) == ("view_lease_s" in candidate.options)
    )


def _has_placement(candidate: Candidate, cluster: LiveCluster) -> bool:
    return sorted(candidate.placement) == sorted(cluster.regions.values())


def _move(
    scenario: Scenario, candidate: Candidate, cluster: LiveCluster, directory: str, tls: Sequence[str]
) -> Procedure:
    """Return the member changes, with the leader's move before the first removal and the protocol switch at the end."""
    changes = order_changes(
        cluster.regions, candidate.placement, leader=cluster.leader, survive_regions=scenario.survive_regions
    )
    known = list(dict.fromkeys([*cluster.endpoints, *cluster.member_endpoints]))
    endpoints, commands = list(known), []

    def target() -> list[str]:
        return ["--folder", directory] if directory else ["--endpoints", ",".join(endpoints), *tls]

    spec = find_protocol(cluster.protocol)
    if option_names(spec).intersection(QUORUM_OPTIONS):  # other quorums than majorities may not suit every size
        spec = find_protocol("multipaxos")
        commands.append(_synod("protocol", "switch", spec.name, *target()))
    regions = [*cluster.regions.values(), *candidate.placement]
    timeouts = _longer(needed_timeouts(scenario.topology, regions, parse_options(spec, {})), cluster)
    declared, is_preferred = set(cluster.declared_regions), False
    for change in changes:
        if not change.removed:
            number = len(endpoints) - len(known) + 1
            addresses = [] if directory else ["--peer", f"PEER_{number}", "--client", f"CLIENT_{number}"]
            commands.append(
                _synod("member", "add", "--region", change.region, *addresses, *_option_flags(timeouts), *target())
            )
            endpoints.append(f"CLIENT_{number}")
            declared.add(change.region)
            timeouts = {}
            continue
        if not is_preferred and candidate.leader in declared - {""} and LEADER_REGION in option_names(spec):
            commands.append(_synod("leader", "prefer", candidate.leader, *target()))
            is_preferred = True
        commands.append(_synod("member", "remove", str(change.removed), *target()))
    switch = _switch(candidate, msgspec.structs.replace(cluster, declared_regions=frozenset(declared)), target())
    if not (is_preferred and candidate.protocol == spec.name and not candidate.options):
        commands += switch.commands
    title = f"Or move the running cluster, while all its members are up{_precondition(candidate, cluster)}"
    if weak := sum(change.survives_regions < scenario.survive_regions for change in changes):
        title += (
            f". After {weak} of the member changes it survives the loss of fewer regions than asked, until the next"
        )
    if not directory and len(endpoints) > len(known):
        title += (
            ". Replace PEER_n and CLIENT_n with the addresses of the new replicas; "
            "`member add` says how to start one that is not running"
        )
    return Procedure(title, commands)


def _precondition(candidate: Candidate, cluster: LiveCluster) -> str:
    if cluster.feature_level < (level := max(SWITCH_LEVEL, candidate.spec.feature_level)):
        return f", once it is upgraded to feature level {level}"
    if candidate.protocol not in cluster.installed:
        return f", once {candidate.protocol} is installed on every member"
    return ""


def _longer(options: Mapping[str, Scalar], cluster: LiveCluster) -> dict[str, Scalar]:
    """Return the options without those timeouts that the cluster has at least as long."""
    timeouts = TIMEOUT_ROUND_TRIPS.keys() & cluster.options.keys()
    return {
        name: value
        for name, value in options.items()
        if name not in timeouts or float(cluster.options[name]) < float(value)
    }


def _switch(candidate: Candidate, cluster: LiveCluster | None, target: Sequence[str]) -> Procedure:
    title, options, moves = "Or switch a running cluster", candidate.cluster_options, []
    if cluster is None and candidate.placed:
        title += " with these members; for another one, give its --endpoints to get the member changes"
    if cluster is not None:
        title = f"Or switch the running cluster{_precondition(candidate, cluster)}"
        if candidate.leader and candidate.leader not in cluster.declared_regions:
            options = candidate.options
            leader = next(replica for replica, region in cluster.regions.items() if region == candidate.leader)
            moves = [_synod("leader", "move", str(leader), *target)]
        # A switch keeps the current options, and these would change the latency.
        kept = {*QUORUM_OPTIONS, "vote_notices", "relay_groups"} & cluster.options.keys() & option_names(candidate.spec)
        defaults = parse_options(candidate.spec, {})
        options = _longer({name: getattr(defaults, name) for name in sorted(kept)} | options, cluster)
    return Procedure(
        title, [_synod("protocol", "switch", candidate.protocol, *_option_flags(options), *target), *moves]
    )


def _option_flags(options: Mapping[str, Scalar]) -> list[str]:
    return [word for name, value in options.items() for word in ("--option", f"{name}={_literal(value)}")]


def _literal(value: Scalar) -> str:
    """Format an option's value, quoting a text that would be parsed as something else, such as a region named 1."""
    return spell(value) if parse_option(f"name={spell(value)}")[1] == value else json.dumps(value)


def _synod(*arguments: str) -> str:
    return shlex.join(["synod", *arguments])
