"""What a whole group of units knows about a hypothesis: a linear probe, judged on records that it did not see.

A logistic regression learns the labels from the activations of four fifths of the records, and the last fifth says how
well it does. Beside it stand two guesses that look at no activation: the more frequent answer always, and answers at
random as often as they are right. A probe that is not better than both has found nothing.

What more records could still bring is bounded: a better probe would do no better on new records than this one does on
those that it was trained on. The interval of a probe that has not read everything reaches that far up.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final, Literal, TypeAlias, get_args

import numpy as np
from scipy import special

from replica.datasets.inspection.errors import InspectionError
from replica.datasets.inspection.hypotheses import Columns
from replica.datasets.inspection.measures import Scores
from replica.datasets.inspection.records import Array
from replica.datasets.inspection.regression import Penalty, train
from replica.datasets.inspection.resampling import BUCKETS, RECORDS_MIN, AnalysisSchedule, bucket_edges, jackknife

TRAINING_SHARE: Final = 0.8
"""Of each block's records, the first ones; their order is random."""

_PARTS: Final = Scores.__slots__

BlockData: TypeAlias = tuple[Array, Array, Array]
"""Activations and labels of a block's rows, and how many rows each record has."""


def training_records(count: int) -> int:
    """How many of a block's records a probe is trained on: those at the front."""
    return min(round(count * TRAINING_SHARE), count - 1) if count > 1 else count


def accuracy(hits: Array, false: Array, missed: Array, spared: Array) -> Array:
    """The share of answers that are right."""
    with np.errstate(invalid="ignore"):
        found: Array = (hits + spared) / (hits + false + missed + spared)
    return found


def balanced(hits: Array, false: Array, missed: Array, spared: Array) -> Array:
    """The share of right answers where the label is given, and that where it is not, on average."""
    with np.errstate(divide="ignore", invalid="ignore"):
        found: Array = (hits / (hits + missed) + spared / (spared + false)) / 2
    return found


def f1(hits: Array, false: Array, missed: Array, spared: Array) -> Array:
    """The harmonic mean of precision and recall."""
    with np.errstate(divide="ignore", invalid="ignore"):
        found: Array = 2 * hits / (2 * hits + false + missed)
    return found


Judgement: TypeAlias = Literal["accuracy", "balanced accuracy", "f1"]
JUDGEMENTS: Final[dict[str, Callable[[Array, Array, Array, Array], Array]]] = {
    "accuracy": accuracy,
    "balanced accuracy": balanced,
    "f1": f1,
}


@dataclass(frozen=True)
class LogisticProbe:
    """A logistic regression with scikit-learn's ``C`` and ``tol``.

    Args:
        groups: units that are probed together, by name; without any, all of a layer.
        judgement: what the score is.
    """

    penalty: Penalty = "l2"
    C: float = 1.0
    tolerance: float = 1e-4
    precision: float = 0.02
    judgement: Judgement = "accuracy"
    groups: Mapping[str, Sequence[int]] | None = None
    kinds: ClassVar[tuple[str, ...]] = ("binary", "categorical")

    def __post_init__(self) -> None:
        if self.penalty not in get_args(Penalty) or self.judgement not in JUDGEMENTS:
            raise InspectionError(f"a probe's penalty is l1 or l2, its judgement one of {list(JUDGEMENTS)}")
        if not (self.C > 0 and self.tolerance > 0 and self.precision > 0):
            raise InspectionError("a probe's C, tolerance and precision are above 0")

    @property
    def name(self) -> str:
        """What the table calls it."""
        return f"logistic {self.penalty}{self.suffix}"

    @property
    def suffix(self) -> str:
        """What the names of probe and guesses end with."""
        return "" if self.judgement == "accuracy" else f" {self.judgement}"

    def columns(self, units: int) -> dict[str, Array]:
        """The units of each group."""
        return group_columns(self.groups, units)


def group_columns(groups: Mapping[str, Sequence[int]] | None, units: int) -> dict[str, Array]:
    """Return the units of each group of a probe; without groups there is one, ``all``."""
    if groups is None:
        return {"all": np.arange(units)}
    found = {name: np.asarray(list(group), np.intp) for name, group in groups.items()}
    for name, group in found.items():
        if not len(group) or group.min() < 0 or group.max() >= units:
            raise InspectionError(f"the group {name!r} is to name units from 0 to {units - 1}")
    return found


