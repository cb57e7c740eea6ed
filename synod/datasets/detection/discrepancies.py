"""Turns the discrepancies between a column and its prediction from the rest of the row into scores.

Correct cells have discrepancies too, often with a long tail. So the yardstick is the discrepancy that an *error* would
have, as a shuffle of the column shows it. The cells that reach a typical error's, less those that the tail below
explains, tell how many errors there are. That number decides how far down the ranking cells are flagged. So a clean
column gets few findings, however long its tail is.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np

from synod.datasets.detection.labels import Labels
from synod.datasets.detection.table import Floats

COVERAGE: Final = 0.7
"""A discrepancy is *clear* if this share of the errors would reach it."""
CLEAR_SCORE: Final = 0.85
DOUBTFUL_SCORE: Final = 0.55
"""The scores of the cells with a clear discrepancy, and of those that follow in the ranking."""
CLEAR_SHARE_MAX: Final = 0.1
"""If more of a column's cells are clear, its prediction does not hold for all rows."""
CLEAR_CELLS_MIN: Final = 4
"""Fewer clear cells say too little about the number of errors to suspect any others."""
RECALL_WEIGHT: Final = 9.0
"""The ranking is cut at the best expected F3 score, because a missed error costs more than a review."""
TAIL_FACTOR: Final = 2.0
"""If the unusual cells outnumber the errors by more, the correct cells have a tail, and the cut is at the best F1."""
BAND: Final = 2 / 3
DENSITY_MAX: Final = 0.5
"""It is cut earlier if the band from the first fraction of the cut up to it holds more cells than the second share of
the doubtful ones."""

SOUND_ODDS: Final = 20.0
"""The prior odds that a column's prediction finds errors. Three clear suspects labelled right overturn them."""
UNPROVEN_ODDS: Final = 0.25
"""Those of a column in which no errors stand out. One suspect labelled wrong overturns them."""
CLEAR_PRECISION: Final = 0.75
DOUBTFUL_PRECISION: Final = 0.3
UNSOUND_PRECISION: Final = 0.02
"""The share of errors among the clear and the doubtful suspects if it does, and among all suspects if it does not."""


class Tail(NamedTuple):
    """How the correct cells' discrepancies thin out.

    Two bands below a clear discrepancy start at the fractions ``near`` and ``far`` of it. If the far band has a tenth
    of the near one's cells, each further band is taken to have a tenth of the one before.
    """

    near: float
    far: float
    explained_max: float
    """If the tail explains more of the clear discrepancies, they are no sign of errors."""
    chance: float = 2.0
    """By how many standard deviations the errors in a band may exceed their expected number."""


POWER_LAW: Final = Tail(1 / 4, 1 / 2, 0.35)
EXPONENTIAL: Final = Tail(1 / 3, 2 / 3, 0.6)
STEEP: Final = Tail(1 / 3, 2 / 3, 0.1, chance=0)
"""A tail that has all but ended below the clear discrepancies, as that of lognormal prices has."""


def score_discrepancies(discrepancies: Floats, of_errors: Floats, *, tail: Tail, ordinary: float = 0.0) -> Floats:
    """Return a score for each cell of a column. All are 0 unless errors stand out from the correct cells.

    Args:
        discrepancies: How far each cell is from its prediction; NaN without one.
        of_errors: A sample of the discrepancies that errors would have.
        tail: The shape of the correct cells' tail.
        ordinary: No discrepancy up to this is suspect.
    """
    scores, of_errors = np.zeros(len(discrepancies)), np.sort(of_errors[~np.isnan(of_errors)])
    clear = of_errors[int((1 - COVERAGE) * len(of_errors))] if len(of_errors) else 0
    if clear <= ordinary:
        return scores
    errors = _count_errors(discrepancies, of_errors, clear, tail)
    if not errors:
        return scores
    ranked = -np.sort(-discrepancies[discrepancies > ordinary])
    recalls = 1 - np.searchsorted(of_errors, ranked) / len(of_errors)
    weight = RECALL_WEIGHT if len(ranked) <= TAIL_FACTOR * errors else 1
    f_scores = recalls / (weight * errors + np.arange(1, len(ranked) + 1))
    if (clear_count := (ranked >= clear).sum()) >= CLEAR_CELLS_MIN:
        cuts, known = ranked[clear_count : f_scores.argmax() + 1], np.sort(discrepancies)
        # Within the correct cells' tail, each step down holds more cells than the one before.
        just_below = np.searchsorted(known, cuts) - np.searchsorted(known, BAND * cuts)
        is_apart = just_below <= DENSITY_MAX * np.arange(1, len(cuts) + 1) + 1
        scores[discrepancies >= cuts[is_apart].min(initial=clear)] = DOUBTFUL_SCORE
    scores[discrepancies >= clear] = CLEAR_SCORE
    return scores


def _count_errors(discrepancies: Floats, of_errors: Floats, clear: float, tail: Tail) -> float:
    """Estimate the number of errors from two bands and the clear cells. Return 0 if the tail may explain those."""
    edges = [tail.near * clear, tail.far * clear, clear, np.inf]
    counts, shares = np.histogram(discrepancies, edges)[0], np.histogram(of_errors, edges)[0] / len(of_errors)
    errors = counts[-1] / shares[-1] * shares
    near, far, _ = np.maximum(counts - errors - tail.chance * np.sqrt(errors), 0)  # what errors do not explain
    decay = min(far / (near + 1), 0.5)
    correct = far * decay / (1 - decay)
    return float((counts[-1] - correct) / shares[-1]) if correct < tail.explained_max * counts[-1] else 0.0


def weigh_by_labels(scores: Floats, place: int, labels: Labels, odds: float) -> Floats:
    """Return the scores of the column at ``place``, lowered below 0.5 if the labels show that its suspects are right.

    Only labels of the suspects count. Other labels say nothing about a kind of error that they happen not to show.
    ``odds`` are the prior odds that the check finds errors in this column.
    """
    is_suspect = (labels.columns == place) & (scores[labels.rows] >= DOUBTFUL_SCORE)
    precisions = np.where(scores[labels.rows[is_suspect]] >= CLEAR_SCORE, CLEAR_PRECISION, DOUBTFUL_PRECISION)
    ratios = np.where(
        labels.wrong[is_suspect] > 0, precisions / UNSOUND_PRECISION, (1 - precisions) / (1 - UNSOUND_PRECISION)
    )
    log_odds = np.log(odds) + np.log(ratios).sum()
    return scores if log_odds > 0 else scores * np.exp(log_odds) / 2
