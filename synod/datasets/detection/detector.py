"""Entry points of error detection: `detect`, and the reusable `Detector`."""

from __future__ import annotations

import copy
import functools
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import numpy as np
from threadpoolctl import threadpool_limits

from replica.extras import extra
from synod.datasets.detection.canonical import CanonicalTable
from synod.datasets.detection.consistency import RowCheck, withdraw_conflicts
from synod.datasets.detection.constraints import parse
from synod.datasets.detection.cross_checks import CrossChecks
from synod.datasets.detection.dependencies import Dependency, discover, present_codes
from synod.datasets.detection.findings import Findings
from synod.datasets.detection.isolation import isolated_errors
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.model import FOLDS, Model, Settings, folds
from synod.datasets.detection.outliers import flag_outliers
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.profile import Profile
from synod.datasets.detection.progress import Progress, silent
from synod.datasets.detection.propagation import propagate
from synod.datasets.detection.signals import Signals
from synod.datasets.detection.stacking import (
    KINDS,
    UNPREDICTABLE_WEIGHT_MIN,
    WEIGHT_MIN,
    StageWeights,
    generalization_kinds,
    generalization_weights,
    misplacement_factors,
    without_context,
)
from synod.datasets.detection.substitutions import Substitutions
from synod.datasets.detection.table import Bits, Floats, Table
from synod.datasets.detection.voting import GroupVote

if TYPE_CHECKING:
    from synod.datasets.detection.checker import ConstraintChecker
    from synod.datasets.detection.violations import Violation

THRESHOLD = 0.5
"""The score at or above which a cell counts as an error."""


