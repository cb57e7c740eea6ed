"""Tracks what a built-in invariant checker could read and evaluate, so that a report claims no more than that.

Users subclass the checkers, and any new attribute could collide with one of theirs. So these are functions.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import asdict

from replica.consensus.interface import Configuration, Message
from replica.consensus.quorums import Majority, Quorums
from replica.simulation.invariants.recognition import find_original

NOT_EVALUATED: Final = "the invariant checker saw nothing to check"
UNREADABLE: Final = "the invariant checker could not read every message"
UNKNOWN_QUORUMS: Final = "the quorums may differ from the original's (if they do not, select its invariant checker)"

_DURABILITY_CHECKS: Final = ("decided implies durable", "acknowledged implies durable")

_Class = TypeVar("_Class", bound=type)


@dataclass
class Coverage:
    """What an invariant checker knows about a run."""

    checked: set[str] = field(default_factory=set)
    """The invariants that it has evaluated at least once."""
    unrecognized: set[str] = field(default_factory=set)
    """The class names of the messages that it could not read. Such a message may contain or replace any other, so a
    check that rests on the absence of a message must not fail once there is one.
    """
    knows_quorums: bool = True
    """False if the protocol may have other quorums or records than the one that the checker was written for."""
    quorums_of: Callable[[Configuration], Quorums] = lambda configuration: Majority(configuration.replicas)
    """Returns the quorums that the observed protocol declares."""


class _Declaration(NamedTuple):
    protocols: tuple[str, ...] = ()
    checks: tuple[str, ...] = ()
    without_messages: tuple[str, ...] = ()


_DECLARATIONS: Final[dict[type, _Declaration]] = {}


def tracked(*protocols: str, without_messages: tuple[str, ...] = ()) -> Callable[[_Class], _Class]:
    """Declare that a checker class reads the messages of ``protocols``, and records the `checks` that it evaluates.

    All of them are taken to read messages, except "decided implies durable" and those in ``without_messages``.
    """

    def declare(kind: _Class) -> _Class:
        independent = ("decided implies durable", *without_messages)
        _DECLARATIONS[kind] = _Declaration(protocols, vars(kind)["checks"], independent)
        return kind

    return declare


def _find_declaration(checker: object) -> _Declaration:
    for kind in type(checker).__mro__:
        if kind in _DECLARATIONS:
            return _DECLARATIONS[kind]
    return _Declaration()


def coverage_of(checker: object) -> Coverage:
    """Return a checker's coverage, which it holds under a key that is not an identifier."""
    state: dict[str, Coverage] = vars(checker)
    return state.get(__name__) or state.setdefault(__name__, Coverage())


def share_coverage(checker: object, delegate: object) -> None:
    """Make ``delegate`` use the coverage of ``checker``."""
    vars(delegate)[__name__] = coverage_of(checker)


def mark_checked(checker: object, invariant: str) -> None:
    """Record that the checker has evaluated an invariant."""
    coverage_of(checker).checked.add(invariant)


def recognize(checker: object, message: Message) -> Message:
    """Convert a copy of a built-in message to the original class. Return any other message unchanged."""
    kind: type = type(message)
    original = find_original(kind, _find_declaration(checker).protocols)
    if original is None:
        coverage_of(checker).unrecognized.add(kind.__name__)
        return message
    return message if issubclass(kind, original) else original(**asdict(message))


def explain_unchecked(checker: object, invariant: str) -> str:
    """Return the reason why an invariant does not count as checked; empty if it does."""
    coverage, declaration = coverage_of(checker), _find_declaration(checker)
    if invariant not in declaration.checks:
        return ""
    if invariant in _DURABILITY_CHECKS and not coverage.knows_quorums:
        return UNKNOWN_QUORUMS
    if coverage.unrecognized and invariant not in declaration.without_messages:
        return UNREADABLE
    return "" if invariant in coverage.checked else NOT_EVALUATED
