"""Anomaly features of a table cell's value: frequency, trigrams, format, magnitude and similarity to frequent values.

The rarity features are a value's surprisal (its negative log frequency among the *other* cells) minus the column's
mean. A unique value is therefore unremarkable in a column of unique values, and features are comparable between
columns. They are computed once per distinct value.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

import numpy as np
from rapidfuzz import process
from rapidfuzz.distance import Indel

from synod.datasets.detection.cells import Column
from synod.datasets.detection.notation import number_of
from synod.datasets.detection.table import Floats, Ints
from synod.datasets.missing_values import is_missing

CHARACTERS_MAX: Final = 256
"""Only this many leading characters of a value are examined."""
REFERENCES_MAX: Final = 300
"""Number of a column's most frequent values that each value is compared with."""
COMPARISONS_MAX: Final = 10_000_000
"""Fewer reference values are used if a column would need more comparisons."""
ONE_LENGTH: Final = 0.95
"""If this fraction of numbers has the usual length, the column counts as fixed-width."""
SIMILARITY_MIN: Final = 0.55
"""Less similar values count as unrelated."""

CORRUPTION_SIMILARITY: Final = 0.6
"""Minimum similarity at which a wrong value counts as a corruption of the correct one."""

ROUNDING: Final = 1e-9

NAMES: Final = (
    "rare",
    "letters",
    "spelling",
    "shape",
    "form",
    "length",
    "outlier",
    "resembles",
    "missing",
    "gap",
    "again",
    "variant",
)

_UPPER, _LOWER, _DIGIT = re.compile(r"[^\W\d_a-z]"), re.compile(r"[a-z]"), re.compile(r"\d")
_DIGITS = re.compile(r"\d+")
_PUNCTUATION = re.compile(r"[\W_]+")
_RUN = re.compile(r"(.)\1+", re.DOTALL)


def shape(value: str) -> str:
    """Return the value with letters replaced by A or a, and digits by 9."""
    return _DIGIT.sub("9", _LOWER.sub("a", _UPPER.sub("A", value[:CHARACTERS_MAX])))


def form(value: str) -> str:
    """Return the `shape` with repeats collapsed, so that 3.5 and 12.25 have the same form."""
    return _RUN.sub(r"\1", shape(value))


def are_similar(one: str, other: str) -> bool:
    """Return True if one value could be a corruption of the other."""
    return Indel.normalized_similarity(one[:CHARACTERS_MAX], other[:CHARACTERS_MAX]) >= CORRUPTION_SIMILARITY


