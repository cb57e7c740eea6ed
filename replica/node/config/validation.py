"""Validates a replica's configuration. Every error message starts with the name of the field."""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from replica.consensus.interface import ConfigurationError, parse_options, validate_configuration
from replica.consensus.membership import with_checked_leader_region
from replica.consensus.registry import find_protocol
from replica.consensus.switching import why_not_switchable
from replica.consensus.timing import require_overridable
from replica.extras import MissingExtra, extra
from replica.kv.operations import BATCH_OPERATIONS_MAX, OPERATION_BYTES_MAX, SESSION_WINDOW
from replica.storage.data_directory import is_formatted
from replica.text.addresses import split_address, split_list

from .fields import (
    ArtifactRootConfig,
    CompactionPolicy,
    MemberConfig,
    NodeConfig,
    OidcConfig,
    SecurityConfig,
    SnapshotPolicy,
)
from .group_rules import GroupRule

COMPACTION_SAMPLES_MAX: Final = 100_000
"""Maximum number of revision samples that a replica keeps for `CompactionPolicy.keep_s`."""

SPARE_INTERVAL_MS_MAX: Final = 20
"""Heartbeats are delayed too, so this must stay far below an election timeout."""

CONFIG_MAP_MARKER: Final = re.compile(r"configmap:(?P<name>[a-z0-9][a-z0-9.-]*)/(?!format$)(?P<key>[\w.-]+)", re.ASCII)
"""A ``bootstrap_marker`` that is the key of a ConfigMap (`replica.node.config_map_marker`)."""


def _check_console(config: NodeConfig) -> None:
    if not config.console.listen:
        return
    _check_address("console.listen", config.console.listen)
    try:
        options = shlex.split(config.console.options)
    except ValueError as error:
        raise ConfigurationError(f"console.options: {error}") from None
    if config.security.client.certificate and not any(word.startswith("--tls-authority") for word in options):
        raise ConfigurationError(
            "console.options: the client listener uses TLS; add --tls-authority FILE so that the console can verify it"
        )


def _check_artifact_root(config: ArtifactRootConfig) -> None:
    record = config.to_record()
    if problem := record.problem():
        raise ConfigurationError(f"artifact_root: {problem}")
    if record.root.startswith("file:") and not record.consoles:
        raise ConfigurationError("artifact_root.consoles: name a console, or record the directory with `synod md root`")


def validate(config: NodeConfig) -> None:
    if not config.cluster:
        raise ConfigurationError("cluster: must not be empty")
    if config.replica < 1:
        raise ConfigurationError(f"replica: {config.replica} is not a positive integer")
    if not config.data:
        raise ConfigurationError("data: must not be empty")
    _check_addresses(config)
    _check_limits(config)
    _check_security(config.security)
    _check_oidc(config.security.oidc)
    _check_console(config)
    _check_artifact_root(config.artifact_root)
    if not 1 <= config.etcd.login_ttl_s <= 365 * 86_400:
        raise ConfigurationError(f"etcd.login_ttl_s: {config.etcd.login_ttl_s} is not between a second and a year")
    if config.log.metrics_every_s < 0:
        raise ConfigurationError(f"log.metrics_every_s: {config.log.metrics_every_s} is negative (0: never)")
    if config.bootstrap and config.join:
        raise ConfigurationError("join: a replica is either bootstrapped or joins, not both")
    _check_bootstrap_marker(config.bootstrap_marker)
    _check_members(config.members)
    if not config.members:
        raise ConfigurationError("members: at least one replica is required")
    if config.member(config.replica) is None and not config.join:
        ids = ", ".join(str(member.replica) for member in config.members)
        raise ConfigurationError(
            f"replica: {config.replica} is not among the members ({ids}); "
            "a replica that is to be added to a running cluster is started with --join"
        )
    spec = find_protocol(config.protocol.name)
    _check_compaction(config.compaction)
    if config.compaction.enabled and not spec.capabilities.total_order:
        raise ConfigurationError(
            f"compaction: protocol {spec.name!r} orders by object and has no store revisions to compact"
        )
    require_overridable(config.protocol.timeout_overrides)
    options = parse_options(spec, config.protocol.options)
    # A replica that is not bootstrapping gets members and quorums from the cluster; the file only lists contacts.
    formatted = is_formatted(Path(config.data))
    if not config.join and not formatted:
        options = validate_configuration(spec, with_checked_leader_region(spec, config.initial_configuration()))
    offered = spec.offers(options).reads
    if (formatted or config.join) and not why_not_switchable(spec):
        offered |= {"log", "read-index", "lease", "quorum"}  # the cluster may run another protocol by now
    if config.reads not in {"auto", *offered}:
        raise ConfigurationError(
            f"reads: protocol {spec.name!r} has no reads by {config.reads!r} "
            f"(it has: {', '.join(sorted(offered)) or 'none'})"
        )


