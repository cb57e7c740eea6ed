"""Registry that maps protocols to their invariant checkers: built in, from entry points, or from a file.

A protocol declares its checker in `SimulationSpec.invariants`. One that declares none, but sends all the message types
of a built-in protocol or copies of them, gets that protocol's checker. The user can override the choice.
"""

from __future__ import annotations

import logging
import runpy
import sys
from collections.abc import Callable, Mapping
from copy import deepcopy
from functools import partial
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Final

from replica.consensus.interface import ConfigurationError, ProtocolSpec
from replica.consensus.registry import find_protocol
from replica.plugin_files import builtins_beside
from replica.plugins import entry_points
from replica.simulation.declarations import declaration_of
from replica.simulation.invariants.abd import AbdChecker
from replica.simulation.invariants.base import InvariantChecker, SingleReplicaChecker
from replica.simulation.invariants.bodega import BodegaChecker
from replica.simulation.invariants.chain import ChainChecker
from replica.simulation.invariants.coverage import coverage_of
from replica.simulation.invariants.dynamo import DynamoChecker
from replica.simulation.invariants.epaxos import EPaxosChecker
from replica.simulation.invariants.multi_log import MultiLogChecker
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.invariants.n2paxos import N2PaxosChecker
from replica.simulation.invariants.pigpaxos import PigPaxosChecker
from replica.simulation.invariants.placement import PlacementChecker
from replica.simulation.invariants.raft import RaftChecker
from replica.simulation.invariants.recognition import find_original
from replica.simulation.invariants.shared_state import find_shared_state
from replica.simulation.invariants.wpaxos import M2PaxosChecker, WPaxosChecker

logger = logging.getLogger(__name__)

ENTRY_POINT_GROUP: Final = "synod.witnesses"
"""The entry-point group in which a package registers an invariant checker under its protocol's name."""

NO_CHECKER: Final = "none"
"""The name that selects no invariant checker."""

_LIBRARY: Final = Path(runpy.__file__).parent

CHECKERS: Final[Mapping[str, Callable[[], InvariantChecker]]] = {
    "multipaxos": MultiPaxosChecker,
    "fpaxos": MultiPaxosChecker,
    "bodega": BodegaChecker,
    "null": SingleReplicaChecker,
    "abd": AbdChecker,
    "epaxos": EPaxosChecker,
    "chain": ChainChecker,
    "craq": ChainChecker,
    "dynamo": DynamoChecker,
    "kpaxos": MultiLogChecker,
    "mencius": MultiLogChecker,
    "m2paxos": M2PaxosChecker,
    "n2paxos": N2PaxosChecker,
    "pigpaxos": PigPaxosChecker,
    "raft": RaftChecker,
    "sdpaxos": MultiLogChecker,
    "vpaxos": PlacementChecker,
    "wankeeper": PlacementChecker,
    "wpaxos": WPaxosChecker,
}
"""The built-in invariant checkers, by protocol name."""


def create_checker(name: str) -> InvariantChecker:
    """Create an invariant checker from a protocol name, `NO_CHECKER`, or ``file.py:CLASS``.

    Raises `ConfigurationError` listing the known names.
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
        raise ConfigurationError(f"unknown invariant checker {name!r} (known: {known}; or use path.py:CLASS)")
    try:
        found = runpy.run_path(path, {"__builtins__": builtins_beside(path)}).get(attribute)
    except OSError as error:
        raise ConfigurationError(f"invariant checker: {path} could not be read: {error.strerror}") from None
    if found is None:
        raise ConfigurationError(f"invariant checker: {path} has no class {attribute!r}")
    return _instantiate(found, f"{attribute!r} of {path}")


def _instantiate(found: object, what: str) -> InvariantChecker:
    if not isinstance(found, type) or not issubclass(found, InvariantChecker):
        raise ConfigurationError(f"invariant checker: {what} is not a subclass of InvariantChecker")
    return found()


def _installed() -> dict[str, EntryPoint]:
    """Return the entry points of other packages, by protocol name."""
    return {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}


def name_of(checker: InvariantChecker) -> str:
    """Return the name from which `create_checker` creates this kind of checker; empty if there is none."""
    if type(checker) is InvariantChecker:
        return NO_CHECKER
    known = next((name for name, make in CHECKERS.items() if make is type(checker)), "")
    return known or reference_to(type(checker))


def reference_to(value: object) -> str:
    """Return ``file.py:ATTRIBUTE`` for a top-level value of a standalone file; otherwise an empty string."""
    for module in list(sys.modules.values()):
        path = getattr(module, "__file__", None) or ""
        if not path.endswith(".py") or "." in module.__name__ or _LIBRARY in Path(path).parents:
            continue  # a module inside a package cannot be loaded as a standalone file
        for attribute, each in list(vars(module).items()):
            if each is value:
                return f"{path}:{attribute}"
    return ""


def default_checker_name(spec: ProtocolSpec) -> str:
    """Return the name of a protocol's invariant checker: installed for it, declared, or found by its message types."""
    if spec.name in _installed():
        return spec.name
    declared = declaration_of(spec).invariants
    if declared and (declared not in CHECKERS or set(spec.messages) <= set(find_protocol(declared).messages)):
        return declared
    inferred = _infer_checker_name(spec)
    # A variant with further messages may have inherited the declaration of the protocol that it extends.
    is_refined = declared and inferred in CHECKERS and CHECKERS[declared] in type(create_checker(inferred)).__mro__[1:]
    return inferred if is_refined or not declared else declared