def _over_classes(judgement: Judgement) -> Callable[[Array, Array, Array, Array], Array]:
    """The multi-class form of a score: the share of right answers, or the mean recall or F1 of the classes present."""

    def score(hits: Array, false: Array, missed: Array, spared: Array) -> Array:
        present = hits + missed
        with np.errstate(divide="ignore", invalid="ignore"):
            if judgement == "accuracy":
                return np.asarray(hits.sum(axis=-1, keepdims=True) / present.sum(axis=-1, keepdims=True))
            each = np.where(present > 0, f1(hits, false, missed, spared) if judgement == "f1" else hits / present, 0)
            return np.asarray(each.sum(axis=-1, keepdims=True) / (present > 0).sum(axis=-1, keepdims=True))

    return score


class _Answers:
    """Answers of probes, counted in buckets of records: hits, false alarms, misses, and what was rightly left alone."""

    def __init__(self, hypotheses: int) -> None:
        self.seen = np.zeros((4, BUCKETS, hypotheses))
        self.new = np.zeros((4, BUCKETS, hypotheses))
        """On records that the probe was trained on, and on others."""
        self.records = 0
        self.wrong, self.given, self.spared = np.zeros((3, hypotheses))
        """Of the others: how many there are, with a wrong answer, with the label, and without it somewhere."""

    def add(self, said: Array, given: Array, lengths: Array) -> None:
        """Those of a block."""
        records = training_records(len(lengths))
        cut = int(lengths[:records].sum())
        _count(self.seen, said[:cut], given[:cut], bucket_edges(lengths[:records]))
        if cut == len(said):
            return
        said, given, lengths = said[cut:], given[cut:], lengths[records:]
        _count(self.new, said, given, bucket_edges(lengths))
        begins = np.cumsum(lengths) - lengths
        self.records += len(lengths)
        self.wrong += np.logical_or.reduceat(said != given, begins).sum(axis=0)
        self.given += np.logical_or.reduceat(given, begins).sum(axis=0)
        self.spared += np.logical_or.reduceat(~given, begins).sum(axis=0)

    def guesses(self, *, exclusive: bool) -> dict[str, Array]:
        """What ``new`` would be if the more frequent answer were always given, or answers at random as often."""
        # How often the label is given is learnt from the records that were seen, too.
        often = (self.seen[0] + self.seen[2]).sum(axis=0) / self.seen.sum(axis=(0, 1))
        given, spared = self.new[0] + self.new[2], self.new[1] + self.new[3]
        majority = np.arange(len(often)) == often.argmax() if exclusive else often > 0.5
        shares = {"majority": majority.astype(float), "random": often}
        return {
            name: np.stack([given * yes, spared * yes, given * (1 - yes), spared * (1 - yes)])
            for name, yes in shares.items()
        }

    def errors_possible(self, error: float) -> Array:
        """The share of wrong answers that may hide behind the few records that had any.

        Buckets without an error do not differ, and say nothing about how rare errors are. So the number of such records
        is taken as Poisson's, with its upper bound, and one record more is imagined that is wrong throughout.
        """
        if not self.records:
            return np.ones(len(self.wrong))
        total = self.new.sum(axis=(0, 1))
        errors = (self.new[1] + self.new[2]).sum(axis=0)
        most: Array = special.chdtri(2 * (self.wrong + 1), error) / 2
        share = most * (errors + total / self.records) / (self.wrong + 1) / total
        return np.where(self.wrong < RECORDS_MIN, np.minimum(share, 1.0), 0.0)


def _count(counts: Array, answers: Array, given: Array, borders: Array) -> None:
    """Add the four numbers of each bucket."""
    for bucket, (begin, end) in enumerate(itertools.pairwise(borders)):
        if begin == end:
            continue
        said, true = answers[begin:end], given[begin:end]
        hits, yes, label = (said & true).sum(axis=0), said.sum(axis=0), true.sum(axis=0)
        counts[:, bucket] += np.stack([hits, yes - hits, label - hits, end - begin - yes - label + hits])


