"""Anomaly features of a table cell's value: frequency, trigrams, format, magnitude and similarity to frequent values.

The rarity features are a value's surprisal (its negative log frequency among the *other* cells) minus the column's
mean. A unique value is therefore unremarkable in a column of unique values, and features are comparable between
columns. They are computed once per distinct value, and those of its format once per distinct shape.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import compress, repeat
from typing import Final, NamedTuple

import numpy as np
from rapidfuzz import process
from rapidfuzz.distance import Indel

from synod.datasets.detection.cells import Column
from synod.datasets.detection.notation import number_of
from synod.datasets.detection.table import Floats, Ints, Singles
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

BLOCK_VALUES: Final = 4096
"""The trigrams of this many values are in memory at once."""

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


def shapes_of(values: Collection[str]) -> Column:
    """Return a column with the `shape` of each value. Each distinct character is classified once."""
    classes = {ord(each): shape(each) for each in set("".join(values))}
    return Column.of("shape", (value[:CHARACTERS_MAX].translate(classes) for value in values))


def form(value: str) -> str:
    """Return the `shape` with repeats collapsed, so that 3.5 and 12.25 have the same form."""
    return _RUN.sub(r"\1", shape(value))


def are_similar(one: str, other: str) -> bool:
    """Return True if one value could be a corruption of the other."""
    return Indel.normalized_similarity(one[:CHARACTERS_MAX], other[:CHARACTERS_MAX]) >= CORRUPTION_SIMILARITY


class ValueFeatures(NamedTuple):
    """The features of some values. Each field has a row for each value."""

    dense: Singles
    """A column for each of `NAMES`."""
    unusual_characters: Column
    forms: Column


class _Texts:
    """The views of some values that their features depend on. Many values share each, so they are encoded."""

    def __init__(self, values: Sequence[str], shapes: Column, *, variable_digits: bool) -> None:
        self.values = values
        self.forms = shapes.respell(map(form, shapes.values))
        self.normalized = Column.of("text", map(_DIGITS.sub, repeat("0"), values) if variable_digits else values)
        """Sequences of digits are collapsed if their length varies in the column."""
        self.shapes = shapes_of(self.normalized.values)
        self.letters = Column.of("letters", map(_letters, self.normalized.values))
        """These two have a row for each distinct text of `normalized`."""
        self.log_lengths = np.log1p(np.fromiter(map(len, self.normalized.values), np.int64))[self.normalized.codes]


class ColumnStatistics:
    """The value distribution of a column, against which values are scored.

    Attributes:
        own: The features of the column's distinct values.
    """

    def __init__(self, column: Column) -> None:
        values, counts, shapes = column.values, column.counts, shapes_of(column.values)
        self._cells = int(counts.sum())
        self._column = column
        self._variable_digits = _digits_vary(count_cells(shapes, counts))
        # 1 if all values are unique, falling to 0 when a tenth of the cells are duplicates.
        self._uniqueness = max(10 * counts[counts == 1].sum() / self._cells - 9, 0.0)
        texts = _Texts(values, shapes, variable_digits=self._variable_digits)
        text_counts = np.bincount(texts.normalized.codes, counts)
        self._shapes, self._forms = count_cells(texts.shapes, text_counts), count_cells(texts.forms, counts)
        ascending = np.argsort(counts, kind="stable")
        self._usual_spellings = {_fingerprint(values[i]): i for i in ascending[counts[ascending] > 1].tolist()}
        self._missing_count = int(counts[column.looks_missing].sum())
        letter_counts = np.bincount(texts.letters.codes, text_counts)
        self._trigrams, self._support = _count_trigrams(texts.letters.values, letter_counts)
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
        surprisal, unusual_characters = self._surprisal(texts, counts - 1, 1)
        self._normal = np.average(surprisal, axis=0, weights=counts)
        # For the shape and the form, in descending order: the surprisal, and the number of cells that reach it.
        self._ranked, self._as_unusual = {}, {}
        for k in (3, 4):
            levels, level = np.unique(-surprisal[:, k], return_inverse=True)
            self._ranked[k], self._as_unusual[k] = self._normal[k] + levels, np.cumsum(np.bincount(level, counts))
        self._length = _median(texts.log_lengths, counts)
        self._length_spread = np.average(np.abs(texts.log_lengths - self._length), weights=counts) + 0.1
        self.own = ValueFeatures(self._dense(texts, counts - 1, numbers, surprisal, 1), unusual_characters, texts.forms)

    def measure(self, values: Sequence[str], own: int) -> ValueFeatures:
        """Return the features of some values.

        Args:
            values: The values to score.
            own: 1 if the values occur in the column and their own cell must not be counted, otherwise 0.
        """
        texts = _Texts(values, shapes_of(values), variable_digits=self._variable_digits)
        column, wanted = self._column, set(values)
        counts = {value: int(column.counts[code]) for code, value in enumerate(column.values) if value in wanted}
        others = _count_others(counts, values, own)
        surprisal, unusual_characters = self._surprisal(texts, others, own)
        numbers = np.array([self._notation.number(value) for value in values])
        return ValueFeatures(self._dense(texts, others, numbers, surprisal, own), unusual_characters, texts.forms)

    def _dense(self, texts: _Texts, others: Ints, numbers: Floats, surprisal: Floats, own: int) -> Singles:
        """``others`` is the number of other cells with each value."""
        values = texts.values
        surprisal = surprisal - self._normal
        # A unique shape is unremarkable if many values have one.
        for k in self._ranked:
            surprisal[:, k] = self._tail_surprisal(surprisal[:, k], k, own)
        outlier = np.zeros(len(values))
        if self._numeric:
            outlier = np.nan_to_num(np.log1p(np.abs(numbers - self._centre) / self._spread / 3))
        missing = np.fromiter(map(is_missing, values), float, len(values))
        share = np.log((max(self._missing_count - own, 0) + 0.5) / (self._cells + 1))
        # High frequency is no evidence of an error; duplicates in a key column are a separate feature.
        surprisal[:, 0] = np.maximum(surprisal[:, 0], 0)
        surprisal /= 3
        features = [
            *surprisal.T,
            np.minimum(np.abs(texts.log_lengths - self._length) / self._length_spread / 3, 2),
            np.minimum(outlier, 3),
            self._resemblance(values, others),
            missing,
            missing * np.minimum(-share, 8) / 3,
            (others > 0) * self._uniqueness,
            np.fromiter(map(self._variant, values, others.tolist()), float, len(values)),
        ]
        return np.stack(features, axis=1, dtype=np.float32)

    def _variant(self, value: str, others: int) -> float:
        """Return how much a value is outnumbered by one that differs only in case or punctuation, from 0 to 2."""
        usual = self._usual_spellings.get(_fingerprint(value)) if self._usual_spellings else None
        if usual is None or self._column.values[usual] == value:
            return 0.0
        return max(2 - 2 * (others + 1) / int(self._column.counts[usual]), 0.0)

    def _tail_surprisal(self, surprisal: Floats, measure: int, own: int) -> Floats:
        """Return the surprisal of being at least this unusual, minus its expected value."""
        place = np.searchsorted(self._ranked[measure], -surprisal + ROUNDING, side="right")
        cells = np.append(0, self._as_unusual[measure])[place]
        return np.asarray(-np.log((np.maximum(cells - own, 0) + 0.5) / (self._cells + 1)) - 1)

    def _surprisal(self, texts: _Texts, others: Ints, own: int) -> tuple[Floats, Column]:
        """Return the surprisal of the value, its rarest trigram, its mean trigram, its shape and its form.

        Also returns each value's unusual characters.
        """
        normalized, letters = texts.normalized, texts.letters
        rarest, mean, masks = self._trigram_surprisal(letters.values, own)
        letter_codes, shape_codes = letters.codes[normalized.codes], texts.shapes.codes[normalized.codes]
        columns = [
            self._rarity(others),
            rarest[letter_codes],
            mean[letter_codes],
            self._rarity(_count_others(self._shapes, texts.shapes.values, own))[shape_codes],
            self._rarity(_count_others(self._forms, texts.forms.values, own))[texts.forms.codes],
        ]
        unusual = map(compress, normalized.values, map(masks.__getitem__, letters.codes))
        return np.column_stack(columns), normalized.respell("".join(sorted(set(each))) for each in unusual)

    def _trigram_surprisal(self, letters: Sequence[str], own: int) -> tuple[Floats, Floats, list[bytes]]:
        """Return the surprisal of each text's rarest and mean trigram, and a mask of its unusual characters."""
        rarest, mean, masks = np.zeros(len(letters)), np.zeros(len(letters)), list[bytes]()
        for block in _blocks(len(letters)):
            keys, _, starts = _trigrams(letters[block])
            distinct, inverse = np.unique(keys, return_inverse=True)
            place = np.minimum(np.searchsorted(self._trigrams, distinct), len(self._trigrams) - 1)
            support = np.where(self._trigrams[place] == distinct, self._support[place] - own, 0)[inverse]
            rarity, ends = self._rarity(support), np.append(starts[1:], len(keys))
            rarest[block] = np.maximum.reduceat(rarity, starts)
            mean[block] = np.add.reduceat(rarity, starts) / (ends - starts)
            # A character is unusual if all trigrams that contain it are rare.
            before, after = np.roll(support, 1), np.roll(support, -1)
            before[starts], after[ends - 1] = 0, 0
            mask = (np.maximum(np.maximum(before, after), support) <= max(1, 0.01 * (self._cells + 1))).tobytes()
            masks += [mask[start:end] for start, end in zip(starts.tolist(), ends.tolist(), strict=True)]
        return rarest, mean, masks

    def _rarity(self, others: Floats | Ints) -> Floats:
        """Return the surprisal of what so many other cells have."""
        return np.asarray(-np.log((np.maximum(others, 0) + 0.5) / (self._cells + 1)))

    def _resemblance(self, values: Sequence[str], mine: Ints) -> Floats:
        """Return how much more frequent a near-duplicate of each value is. ``mine`` counts its other cells."""
        result = np.zeros(len(values))
        if not self._references:
            return result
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


