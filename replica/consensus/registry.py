"""Protocol registry: resolves a protocol name to its `ProtocolSpec`.

Names are entry points of the group `synod.protocols`, so any installed package can add one. Built-in protocols are also
listed here, so that a checkout works before it is installed. A name of the form `path/to/file.py:ATTRIBUTE` loads a
specification from a file, which is convenient during development.

This is the only module of the package that reads files. No protocol imports it.
"""

from __future__ import annotations

import importlib
from typing import Final

from replica.plugin_files import import_file
from replica.plugins import PROTOCOL_GROUP, entry_points

from .interface import ConfigurationError, ProtocolSpec

_ROUTINGS: Final = ("leader", "nearest", "owner", "head-tail")
_READ_METHODS: Final = ("log", "read-index", "lease", "quorum")

GROUP: Final = PROTOCOL_GROUP
"""The entry-point group."""

BUILT_IN: Final = {
    "abd": "replica.consensus.abd:PROTOCOL",
    "bodega": "replica.consensus.bodega:PROTOCOL",
    "caspaxos": "replica.consensus.caspaxos:PROTOCOL",
    "chain": "replica.consensus.chain:PROTOCOL",
    "craq": "replica.consensus.chain:CRAQ",
    "dynamo": "replica.consensus.dynamo:PROTOCOL",
    "epaxos": "replica.consensus.epaxos:PROTOCOL",
    "fpaxos": "replica.consensus.multipaxos:FPAXOS",
    "kpaxos": "replica.consensus.kpaxos:PROTOCOL",
    "m2paxos": "replica.consensus.m2paxos:PROTOCOL",
    "mencius": "replica.consensus.mencius:PROTOCOL",
    "multipaxos": "replica.consensus.multipaxos:PROTOCOL",
    "n2paxos": "replica.consensus.n2paxos:PROTOCOL",
    "null": "replica.consensus.null:PROTOCOL",
    "pigpaxos": "replica.consensus.pigpaxos:PROTOCOL",
    "raft": "replica.consensus.raft:PROTOCOL",
    "sdpaxos": "replica.consensus.sdpaxos:PROTOCOL",
    "vpaxos": "replica.consensus.vpaxos:PROTOCOL",
    "wankeeper": "replica.consensus.wankeeper:PROTOCOL",
    "wpaxos": "replica.consensus.wpaxos:PROTOCOL",
}
"""The built-in protocols by name, identical to the project's entry points."""


def available() -> tuple[str, ...]:
    """Return the sorted names that `find_protocol` accepts."""
    return tuple(sorted(_references()))


def find_protocol(name: str) -> ProtocolSpec:
    """Return the protocol registered as `name`, or the one that `file.py:ATTRIBUTE` refers to.

    Raises `ConfigurationError` that lists the available protocols, or says why loading failed.
    """
    path, colon, attribute = name.rpartition(":")
    if colon and path.endswith(".py"):
        return _from_file(path, attribute)
    references = _references()
    if name not in references:
        raise ConfigurationError(
            f"protocol: there is no protocol {name!r} (there are: {', '.join(sorted(references))}; "
            f"or name a file as path.py:ATTRIBUTE)"
        )
    values = references[name]
    if len(values) > 1:
        raise ConfigurationError(
            f"protocol: {name!r} is offered more than once: {', '.join(sorted(values))}; uninstall all but one"
        )
    (value,) = values
    module, _, attribute = value.partition(":")
    try:
        found: object = getattr(importlib.import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise ConfigurationError(f"protocol: {name!r} ({value}) could not be loaded: {error}") from error
    return _checked(found, name)


def _references() -> dict[str, set[str]]:
    references = {name: {value} for name, value in BUILT_IN.items()}
    for entry_point in entry_points(group=GROUP):
        references.setdefault(entry_point.name, set()).add(entry_point.value.replace(" ", ""))
    return references


def _from_file(path: str, attribute: str) -> ProtocolSpec:
    try:
        module = import_file(path)
    except OSError as error:
        raise ConfigurationError(f"protocol: {path} could not be read: {error}") from error
    if not hasattr(module, attribute):
        raise ConfigurationError(f"protocol: {path} defines no {attribute!r}")
    return _checked(getattr(module, attribute), f"{path}:{attribute}")


def _checked(found: object, name: str) -> ProtocolSpec:
    if not isinstance(found, ProtocolSpec):
        raise ConfigurationError(f"protocol: {name!r} is a {type(found).__name__}, not a ProtocolSpec")
    capabilities = found.capabilities
    _require_known(name, "routing", capabilities.routing, _ROUTINGS)
    for method in sorted(capabilities.reads):
        _require_known(name, "read method", method, _READ_METHODS)
    return found


def _require_known(protocol: str, what: str, value: str, known: tuple[str, ...]) -> None:
    if value not in known:
        raise ConfigurationError(
            f"protocol: {protocol} declares the unknown {what} {value!r} (use one of: {', '.join(known)})"
        )