class LogisticProbeTrainer:
    """The probes of one group of units, for all hypotheses."""

    def __init__(self, probe: LogisticProbe, units: Array, width: int, columns: Columns, *, merged: bool) -> None:
        hypotheses = len(columns.names)
        self._classes = columns.classes
        self.probe = probe
        self.units = units
        # A copy of all columns for each pass would cost as much as the pass.
        self._every = len(units) == width and bool((units == np.arange(width)).all())
        self.merged = merged
        self.coefficients, self.intercepts = np.zeros((len(units), hypotheses)), np.zeros(hypotheses)
        self.converged = np.ones(hypotheses, np.bool_)

    def _of(self, activations: Array) -> Array:
        return activations if self._every else activations[:, self.units]

    def learn(self, parts: Sequence[BlockData], pending: Array, share: float) -> None:
        """Train on the first records of each block; ``share`` says how much of all the data has been read."""
        cuts = [int(lengths[: training_records(len(lengths))].sum()) for _, _, lengths in parts]
        count = sum(cuts)
        # A categorical hypothesis is predicted by the probes of its classes, one against the rest.
        pending = np.unique(np.concatenate([self._classes.get(column, [column]) for column in pending]))

        def rows() -> Iterable[tuple[Array, Array]]:
            for cut, (activations, labels, _) in zip(cuts, parts, strict=True):
                if cut:
                    yield self._of(activations[:cut]), labels[:cut]

        for group in [pending] if self.merged else pending[:, None]:
            # The penalty is what it will be once everything is read, so that all looks are about the same probe.
            found = train(
                rows,
                len(self.units),
                group,
                count,
                penalty=self.probe.penalty,
                strength=share / (self.probe.C * count),
                tolerance=self.probe.tolerance,
            )
            self.coefficients[:, group], self.intercepts[group] = found.coefficients, found.intercepts
            self.converged[group] = found.converged

    def judge(
        self, parts: Sequence[BlockData], pending: Array, schedule: AnalysisSchedule, *, complete: bool
    ) -> dict[str, Scores]:
        """Scores of the probe, and then of both guesses, (1, hypotheses) each."""
        binary = np.array([column for column in pending if column not in self._classes], np.intp)
        groups = [(binary, binary, False)] if len(binary) else []
        groups += [(np.array([column]), self._classes[column], True) for column in pending if column in self._classes]
        found = [self._judge(parts, each, schedule, complete=complete, exclusive=one) for _, each, one in groups]
        order = np.argsort(np.concatenate([columns for columns, _, _ in groups]))
        return {
            name: Scores(*(np.hstack([getattr(each[name], part) for each in found])[:, order] for part in _PARTS))
            for name in found[0]
        }

    def _judge(
        self, parts: Sequence[BlockData], pending: Array, schedule: AnalysisSchedule, *, complete: bool, exclusive: bool
    ) -> dict[str, Scores]:
        """Score yes/no hypotheses, or (``exclusive``) the classes of one categorical hypothesis together."""
        answers = self._answers(parts, pending, exclusive=exclusive)
        judge = _over_classes(self.probe.judgement) if exclusive else JUDGEMENTS[self.probe.judgement]
        guesses = {f"{name}{self.probe.suffix}": each for name, each in answers.guesses(exclusive=exclusive).items()}
        filled = answers.new.sum(axis=(0, 2)) > 0
        mine = self._scores(judge, filled, answers.new, schedule)
        if self.probe.judgement == "accuracy":
            possible = answers.errors_possible(schedule.error)
            mine.low[:] = np.fmin(mine.low, 1 - (possible.max() if exclusive else possible))
        else:
            few = np.fmin(answers.given, answers.spared) < RECORDS_MIN
            few = np.array([few.any()]) if exclusive else few
            mine.low[:, few], mine.high[:, few] = 0.0, 1.0
        if not complete:
            # On its own records a probe does better than any on new ones.
            gap = np.fmax(judge(*answers.seen.sum(axis=1)) - mine.score, 0)
            mine.high[:] = np.fmin(mine.high + gap, 1.0)
        for counts in guesses.values():
            # Better than both, or nothing was found.
            ahead = jackknife(
                lambda *each: np.nan_to_num(judge(*each[:4])) - np.nan_to_num(judge(*each[4:])),
                filled,
                *answers.new,
                *counts,
            )
            chance = np.where(ahead.score > 0, ahead.chance() / 2, 1.0) * len(schedule.after)
            mine.chance[:] = np.fmax(mine.chance, np.fmin(chance, 1.0))
        return {self.probe.name: mine} | {
            name: self._scores(judge, filled, counts, schedule) for name, counts in guesses.items()
        }

    def _answers(self, parts: Sequence[BlockData], pending: Array, *, exclusive: bool) -> _Answers:
        """What the probes say of every record."""
        coefficients = self.coefficients[:, pending].astype(np.float32)
        intercepts = self.intercepts[pending].astype(np.float32)
        found = _Answers(len(pending))
        for activations, labels, lengths in parts:
            margins = self._of(activations) @ coefficients + intercepts
            said = np.arange(len(pending)) == margins.argmax(axis=1)[:, None] if exclusive else margins > 0
            found.add(said, labels[:, pending].astype(np.bool_), lengths)
        return found

    @staticmethod
    def _scores(judge: Callable[..., Array], filled: Array, counts: Array, schedule: AnalysisSchedule) -> Scores:
        estimate = jackknife(judge, filled, *counts)
        half = estimate.half(schedule.error)
        low, high = np.fmax(estimate.score - half, 0), np.fmin(estimate.score + half, 1)
        unknown = np.isnan(half)
        low, high = np.where(unknown, 0.0, low), np.where(unknown, 1.0, high)
        return Scores(*(each[None] for each in (estimate.score, low, high, np.zeros_like(half))))