def _infer_checker_name(spec: ProtocolSpec) -> str:
    bases = [base for base in map(find_protocol, CHECKERS) if base.messages and _sends_all(spec, base)]
    options = {each.__name__: rank for rank, each in enumerate(spec.options.__mro__)}
    # Bodega also sends all of MultiPaxos's messages, and only the class of the options tells WPaxos from M2Paxos.
    bases.sort(key=lambda base: (-len(base.messages), options.get(base.options.__name__, len(options))))
    return bases[0].name if bases else NO_CHECKER


def create_default_checker(spec: ProtocolSpec) -> InvariantChecker:
    """Create the invariant checker that a protocol gets unless the user selects one."""
    name = default_checker_name(spec)
    checker = create_checker(name)
    coverage_of(checker).knows_quorums = _knows_quorums(spec, name, type(checker))
    return checker


def _knows_quorums(spec: ProtocolSpec, name: str, checker: type[InvariantChecker]) -> bool:
    """Return True if the checker was chosen for this protocol, and not merely inherited by one with other messages."""
    if name not in CHECKERS:
        return True
    if name != declaration_of(spec).invariants:
        return _inherits_quorums(spec, checker)
    kinds: tuple[type, ...] = spec.messages
    return not kinds or any(find_original(kind, (name,)) for kind in kinds)


def checker_factory(spec: ProtocolSpec, checker: InvariantChecker | None) -> Callable[[], InvariantChecker]:
    """Return a function that creates copies of ``checker`` in its present state, or else the protocol's default one."""
    original = create_default_checker(spec) if checker is None else checker

    def create() -> InvariantChecker:
        created = type(original)()
        coverage_of(created).knows_quorums = coverage_of(original).knows_quorums
        return created

    if name := find_shared_state(original):
        reason = f"its copies would share {name!r}. Keep state in the instance, and make constants immutable"
    elif checker is None:
        return create
    else:
        try:
            return partial(deepcopy, deepcopy(checker))
        except Exception as error:  # noqa: BLE001 - a lock raises TypeError, and a proxy RecursionError, for example
            reason = str(error)
    logger.warning("the schedule search runs without the invariant checker, which cannot be copied: %s", reason)
    return InvariantChecker


def _inherits_quorums(spec: ProtocolSpec, checker: type[InvariantChecker]) -> bool:
    """Return True if the first built-in protocol whose own message classes ``spec`` sends has ``checker``'s quorums.

    Copied messages say nothing about quorums. Nor do those that protocols with different quorums share, as WPaxos does
    with M2Paxos.
    """
    for base in map(find_protocol, CHECKERS):
        if base.messages and set(spec.messages) >= set(base.messages):
            inner = type(create_checker(base.name))
            hooks = ("suffices", "decided", "decided_in", "answered")
            return issubclass(checker, inner) and all(getattr(checker, hook) is getattr(inner, hook) for hook in hooks)
    return False


def _sends_all(spec: ProtocolSpec, base: ProtocolSpec) -> bool:
    kinds: tuple[type, ...] = spec.messages
    return {find_original(kind, (base.name,)) for kind in kinds} >= set(base.messages)
