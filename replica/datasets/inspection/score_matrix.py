"""The scores of one measure on one layer, and a line of the table that they are read as."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec
import numpy as np

from replica.datasets.inspection.records import Array


class Finding(msgspec.Struct, frozen=True):
    """A line of the table."""

    model: str
    layer: str
    unit: int | str
    """The unit's number, or the name of a group of units."""
    hypothesis: str
    measure: str
    score: float | None
    """None where there is none: a unit that never changes, a label that is never given."""
    low: float | None
    high: float | None
    """The interval of the score; None where it has no end."""
    believed: bool
    """It is among those of which no more than the stated share is false."""


def _finite(number: Any) -> float | None:
    return float(number) if np.isfinite(number) else None


@dataclass(frozen=True, slots=True)
class Sheet:
    """The scores of one measure on one layer: arrays (units or groups, hypotheses)."""

    model: str
    layer: str
    measure: str
    units: tuple[int | str, ...]
    score: Array
    low: Array
    high: Array
    believed: Array
    strength: Array
    """What the strongest are found by: of a unit its score, of a probe the share of a guess's errors that it avoids."""
    guess: bool = False
    """A baseline: what it says is about the labels alone."""
    metric: str = ""
    """What a probe's score is, such as ``accuracy``; empty for the measures of single units."""
    baselines: tuple[str, ...] = ()
    """The measures of the sheets that a probe has to beat."""

    def line(self, hypotheses: tuple[str, ...], unit: int, column: int) -> Finding:
        """One of its pairs."""
        return Finding(
            self.model,
            self.layer,
            self.units[unit],
            hypotheses[column],
            self.measure,
            _finite(self.score[unit, column]),
            _finite(self.low[unit, column]),
            _finite(self.high[unit, column]),
            bool(self.believed[unit, column]),
        )
