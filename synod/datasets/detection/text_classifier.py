"""A cross-validated classifier of texts: naive Bayes on the TF-IDF weights of hashed character n-grams.

The model only adds up its training rows, so leave-one-out cross-validation costs no more than one fit.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from scipy import sparse

from synod.datasets.detection.table import Floats, Ints

LENGTHS: Final = (3, 5)
CHARACTERS_MAX: Final = 400
"""Only the start of a longer text is read."""
HASH_BITS: Final = 18
HASH_FACTOR: Final = np.uint64(0x9E3779B97F4A7C15)
SMOOTHING: Final = 0.02
"""The weight that each n-gram has in each class beforehand."""


def ngram_features(texts: Sequence[str]) -> Any:
    """Return a sparse matrix with a row of unit length for each text. N-grams that only one text has are left out."""
    padded = [f" {text[:CHARACTERS_MAX].lower()} " for text in texts]
    characters = np.frombuffer("".join(padded).encode("utf-32-le", "surrogatepass"), np.uint32)
    owners = np.repeat(np.arange(len(texts)), [len(each) for each in padded])
    hashes, keys = np.zeros(len(characters) + 1, np.uint64), []
    for length in range(1, max(LENGTHS) + 1):
        hashes = (hashes[:-1] + characters[length - 1 :]) * HASH_FACTOR
        if length in LENGTHS:
            is_whole = owners[: len(hashes)] == owners[length - 1 :]
            buckets = (hashes >> np.uint64(64 - HASH_BITS)).astype(np.int64)
            keys.append((owners[: len(hashes)] << HASH_BITS | buckets)[is_whole])
    ordered = np.sort(np.concatenate(keys))
    rows, buckets = np.divmod(ordered[np.diff(ordered, prepend=-1) > 0], 1 << HASH_BITS)
    frequencies = np.bincount(buckets, minlength=1)
    weights = np.log(len(texts) / frequencies[buckets]) + 1
    weights /= np.sqrt(np.bincount(rows, weights**2))[rows]
    is_shared = frequencies[buckets] > 1
    columns = np.cumsum(frequencies > 1) - 1
    cells = weights[is_shared], (rows[is_shared], columns[buckets[is_shared]])
    return sparse.csr_matrix(cells, shape=(len(texts), max(columns[-1] + 1, 1)))


def cross_validate(features: Any, classes: Ints, class_count: int) -> Floats:
    """Return each row's log-likelihood in each class, from a model of all other rows."""
    row_count, width = features.shape
    weights = features.T @ np.eye(class_count)[classes] + SMOOTHING
    totals, row_totals = weights.sum(axis=0), features @ np.ones(width)
    scores = features @ np.log(weights) - np.outer(row_totals, np.log(totals))
    rows = np.repeat(np.arange(row_count), np.diff(features.indptr))
    without_row = np.maximum(weights[features.indices, classes[rows]] - features.data, SMOOTHING)
    own = np.bincount(rows, features.data * np.log(without_row), row_count)
    scores[np.arange(row_count), classes] = own - row_totals * np.log(totals[classes] - row_totals)
    return np.asarray(scores)
