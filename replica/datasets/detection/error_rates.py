"""How many cells of each column are wrong, from the few that were labelled.

The columns' rates are drawn from one beta distribution, whose shape the labels tell as well: where errors are spread
evenly, a column without a labelled one still has about as many as the others; where they sit in a few columns, it is
probably clean.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from scipy.special import betainc, betaln

from replica.datasets.detection.table import Floats

MEANS: Final = np.geomspace(0.002, 0.5, 24)
CLEAN: Final = 0.01
"""A column with a lower rate is as good as clean."""
SIZES: Final = np.geomspace(0.3, 100, 16)


class ErrorRates:
    """The rates of errors of a table's columns.

    Args:
        wrong: the number of labelled cells that are wrong, by column.
        labelled: the number of labelled cells, by column.
    """

    def __init__(self, wrong: Floats, labelled: Floats) -> None:
        mean, size = (each.ravel() for each in np.meshgrid(MEANS, SIZES))
        a, b = (mean * size)[:, None], ((1 - mean) * size)[:, None]
        self._a, self._b = a + wrong, b + labelled - wrong
        fits = (betaln(self._a, self._b) - betaln(a, b)).sum(axis=1)
        # beforehand: a few errors in a hundred cells
        fits -= 0.5 * (np.log(mean / 0.03) / 1.5) ** 2
        weights = np.exp(fits - fits.max())[:, None]
        self._weights = weights / weights.sum()

    @property
    def expected(self) -> Floats:
        """The expected rate of each column."""
        return self._mean(self._a / (self._a + self._b))

    @property
    def strengths(self) -> Floats:
        """How many labelled cells this is worth."""
        return self._mean(self._a + self._b)

    @property
    def clean(self) -> Floats:
        """The probability that a column is as good as clean."""
        return self._mean(betainc(self._a, self._b, CLEAN))

    def _mean(self, each: Floats) -> Floats:
        return np.asarray((self._weights * each).sum(axis=0))
