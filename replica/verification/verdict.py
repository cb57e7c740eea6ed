"""Result types of the linearizability checker: verdict, method, search budget, violation and report."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import msgspec

STATES_MAX: Final = 1_000_000
"""Default limit on explored states. Each costs a few microseconds and about 200 bytes."""


class Verdict(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    """A linearization of all checked operations was found."""
    VIOLATION = "violation"
    """No linearization exists."""
    UNKNOWN = "unknown"
    """The check was inconclusive, usually because the budget ran out."""


class Method(StrEnum):
    """How a verdict was reached."""

    WITNESS = "witness"
    """The reported revisions gave the order, which was compared with real time and replayed."""
    SEARCH = "search"


class Budget(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of a search. A state limit gives the same verdict on every machine; a time limit does not."""

    states: int = STATES_MAX
    seconds: float | None = None


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """Where and why linearization fails. Operations are identified by their ids in the history."""

    where: str
    """The key or keys concerned."""
    reason: str
    stuck: int
    """The operation that cannot be linearized."""
    prefix: tuple[int, ...]
    """The longest linearizable prefix that was found, in order."""
    related: tuple[int, ...] = ()
    """Other operations that ``reason`` mentions."""
    concerned: tuple[int, ...] = ()
    """All operations on the keys concerned, in the order of invocation."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The result of checking a history."""

    verdict: Verdict
    model: str
    method: Method
    operations: int
    """Number of operations checked, excluding failed ones and those in ``unchecked``."""
    uncertain: int
    """Number of checked operations with an unknown outcome."""
    parts: int
    """Number of independent parts: keys, or connected sets of keys."""
    states: int
    """Number of states explored; 0 if no search was needed."""
    unchecked: dict[str, int]
    """Number of skipped operations, by reason."""
    explanation: str
    """A one-sentence explanation of the verdict."""
    violation: Violation | None = None