def _check_compaction(policy: CompactionPolicy) -> None:
    if policy.keep_revisions < 0:
        raise ConfigurationError(f"compaction.keep_revisions: {policy.keep_revisions} is negative (0: no bound)")
    for name, seconds in (("keep_s", policy.keep_s), ("initial_keep_s", policy.initial_keep_s)):
        if not 0 <= seconds < math.inf:
            raise ConfigurationError(f"compaction.{name}: {seconds} is not a time in seconds (0: no bound)")
    if not 0 < policy.every_s < math.inf:
        raise ConfigurationError(f"compaction.every_s: {policy.every_s} is not a positive time in seconds")
    if policy.keep_s / policy.every_s > COMPACTION_SAMPLES_MAX:
        raise ConfigurationError(
            f"compaction.every_s: {policy.every_s} is too often for keep_s {policy.keep_s}: at most "
            f"{COMPACTION_SAMPLES_MAX} samples are kept"
        )


def _check_addresses(config: NodeConfig) -> None:
    listening = {"listen.peer": config.listen.peer, "listen.client": config.listen.client}
    if config.listen.metrics:
        listening["listen.metrics"] = config.listen.metrics
    for index, listener in enumerate(config.listeners):
        listening[f"listeners[{index}].listen"] = listener.listen
        for replica, address in listener.members.items():
            if replica < 1:
                raise ConfigurationError(f"listeners[{index}].members: {replica} is not a positive integer")
            _check_address(f"listeners[{index}].members.{replica}", address, port_min=1)
    used: dict[str, str] = {}
    for path, addresses in listening.items():
        for address in split_list(addresses):
            _check_address(path, address)
            if address in used and not address.endswith(":0"):
                raise ConfigurationError(f"{path}: {address} is already used by {used[address]}")
            used[address] = path
    for path, address in (("advertise.peer", config.advertise.peer), ("advertise.client", config.advertise.client)):
        if address:
            _check_address(path, address)


def _check_address(path: str, address: str, *, port_min: int = 0) -> None:
    try:
        split_address(address, port_min=port_min)
    except ValueError as error:
        raise ConfigurationError(f"{path}: {error}") from None


def _check_security(security: SecurityConfig) -> None:
    for path, tls in (("security.peer", security.peer), ("security.client", security.client)):
        for name, other in (("certificate", "key"), ("key", "certificate")):
            if getattr(tls, name) and not getattr(tls, other):
                raise ConfigurationError(f"{path}.{other}: is required with {path}.{name}")
        if tls.authority and not tls.certificate:
            raise ConfigurationError(f"{path}.certificate: is required with {path}.authority")
    if security.peer.certificate and not security.peer.authority:
        raise ConfigurationError("security.peer.authority: is required: between replicas, TLS is mutual")


