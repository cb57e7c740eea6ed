"""The result of a check, and the verdict that several of them give. The metadata store imports this without extras."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Literal, TypeAlias

import msgspec

from replica.text.plurals import counted

Verdict: TypeAlias = Literal["passed", "undecided", "failed"]

_WORST_FIRST: Final[tuple[Verdict, ...]] = ("failed", "undecided", "passed")


class Check(msgspec.Struct, frozen=True, kw_only=True):
    """What is recorded of one check of a version. It holds no cell of the data."""

    name: str
    result: Verdict
    violations: int | None = None
    """How many violations it found, such as offending rows; None if it has not counted them."""
    rows: int | None = None
    """How many rows it checked."""
    time_ms: int = 0
    """When it was recorded; 0 before that."""

    @property
    def counts(self) -> str:
        """Its counts in words, such as ``3 violations in 1,704 rows``."""
        counts = ((self.violations, "violation"), (self.rows, "row"))
        return " in ".join(counted(count, noun, grouped=True) for count, noun in counts if count is not None)


class Outcome(Check, frozen=True, kw_only=True):
    """A check that has just run. The fields that it adds may hold cells, and are never recorded."""

    reason: str = ""
    """Why it cannot be decided, and what to do."""
    examples: Any = None
    """An Arrow table of the first offending rows; None if there are none."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The checks of one call. It is true only if all of them have passed."""

    rows: int
    checks: tuple[Outcome, ...]
    versions: dict[str, str] = {}
    """The other versions that the queries have read, by the names that they used, such as ``cities@latest``."""

    @property
    def verdict(self) -> Verdict | None:
        """The worst result."""
        return verdict_of(self.checks)

    def __bool__(self) -> bool:
        return self.verdict == "passed"


def name_in_split(name: str, split: str) -> str:
    """Return the name of a check that saw only one split, whose result must not replace that of another."""
    return f"{name} ({split})" if split else name


def verdict_of(checks: Iterable[Check]) -> Verdict | None:
    """Return the worst result, or None if there is no check."""
    return min((each.result for each in checks), key=_WORST_FIRST.index, default=None)


def worst_first(checks: Iterable[Check]) -> list[Check]:
    """Sort checks by their result, and then by name."""
    return sorted(checks, key=lambda each: (_WORST_FIRST.index(each.result), each.name))
