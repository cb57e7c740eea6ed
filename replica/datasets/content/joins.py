"""Joins of annotation and split tables to the rows of a data set, by key."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from replica.datasets.content.errors import WrongKey


class KeyIndex:
    """A unique index on one or more columns of a table, with vectorised lookup."""

    def __init__(self, table: Any, names: tuple[str, ...], label: str) -> None:
        self.names = names
        self.label = label
        self._values = []
        """The distinct values of each column."""
        codes: Any = None
        for name in names:
            column = table.column(name).combine_chunks()
            values = pc.drop_null(pc.unique(column))
            self._values.append(values)
            codes = _combine_codes(codes, pc.index_in(column, value_set=values), len(values))
        if codes.null_count or len(pc.unique(codes)) < len(codes):
            raise WrongKey(
                f"a row of {label} has no {' and '.join(names)}, or two have the same: keys must be set and unique"
            )
        self._codes = codes

    def find(self, batch: Any) -> Any:
        """Return, for each row of a batch, the position of its key in the table, or null."""
        codes: Any = None
        for name, values in zip(self.names, self._values, strict=True):
            column = batch.column(name)
            if column.type != values.type:
                try:
                    column = pc.cast(column, values.type)
                except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
                    raise WrongKey(
                        f"the key {name!r} is {column.type} in the data and {values.type} in {self.label}"
                    ) from None
            codes = _combine_codes(codes, pc.index_in(column, value_set=values), len(values))
        return pc.index_in(codes, value_set=self._codes, skip_nulls=True)


def _combine_codes(codes: Any, more: Any, count: int) -> Any:
    """Combine two dictionary codes into one, which is null if either is."""
    more = pc.cast(more, pa.int64())
    return more if codes is None else pc.add_checked(pc.multiply_checked(codes, count), more)


class JoinedTable:
    """The right side of a join: a table whose columns are appended to the rows of another."""

    def __init__(self, table: Any, key: tuple[str, ...], label: str, taken: list[str]) -> None:
        self.key = key
        self._keys = KeyIndex(table, key, label)
        own = [name for name in table.column_names if name not in key]
        self.names = {name if name not in taken else f"{label.partition('@')[0]}.{name}": name for name in own}
        """Maps each output column name, which is prefixed on a clash, to the original name."""
        self.schema = pa.schema([pa.field(name, table.schema.field(old).type) for name, old in self.names.items()])
        self._table = table.combine_chunks()

    def join(self, batch: Any) -> Any:
        """Left-join the table to a batch. A table with only key columns filters the batch instead (a semi-join)."""
        positions = self._keys.find(batch)
        if not self.names:
            return batch.filter(pc.is_valid(positions))
        for name, old in self.names.items():
            column = self._table.column(old)
            taken = column.chunk(0).take(positions) if column.num_chunks else pa.nulls(len(batch), column.type)
            batch = batch.append_column(name, taken)
        return batch
