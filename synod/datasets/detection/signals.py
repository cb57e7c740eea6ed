"""Signals of errors that the classifier misses among mostly unique values, each weighed by the labels.

- *Copies:* a value repeats in a nearly unique column, although its rows have little else in common.
- *Lookalikes:* a rare value or word is one edit away from a frequent one (`lookalikes`).
- *Rare shapes:* a value's digits and punctuation, or the case of one of its words, are rare in its column.

A signal is no proof: a chain's stores share a name, and "Lake" is as right as "Lane". Its precision in each column is
inferred from the labelled cells that have it. Columns share evidence, as in `stacking`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from functools import cache, cached_property
from typing import Final, NamedTuple

import numpy as np
from scipy.special import logsumexp, softmax

from synod.datasets.detection.cells import Column, encode
from synod.datasets.detection.dependencies import present_codes
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.lookalikes import (
    Lookalike,
    resemble_by_chance,
    usual_spellings,
    value_lookalikes,
    word_lookalikes,
)
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.table import Bits, Floats, Ints, Table
from synod.datasets.detection.values import CHARACTERS_MAX, form, shapes_of

UNIQUE_SHARE: Final = 0.6
"""A column is nearly unique if this share of its cells have a value of their own."""
PAIR_WEIGHT: Final = 0.6
"""Of two rows with one value, it is often the wrong one that is suspected."""
RARE_SHARE: Final = 0.01
RARE_CELLS_MAX: Final = 0.25
"""A shape is rare below the first share of a column's cells, unless more than the second share have rare ones."""

PRECISIONS: Final = np.array([0.02, 0.25, 0.6, 0.85])
"""The candidates for the share of errors among a column's cells that have a signal and were not flagged."""
UNSUITED: Final = (0.94, 0.03, 0.02, 0.01)
"""Their prior if the table has no errors of the signal's kind."""
SUITED_PRIOR: Final = 0.6
FLAGGED_LIKELIHOODS: Final = np.array([0.2, 1, 1, 1])
"""An error that was flagged anyway shows only that its column has errors of this kind."""
CLEAN_LIKELIHOOD: Final = 0.97
"""That a labelled cell is right, in a column that has errors of a signal's kind."""
PRECISION_MIN: Final = 0.3
"""A less precise signal would only add noise."""
EXPLAINED_MIN: Final = 3
"""With this many labelled errors that have a signal, its absence speaks for a cell of their column."""

_LETTER_RUN: Final = re.compile(r"([Aa])\1+")
_LETTERS: Final = re.compile(r"[^\W\d_]+")
_PREFIX: Final = re.compile(r"[A-Z][a-z]+(?=[A-Z][a-z])")


class _Signal(NamedTuple):
    strengths: Floats | Bits
    """For each cell, as (columns, rows), a factor on the precision; 0 without the signal."""
    prior: tuple[float, ...]
    """The prior of `PRECISIONS` if the table has errors of this kind."""


