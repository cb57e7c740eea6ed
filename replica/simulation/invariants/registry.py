"""Which witness watches which protocol.

A protocol that is built on one of these, with its messages, is watched by the same witness: what messages promise does
not depend on who wraps them. Somebody who knows better names a witness, or none.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable, Mapping
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Final

from replica.consensus.interface import ConfigurationError, ProtocolSpec
from replica.consensus.registry import find_protocol
from replica.simulation.invariants.abd import AbdChecker
from replica.simulation.invariants.base import InvariantChecker, SingleReplicaChecker
from replica.simulation.invariants.chain import ChainChecker
from replica.simulation.invariants.dynamo import DynamoChecker
from replica.simulation.invariants.epaxos import EPaxosChecker
from replica.simulation.invariants.multi_log import MultiLogChecker
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.invariants.pigpaxos import PigPaxosChecker
from replica.simulation.invariants.placement import PlacementChecker
from replica.simulation.invariants.raft import RaftChecker
from replica.simulation.invariants.wpaxos import M2PaxosChecker, WPaxosChecker

ENTRY_POINT_GROUP: Final = "synod.witnesses"
"""The entry-point group in which a package names the witness of its protocol, by the protocol's name."""

NO_CHECKER: Final = "none"
"""The name of the witness that sees nothing."""

_LIBRARY: Final = Path(runpy.__file__).parent

CHECKERS: Final[Mapping[str, Callable[[], InvariantChecker]]] = {
    "multipaxos": MultiPaxosChecker,
    "fpaxos": MultiPaxosChecker,
    "null": SingleReplicaChecker,
    "abd": AbdChecker,
    "epaxos": EPaxosChecker,
    "chain": ChainChecker,
    "craq": ChainChecker,
    "dynamo": DynamoChecker,
    "kpaxos": MultiLogChecker,
    "mencius": MultiLogChecker,
    "m2paxos": M2PaxosChecker,
    "pigpaxos": PigPaxosChecker,
    "raft": RaftChecker,
    "sdpaxos": MultiLogChecker,
    "vpaxos": PlacementChecker,
    "wankeeper": PlacementChecker,
    "wpaxos": WPaxosChecker,
}
"""By the protocol's name."""


def create_checker(name: str) -> InvariantChecker:
    """A new witness: by the name of its protocol, `NO_CHECKER`, or the class that ``file.py:CLASS`` names.

    Raises `ConfigurationError`, which lists the names.
    """
    if name == NO_CHECKER:
        return InvariantChecker()
    if name in CHECKERS:
        return CHECKERS[name]()
    installed = _installed()
    if name in installed:
        return _instantiate(installed[name].load(), f"{name!r} of the group {ENTRY_POINT_GROUP}")
    path, colon, attribute = name.rpartition(":")
    if not colon or not path.endswith(".py"):
        known = ", ".join([*sorted({*CHECKERS, *installed}), NO_CHECKER])
        raise ConfigurationError(f"there is no witness {name!r} (there are: {known}; or name a class as path.py:CLASS)")
    try:
        made = runpy.run_path(path).get(attribute)
    except OSError as error:
        raise ConfigurationError(f"witness: {path} could not be read: {error.strerror}") from None
    if made is None:
        raise ConfigurationError(f"witness: {path} has no class {attribute!r} that is a Witness")
    return _instantiate(made, f"{attribute!r} of {path}")


def _instantiate(found: object, what: str) -> InvariantChecker:
    if not isinstance(found, type) or not issubclass(found, InvariantChecker):
        raise ConfigurationError(f"witness: {what} is not a class that is a Witness")
    return found()


def _installed() -> dict[str, EntryPoint]:
    """Of other packages, by the names of their protocols."""
    return {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}


def name_of(witness: InvariantChecker) -> str:
    """By which name `create_checker` makes one like it; empty for one that no command line can name."""
    if type(witness) is InvariantChecker:
        return NO_CHECKER
    known = next((name for name, make in CHECKERS.items() if make is type(witness)), "")
    return known or reference_to(type(witness))


def reference_to(value: object) -> str:
    """``file.py:ATTRIBUTE`` for what a file that can be loaded by itself has at its top; else empty."""
    for module in list(sys.modules.values()):
        path = getattr(module, "__file__", None) or ""
        if not path.endswith(".py") or "." in module.__name__ or _LIBRARY in Path(path).parents:
            continue  # a file of a package cannot be loaded by itself
        for attribute, each in list(vars(module).items()):
            if each is value:
                return f"{path}:{attribute}"
    return ""


def default_checker_name(spec: ProtocolSpec) -> str:
    """The name of the witness that is known for a protocol, by its name or by whose messages it sends."""
    if spec.name in CHECKERS or spec.name in _installed():
        return spec.name
    sent = set(spec.messages)
    for name in CHECKERS:
        messages = find_protocol(name).messages
        if messages and sent >= set(messages):
            return name
    return NO_CHECKER
