"""The running scores of one layer: every measure, and which hypotheses still need more records."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

import numpy as np

from replica.datasets.inspection.hypotheses import Columns
from replica.datasets.inspection.linear_probes import LinearProbe, LinearProbeTrainer
from replica.datasets.inspection.measures import Measure, Scores, Sums, View, is_rare
from replica.datasets.inspection.probes import BlockData, LogisticProbe, LogisticProbeTrainer, group_columns
from replica.datasets.inspection.records import Array
from replica.datasets.inspection.resampling import AnalysisSchedule, too_rare_to_wait_for

AnyMeasure: TypeAlias = Measure | LogisticProbe | LinearProbe


def applies(measure: AnyMeasure, columns: Columns) -> Array:
    """Return which hypotheses a measure can score."""
    return np.isin(columns.kinds, getattr(measure, "kinds", ("binary",)))


@dataclass(slots=True)
class MeasureScores:
    """A measure on a layer: its scores so far, by the name of a sheet, and the hypotheses that are still open."""

    measure: AnyMeasure
    group: str
    pending: Array
    view: View | None = None
    probing: LogisticProbeTrainer | LinearProbeTrainer | None = None
    sheets: dict[str, Scores] = field(default_factory=dict)

    @property
    def strength(self) -> Array:
        """See `Sheet.strength`."""
        mine, *guesses = (scores.score for scores in self.sheets.values())
        if not guesses:
            return mine
        best = np.fmax.reduce(guesses)
        with np.errstate(divide="ignore", invalid="ignore"):
            found: Array = np.clip((mine - best) / (1 - best), 0, 1)
        return found

    def take(self, found: Mapping[str, Scores], chosen: Array, precision: float, rare: Array) -> None:
        """New scores of the chosen hypotheses; those whose intervals are narrow are done."""
        for name, scores in found.items():
            whole = self.sheets.setdefault(
                name, Scores(*(np.full((len(scores.score), len(self.pending)), np.nan) for _ in Scores.__slots__))
            )
            for each in Scores.__slots__:
                getattr(whole, each)[:, chosen] = getattr(scores, each)
        # The guesses know the labels alone, and are as narrow as they get when the measure itself is.
        scores = next(iter(found.values()))
        narrow = scores.high - scores.low <= 2 * precision
        # A unit that never changes has no score, and more records are not what it lacks.
        still = np.isnan(scores.score) & ~rare[chosen]
        self.pending[chosen[(narrow | still).all(axis=0)]] = False


class LayerScores:
    """All measures of one layer of one model."""

    def __init__(self, columns: Columns, measures: Sequence[AnyMeasure], units: int, *, merged: bool) -> None:
        count = len(columns.names)
        self.columns = columns
        self.units = units
        self.sums: dict[View, Sums] = {}
        self.asked: list[MeasureScores] = []
        self.parts: list[BlockData] = []
        self.given, self.spared = np.zeros(count), np.zeros(count)
        for measure in measures:
            if isinstance(measure, LogisticProbe | LinearProbe):
                for group, chosen in group_columns(measure.groups, units).items():
                    probing = (
                        LogisticProbeTrainer(measure, chosen, units, columns, merged=merged)
                        if isinstance(measure, LogisticProbe)
                        else LinearProbeTrainer(measure, chosen, count)
                    )
                    self.asked.append(MeasureScores(measure, group, applies(measure, columns), probing=probing))
            else:
                self.sums.setdefault(measure.view, Sums(measure.view, units, count))
                self.asked.append(MeasureScores(measure, "", applies(measure, columns), view=measure.view))

    def add(self, activations: Array, labels: Array, lengths: Array) -> None:
        """Add the rows of another block."""
        begins = np.cumsum(lengths) - lengths
        self.given += np.logical_or.reduceat(labels, begins).sum(axis=0)
        self.spared += np.logical_or.reduceat(labels == 0, begins).sum(axis=0)
        # Numeric labels are centred on their median: they are rare if few records differ from it.
        self.spared = np.where(self.columns.kinds == "numeric", self.given, self.spared)
        for column, classes in self.columns.classes.items():
            self.given[column] = self.spared[column] = np.sort(self.given[classes])[-2]
        for view, sums in self.sums.items():
            wanted = [each.pending for each in self.asked if each.view == view]
            if (pending := np.flatnonzero(np.logical_or.reduce(wanted))).size:
                sums.add(
                    activations, labels if len(pending) == labels.shape[1] else labels[:, pending], lengths, pending
                )
        if any(each.probing is not None and each.pending.any() for each in self.asked):
            self.parts.append((activations, labels, lengths))

    def look(self, schedule: AnalysisSchedule, read: int, every: int) -> None:
        """Score what is open."""
        rare = is_rare(self.given, self.spared)
        lost = too_rare_to_wait_for(np.minimum(self.given, self.spared), read, every, schedule.error)
        for each in self.asked:
            if not (chosen := np.flatnonzero(each.pending)).size:
                continue
            measure = each.measure
            if each.probing is not None:
                each.probing.learn(self.parts, chosen, read / every)
                found = each.probing.judge(self.parts, chosen, schedule, complete=read == every)
            else:
                assert not isinstance(measure, LogisticProbe | LinearProbe)
                found = {measure.name: self.sums[measure.view].scores(measure, schedule, rare, chosen)}
            each.take(found, chosen, measure.precision, rare)
            each.pending &= ~lost

    @property
    def done(self) -> bool:
        """Every interval is narrow enough."""
        return not any(each.pending.any() for each in self.asked)