def count_cells(texts: Column, counts: Floats | Ints) -> dict[str, int]:
    """Return the number of cells with each distinct text, if its rows stand for ``counts`` cells."""
    return dict(zip(texts.values, np.bincount(texts.codes, counts).astype(np.int64).tolist(), strict=True))


def _count_others(counts: dict[str, int], texts: Sequence[str], own: int) -> Ints:
    return np.fromiter(map(counts.get, texts, repeat(own)), np.int64, len(texts)) - own


def _fingerprint(value: str) -> str | float:
    """Return what the spellings of a value have in common."""
    if "," not in value and not math.isnan(number := number_of(value.strip())):
        return number
    return value.casefold().strip() if _DIGIT.search(value) else _PUNCTUATION.sub("", value.casefold()) or value


def _letters(value: str) -> str:
    """Return the text whose trigrams count: in lower case, with all digits alike, and never empty."""
    return _DIGIT.sub("0", value[:CHARACTERS_MAX].lower())[:CHARACTERS_MAX] or "\x04"


def _blocks(count: int) -> Iterator[slice]:
    return (slice(start, start + BLOCK_VALUES) for start in range(0, count, BLOCK_VALUES))


def _count_trigrams(letters: Sequence[str], counts: Floats | Ints) -> tuple[Ints, Floats]:
    """Return the distinct trigrams in ascending order, and the number of cells that have each."""
    found, support = [], []
    for block in _blocks(len(letters)):
        keys, owner, _ = _trigrams(letters[block])
        distinct, inverse = np.unique(keys, return_inverse=True)
        pairs = np.sort(inverse * BLOCK_VALUES + owner)
        trigram, text = np.divmod(pairs[np.diff(pairs, prepend=-1) > 0], BLOCK_VALUES)
        found.append(distinct)
        support.append(np.bincount(trigram, counts[block][text]))
    distinct, inverse = np.unique(np.concatenate(found), return_inverse=True)
    return distinct, np.asarray(np.bincount(inverse, np.concatenate(support)), float)


