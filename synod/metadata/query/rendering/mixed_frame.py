"""A DataFrame whose columns of mixed types, such as ``lr`` with 0.1 and "auto", can be written to Parquet."""

from __future__ import annotations

import json
from typing import Any

import pandas as pd


class MixedFrame(pd.DataFrame):  # type: ignore[misc]
    """Keeps every value as it is. Only `to_parquet` writes a column that has no single type as text."""

    @property
    def _constructor(self) -> type[MixedFrame]:
        return MixedFrame

    def to_parquet(self, *args: Any, **kwargs: Any) -> Any:
        """As in pandas. In a column that Parquet cannot hold, text stays as it is and other values become JSON."""
        plain = pd.DataFrame(self, copy=True)
        plain.attrs = self.attrs
        for position, dtype in enumerate(plain.dtypes):
            if pd.api.types.is_object_dtype(dtype) and not _has_one_type(column := plain.iloc[:, position]):
                plain.isetitem(position, column.map(_to_text, na_action="ignore").array)
        return plain.to_parquet(*args, **kwargs)

    def __reduce__(self) -> tuple[Any, ...]:
        """A pickle loads without Synod."""
        return pd.DataFrame, (), self.__getstate__()


def _has_one_type(column: pd.Series[Any]) -> bool:
    import pyarrow as pa

    try:
        return "struct<>" not in str(pa.array(column, from_pandas=True).type)  # Parquet has no empty struct
    except (pa.ArrowException, OverflowError):
        return False


def _to_text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, default=str)
