"""Describes the options that weaken one of the store's guarantees. They are allowed, and never silent."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import Configuration, ConfigurationError, ProtocolSpec, parse_options
from replica.consensus.membership import quorums_of
from replica.consensus.registry import find_protocol

from .config import NodeConfig

CHECK: Final = "guarantees"
"""Marks these warnings in a replica's status. They are a choice, so no health metric or alert reports them."""


def describe_weak_options(config: NodeConfig) -> list[str]:
    """Return the warnings for a replica that has not started yet."""
    warnings = describe_weak_settings(config)
    if config.members and not config.join:
        with suppress(ConfigurationError):  # starting the replica reports that
            warnings += describe_weak_protocol(find_protocol(config.protocol.name), config.initial_configuration())
    return warnings


def describe_weak_settings(config: NodeConfig) -> list[str]:
    """Return the warnings for a replica's own settings."""
    warnings = []
    if config.durability == "none":
        warnings.append('durability = "none": writes are not synced, so a power cut may lose acknowledged ones')
    if config.reads == "lease":
        warnings.append('reads = "lease": linearizable reads may be stale if clocks drift by more than lease_drift')
    return warnings


def describe_weak_protocol(spec: ProtocolSpec, configuration: Configuration) -> list[str]:
    """Return the warnings for the protocol's options."""
    declared = [] if spec.weaknesses is None else spec.weaknesses(parse_options(spec, configuration.options))
    return _describe_weak_quorums(spec, configuration) + declared


def _describe_weak_quorums(spec: ProtocolSpec, configuration: Configuration) -> list[str]:
    """Return the warnings for quorums that are not majorities, unless the protocol has them without any option."""
    sizes = _quorum_sizes(spec, configuration)
    with suppress(ConfigurationError):
        if sizes == _quorum_sizes(spec, replace(configuration, options={})):
            return []
    replicas, (_, acknowledging) = len(configuration.replicas), sizes
    majority = replicas // 2 + 1
    effects = []
    if acknowledging < majority:
        effects.append(f"a write is acknowledged by {acknowledging} of {replicas} replicas, and lost with their disks")
    if max(sizes) > majority:
        effects.append(f"serving may need {max(sizes)} of {replicas} replicas")
    return [f"the protocol's quorums are not majorities: {'; '.join(effects)}"] if effects else []


def _quorum_sizes(spec: ProtocolSpec, configuration: Configuration) -> tuple[int, int]:
    quorums = quorums_of(spec, configuration)
    return quorums.phase1_size, quorums.phase2_size
