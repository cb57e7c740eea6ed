"""Input data of an inspection: records, read in shuffled blocks, and their flattening into rows.

A record is one model input, such as a text, an image or a table row. Its symbols are the characters of a text, the
elements of a sequence or the cells of a grid. Activations and labels are given per record or per symbol. Both are
flattened to rows, record by record, so that corresponding rows refer to the same symbol.

The order is random but fixed by the seed. The first blocks are thus an unbiased sample, which permits early stopping,
and a second inspection sees the same blocks, which permits caching.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np

from synod.datasets.inspection.errors import WrongShape
from synod.datasets.inspection.versions import column_values, read_records

Array: TypeAlias = np.ndarray[Any, Any]

RAGGED: Final = -1
"""A dimension of a grid that is as long as each record is."""

TOKENS: Final = -2
"""A dimension of a grid that has one row per token of a record, or per word if pieces are pooled."""

Grid: TypeAlias = tuple[int, ...]
"""The layout of a record's symbols: ``()`` one row, ``(n,)`` a sequence, ``(RAGGED,)`` a text, ``(height, width)``."""

_HINT: Final = ". Labels are per character, or per word of a list; a model that works on tokens needs tokenizer="


@dataclass(frozen=True, slots=True)
class Block:
    """A batch of records in their original form: a list or an array."""

    records: Any
    places: Array
    """The indices of the records in the data."""
    lengths: Array | None
    """The number of symbols in each record; None for array data."""
    number: int = 0
    longest: int = 0
    """The length of the longest record in all the data."""
    frame: Any = None
    """All the data with their column names and types, if they are a data frame."""

    def __len__(self) -> int:
        return len(self.places)


class Records:
    """Data to inspect a model with.

    Args:
        values: Texts or other sequences, or an array whose first dimension is the records.
        version: Identifies this data in cache keys. Defaults to a digest of the content.
        artifact: The dataset version in the metadata store, recorded as an input of the inspection.
    """

    def __init__(self, values: Any, *, version: str | None = None, artifact: Any = None) -> None:
        if isinstance(values, str):
            raise WrongShape("the data are one string: pass a list of texts")
        self._index = pandas_index(values)
        self._frame_columns = tuple(map(str, getattr(values, "columns", ())))
        self._frame = values if hasattr(values, "columns") and hasattr(values, "dtypes") else None
        if hasattr(values, "toarray"):
            values = values.toarray()  # a sparse matrix
        elif self._frame is not None or getattr(values, "ndim", 1) > 1:
            values = np.asarray(values)  # tensors and data frames
        elif isinstance(values, np.ndarray) and values.dtype.kind in "OU":
            values = values.tolist()
        elif not isinstance(values, np.ndarray | list | tuple):
            # Columns of pandas, polars and Arrow become lists of their values.
            for name in ("to_pylist", "to_list", "tolist"):
                if hasattr(values, name):
                    values = getattr(values, name)()
                    break
            else:
                values = list(values)
        if len(values) == 0:
            raise WrongShape("there are no records in the data; give at least one")
        self.values: Any = values
        self.artifact = artifact
        self._columns: dict[str, Any] = {}
        self.lengths: Array | None = None
        if not isinstance(values, np.ndarray):
            if (odd := next((n for n, each in enumerate(values) if not isinstance(each, Sequence)), None)) is not None:
                if any(isinstance(each, str) for each in values):
                    raise WrongShape(f"record {odd} is {values[odd]!r:.80}: leave out the records that are not texts")
                raise WrongShape(
                    "records must be texts or sequences; pass numbers as an array whose first dimension is records"
                )
            self.lengths = np.fromiter(map(len, values), np.intp, len(values))
        self.version = version if version is not None else digest(values)

    @classmethod
    def of(cls, values: Any) -> Records:
        """Wrap ``values`` unless it is already a `Records`."""
        if hasattr(values, "by_file") and hasattr(values, "artifact"):
            return cls.from_version(values)
        return values if isinstance(values, cls) else cls(values)

    @classmethod
    def from_version(
        cls, data: Any, column: str | None = None, *, transform: Callable[[Any], Any] | None = None
    ) -> Records:
        """Read the samples of a data set version into memory. The version becomes an input of the inspection.

        Args:
            data: What ``md.open`` returned, or one of its splits.
            column: The column that the model reads. By default ``text`` or the only text column, or else the files.
            transform: Applied to each record. It receives an image as an RGB image of Pillow, which otherwise becomes
                (height, width, 3) bytes.
        """
        values, columns = read_records(data, column, transform)
        records = cls(values, artifact=data.artifact)
        records._columns = columns
        return records

    def column(self, name: str) -> list[Any]:
        """Return a column of the version in the order of the records, such as ``label_name`` for a hypothesis."""
        return column_values(self._columns, name)

    def check_columns(self, model_name: str, features: tuple[str, ...]) -> None:
        """Refuse a data frame whose columns are not a model's features in their order. Models read by position."""
        if features and self._frame_columns and features != self._frame_columns:
            raise WrongShape(
                f"the model {model_name!r} was fitted on the columns {', '.join(features)}, and would read "
                f"{', '.join(self._frame_columns)} in their place: pass frame[network.feature_names_in_]"
            )

    def check_index(self, name: str, index: Any) -> None:
        """Refuse labels that pandas would pair with other records than their positions do."""
        own = self._index
        if own is None or index is None or own.equals(index):
            return
        # Labels that are merely numbered from 0, as a new Series is, say nothing about a subset of a frame.
        is_numbered = any(list(each) == list(range(len(each))) for each in (own, index))
        if not is_numbered or set(own) == set(index):
            raise WrongShape(
                f"the labels of {name!r} have another index than the data. To match them by index, pass "
                "labels.loc[data.index]; to match them by position, pass labels.to_numpy()"
            )

    def __len__(self) -> int:
        return len(self.values)

    def blocks(self, size: int, seed: int) -> Iterator[Block]:
        """Yield all records once, shuffled by ``seed``."""
        order = np.random.default_rng(seed).permutation(len(self))
        longest = 0 if self.lengths is None else int(self.lengths.max())
        for number, start in enumerate(range(0, len(order), size)):
            places = order[start : start + size]
            records = self.values[places] if self.lengths is None else [self.values[place] for place in places]
            yield Block(
                records, places, None if self.lengths is None else self.lengths[places], number, longest, self._frame
            )


