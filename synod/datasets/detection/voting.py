"""Finds wrong table cells by weighted majority voting within the groups of a functional dependency.

A group is the rows with the same key, and each value in it is a *candidate*, whose odds grow with its count. A label
gives the correct value of its whole group. From those, a conditional logit model learns which rows are reliable, with a
weight for each value of the other categorical columns, such as a row's source.

Labels also revise the confidence in the dependency itself, separately for minority values (exceptions) and for missing
values.
"""

from __future__ import annotations

import dataclasses
from typing import Any, Final

import numpy as np
from scipy import sparse
from scipy.optimize import minimize

from synod.datasets.detection.context import Trust
from synod.datasets.detection.dependencies import DECLARED, Dependency, groups_of, present_codes
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.regression import probability
from synod.datasets.detection.table import Floats, Ints, Table
from synod.datasets.detection.values import form
from synod.datasets.missing_values import is_missing

SHARPNESS: Final = 3.0
"""Without labels, a candidate's odds are its count raised to this power."""
PRECISION: Final = 2.0
"""The inverse of each weight's prior variance."""
CATEGORIES_MAX: Final = 1000
"""A column with more distinct values gets no weights."""
CONFIRMS, REFUTES = np.log(0.75 / 0.1), np.log(0.25 / 0.9)
"""Log likelihood ratios of a labelled exception: if the dependency holds, three in four are errors that it repairs."""
MISSING: Final = 0.8
"""The prior that a missing value is an error, relative to that for an exception."""


