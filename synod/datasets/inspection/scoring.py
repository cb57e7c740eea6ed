"""Accumulates one layer's scores for every measure, and tracks which hypotheses still need more records."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

import numpy as np

from synod.datasets.inspection.hypotheses import Columns
from synod.datasets.inspection.linear_probes import LinearProbe, LinearProbeTrainer
from synod.datasets.inspection.measures import Measure, Scores, Sums, View, is_rare
from synod.datasets.inspection.probes import BlockData, LogisticProbe, LogisticProbeTrainer, group_columns
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.resampling import AnalysisSchedule, too_rare_to_wait_for

AnyMeasure: TypeAlias = Measure | LogisticProbe | LinearProbe


def applies(measure: AnyMeasure, columns: Columns) -> Array:
    """Return which hypotheses a measure can score."""
    return np.isin(columns.kinds, getattr(measure, "kinds", ("binary",)))


@dataclass(slots=True)
class MeasureScores:
    """The scores so far of one measure on one layer, by sheet name, and the mask of pending hypotheses."""

    measure: AnyMeasure
    group: str
    pending: Array
    view: View | None = None
    trainer: LogisticProbeTrainer | LinearProbeTrainer | None = None
    sheets: dict[str, Scores] = field(default_factory=dict)

    @property
    def strength(self) -> Array:
        """See `Sheet.strength`."""
        score, *baselines = (scores.score for scores in self.sheets.values())
        if not baselines:
            return score
        best = np.fmax.reduce(baselines)
        with np.errstate(divide="ignore", invalid="ignore"):
            found: Array = np.clip((score - best) / (1 - best), 0, 1)
        return found

    def update(self, found: Mapping[str, Scores], chosen: Array, precision: float, rare: Array) -> None:
        """Store new scores for the chosen hypotheses, and finish those whose intervals are narrow enough."""
        for name, scores in found.items():
            whole = self.sheets.setdefault(
                name, Scores(*(np.full((len(scores.score), len(self.pending)), np.nan) for _ in Scores.__slots__))
            )
            for each in Scores.__slots__:
                getattr(whole, each)[:, chosen] = getattr(scores, each)
        # Only the measure's own interval counts; the baselines depend on the labels alone.
        scores = next(iter(found.values()))
        narrow = scores.high - scores.low <= 2 * precision
        # A constant unit has no score, and more records would not help.
        constant = np.isnan(scores.score) & ~rare[chosen]
        self.pending[chosen[(narrow | constant).all(axis=0)]] = False


class LayerScores:
    """All measures of one layer of one model."""

    def __init__(self, columns: Columns, measures: Sequence[AnyMeasure], units: int, *, merged: bool) -> None:
        count = len(columns.names)
        self.columns = columns
        self.units = units
        self.sums: dict[View, Sums] = {}
        self.measures: list[MeasureScores] = []
        self.parts: list[BlockData] = []
        self.positive_records, self.negative_records = np.zeros(count), np.zeros(count)
        for measure in measures:
            if isinstance(measure, LogisticProbe | LinearProbe):
                for group, chosen in group_columns(measure.groups, units).items():
                    trainer = (
                        LogisticProbeTrainer(measure, chosen, units, columns, merged=merged)
                        if isinstance(measure, LogisticProbe)
                        else LinearProbeTrainer(measure, chosen, count)
                    )
                    self.measures.append(MeasureScores(measure, group, applies(measure, columns), trainer=trainer))
            else:
                self.sums.setdefault(measure.view, Sums(measure.view, units, count))
                self.measures.append(MeasureScores(measure, "", applies(measure, columns), view=measure.view))

    def add(self, activations: Array, labels: Array, lengths: Array) -> None:
        """Add the rows of another block to the sums of single units."""
        begins = np.cumsum(lengths) - lengths
        self.positive_records += np.logical_or.reduceat(labels, begins).sum(axis=0)
        self.negative_records += np.logical_or.reduceat(labels == 0, begins).sum(axis=0)
        # Numeric labels are centred on their median: they are rare if few records differ from it.
        self.negative_records = np.where(self.columns.kinds == "numeric", self.positive_records, self.negative_records)
        for column, classes in self.columns.classes.items():
            self.positive_records[column] = self.negative_records[column] = np.sort(self.positive_records[classes])[-2]
        for view, sums in self.sums.items():
            wanted = [each.pending for each in self.measures if each.view == view]
            if (pending := np.flatnonzero(np.logical_or.reduce(wanted))).size:
                sums.add(
                    activations, labels if len(pending) == labels.shape[1] else labels[:, pending], lengths, pending
                )

    @property
    def probing(self) -> bool:
        """True if a probe needs more `parts`."""
        return any(each.trainer is not None and each.pending.any() for each in self.measures)

    def update_scores(self, schedule: AnalysisSchedule, read: int, total: int) -> None:
        """Score the pending hypotheses after ``read`` of ``total`` records."""
        rare = is_rare(self.positive_records, self.negative_records)
        abandoned = too_rare_to_wait_for(
            np.minimum(self.positive_records, self.negative_records), read, total, schedule.error
        )
        for each in self.measures:
            if not (chosen := np.flatnonzero(each.pending)).size:
                continue
            measure = each.measure
            if each.trainer is not None:
                each.trainer.fit(self.parts, chosen, read / total)
                found = each.trainer.evaluate(self.parts, chosen, schedule, complete=read == total)
            else:
                assert not isinstance(measure, LogisticProbe | LinearProbe)
                found = {measure.name: self.sums[measure.view].scores(measure, schedule, rare, chosen)}
            each.update(found, chosen, measure.precision, rare)
            each.pending &= ~abandoned

    @property
    def done(self) -> bool:
        """True if no hypothesis is pending."""
        return not any(each.pending.any() for each in self.measures)
