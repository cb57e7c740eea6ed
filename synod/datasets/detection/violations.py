"""The result of checking one constraint or one declared type. `checker` finds them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

ROWS_SHOWN: Final = 5


@dataclass(frozen=True, slots=True)
class Violation:
    """A declared constraint, and the zero-based rows that violate it."""

    constraint: str
    rows: tuple[int, ...]
    complete: bool = True
    """False if there were too many pairs of rows to compare them all."""

    def summary(self) -> str:
        """Return the number of rows and the first of them, counted from 1."""
        first = ", ".join(str(row + 1) for row in self.rows[:ROWS_SHOWN]) + ", …" * (len(self.rows) > ROWS_SHOWN)
        count = f"{len(self.rows)} row{'s' * (len(self.rows) != 1)}" + (f" ({first})" if first else "")
        return count if self.complete else f"{count} in a sample of the pairs"


@dataclass(frozen=True, slots=True)
class Undecided(Violation):
    """A constraint that may or may not hold, because the types of its columns do not decide it. It has no rows."""

    reason: str = ""

    def summary(self) -> str:
        """Return why it cannot be decided, and what to do."""
        return f"cannot be decided: {self.reason}"
