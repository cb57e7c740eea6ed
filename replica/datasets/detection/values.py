"""How unusual a value is in its column: its frequency, its letters, its form, its size, and whom it resembles.

Every measure is the information of what is seen (the logarithm of how rarely it occurs in *other* cells) less what
is normal in the column, so that a column in which every value is unique finds nothing odd about a unique value, and
measures of different columns can be compared. They are computed once for each distinct value.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

import numpy as np
from rapidfuzz import process
from rapidfuzz.distance import Indel

from replica.datasets.detection.table import Column, Floats, Ints

CHARACTERS_MAX: Final = 256
"""What follows in a longer value is not looked at."""
MODELS_MAX: Final = 300
"""With so many of the most frequent values of a column a value is compared."""
COMPARISONS_MAX: Final = 10_000_000
"""With fewer, if that takes more comparisons."""
ONE_LENGTH: Final = 0.95
"""Where such a share of numbers has the usual length, they all should."""
LIKE: Final = 0.55
"""Below this likeness two values have nothing to do with each other."""

ROUNDING: Final = 1e-9

MISSING: Final = frozenset(
    {"", "-", "--", "?", ".", "n/a", "na", "nan", "null", "none", "nil", "unknown", "missing", "#n/a", "n.a.", "nat"}
    | {"not available", "not applicable", "tbd", "undefined", "{null}", "\\n", "<na>", "#value!", "#ref!"}
)
"""Ways to say that there is no value, in lower case."""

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
)

_UPPER, _LOWER, _DIGIT = re.compile(r"[^\W\d_a-z]"), re.compile(r"[a-z]"), re.compile(r"\d")
_DIGITS = re.compile(r"\d+")
_RUN = re.compile(r"(.)\1+", re.DOTALL)
_NUMBER = re.compile(r"[+-]?(\d{1,30}\.?\d*|\.\d+)([eE][+-]?\d{1,2})?", re.ASCII)


def shape(value: str) -> str:
    """The shape of a value: letters as A and a, digits as 9."""
    return _DIGIT.sub("9", _LOWER.sub("a", _UPPER.sub("A", value[:CHARACTERS_MAX])))


def form(value: str) -> str:
    """Its shape with every run as one character, so that 3.5 and 12.25 have the same."""
    return _RUN.sub(r"\1", shape(value))


def is_missing(value: str) -> bool:
    """Does the value say that there is none?"""
    return value.strip().lower() in MISSING


class ColumnStatistics:
    """What is usual in a column, and how far a value is from it."""

    def __init__(self, column: Column) -> None:
        values, counts = column.values, column.counts
        self._cells = int(counts.sum())
        self._values = dict(zip(values, counts.tolist(), strict=True))
        self._loose = _digits_vary(column)
        # 1 where every value stands once, 0 where a tenth does not
        self._key = max(10 * counts[counts == 1].sum() / self._cells - 9, 0.0)
        self._shapes, self._forms = Counter[str](), Counter[str]()
        for value, count in self._values.items():
            self._shapes[shape(self._plain(value))] += count
            self._forms[form(value)] += count
        self._gaps = sum(count for value, count in self._values.items() if is_missing(value))
        keys, owner, _ = _trigrams([self._plain(value) for value in values])
        self._trigrams, inverse = np.unique(keys, return_inverse=True)
        once = np.unique(inverse * len(values) + owner)
        self._support = np.bincount(once // len(values), weights=counts[once % len(values)])
        numbers = np.array([number_of(value) for value in values])
        known = ~np.isnan(numbers)
        self._numeric = counts[known].sum() > 0.5 * (self._cells - self._gaps)
        self._centre = _median(numbers[known], counts[known]) if self._numeric else 0.0
        spread = _median(np.abs(numbers[known] - self._centre), counts[known]) if self._numeric else 1.0
        self._spread = spread or abs(self._centre) / 10 or 1.0
        models = min(MODELS_MAX, COMPARISONS_MAX // len(values))
        frequent = [
            i
            for i in np.argsort(-counts, kind="stable")[:models]
            if counts[i] > 2 and not (self._loose and self._numeric)
        ]
        self._models, self._model_counts = [values[i][:CHARACTERS_MAX] for i in frequent], counts[frequent]
        # what a cell of this column shows on average, to be taken off
        self._normal = np.zeros(5)
        usual = self._information(values, 1)[0]
        self._normal = np.average(usual, axis=0, weights=counts)
        # by measure, the most unusual first: how unusual, and how many cells are at least so
        order = np.argsort(-usual, axis=0, kind="stable")
        self._ranked = self._normal - np.take_along_axis(usual, order, axis=0)
        self._as_unusual = np.cumsum(counts[order], axis=0)
        lengths = np.log1p([len(self._plain(value)) for value in values])
        self._length = _median(lengths, counts)
        self._length_spread = np.average(np.abs(lengths - self._length), weights=counts) + 0.1

    def measure(self, values: Sequence[str], own: int) -> tuple[Floats, list[str]]:
        """A row of measures for each value (the columns are `NAMES`), and the characters that stand out in it.

        Args:
            values: the values to judge.
            own: 1 if they stand in the column and their own cell is to be left out of the count, or 0.
        """
        information, odd = self._information(values, own)
        # Where many values have a shape of their own, one more is nothing odd.
        for k in (3, 4):
            information[:, k] = self._tail(information[:, k], k, own)
        lengths = np.log1p([len(self._plain(value)) for value in values])
        numbers = np.array([number_of(value) for value in values])
        outlier = np.zeros(len(values))
        if self._numeric:
            outlier = np.nan_to_num(np.log1p(np.abs(numbers - self._centre) / self._spread / 3))
        gaps = np.array([float(is_missing(value)) for value in values])
        share = np.log((max(self._gaps - own, 0) + 0.5) / (self._cells + 1))
        again = np.array([float(self._values.get(value, own) > own) for value in values])
        # to be frequent is no fault of a value, unless all others stand alone
        information[:, 0] = np.maximum(information[:, 0], 0)
        return np.column_stack(
            [
                information / 3,
                np.minimum(np.abs(lengths - self._length) / self._length_spread / 3, 2),
                np.minimum(outlier, 3),
                self._resemblance(values, own),
                gaps,
                gaps * np.minimum(-share, 8) / 3,
                again * self._key,
            ]
        ), odd

    def _tail(self, information: Floats, measure: int, own: int) -> Floats:
        """The information in being one of so few cells that are as unusual, less what any cell shows on average."""
        place = np.searchsorted(self._ranked[:, measure], -information + ROUNDING, side="right")
        cells = np.append(0, self._as_unusual[:, measure])[place]
        return np.asarray(-np.log((np.maximum(cells - own, 0) + 0.5) / (self._cells + 1)) - 1)

    def _plain(self, value: str) -> str:
        """The value as far as its letters are judged: without the number of its digits, where that varies."""
        return _DIGITS.sub("0", value) if self._loose else value

    def _information(self, values: Sequence[str], own: int) -> tuple[Floats, list[str]]:
        """The information in a value, in its rarest letters, in all of them, in its shape and in its form."""
        total = self._cells + 1
        plain = [self._plain(value) for value in values]
        keys, owner, starts = _trigrams(plain)
        place = np.minimum(np.searchsorted(self._trigrams, keys), len(self._trigrams) - 1)
        support = np.where(self._trigrams[place] == keys, self._support[place] - own, 0)
        rarity = -np.log((np.maximum(support, 0) + 0.5) / total)
        lengths = np.diff([*starts, len(keys)])
        whole = np.array([self._values.get(value, own) - own for value in values])
        shapes = np.array([self._shapes.get(shape(self._plain(value)), own) - own for value in values])
        forms = np.array([self._forms.get(form(value), own) - own for value in values])
        columns = [
            -np.log((np.maximum(whole, 0) + 0.5) / total),
            np.maximum.reduceat(rarity, starts),
            np.add.reduceat(rarity, starts) / lengths,
            -np.log((np.maximum(shapes, 0) + 0.5) / total),
            -np.log((np.maximum(forms, 0) + 0.5) / total),
        ]
        # a character stands out when all the trigrams that hold it are rare
        before, after = np.roll(support, 1), np.roll(support, -1)
        before[starts], after[starts + lengths - 1] = 0, 0
        standing = np.maximum(np.maximum(before, after), support) <= max(1, 0.01 * total)
        odd = [""] * len(values)
        for i in np.unique(owner[standing]):
            where = np.flatnonzero(standing[starts[i] : starts[i] + lengths[i]])
            odd[i] = "".join(sorted({plain[i][k] for k in where if k < len(plain[i])}))
        return np.column_stack(columns) - self._normal, odd

    def _resemblance(self, values: Sequence[str], own: int) -> Floats:
        """How much more frequent a value is that looks almost the same."""
        result = np.zeros(len(values))
        if not self._models:
            return result
        mine = np.array([max(self._values.get(value, own) - own, 0) for value in values])
        for start in range(0, len(values), 2048):
            block = [value[:CHARACTERS_MAX] for value in values[start : start + 2048]]
            likeness = process.cdist(
                block, self._models, scorer=Indel.normalized_similarity, score_cutoff=LIKE, dtype=np.float32
            )
            gain = np.log((self._model_counts[None, :] + 0.5) / (mine[start : start + 2048, None] + 0.5))
            likeness = np.where(likeness >= 1, 0, np.maximum(likeness - LIKE, 0) / (1 - LIKE))
            result[start : start + 2048] = np.max(np.maximum(gain, 0) * likeness, axis=1) / 3
        return result


def _trigrams(values: Sequence[str]) -> tuple[Ints, Ints, Ints]:
    """Three characters around each one: as a number, with the position of their value, and where each value begins."""
    inner = [_DIGIT.sub("0", value[:CHARACTERS_MAX].lower())[:CHARACTERS_MAX] or "\x04" for value in values]
    points = np.frombuffer("".join(f"\x02{each}\x03" for each in inner).encode("utf-32-le", "surrogatepass"), np.uint32)
    points = points.astype(np.int64)
    lengths = np.fromiter(map(len, inner), dtype=np.int64, count=len(inner))
    owner = np.repeat(np.arange(len(inner)), lengths)
    starts = np.cumsum(lengths) - lengths
    centre = np.arange(lengths.sum()) + 2 * owner + 1
    return (points[centre - 1] << 42) | (points[centre] << 21) | points[centre + 1], owner, starts


def _digits_vary(column: Column) -> bool:
    """Do the numbers in values of one form have different lengths?

    Then they are quantities, and a short one is none the odder. Those of one length (postcodes, years) are names that
    are written in digits.
    """
    lengths: dict[str, Counter[tuple[int, ...]]] = {}
    for value, count in zip(column.values, column.counts.tolist(), strict=True):
        if runs := _DIGITS.findall(value[:CHARACTERS_MAX]):
            lengths.setdefault(form(value), Counter())[tuple(map(len, runs))] += count
    usual = sum(max(each.values()) for each in lengths.values())
    return usual < ONE_LENGTH * sum(each.total() for each in lengths.values())


def number_of(value: str) -> float:
    """The number that a value is, NaN if it is none; a single comma is a decimal one."""
    point = value.replace(",", ".") if value.count(",") == 1 and "." not in value else value
    return float(point) if _NUMBER.fullmatch(point) else float("nan")


def _median(x: Floats, weights: Ints) -> float:
    if not len(x):
        return 0.0
    order = np.argsort(x)
    total = np.cumsum(weights[order])
    return float(x[order][np.searchsorted(total, total[-1] / 2)])