def pandas_index(values: Any) -> Any:
    """Return the index of a pandas frame or Series, and None for anything else."""
    return values.index if hasattr(values, "iloc") else None


def digest(values: Any) -> str:
    """Return the SHA-256 of texts, sequences or an array."""
    found = hashlib.sha256()
    if isinstance(values, np.ndarray) and values.dtype != object:
        found.update(f"{values.dtype.str}{values.shape}".encode())
        found.update(np.ascontiguousarray(values).data)
    else:
        for value in values:
            coded = (value if isinstance(value, str) else repr(value)).encode("utf-8", "surrogatepass")
            found.update(b"%d:" % len(coded) + coded)
    return found.hexdigest()


def rows_of(output: Any, block: Block, source_name: str) -> tuple[Array, Grid]:
    """Flatten a function's output for a block to (rows, columns); also return the grid of each record's rows.

    ``output`` is (records, columns), (records, symbols, columns), (records, height, width, columns), or a list with an
    array (symbols, columns) for each record. Padding past the end of a text is dropped.
    """
    if isinstance(output, list | tuple):
        parts = [np.asarray(each) for each in output]
        if block.lengths is None and len({part.shape for part in parts}) == 1:
            return rows_of(np.stack(parts), block, source_name)
        found = [len(part) if part.ndim == 2 else -1 for part in parts]
        if block.lengths is None or found != block.lengths.tolist():
            raise WrongShape(
                f"{source_name} returned a list that does not have one array per record with one row per symbol{_HINT}"
            )
        return np.concatenate(parts), (RAGGED,)
    values = np.asarray(output)
    if not 2 <= values.ndim <= 4 or len(values) != len(block):
        raise WrongShape(
            f"{source_name} returned an array of shape {values.shape} for {len(block)} records; "
            "the first dimension must be the records, followed by at most two symbol dimensions"
        )
    if values.ndim == 3 and block.lengths is not None:
        longest = int(block.lengths.max())
        if values.shape[1] < longest:
            raise WrongShape(f"{source_name} returned {values.shape[1]} symbols, but a record has {longest}{_HINT}")
        return values[np.arange(values.shape[1]) < block.lengths[:, None]], (RAGGED,)
    return values.reshape(-1, values.shape[-1]), values.shape[1:-1]


def rows_per_record(block: Block, grid: Grid) -> Array:
    """Return the number of rows of each record of the block."""
    if grid == (RAGGED,):
        assert block.lengths is not None
        return block.lengths
    return np.full(len(block), int(np.prod(grid, dtype=np.intp)), np.intp)


def align_to_grid(labels: Array, label_grid: Grid, layer_grid: Grid, block: Block) -> Array:
    """Resample label rows to a layer's grid.

    A per-record label is repeated for each symbol. A mask is sampled at the centre of each of the layer's cells.
    """
    if label_grid == layer_grid:
        return labels
    if label_grid == ():
        return np.repeat(labels, rows_per_record(block, layer_grid), axis=0)
    if len(label_grid) == len(layer_grid) == 2:
        down, across = (
            ((np.arange(new) + 0.5) * old / new).astype(np.intp)
            for old, new in zip(label_grid, layer_grid, strict=True)
        )
        return labels.reshape(len(block), *label_grid, -1)[:, down][:, :, across].reshape(-1, labels.shape[1])
    raise WrongShape(
        f"the labels are {describe_grid(label_grid)} but the activations are {describe_grid(layer_grid)}: "
        "pass one label per record, or inspect a layer with an output per symbol"
    )


def describe_grid(grid: Grid) -> str:
    """Describe a grid for an error message."""
    if grid == ():
        return "one per record"
    return " × ".join("one per symbol" if size == RAGGED else str(size) for size in grid)