def is_secure_url(url: str) -> bool:
    """Return True for HTTPS, and for HTTP to this machine."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    if parts.scheme == "http":
        return parts.hostname in {"localhost", "127.0.0.1", "::1"}
    return parts.scheme == "https" and bool(parts.hostname)


def _check_oidc(oidc: OidcConfig) -> None:
    if not oidc.issuer:
        return
    if not is_secure_url(oidc.issuer) or len(oidc.issuer) > 255:
        raise ConfigurationError(f"security.oidc.issuer: {oidc.issuer!r} is not an HTTPS URL of up to 255 characters")
    for name in ("client_id", "groups", "groups_claim", "groups_field"):
        if not getattr(oidc, name):
            raise ConfigurationError(f"security.oidc.{name}: is required with security.oidc.issuer")
    if not 1 <= oidc.roles_ttl_s <= 366 * 86_400:
        raise ConfigurationError(f"security.oidc.roles_ttl_s: {oidc.roles_ttl_s} is not between a second and a year")
    try:
        with extra("oidc", "joserfc", "requests"):
            for rule in oidc.groups:
                GroupRule(rule)
    except MissingExtra as error:
        raise ConfigurationError(f"security.oidc.issuer: {error}") from None
    except ValueError as error:
        raise ConfigurationError(f"security.oidc.groups: {error}") from None


def _check_bootstrap_marker(marker: str) -> None:
    if marker.startswith("configmap:") and not CONFIG_MAP_MARKER.fullmatch(marker):
        raise ConfigurationError(
            f"bootstrap_marker: {marker!r} is not configmap:NAME/KEY, with a key other than `format`"
        )


def _check_members(members: Sequence[MemberConfig]) -> None:
    seen: set[int] = set()
    for index, member in enumerate(members):
        if member.replica < 1:
            raise ConfigurationError(f"members[{index}].replica: {member.replica} is not a positive integer")
        if member.replica in seen:
            raise ConfigurationError(f"members[{index}].replica: replica id {member.replica} appears more than once")
        seen.add(member.replica)
        _check_address(f"members[{index}].peer", member.peer)
        if member.client:
            _check_address(f"members[{index}].client", member.client)


_MAY_BE_ZERO = frozenset({"client_operations_per_s_max"})


def _check_limits(config: NodeConfig) -> None:
    if not 0 <= config.spare_interval_ms <= SPARE_INTERVAL_MS_MAX:
        raise ConfigurationError(
            f"spare_interval_ms: {config.spare_interval_ms:g} is not from 0 to {SPARE_INTERVAL_MS_MAX}"
        )
    if config.batch_max < 1:
        raise ConfigurationError(f"batch_max: {config.batch_max} is less than 1")
    if not config.batching and config.sync_mode == "thread":
        raise ConfigurationError("batching: cannot be off with sync_mode thread, which syncs several commits at once")
    for table, struct in (("limits", config.limits), ("storage", config.storage)):
        for field in msgspec.structs.fields(type(struct)):
            value = getattr(struct, field.name)
            if value < 0 or (value == 0 and field.name not in _MAY_BE_ZERO):
                raise ConfigurationError(f"{table}.{field.name}: {value} is not positive")
    for field in msgspec.structs.fields(SnapshotPolicy):
        value = getattr(config.snapshot, field.name)
        if value < 0:
            raise ConfigurationError(f"snapshot.{field.name}: {value} is negative (0: never)")
    for name, seconds in msgspec.structs.asdict(config.integrity).items():
        if not 0 <= seconds < math.inf:
            raise ConfigurationError(f"integrity.{name}: {seconds} is not a time in seconds (0: never)")
    limits = config.limits
    for name, most in (
        ("run_operations_max", BATCH_OPERATIONS_MAX),
        ("session_operations_max", SESSION_WINDOW),
    ):
        if getattr(limits, name) > most:
            raise ConfigurationError(f"limits.{name}: {getattr(limits, name)} is more than {most}")
    if limits.frame_bytes_max < 2 * OPERATION_BYTES_MAX:
        raise ConfigurationError(
            f"limits.frame_bytes_max: {limits.frame_bytes_max} is less than two operations of the largest size "
            f"({2 * OPERATION_BYTES_MAX})"
        )
