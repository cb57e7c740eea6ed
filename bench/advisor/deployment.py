"""The shell commands that put a recommendation into effect."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from bench.results import Scalar
from deploy.cli_options import parse_option
from replica.consensus.interface import ConfigurationError, option_names, parse_options
from replica.consensus.registry import find_protocol
from replica.consensus.switching import why_not_switchable
from replica.node.config import spell

from .candidates import QUORUM_OPTIONS, TIMEOUT_ROUND_TRIPS, Candidate
from .live import LiveCluster

BACKUP_FILE: Final = "synod.backup"
RESTORED_DIRECTORY: Final = "data/restored"
SWITCH_LEVEL: Final = 2


class Procedure(msgspec.Struct, frozen=True):
    """Commands to run in order, and when they apply."""

    title: str
    commands: list[str]


def procedures(
    candidate: Candidate,
    *,
    replicas: int,
    topology: str,
    cluster: LiveCluster | None = None,
    runtime: Sequence[str] = (),
    tls: Sequence[str] = (),
) -> list[Procedure]:
    """Return how to start a new cluster, and how to move a running one.

    ``runtime`` has further arguments of `cluster up`, and ``tls`` those of commands that connect to ``cluster``.
    """
    shape = ["--replicas", str(replicas), "--topology", topology, "--protocol", candidate.protocol]
    shape += _option_flags(candidate.cluster_options)
    start = Procedure("Start a new cluster, with these links emulated", [_synod("cluster", "up", *shape, *runtime)])
    target = ["--endpoints", ",".join(cluster.endpoints), *tls] if cluster else []
    specs = [candidate.spec]
    if cluster is not None:
        try:
            specs.append(find_protocol(cluster.protocol))
        except ConfigurationError:
            return [start, Procedure(f"To see how to move the running cluster, install {cluster.protocol} here", [])]
    obstacle = next(filter(None, map(why_not_switchable, specs)), "")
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
    """Return True if the cluster has the candidate's protocol, leader region and quorums."""
    return (
        candidate.protocol == cluster.protocol
        and candidate.leader in {"", cluster.leader}
        and all(cluster.options.get(name, "") == spell(candidate.options.get(name, "")) for name in QUORUM_OPTIONS)
    )


def _switch(candidate: Candidate, cluster: LiveCluster | None, target: Sequence[str]) -> Procedure:
    title, options, moves = "Or switch a running cluster", candidate.cluster_options, []
    if cluster is not None:
        title = "Or switch the running cluster"
        if cluster.feature_level < (level := max(SWITCH_LEVEL, candidate.spec.feature_level)):
            title += f", once it is upgraded to feature level {level}"
        elif candidate.protocol not in cluster.installed:
            title += f", once {candidate.protocol} is installed on every member"
        if candidate.leader and candidate.leader not in cluster.declared_regions:
            options = candidate.options
            leader = next(replica for replica, region in cluster.regions.items() if region == candidate.leader)
            moves = [_synod("leader", "move", str(leader), *target)]
        # A switch keeps the current options, and these would change the latency.
        kept = {*QUORUM_OPTIONS, "vote_notices", "relay_groups"} & cluster.options.keys() & option_names(candidate.spec)
        defaults = parse_options(candidate.spec, {})
        options = {name: getattr(defaults, name) for name in sorted(kept)} | options
        for name in TIMEOUT_ROUND_TRIPS.keys() & options.keys() & cluster.options.keys():
            if float(cluster.options[name]) >= float(options[name]):
                del options[name]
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
