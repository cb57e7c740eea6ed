"""Inspection result types: `Sheet`, the score matrix of one measure on one layer, and `Finding`, one entry of it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec
import numpy as np

from synod.datasets.inspection.records import Array


class Finding(msgspec.Struct, frozen=True):
    """The score of one unit, or group of units, for one hypothesis and measure."""

    model: str
    layer: str
    unit: int | str
    """The unit's number, or the name of a group of units."""
    hypothesis: str
    measure: str
    score: float | None
    """None if undefined, as for a constant unit or label."""
    low: float | None
    high: float | None
    """The bounds of the confidence interval; None if unbounded."""
    believed: bool
    """True if the finding is statistically significant, with the false discovery rate controlled."""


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
    """The ranking key: a unit's score, or the fraction of the best baseline's errors that a probe avoids."""
    guess: bool = False
    """True for a baseline, which depends on the labels alone."""
    metric: str = ""
    """A probe's metric, such as ``accuracy``; empty for single-unit measures."""
    baselines: tuple[str, ...] = ()
    """The measures of the sheets that a probe has to beat."""

    def line(self, hypotheses: tuple[str, ...], unit: int, column: int) -> Finding:
        """Return the finding for one unit and hypothesis."""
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