class GroupVote:
    """The candidates of every group of one dependency."""

    def __init__(self, table: Table, dependency: Dependency, trust: Trust) -> None:
        self._key_trust = np.prod([trust(k, dependency.column, np.arange(table.rows)) for k in dependency.key], axis=0)
        self._table, self.dependency = table, dependency
        self._column = column = table.columns[dependency.column]
        self.groups = groups_of([present_codes(table.columns[k]) for k in dependency.key])
        """The group of each row; -1 where the key is missing."""
        self._missing = present_codes(column) < 0
        self._voters = np.flatnonzero((self.groups >= 0) & ~self._missing)
        self._pairs, choices, self._counts = np.unique(
            self.groups[self._voters] * len(column.values) + column.codes[self._voters],
            return_inverse=True,
            return_counts=True,
        )
        self._group, self._value = np.divmod(self._pairs, len(column.values))
        self._choice = np.full(table.rows, -1)
        self._choice[self._voters] = choices
        # The last entry stands for rows without a group.
        self._votes = np.bincount(self.groups[self._voters], minlength=self.groups.max() + 2)

    def apply(self, labels: Labels, predictions: Predictions) -> Dependency:
        """Revise the column's predictions, and return the dependency with its posterior confidence."""
        place, dependency = self.dependency.column, self.dependency
        if not len(self._voters):
            return dependency
        misfiled = labels.rows[np.isin(labels.columns, dependency.key) & (labels.wrong > 0)]
        label_indices = np.flatnonzero((labels.columns == place) & ~np.isin(labels.rows, misfiled))
        known = self._known(labels, label_indices)
        probabilities = self._candidate_probabilities(known, predictions.prior[place])
        leading = self._leading(probabilities)
        confidence, for_missing = self._confidence(labels, label_indices)
        if confidence > 0.5:
            others = self._votes[self.groups] - (self._choice >= 0)
            wrong = np.where(self._choice >= 0, 1 - probabilities[self._choice], 1.0)
            proposed = np.where(
                (leading >= 0) & (probabilities[leading] > 0.5) & (others > 0), self._value[leading], -1
            )
            truth = np.full(len(self._votes), -1)
            truth[list(known)] = [predictions.code(place, value) for value in known.values()]
            decided = truth[self.groups] >= 0
            proposed = np.where(decided, truth[self.groups], proposed)
            wrong = np.where(decided, proposed != self._column.codes, wrong)
            weight = np.where(self._missing, for_missing, confidence) * np.where(decided, 1, others / (others + 0.5))
            weight *= np.where(decided | self._missing, 1, self._blame(labels, label_indices, leading, predictions))

            before = predictions.probabilities[place]
            revised = weight * wrong + (1 - weight) * before
            # Error probabilities may decrease only for a noisy dependency with labelled groups.
            predictions.probabilities[place] = revised if known and dependency.noisy else np.maximum(revised, before)
            predictions.suggest(place, proposed)
            predictions.supported[place] = (wrong < 0.5) & (others > 1)
            predictions.contextual[place] = others > 1
        elif dependency.confidence > 0.5:
            # The labels refute the dependency, so the classifier must not take its exceptions for misplaced values.
            predictions.probabilities[place, self._plausible_exceptions(leading)] *= 2 * confidence
        return dataclasses.replace(dependency, confidence=confidence)

    def _plausible_exceptions(self, leading: Ints) -> Ints:
        """Return the exceptions whose value occurs in other groups too, and has the form of its group's majority."""
        column = self._column
        rows = self._voters[self._choice[self._voters] != leading[self._voters]]
        in_column, in_group = column.counts[column.codes[rows]], self._counts[self._choice[rows]]
        rows = rows[in_column > in_group]
        forms = np.array([form(value) for value in column.values], dtype=object)
        own, majority = column.codes[rows], self._value[leading[rows]]
        has_form = forms[own] == forms[majority]
        return np.asarray(rows[has_form])

    def _leading(self, scores: Floats | Ints) -> Ints:
        """Return for each row the best candidate of its group, or -1."""
        order = np.lexsort((scores, self._group))
        winner = np.full(len(self._votes), -1)
        winner[self._group[order]] = order
        return np.asarray(winner[self.groups])

    def _blame(self, labels: Labels, label_indices: Ints, leading: Ints, predictions: Predictions) -> Floats:
        """Return for each row the probability that an exception is an error in this cell."""
        # If the value is the best candidate of another group, the error may be in the key.
        elsewhere = np.isin(self._column.codes, self._value[leading[leading >= 0]]) & (self._choice != leading)
        blame = 1 - elsewhere * np.maximum(
            predictions.prior[list(self.dependency.key)].max(axis=0), 1 - self._key_trust
        )
        if self.dependency.noisy:
            return np.asarray(blame)
        # If exceptions are rare, leave recurring ones to the classifier, and all of them once one is labelled correct.
        right = labels.rows[label_indices[labels.wrong[label_indices] == 0]]
        refuted = ((self._choice[right] >= 0) & (self._choice[right] != leading[right])).any()
        return np.asarray(blame * (self._counts[self._choice] == 1) * (not refuted))

    def _known(self, labels: Labels, label_indices: Ints) -> dict[int, str]:
        """Return the correct value of each group whose labels agree on one."""
        corrections: dict[int, set[str]] = {}
        for i in label_indices:
            right, group = self._right(labels, i), int(self.groups[labels.rows[i]])
            if right is not None and group >= 0 and not is_missing(right):
                own = self._choice[labels.rows[i]]
                in_majority = own >= 0 and 2 * self._counts[own] > self._votes[group]
                # If exceptions are rare, a label applies to its group only if it corrects the majority.
                if self.dependency.noisy or (in_majority and labels.wrong[i]):
                    corrections.setdefault(group, set()).add(right)
        return {group: values.pop() for group, values in corrections.items() if len(values) == 1}

    def _right(self, labels: Labels, i: int) -> str | None:
        return labels.right[i] if labels.wrong[i] else self._table.value(labels.rows[i], self.dependency.column)

    def _candidate(self, group: int, value: str | None) -> int:
        """Return the index of a value among the candidates, or -1 if no row of the group has it."""
        begin, end = np.searchsorted(self._group, [group, group + 1])
        return next((i for i in range(begin, end) if self._column.values[self._value[i]] == value), -1)

    def _confidence(self, labels: Labels, label_indices: Ints) -> tuple[float, float]:
        """Return the probabilities that exceptions, and that missing values, are errors."""
        prior = np.array([self.dependency.confidence, self.dependency.confidence * MISSING])
        doubted = self.dependency.confidence < 0.5
        odds, leading = np.log(prior / (1 - prior)), self._leading(self._counts)
        for i in label_indices:
            row = labels.rows[i]
            if leading[row] < 0 or self._votes[self.groups[row]] < 2:
                continue
            right, held = self._right(labels, i), self._column.values[self._column.codes[row]]
            repairable = labels.wrong[i] and (right is None or self._candidate(self.groups[row], right) >= 0)
            if self._missing[row]:
                odds[1] += CONFIRMS if repairable else 2 * REFUTES
            elif doubted and repairable and right is not None and form(right) != form(held):
                continue  # a wrong format is an exception whether the dependency holds or not
            elif self._choice[row] != leading[row] or self._counts[leading[row]] == 1:
                # The smaller a minority, the less likely it is to be right if the dependency holds.
                share = self._counts[self._choice[row]] / self._votes[self.groups[row]]
                odds[0] += (CONFIRMS if repairable else REFUTES) if labels.wrong[i] else min(REFUTES, np.log(share))
            elif repairable and right is not None and self.dependency.noisy:
                odds[0] += CONFIRMS  # the majority is wrong, and another row of the group has the right value
        exceptions, missing = probability(odds).tolist()
        return max(exceptions, DECLARED * (self.dependency.confidence == DECLARED)), missing

    def _candidate_probabilities(self, known: dict[int, str], prior: Floats) -> Floats:
        """Return the probability of each candidate; ``prior`` is the classifier's error probability per cell."""
        scores = SHARPNESS * np.log(self._counts)
        scores += np.log(1.01 - np.bincount(self._choice[self._voters], prior[self._voters]) / self._counts)
        right = np.array([self._candidate(group, value) for group, value in known.items()], dtype=np.int64)
        cases = np.flatnonzero(np.isin(self._group, self._group[right[right >= 0]]))
        if len(cases) > (right >= 0).sum():
            features = self._features()
            seen, wanted = features[cases], np.isin(cases, right)

            def loss(weights: Floats) -> tuple[float, Floats]:
                probabilities = _softmax(scores[cases] + seen @ weights, self._group[cases])
                value = PRECISION * weights @ weights / 2 - np.log(probabilities[wanted] + 1e-300).sum()
                return float(value), PRECISION * weights + seen.T @ (probabilities - wanted)

            scores = scores + features @ minimize(loss, np.zeros(seen.shape[1]), jac=True, method="L-BFGS-B").x
        return _softmax(scores, self._group)

    def _features(self) -> Any:
        """Return each candidate's log count, and which categories of other columns vote for it."""
        parts = [sparse.csr_matrix(np.log(self._counts)[:, None])]
        for k, column in enumerate(self._table.columns):
            if k != self.dependency.column and len(column.values) <= min(CATEGORIES_MAX, self._table.rows / 10):
                cells = self._choice[self._voters], column.codes[self._voters]
                votes = sparse.csr_matrix((np.ones(len(cells[0])), cells), shape=(len(self._pairs), len(column.values)))
                parts.append(votes.sign())
        return sparse.hstack(parts, format="csr")


def _softmax(scores: Floats, groups: Ints) -> Floats:
    """Apply softmax within each group; ``groups`` must be sorted."""
    starts = np.flatnonzero(np.diff(groups, prepend=-1))
    sizes = np.diff(starts, append=len(groups))
    odds = np.exp(scores - np.repeat(np.maximum.reduceat(scores, starts), sizes))
    return np.asarray(odds / np.repeat(np.add.reduceat(odds, starts), sizes))
