"""The parts of a replica's configuration that a new member should have too."""

from __future__ import annotations

import os
from collections.abc import Container, Iterator
from typing import Any, Final

import msgspec

from .fields import Limits, NodeConfig, SecurityConfig
from .loading import spell
from .memory import lowered_limits

_PER_REPLICA: Final = frozenset({
    "cluster", "replica", "data", "region", "zone", "members", "listen", "advertise", "protocol", "console",
    "listeners", "bootstrap", "bootstrap_marker", "join",
})  # fmt: skip

_FILES: Final = frozenset({"security.tokens", "security.oidc.authority"})


def protections_of(security: SecurityConfig) -> tuple[str, ...]:
    """Return the fields that are set to protect the client listener. Peers cannot connect without the same TLS."""
    files = {
        "security.client.certificate": security.client.certificate,
        "security.client.authority": security.client.authority,
        "security.tokens": security.tokens,
    }
    return tuple(path for path, file in files.items() if file)


def missing_protections(security: SecurityConfig, others: Container[str], *, auth_enabled: bool) -> list[str]:
    """Return the protections of ``security`` without which another replica would expose the data."""
    missing = [name for name in protections_of(security) if name not in others]
    if auth_enabled and "security.tokens" in missing:
        missing.remove("security.tokens")  # the replicated state keeps anonymous clients out
    return missing


def shared_settings(config: NodeConfig) -> dict[str, str]:
    """Return the settings that differ from their defaults and do not identify the replica, as ``--set`` takes them."""
    limits = msgspec.structs.replace(Limits(), **lowered_limits())  # a new member has a memory limit of its own
    return dict(_differences(config, NodeConfig(cluster="", replica=0, data="", limits=limits), ""))


def _differences(actual: Any, default: Any, prefix: str) -> Iterator[tuple[str, str]]:
    for name in actual.__struct_fields__:
        path, value = prefix + name, getattr(actual, name)
        if path in _PER_REPLICA or value == getattr(default, name):
            continue
        if isinstance(value, msgspec.Struct):
            yield from _differences(value, getattr(default, name), f"{path}.")
        elif path.startswith(("security.peer.", "security.client.")) or path in _FILES:
            yield path, os.path.abspath(value)
        elif isinstance(value, list) and any("," in item for item in value):
            yield path, msgspec.json.encode(value).decode()
        else:
            yield path, ",".join(value) if isinstance(value, list) else spell(value)