class Detector:
    """Profiles a table once, so that it can be scored with several sets of labels."""

    _variant: Detector | None = None
    """The detector for the last labels that corrected the spelling of some columns. It sees those as text."""

    def __init__(
        self, table: Any, constraints: Iterable[str] | None = None, *, progress: Progress | None = None
    ) -> None:
        """Profile a table. See `detect` for the arguments and errors."""
        self._read(table, constraints, progress)
        self._train()

    def _read(self, table: Any, constraints: Iterable[str] | None, progress: Progress | None) -> None:
        self._progress = report = progress or silent
        report("reading the table", 0, 1)
        self.table = Table.of(table)
        self._rules = parse(constraints or (), self.table.names)

    def _train(self) -> None:
        table, report = self._canonical.table, self._progress
        rules = [self._canonical.translate_constraint(each) for each in self._rules]
        with threadpool_limits(limits=1, user_api="blas"):  # threads only add contention on small matrices
            profile = Profile(table, rules, report)
            report("training", 0, 1)
            self._model = Model(profile)
        dependencies = discover(table, rules, functools.partial(report, "finding dependencies"))
        self._votes = [GroupVote(table, each, profile.misplacement.trust) for each in dependencies]
        self._missing = np.array([present_codes(column) < 0 for column in table.columns])

    @functools.cached_property
    def _canonical(self) -> CanonicalTable:
        return CanonicalTable(self.table)

    @functools.cached_property
    def _signals(self) -> Signals:
        return Signals(self._canonical.table)

    @functools.cached_property
    def _cross_checks(self) -> CrossChecks:
        with threadpool_limits(limits=1, user_api="blas"):
            unlabelled = self._model.predict(Labels.from_cells(()), Settings())
            return CrossChecks(self._canonical.table, unlabelled >= THRESHOLD)

    @functools.cached_property
    def _checker(self) -> ConstraintChecker:
        with extra("detection"):
            from synod.datasets.detection.checker import ConstraintChecker
            from synod.datasets.detection.decided_values import decided_values

        return ConstraintChecker(decided_values(self.table))

    def _enforce_constraints(self, probabilities: Floats, labelled: Bits) -> tuple[Violation, ...]:
        """Return the violations of the declared types and of the constraints, and blame cells for the latter."""
        if not self._rules:
            return ()
        violations = self._checker.find_violations(self._rules)
        for constraint in violations:
            self._checker.enforce(constraint, probabilities, labelled, THRESHOLD)
        return (*self._checker.type_violations, *violations.values())

    def __getstate__(self) -> dict[str, Any]:
        caches = {"_canonical", "_signals", "_cross_checks", "_checker", "_variant"}
        return {name: value for name, value in vars(self).items() if name not in caches}

    def detect(self, examples: Any = None) -> Findings:
        """Score every cell. Without examples, only dependencies and synthetic errors are used."""
        return self.score(Labels.of(self.table, examples), Settings())

    def score(self, labels: Labels, settings: Settings) -> Findings:
        """Like `detect`, with other fine-tuning settings. For benchmarks: `Settings` is not a stable interface."""
        verbatim = self._canonical.columns_with_wrong_spelling(labels)
        if not verbatim:
            return self._score(labels, settings)
        variant = self._variant
        if variant is None or variant._canonical.verbatim != verbatim:
            variant = copy.copy(self)
            variant._canonical = CanonicalTable(self.table, verbatim)
            variant._train()
            self._variant = variant
        return variant._score(labels, settings)

    def _score(self, source_labels: Labels, settings: Settings) -> Findings:
        canonical, shape = self._canonical, self._missing.shape
        table, labels = canonical.table, canonical.translate_labels(source_labels)
        self._progress("scoring cells", 0, 1)
        cross_checks = self._cross_checks  # they need much memory, so they are computed before the predictions
        general = labels.select(~isolated_errors(table, labels))
        with threadpool_limits(limits=1, user_api="blas"):
            substitutions = Substitutions(table, general)
            explained = substitutions.explained
            predictions, dependencies, held_out = self._predict(
                labels, general, general.select(~explained), settings, self._progress
            )
            substitutions.apply(predictions)
            if explained.sum() >= FOLDS:  # with fewer, cross-validation could not reject what is learned from them
                self._generalize(substitutions, general, predictions, held_out, settings)
        self._signals.apply(general, held_out, predictions, THRESHOLD)
        flag_outliers(table, labels, predictions)
        cross_checks.apply(labels, predictions, THRESHOLD)
        predictions.apply_labels(labels)
        labelled = np.zeros(shape, dtype=bool)
        labelled[labels.columns, labels.rows] = True
        withdraw_conflicts(RowCheck(table, dependencies), predictions, labelled, THRESHOLD)
        violations = self._enforce_constraints(predictions.probabilities, labelled)
        return Findings(
            self.table,
            predictions.probabilities.T.copy(),
            THRESHOLD,
            labelled.T.copy(),
            dependencies=tuple(each for each in dependencies if each.confidence > THRESHOLD),
            suggested={
                column: (canonical.to_source(column, predictions.values(column), source_labels), codes)
                for column, codes in predictions.suggested.items()
            },
            violations=violations,
        )

    def _predict(
        self, voting: Labels, labels: Labels, training: Labels, settings: Settings, progress: Progress = silent
    ) -> tuple[Predictions, list[Dependency], Floats]:
        """Train the classifier on ``training``, and revise its scores by voting and by propagating ``labels``.

        Each set of labels contains the next. Also returns the dependencies, and the out-of-fold probabilities of the
        cells of ``labels``.
        """
        predictions = Predictions(self._canonical.table, self._model.predict(training, settings))
        dependencies = []
        for done, vote in enumerate(self._votes):
            progress("checking dependencies", done, len(self._votes))
            dependencies.append(vote.apply(voting, predictions))
        progress("applying labels", 0, 1)
        held_out = self._calibrate_and_propagate(labels, predictions, settings) if len(labels) else np.zeros(0)
        return predictions, dependencies, held_out

    def _generalize(
        self,
        substitutions: Substitutions,
        labels: Labels,
        predictions: Predictions,
        held_out: Floats,
        settings: Settings,
    ) -> None:
        """Blend in a classifier that has also learned from the substitutions, as far as cross-validation supports it.

        It can find the pairs that have no label, but it may also learn to suspect rare correct values.
        """
        general, _, general_held_out = self._predict(labels, labels, labels, settings)
        recoded, targets = substitutions.cross_validate()
        weights = generalization_weights(
            labels,
            generalization_kinds(self._canonical.table, general.probabilities, targets),
            np.maximum(held_out, recoded),
            np.maximum(general_held_out, recoded),
            predictable=substitutions.are_predictable,
        )
        substitutions.apply(general)
        weight_min = WEIGHT_MIN if substitutions.are_predictable else UNPREDICTABLE_WEIGHT_MIN
        predictions.probabilities = weights.blend(predictions.probabilities, general.probabilities, weight_min)

    def _calibrate_and_propagate(self, labels: Labels, predictions: Predictions, settings: Settings) -> Floats:
        """Weight the evidence from a cell's row, and then that from similar labelled cells, by cross-validation.

        Returns the out-of-fold probabilities of the labelled cells.
        """
        cells = labels.columns, labels.rows
        voted, propagated = self._cross_validate(labels, predictions.prior)
        by_value, kinds = without_context(self._canonical.table, self._missing, predictions.prior)
        odds = np.full(KINDS, settings.stage_odds)
        context = StageWeights(labels, kinds, by_value[cells], voted, odds * misplacement_factors(labels, kinds))
        before = context.blend(by_value, predictions.probabilities)
        del by_value
        predictions.probabilities = before.copy()
        propagate(self._canonical.table, labels, predictions)
        propagated = np.where(np.isclose(propagated, voted), context.held_out, propagated)
        propagation = StageWeights(labels, kinds, context.held_out, propagated, odds)
        predictions.probabilities = propagation.blend(before, predictions.probabilities)
        return propagation.held_out

    def _cross_validate(self, labels: Labels, prior: Floats) -> tuple[Floats, Floats]:
        """Return the out-of-fold probabilities of the labelled cells after voting, and after propagation."""
        cells = labels.columns, labels.rows
        voted, propagated = np.zeros((2, len(labels)))
        for out in folds(labels):
            known, predictions = labels.select(~out), Predictions(self._canonical.table, prior)
            for vote in self._votes:
                vote.apply(known, predictions)
            voted[out] = predictions.probabilities[cells][out]
            propagate(self._canonical.table, known, predictions)
            propagated[out] = predictions.probabilities[cells][out]
        return voted, propagated


def detect(
    table: Any, examples: Any = None, constraints: Iterable[str] | None = None, *, progress: Progress | None = None
) -> Findings:
    """Score every cell of a table from 0 to 1. With examples, the score estimates the probability of an error.

    Args:
        table: A pandas or Polars data frame, an Arrow table, or a mapping of column names to values.
        examples: Corrected rows as a mapping by zero-based position, or as a pandas data frame whose index is the
            position or the table's own index. A random sample of 10 to 100 rows is enough. Without examples, detection
            relies on discovered dependencies and synthetic errors. Several rounds of labelling are given as a list.
        constraints: Functional dependencies such as ``ZipCode -> City``, or denial constraints, one per string.
        progress: Called with the name of the current stage, its completed steps and its total steps.

    Raises:
        TableError: The table, the examples or a constraint is invalid.
    """
    # The labels are known, so only the variant that they need is trained. Two would take twice the time and memory.
    detector = Detector.__new__(Detector)
    detector._read(table, constraints, progress)
    labels = Labels.of(detector.table, examples)
    if verbatim := detector._canonical.columns_with_wrong_spelling(labels):
        detector._canonical = CanonicalTable(detector.table, verbatim)
    detector._train()
    return detector._score(labels, Settings())
