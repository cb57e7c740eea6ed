"""The model of a cell, which frames, files and versions share.

A cell is kept as text: its own spelling if the source stores text, and Python's if the source stores a typed value. Its
`Column` records which cells are stored as floats, and knows the notation of the others and which are missing. If a
reader has given the cells a type, the column has their values too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, fields, replace
from decimal import Decimal
from functools import cached_property
from itertools import compress, count
from typing import TYPE_CHECKING, Any, Final, TypeVar

import numpy as np
from numpy.typing import NDArray

from synod.datasets.detection.notation import Notation, NumberStyle
from synod.datasets.missing_values import is_missing

if TYPE_CHECKING:
    from synod.datasets.detection.typed_values import TypedValues

T = TypeVar("T")

FRACTIONAL: Final = (float, np.floating, Decimal)

NUMERIC_SHARE_MIN: Final = 0.9
"""A column holds numbers if this share of its present cells do. The others may be its errors."""


def text(cell: Any) -> str:
    """Convert a cell to text. None, NaN and pandas' missing values become the empty string."""
    if isinstance(cell, str):
        return cell
    if isinstance(cell, np.ndarray) and cell.ndim:  # a list in a data frame
        return str(cell.tolist())
    spelling = str(cell)
    # pandas' NA has no truth value, so it is recognized before the comparison that finds NaN.
    return "" if cell is None or spelling in {"<NA>", "NaT"} or cell != cell else spelling  # noqa: PLR0124


def are_present(values: Sequence[str]) -> NDArray[np.bool_]:
    """Return which of a column's distinct values are not missing.

    As in a published table, a placeholder is missing among numbers and dates, but not among words: NA is Namibia.
    """
    is_value = ~np.fromiter(map(is_missing, values), bool, len(values))
    if not any(map(str.strip, compress(values, ~is_value))):
        return is_value
    numeric_count = sum(value.lstrip(" +-.")[:1].isdigit() for value in compress(values, is_value))
    if 2 * numeric_count > is_value.sum():
        return is_value
    return np.array([bool(value.strip()) for value in values], bool)


def encode(items: Iterable[T]) -> tuple[tuple[T, ...], NDArray[np.int64]]:
    """Return the distinct items in the order of their first occurrence, and the position of each item among them."""
    positions = defaultdict[T, int](count().__next__)
    codes = np.fromiter(map(positions.__getitem__, items), dtype=np.int64)
    return tuple(positions), codes


@dataclass(frozen=True)
class Column:
    """A column: `values` holds each distinct value once, `codes` the position of each row's value in it."""

    name: str
    values: tuple[str, ...]
    codes: NDArray[np.int64]
    counts: NDArray[np.int64]
    decimal: str = field(default="", compare=False)
    """The decimal mark that the read options declare, if any."""
    floats: frozenset[str] = field(default=frozenset(), compare=False)
    """The values that are known to be fractional numbers, by their stored or declared type."""
    is_unparsed: bool = field(default=False, compare=False)
    """True if the column keeps a file's text, so that its `floats` have a spelling of their own."""
    nulls: frozenset[str] = field(default=frozenset(), compare=False)
    """The values that the reader makes null, such as NA. The empty value always is null."""
    typed: TypedValues | None = field(default=None, compare=False, repr=False)
    categories: tuple[str, ...] | None = field(default=None, compare=False)
    """For ordered categories, their `category_order`."""

    @classmethod
    def of(cls, name: str, cells: Iterable[str]) -> Column:
        """Dictionary-encode a column's cells."""
        values, codes = encode(cells)
        return cls(name, values, codes, np.bincount(codes))

    def cells(self) -> Iterator[str]:
        """Iterate over the text of each row."""
        return map(self.values.__getitem__, self.codes)

    def respell(self, texts: Iterable[str]) -> Column:
        """Return a column of plain text, with one of ``texts`` in place of each distinct value."""
        values, new_codes = encode(texts)
        codes = new_codes[self.codes]
        return Column(self.name, values, codes, np.bincount(codes))

    @cached_property
    def notation(self) -> Notation:
        """The notation that the values show, or else that of the read options. A declared type overrules both."""
        shown = Notation.infer(self.values, self.floats)
        if self.typed is not None and self.typed.is_spelt and self.typed.parsed_type:
            shown = replace(self.typed.notation, floats=self.floats)
        return replace(shown, decimal=shown.decimal or self.decimal)

    @cached_property
    def is_null(self) -> NDArray[np.bool_]:
        """Which distinct values are null."""
        if self.typed is not None:
            return ~self.typed.is_present
        return np.fromiter(map({"", *self.nulls}.__contains__, self.values), bool, len(self.values))

    @cached_property
    def looks_missing(self) -> NDArray[np.bool_]:
        """Which distinct values are empty or a placeholder, whatever the column's type; see `is_missing`."""
        return np.fromiter(map(is_missing, self.values), bool, len(self.values))

    @cached_property
    def is_present(self) -> NDArray[np.bool_]:
        """Which distinct values can match those of another row; see `are_present`."""
        if self.typed is not None:
            return self.typed.is_present
        return are_present(["" if each in self.nulls else each for each in self.values] if self.nulls else self.values)

    @cached_property
    def value_texts(self) -> dict[str, str]:
        """For the cells of a typed column, the value in Python's spelling."""
        return {} if self.typed is None else dict(zip(self.values, self.typed.texts, strict=True))

    @cached_property
    def numbers(self) -> NDArray[np.float64]:
        """Each distinct value as a number, or NaN."""
        return np.fromiter(map(self.notation.number, self.values), float, len(self.values))

    @cached_property
    def is_numeric(self) -> bool:
        """True if nearly all cells are numbers or missing."""
        number_count = self.counts[~np.isnan(self.numbers)].sum()
        return bool(number_count and number_count >= NUMERIC_SHARE_MIN * self.counts[~self.looks_missing].sum())

    @cached_property
    def style(self) -> NumberStyle | None:
        """How a numeric column spells its numbers, or None if their text follows no single style."""
        if not self.is_numeric:
            return None
        numbers = list(compress(self.values, ~np.isnan(self.numbers)))
        style = NumberStyle.infer(numbers, self.notation)
        texts = [value for value in numbers if not self.is_stored_float(value)]
        if len(texts) < len(numbers):  # Beside stored floats, an integer was stored as a number too.
            texts = [value for value in texts if not NumberStyle().writes(value, self.notation)]
        return style if all(style.writes(value, self.notation) for value in texts) else None

    @cached_property
    def omits_zero_fraction(self) -> bool:
        """True if the column would write 7.0 as ``7``."""
        if self.style is not None:
            return not self.style.fraction_digits
        fractions = [found[3] for found in map(self.notation.match_number, self.values) if found]
        return not any(fractions) if fractions else bool(self.looks_missing.all())

    def is_stored_float(self, value: str) -> bool:
        """Return True for a float whose text is Python's, and so cannot be wrong."""
        return not self.is_unparsed and value in self.floats

    def __getstate__(self) -> list[Any]:
        return [getattr(self, each.name) for each in fields(self)]

    def __setstate__(self, state: list[Any]) -> None:
        vars(self).update(zip((each.name for each in fields(self)), state, strict=True))