def _trigrams(inner: Sequence[str]) -> tuple[Ints, Ints, Ints]:
    """Return the encoded trigram around each character, the index of its text, and each text's offset."""
    points = np.frombuffer("".join(f"\x02{each}\x03" for each in inner).encode("utf-32-le", "surrogatepass"), np.uint32)
    points = points.astype(np.int64)
    lengths = np.fromiter(map(len, inner), dtype=np.int64, count=len(inner))
    owner = np.repeat(np.arange(len(inner)), lengths)
    starts = np.cumsum(lengths) - lengths
    centre = np.arange(lengths.sum()) + 2 * owner + 1
    trigrams = (points[centre - 1] << 42) | (points[centre] << 21) | points[centre + 1]
    return np.asarray(trigrams, np.int64), owner, starts


def _digits_vary(shapes: dict[str, int]) -> bool:
    """Return True if numbers vary in length among values of the same form, given the cells of each shape.

    They are then quantities, whose length is no anomaly. Fixed-width numbers (postcodes, years) are codes.
    """
    lengths: dict[str, Counter[tuple[int, ...]]] = {}
    for each, count in shapes.items():
        if runs := _DIGITS.findall(each):
            lengths.setdefault(form(each), Counter())[tuple(map(len, runs))] += count
    usual = sum(max(counts.values()) for counts in lengths.values())
    return usual < ONE_LENGTH * sum(counts.total() for counts in lengths.values())


def _median(x: Floats, weights: Ints) -> float:
    if not len(x):
        return 0.0
    order = np.argsort(x)
    total = np.cumsum(weights[order])
    return float(x[order][np.searchsorted(total, total[-1] / 2)])
