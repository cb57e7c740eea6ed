"""Rows of annotations and splits beside those of the data set that they are about, found by key."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from replica.datasets.content.errors import WrongKey


class Keys:
    """Where a key stands in a table: `find` answers for many at once. A key has one column or several."""

    def __init__(self, table: Any, names: tuple[str, ...], whose: str) -> None:
        self.names = names
        self.whose = whose
        self._values = []
        """The distinct values of each column."""
        codes: Any = None
        for name in names:
            column = table.column(name).combine_chunks()
            values = pc.drop_null(pc.unique(column))
            self._values.append(values)
            codes = _joined(codes, pc.index_in(column, value_set=values), len(values))
        if codes.null_count or len(pc.unique(codes)) < len(codes):
            raise WrongKey(
                f"a row of {whose} has no {' and '.join(names)}, or two have the same: a key says which entity a row "
                "is about, and stands in one row"
            )
        self._codes = codes

    def find(self, batch: Any) -> Any:
        """For each row of a batch the row of the table with its key; null where there is none."""
        codes: Any = None
        for name, values in zip(self.names, self._values, strict=True):
            column = batch.column(name)
            if column.type != values.type:
                try:
                    column = pc.cast(column, values.type)
                except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
                    raise WrongKey(
                        f"the key {name!r} is {column.type} in the data and {values.type} in {self.whose}"
                    ) from None
            codes = _joined(codes, pc.index_in(column, value_set=values), len(values))
        return pc.index_in(codes, value_set=self._codes, skip_nulls=True)


def _joined(codes: Any, more: Any, count: int) -> Any:
    """Two numbers as one; null where one of them is."""
    more = pc.cast(more, pa.int64())
    return more if codes is None else pc.add_checked(pc.multiply_checked(codes, count), more)


class Joined:
    """A table whose columns are put beside the rows of another one."""

    def __init__(self, table: Any, key: tuple[str, ...], whose: str, taken: list[str]) -> None:
        self.key = key
        self._keys = Keys(table, key, whose)
        own = [name for name in table.column_names if name not in key]
        self.names = {name if name not in taken else f"{whose.partition('@')[0]}.{name}": name for name in own}
        """What its columns are called beside the others."""
        self.schema = pa.schema([pa.field(name, table.schema.field(old).type) for name, old in self.names.items()])
        self._table = table.combine_chunks()

    def beside(self, batch: Any) -> Any:
        """The batch with more columns. Where the table has nothing but its key, only the rows that it has remain."""
        places = self._keys.find(batch)
        if not self.names:
            return batch.filter(pc.is_valid(places))
        for name, old in self.names.items():
            column = self._table.column(old)
            taken = column.chunk(0).take(places) if column.num_chunks else pa.nulls(len(batch), column.type)
            batch = batch.append_column(name, taken)
        return batch