class Signals:
    """The signals of one table. They are computed on their first use."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._rare_shapes = cache(lambda k: _rare_shapes(table.columns[k]))
        self._values = cache(lambda k: value_lookalikes(table.columns[k], self._rare_shapes(k)))
        self._words = cache(lambda k: word_lookalikes(table.columns[k]))

    def apply(self, labels: Labels, held_out: Floats, predictions: Predictions, threshold: float) -> None:
        """Revise the probabilities, and suggest lookalikes. ``held_out`` are those of the labelled cells."""
        if labels.wrong.any():
            before = predictions.probabilities
            signals = [_Signal(self._copies(before), (0.35, 0.05, 0.2, 0.4)), *self._spelling_signals]
            added = np.zeros(before.shape)
            for signal in signals:
                precisions = _infer_precisions(signal, labels, held_out >= threshold)
                precisions[precisions < PRECISION_MIN] = 0
                for own, precision, strengths in zip(added, precisions, signal.strengths, strict=True):
                    np.maximum(own, precision * strengths, out=own)
            has_signal = np.any([signal.strengths > 0 for signal in signals], axis=0)
            lowered = _lower_without_signal(before, has_signal | predictions.contextual, has_signal, labels)
            for k, others in enumerate(lowered):
                added[k] += (1 - added[k]) * others
            predictions.probabilities = added
        for k in np.flatnonzero((predictions.probabilities >= threshold).any(axis=1)).tolist():
            column = self._table.columns[k]
            suggested = np.full(len(column.values), -1)
            for code, each in (self._words(k) | self._values(k)).items():
                if each.is_certain and not each.is_variant:
                    suggested[code] = predictions.code(k, each.right)
            for code, right in usual_spellings(column).items():
                suggested[code] = predictions.code(k, right)
            if (suggested >= 0).any():
                predictions.suggest(k, suggested[column.codes])

    @cached_property
    def _spelling_signals(self) -> list[_Signal]:
        columns = list(enumerate(self._table.columns))

        def cells(by_value: Sequence[Bits]) -> Bits:
            return np.array([each[column.codes] for each, (_, column) in zip(by_value, columns, strict=True)], bool)

        # Lookalikes that chance explains are as weak a signal as variants.
        by_chance = [resemble_by_chance(column) for _, column in columns]

        def marked(k: int, found: dict[int, Lookalike], *, weak: bool) -> Bits:
            codes = [code for code, each in found.items() if (each.is_variant or by_chance[k]) == weak]
            return np.isin(range(len(self._table.columns[k].values)), codes)

        values = [marked(k, self._values(k), weak=False) for k, _ in columns]
        words = [marked(k, self._words(k), weak=False) for k, _ in columns]
        variants = [marked(k, self._words(k) | self._values(k), weak=True) for k, _ in columns]
        return [
            _Signal(cells(values), (0.05, 0.05, 0.2, 0.7)),
            _Signal(cells(words), (0.08, 0.07, 0.45, 0.4)),
            _Signal(cells(variants), (0.3, 0.45, 0.2, 0.05)),
            _Signal(cells([self._rare_shapes(k) for k, _ in columns]), (0.3, 0.25, 0.2, 0.25)),
            _Signal(cells([_rare_cases(column) for _, column in columns]), (0.1, 0.1, 0.3, 0.5)),
        ]

    def _copies(self, probabilities: Floats) -> Floats:
        """Mark the strangers that share a value, except the least suspect one: a copied value is right in one row."""
        strengths = np.zeros(probabilities.shape)
        for k, strangers in self._strangers.items():
            column = self._table.columns[k]
            order = np.lexsort((probabilities[k], column.codes))
            is_owner = np.zeros(len(order), dtype=bool)
            is_owner[order[np.flatnonzero(np.diff(column.codes[order], prepend=-1))]] = True
            all_are_strangers = np.bincount(column.codes, strangers, len(column.values)) == column.counts
            weights = np.where(column.counts > 2, 1, PAIR_WEIGHT)[column.codes]
            strengths[k] = weights * (strangers & ~(is_owner & all_are_strangers[column.codes]))
        return strengths

    @cached_property
    def _strangers(self) -> dict[int, Bits]:
        """For each nearly unique column, the rows that share their value but few values of the other such columns."""
        codes = {k: present_codes(column) for k, column in enumerate(self._table.columns)}
        repeats = {k: (each >= 0) & (self._table.columns[k].counts[each] > 1) for k, each in codes.items()}
        unique = [k for k, each in codes.items() if repeats[k].sum() < (1 - UNIQUE_SHARE) * (each >= 0).sum()]
        found = {}
        for k in unique:
            rows = np.flatnonzero(repeats[k])
            shared = np.zeros(len(rows))
            for other in set(unique) - {k}:
                pairs = codes[k][rows] * (self._table.rows + 1) + codes[other][rows] + 1
                _, inverse, counts = np.unique(pairs, return_inverse=True, return_counts=True)
                shared += (counts[inverse] > 1) & (codes[other][rows] >= 0)
            found[k] = np.isin(np.arange(self._table.rows), rows[shared < max(1, (len(unique) - 1) / 3)])
        return found


def _infer_precisions(signal: _Signal, labels: Labels, is_flagged: Bits) -> Floats:
    """Return the posterior mean precision of a signal in each column."""
    size, is_wrong = len(signal.strengths), labels.wrong > 0
    strengths = signal.strengths[labels.columns, labels.rows]
    likelihoods = np.zeros((size, len(PRECISIONS)))
    missed = (strengths > 0) & ~is_flagged
    chances = np.outer(strengths[missed], PRECISIONS)
    observed = np.where(is_wrong[missed, None], chances, 1 - chances)
    np.add.at(likelihoods, labels.columns[missed], np.log(observed))
    likelihoods[np.unique(labels.columns[(strengths > 0) & is_flagged & is_wrong])] += np.log(FLAGGED_LIKELIHOODS)
    is_clean = np.bincount(labels.columns, is_wrong, size) == 0
    clean_evidence = np.bincount(labels.columns, minlength=size) * is_clean * np.log(CLEAN_LIKELIHOOD)
    likelihoods[:, 1:] += clean_evidence[:, None]
    joint = likelihoods[:, None, :] + np.log([signal.prior, UNSUITED])
    # A clean column says nothing about the kinds of errors in the others.
    informative = signal.strengths.any(axis=1) & ~is_clean
    shared = softmax(logsumexp(joint[informative], axis=2).sum(axis=0) + np.log([SUITED_PRIOR, 1 - SUITED_PRIOR]))
    return np.asarray(softmax(joint, axis=2) @ PRECISIONS @ shared)


def _lower_without_signal(probabilities: Floats, exempt: Bits, has_signal: Bits, labels: Labels) -> Iterator[Floats]:
    """Yield each column, with lower odds for the cells without a signal if most of its labelled errors have one."""
    size = len(probabilities)
    errors = np.bincount(labels.columns, labels.wrong, size)
    explained = np.bincount(labels.columns, labels.wrong * has_signal[labels.columns, labels.rows], size)
    factors = np.where(explained >= EXPLAINED_MIN, np.minimum(2 * (errors - explained + 0.5) / (errors + 1), 1), 1)
    for column, is_exempt, factor in zip(probabilities, exempt, factors, strict=True):
        odds = np.where(is_exempt, 1, factor)
        yield odds * column / (1 + (odds - 1) * column)


def _rare_shapes(column: Column) -> Bits:
    """Return which distinct values have a rare shape. The number of digits counts, and that of letters does not."""
    shapes = shapes_of(column.values)
    return _with_rare_feature(column, [{_LETTER_RUN.sub(r"\1", each)} for each in shapes.values], shapes.codes)


def _rare_cases(column: Column) -> Bits:
    """Return which distinct values have a word whose capitals are in rare places, such as ``pAts``.

    A prefix that several words share, as in McCook and McAllen, is a convention and does not count.
    """
    words = [_LETTERS.findall(value[:CHARACTERS_MAX]) for value in column.values]
    prefixes = {word: found[0] for word in set().union(*words) if (found := _PREFIX.match(word))}
    counts = Counter(prefixes.values())
    stems = {word: word.removeprefix(prefix) for word, prefix in prefixes.items() if counts[prefix] > 1}

    @cache
    def word_form(word: str) -> str:
        return form(stems.get(word, word))

    return _with_rare_feature(column, *encode(frozenset(map(word_form, each)) for each in words))


def _with_rare_feature(column: Column, features: Sequence[AbstractSet[str]], codes: Ints) -> Bits:
    """``codes`` gives each distinct value's set of ``features``."""
    counts, rows = Counter[str](), len(column.codes)
    for own, count in zip(features, np.bincount(codes, column.counts).astype(int).tolist(), strict=True):
        counts.update(dict.fromkeys(own, count))
    rare = {feature for feature, count in counts.items() if count <= max(2, RARE_SHARE * rows)}
    found = np.array([bool(own & rare) for own in features])[codes] & ~column.looks_missing
    return np.asarray(found & (column.counts[found].sum() <= RARE_CELLS_MAX * rows))
