"""Hierarchical beta-binomial estimate of each column's error rate from a few labels.

The rates share one beta prior, whose parameters are also inferred from the labels. If errors are spread evenly, a
column without a labelled error gets about the same rate as the others; if they are concentrated, it is probably clean.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from scipy.special import betainc, betaln

from synod.datasets.detection.table import Floats

MEANS: Final = np.geomspace(0.002, 0.5, 24)
CLEAN: Final = 0.01
"""A column with a lower error rate counts as clean."""
SIZES: Final = np.geomspace(0.3, 100, 16)


class ErrorRates:
    """The posterior error rates of a table's columns.

    Args:
        wrong: The number of labelled errors per column.
        labelled: The number of labelled cells per column.
    """

    def __init__(self, wrong: Floats, labelled: Floats) -> None:
        mean, size = (each.ravel() for each in np.meshgrid(MEANS, SIZES))
        a, b = (mean * size)[:, None], ((1 - mean) * size)[:, None]
        self._a, self._b = a + wrong, b + labelled - wrong
        fits = (betaln(self._a, self._b) - betaln(a, b)).sum(axis=1)
        # Hyperprior: an error rate of a few percent.
        fits -= 0.5 * (np.log(mean / 0.03) / 1.5) ** 2
        weights = np.exp(fits - fits.max())[:, None]
        self._weights = weights / weights.sum()

    @property
    def expected(self) -> Floats:
        """The expected rate of each column."""
        return self._mean(self._a / (self._a + self._b))

    @property
    def strengths(self) -> Floats:
        """The effective sample size of each estimate."""
        return self._mean(self._a + self._b)

    @property
    def clean(self) -> Floats:
        """The probability that each column's rate is below `CLEAN`."""
        return self._mean(betainc(self._a, self._b, CLEAN))

    def _mean(self, each: Floats) -> Floats:
        return np.asarray((self._weights * each).sum(axis=0))
