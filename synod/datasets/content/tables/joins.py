"""Joins of annotation and split tables to the rows of a data set, by key."""

from __future__ import annotations

import copy
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.text.asset_names import part_name
from synod.filestore.errors import WrongKey

SPLIT_COLUMNS: Final = ("split", "part", "partition", "subset", "set", "fold")
"""In a split with several columns besides its key, the first of these names each sample's split."""

SPLIT_NAMES_MAX: Final = 100
"""A column with more values names no splits."""


class KeyIndex:
    """An index on one or more columns of a table, with vectorised lookup. Keys are numbered as they first occur."""

    def __init__(self, table: Any, names: tuple[str, ...], label: str, *, unique: bool = True) -> None:
        self.names = names
        self.label = label
        self._values = []
        """The distinct values of each column."""
        codes: Any = None
        for name in names:
            column = _decoded(table.column(name).combine_chunks())
            values = pc.drop_null(pc.unique(column))
            self._values.append(values)
            codes = _combine_codes(codes, pc.index_in(column, value_set=values), len(values))
        self._codes = pc.unique(codes)
        if codes.null_count:
            row = pc.index(pc.is_null(codes), value=True).as_py()
            empty = [name for name in names if table.column(name)[row].as_py() is None]
            raise WrongKey(f"row {row + 1} of {label} has no {' and '.join(empty)}: keys must be set and unique")
        if unique and len(self._codes) < len(codes):
            first, second = _first_repeat(codes)
            key = " and ".join(repr(table.column(name)[first].as_py()) for name in names)
            raise WrongKey(
                f"among the rows of {label}, two have the same {' and '.join(names)}: rows {first + 1} and "
                f"{second + 1} have {key}. Keys must be unique. An annotation may have several rows per key with "
                "unique=False"
            )

    def __len__(self) -> int:
        return len(self._codes)

    def find(self, batch: Any) -> Any:
        """Return, for each row of a batch, the number of its key, or null."""
        codes: Any = None
        for name, values in zip(self.names, self._values, strict=True):
            column = _decoded(batch.column(name))
            if column.type != values.type:
                try:
                    column = pc.cast(column, values.type)
                except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
                    raise WrongKey(
                        f"the key {name!r} is {column.type} in the data and {values.type} in {self.label}"
                    ) from None
            codes = _combine_codes(codes, pc.index_in(column, value_set=values), len(values))
        return pc.index_in(codes, value_set=self._codes, skip_nulls=True)


def _first_repeat(codes: Any) -> tuple[int, int]:
    """Return the first two positions of the first code that occurs more than once."""
    counts = pc.value_counts(codes)
    repeated = counts.field("values").filter(pc.greater(counts.field("counts"), 1))[0]
    first = pc.index(codes, repeated).as_py()
    return first, pc.index(codes, repeated, start=first + 1).as_py()


def _decoded(column: Any) -> Any:
    return column.cast(column.type.value_type) if pa.types.is_dictionary(column.type) else column


def _combine_codes(codes: Any, more: Any, count: int) -> Any:
    """Combine two dictionary codes into one, which is null if either is."""
    more = pc.cast(more, pa.int64())
    return more if codes is None else pc.add_checked(pc.multiply_checked(codes, count), more)


class JoinedTable:
    """The right side of a join: a table whose columns are appended to the rows of another.

    Unless keys are ``unique``, each column becomes a list with an element for each row of the key.
    """

    def __init__(
        self, table: Any, key: tuple[str, ...], label: str, taken: list[str], *, is_split: bool, unique: bool
    ) -> None:
        self.key, self.label, self.is_split, self._unique = key, label, is_split, unique
        self._keys = KeyIndex(table, key, label, unique=unique)
        self.key_count = len(self._keys)
        self._table = table.combine_chunks() if unique else _group_rows(table, self._keys)
        own = [name for name in table.column_names if name not in key]
        self.names = {name if name not in taken else f"{part_name(label)}.{name}": name for name in own}
        """Maps each output column name, which is prefixed on a clash, to the original name."""
        self.schema = pa.schema([(name, self._table.schema.field(old).type) for name, old in self.names.items()])
        named = [name for name in own if name.lower() in SPLIT_COLUMNS]
        self._splits = _split_values(table, named or own) if is_split else None
        self._selected: Any = None
        """If one split was selected, whether each key belongs to it."""
        self.must_name_all = is_split and bool(own) and not named
        """True for a split whose columns may be data about its samples, or may assign all samples to splits."""
        self.has_matched = not self.key_count
        """False until one of the keys has been found in the data set, unless there are none."""

    @property
    def split_names(self) -> list[str]:
        """The values of the column that names each sample's split, if there is one."""
        return [] if self._splits is None else pc.unique(self._splits).drop_null().to_pylist()

    def only(self, split: str) -> JoinedTable:
        """Return a join that keeps only the rows of one of `split_names`."""
        selected = copy.copy(self)
        selected._selected = pc.equal(self._splits, split)
        return selected

    def unmatched(self, table: Any) -> Any:
        """Return a row for each key that ``table`` lacks."""
        matched = np.zeros(self.key_count, bool)
        matched[self._keys.find(table).drop_null().to_numpy()] = True
        return self._table.filter(~matched)

    def find(self, batch: Any) -> Any:
        """Return, for each row of a batch, the position of its key in the table, or null."""
        positions = self._keys.find(batch)
        self.has_matched |= positions.null_count < len(positions)
        return positions

    def join(self, batch: Any) -> Any:
        """Left-join the table to a batch. A table with only key columns filters the batch instead (a semi-join)."""
        positions = self.find(batch)
        if not self.names:
            return batch.filter(pc.is_valid(positions))
        if self._selected is not None:
            kept = self._selected.take(positions)
            batch, positions = batch.filter(kept), positions.filter(kept)
        for name, old in self.names.items():
            column = self._table.column(old)
            taken = column.chunk(0).take(positions) if column.num_chunks else pa.nulls(len(batch), column.type)
            batch = batch.append_column(name, taken if self._unique else _nulls_as_empty(taken))
        return batch


def _split_values(table: Any, candidates: list[str]) -> Any:
    """Return the column that names each row's split, as text; None if there is none."""
    if len(candidates) != 1 and not (candidates and candidates[0].lower() in SPLIT_COLUMNS):
        return None
    column = _decoded(table.column(candidates[0]).combine_chunks())
    if not any(test(column.type) for test in (pa.types.is_string, pa.types.is_large_string, pa.types.is_integer)):
        return None
    return column.cast(pa.string()) if len(pc.unique(column)) <= SPLIT_NAMES_MAX else None


def _group_rows(table: Any, keys: KeyIndex) -> Any:
    """Return one row per key, in which the other columns are lists in the order of the table."""
    numbers = keys.find(table).to_numpy()
    rows = table.take(np.argsort(numbers, kind="stable"))
    offsets = np.append(0, np.cumsum(np.bincount(numbers, minlength=len(keys)))).astype(np.int32)
    columns = {name: rows.column(name).combine_chunks() for name in table.column_names}
    return pa.table(
        {
            name: column.take(offsets[:-1]) if name in keys.names else pa.ListArray.from_arrays(offsets, column)
            for name, column in columns.items()
        }
    )


def _nulls_as_empty(lists: Any) -> Any:
    lengths = pc.fill_null(pc.list_value_length(lists), 0).to_numpy()
    return pa.ListArray.from_arrays(np.append(0, np.cumsum(lengths)).astype(np.int32), lists.flatten())