class ColumnStatistics:
    """The value distribution of a column, against which values are scored."""

    def __init__(self, column: Column) -> None:
        values, counts = column.values, column.counts
        self._cells = int(counts.sum())
        self._values = dict(zip(values, counts.tolist(), strict=True))
        self._variable_digits = _digits_vary(column)
        # 1 if all values are unique, falling to 0 when a tenth of the cells are duplicates.
        self._uniqueness = max(10 * counts[counts == 1].sum() / self._cells - 9, 0.0)
        self._shapes, self._forms = Counter[str](), Counter[str]()
        for value, count in self._values.items():
            self._shapes[shape(self._normalize(value))] += count
            self._forms[form(value)] += count
        self._usual_spellings = {
            _fingerprint(values[i]): values[i] for i in np.argsort(counts, kind="stable") if counts[i] > 1
        }
        self._missing_count = sum(count for value, count in self._values.items() if is_missing(value))
        keys, owner, _ = _trigrams([self._normalize(value) for value in values])
        self._trigrams, inverse = np.unique(keys, return_inverse=True)
        once = np.unique(inverse * len(values) + owner)
        self._support = np.bincount(once // len(values), weights=counts[once % len(values)])
        self._notation, numbers = column.notation, column.numbers
        known = ~np.isnan(numbers)
        self._numeric = counts[known].sum() > 0.5 * (self._cells - self._missing_count)
        self._centre = _median(numbers[known], counts[known]) if self._numeric else 0.0
        spread = _median(np.abs(numbers[known] - self._centre), counts[known]) if self._numeric else 1.0
        self._spread = spread or abs(self._centre) / 10 or 1.0
        reference_count = min(REFERENCES_MAX, COMPARISONS_MAX // len(values))
        frequent = [
            i
            for i in np.argsort(-counts, kind="stable")[:reference_count]
            if counts[i] > 2 and not (self._variable_digits and self._numeric)
        ]
        self._references, self._reference_counts = [values[i][:CHARACTERS_MAX] for i in frequent], counts[frequent]
        # The column's mean surprisal, which `_surprisal` subtracts.
        self._normal = np.zeros(5)
        usual = self._surprisal(values, 1)[0]
        self._normal = np.average(usual, axis=0, weights=counts)
        # Per feature, in descending order: the surprisal, and the number of cells that reach it.
        order = np.argsort(-usual, axis=0, kind="stable")
        self._ranked = self._normal - np.take_along_axis(usual, order, axis=0)
        self._as_unusual = np.cumsum(counts[order], axis=0)
        lengths = np.log1p([len(self._normalize(value)) for value in values])
        self._length = _median(lengths, counts)
        self._length_spread = np.average(np.abs(lengths - self._length), weights=counts) + 0.1

    def measure(self, values: Sequence[str], own: int) -> tuple[Floats, list[str]]:
        """Return the features of each value (see `NAMES`) and its unusual characters.

        Args:
            values: The values to score.
            own: 1 if the values occur in the column and their own cell must not be counted, otherwise 0.
        """
        surprisal, unusual_characters = self._surprisal(values, own)
        # A unique shape is unremarkable if many values have one.
        for k in (3, 4):
            surprisal[:, k] = self._tail_surprisal(surprisal[:, k], k, own)
        lengths = np.log1p([len(self._normalize(value)) for value in values])
        numbers = np.array([self._notation.number(value) for value in values])
        outlier = np.zeros(len(values))
        if self._numeric:
            outlier = np.nan_to_num(np.log1p(np.abs(numbers - self._centre) / self._spread / 3))
        missing = np.array([float(is_missing(value)) for value in values])
        share = np.log((max(self._missing_count - own, 0) + 0.5) / (self._cells + 1))
        duplicated = np.array([float(self._values.get(value, own) > own) for value in values])
        # High frequency is no evidence of an error; duplicates in a key column are a separate feature.
        surprisal[:, 0] = np.maximum(surprisal[:, 0], 0)
        return np.column_stack(
            [
                surprisal / 3,
                np.minimum(np.abs(lengths - self._length) / self._length_spread / 3, 2),
                np.minimum(outlier, 3),
                self._resemblance(values, own),
                missing,
                missing * np.minimum(-share, 8) / 3,
                duplicated * self._uniqueness,
                [self._variant(value, own) for value in values],
            ]
        ), unusual_characters

    def _variant(self, value: str, own: int) -> float:
        """Return how much a value is outnumbered by one that differs only in case or punctuation, from 0 to 2."""
        usual = self._usual_spellings.get(_fingerprint(value), value)
        if usual == value:
            return 0.0
        return max(2 - 2 * (self._values.get(value, own) - own + 1) / self._values[usual], 0.0)

    def _tail_surprisal(self, surprisal: Floats, measure: int, own: int) -> Floats:
        """Return the surprisal of being at least this unusual, minus its expected value."""
        place = np.searchsorted(self._ranked[:, measure], -surprisal + ROUNDING, side="right")
        cells = np.append(0, self._as_unusual[:, measure])[place]
        return np.asarray(-np.log((np.maximum(cells - own, 0) + 0.5) / (self._cells + 1)) - 1)

    def _normalize(self, value: str) -> str:
        """Collapse digit sequences if their length varies in this column."""
        return _DIGITS.sub("0", value) if self._variable_digits else value

    def _surprisal(self, values: Sequence[str], own: int) -> tuple[Floats, list[str]]:
        """Return the surprisal of the value, its rarest trigram, its mean trigram, its shape and its form."""
        total = self._cells + 1
        normalized = [self._normalize(value) for value in values]
        keys, owner, starts = _trigrams(normalized)
        place = np.minimum(np.searchsorted(self._trigrams, keys), len(self._trigrams) - 1)
        support = np.where(self._trigrams[place] == keys, self._support[place] - own, 0)
        rarity = -np.log((np.maximum(support, 0) + 0.5) / total)
        lengths = np.diff([*starts, len(keys)])
        whole = np.array([self._values.get(value, own) - own for value in values])
        shapes = np.array([self._shapes.get(shape(self._normalize(value)), own) - own for value in values])
        forms = np.array([self._forms.get(form(value), own) - own for value in values])
        columns = [
            -np.log((np.maximum(whole, 0) + 0.5) / total),
            np.maximum.reduceat(rarity, starts),
            np.add.reduceat(rarity, starts) / lengths,
            -np.log((np.maximum(shapes, 0) + 0.5) / total),
            -np.log((np.maximum(forms, 0) + 0.5) / total),
        ]
        # A character is unusual if all trigrams that contain it are rare.
        before, after = np.roll(support, 1), np.roll(support, -1)
        before[starts], after[starts + lengths - 1] = 0, 0
        unusual = np.maximum(np.maximum(before, after), support) <= max(1, 0.01 * total)
        unusual_characters = [""] * len(values)
        for i in np.unique(owner[unusual]):
            where = np.flatnonzero(unusual[starts[i] : starts[i] + lengths[i]])
            unusual_characters[i] = "".join(sorted({normalized[i][k] for k in where if k < len(normalized[i])}))
        return np.column_stack(columns) - self._normal, unusual_characters

    def _resemblance(self, values: Sequence[str], own: int) -> Floats:
        """Return how much more frequent a near-duplicate of each value is."""
        result = np.zeros(len(values))
        if not self._references:
            return result
        mine = np.array([max(self._values.get(value, own) - own, 0) for value in values])
        for start in range(0, len(values), 2048):
            block = [value[:CHARACTERS_MAX] for value in values[start : start + 2048]]
            similarity = process.cdist(
                block,
                self._references,
                scorer=Indel.normalized_similarity,
                score_cutoff=SIMILARITY_MIN,
                dtype=np.float32,
            )
            gain = np.log((self._reference_counts[None, :] + 0.5) / (mine[start : start + 2048, None] + 0.5))
            similarity = np.where(similarity >= 1, 0, np.maximum(similarity - SIMILARITY_MIN, 0) / (1 - SIMILARITY_MIN))
            result[start : start + 2048] = np.max(np.maximum(gain, 0) * similarity, axis=1) / 3
        return result


def _fingerprint(value: str) -> str | float:
    """Return what the spellings of a value have in common."""
    if "," not in value and not math.isnan(number := number_of(value.strip())):
        return number
    return value.casefold().strip() if _DIGIT.search(value) else _PUNCTUATION.sub("", value.casefold()) or value


def _trigrams(values: Sequence[str]) -> tuple[Ints, Ints, Ints]:
    """Return the encoded trigram around each character, the index of its value, and each value's offset."""
    inner = [_DIGIT.sub("0", value[:CHARACTERS_MAX].lower())[:CHARACTERS_MAX] or "\x04" for value in values]
    points = np.frombuffer("".join(f"\x02{each}\x03" for each in inner).encode("utf-32-le", "surrogatepass"), np.uint32)
    points = points.astype(np.int64)
    lengths = np.fromiter(map(len, inner), dtype=np.int64, count=len(inner))
    owner = np.repeat(np.arange(len(inner)), lengths)
    starts = np.cumsum(lengths) - lengths
    centre = np.arange(lengths.sum()) + 2 * owner + 1
    trigrams = (points[centre - 1] << 42) | (points[centre] << 21) | points[centre + 1]
    return np.asarray(trigrams, np.int64), owner, starts


def _digits_vary(column: Column) -> bool:
    """Return True if numbers vary in length among values of the same form.

    They are then quantities, whose length is no anomaly. Fixed-width numbers (postcodes, years) are codes.
    """
    lengths: dict[str, Counter[tuple[int, ...]]] = {}
    for value, count in zip(column.values, column.counts.tolist(), strict=True):
        if runs := _DIGITS.findall(value[:CHARACTERS_MAX]):
            lengths.setdefault(form(value), Counter())[tuple(map(len, runs))] += count
    usual = sum(max(each.values()) for each in lengths.values())
    return usual < ONE_LENGTH * sum(each.total() for each in lengths.values())


def _median(x: Floats, weights: Ints) -> float:
    if not len(x):
        return 0.0
    order = np.argsort(x)
    total = np.cumsum(weights[order])
    return float(x[order][np.searchsorted(total, total[-1] / 2)])
