"""The data of an inspection: records, read in blocks in a random order, and how symbols become rows.

A record is a text, an image, a row of a table: whatever a model takes one of. Its symbols are the characters of a text,
the elements of a sequence, the places of a grid. Models answer a number a unit, hypotheses a label, either one a record
or one a symbol. Here both become rows: all symbols of a block, a record after the other, so that a row of activations
and the label beside it speak about the same symbol.

The order is random and the same for the same seed. So the first blocks are a fair sample of all of them, which is what
lets an inspection end early, and a second one over the same data finds the same blocks.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np

from replica.datasets.inspection.errors import WrongShape

Array: TypeAlias = np.ndarray[Any, Any]

RAGGED: Final = -1
"""A dimension of a grid that is as long as each record is."""

TOKENS: Final = -2
"""A dimension of a grid that has one row per token of a record, or per word if pieces are pooled."""

Grid: TypeAlias = tuple[int, ...]
"""How a record's symbols lie: ``()`` it is one row, ``(n,)`` a sequence, ``(RAGGED,)`` a text, ``(height, width)``."""

_HINT: Final = ". Labels are per character, or per word of a list; a model that works on tokens needs tokenizer="


@dataclass(frozen=True, slots=True)
class Block:
    """Some records, as they came: a list, or a part of an array."""

    records: Any
    places: Array
    """Where they are in the data."""
    lengths: Array | None
    """How many symbols each has; None: all the same."""
    number: int = 0
    longest: int = 0
    """The length of the longest record in all the data."""

    def __len__(self) -> int:
        return len(self.places)


class Records:
    """Data to inspect a model with.

    Args:
        values: texts or other sequences, or an array whose first dimension is the records.
        version: what names exactly these data. Labels and activations are kept under it. Without one it is the digest
            of the content.
        artifact: the version in the metadata store that these data are, an input of the inspection.
    """

    def __init__(self, values: Any, *, version: str | None = None, artifact: Any = None) -> None:
        if getattr(values, "ndim", 1) > 1:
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
        self.lengths: Array | None = None
        if not isinstance(values, np.ndarray):
            if not all(isinstance(each, Sequence) for each in values):
                raise WrongShape(
                    "records are texts or sequences; give numbers as an array whose first dimension is records"
                )
            self.lengths = np.fromiter(map(len, values), np.intp, len(values))
        self.version = version if version is not None else digest(values)

    @classmethod
    def of(cls, values: Any) -> Records:
        """The data as `Records`, if they are not already."""
        return values if isinstance(values, cls) else cls(values)

    def __len__(self) -> int:
        return len(self.values)

    def blocks(self, size: int, seed: int) -> Iterator[Block]:
        """All records once, in the order of the seed."""
        order = np.random.default_rng(seed).permutation(len(self))
        longest = 0 if self.lengths is None else int(self.lengths.max())
        for number, start in enumerate(range(0, len(order), size)):
            places = order[start : start + size]
            records = self.values[places] if self.lengths is None else [self.values[place] for place in places]
            yield Block(records, places, None if self.lengths is None else self.lengths[places], number, longest)


def digest(values: Any) -> str:
    """The SHA-256 of texts, sequences or an array."""
    found = hashlib.sha256()
    if isinstance(values, np.ndarray) and values.dtype != object:
        found.update(f"{values.dtype.str}{values.shape}".encode())
        found.update(np.ascontiguousarray(values).data)
    else:
        for value in values:
            coded = (value if isinstance(value, str) else repr(value)).encode("utf-8", "surrogatepass")
            found.update(b"%d:" % len(coded) + coded)
    return found.hexdigest()


def rows_of(answer: Any, block: Block, source_name: str) -> tuple[Array, Grid]:
    """What a function answered for a block as (rows, columns), and how the rows of a record lie.

    ``answer`` is (records, columns), (records, symbols, columns), (records, height, width, columns), or a list with an
    array (symbols, columns) for each record. Behind the end of a text, what was answered is left out.
    """
    if isinstance(answer, list | tuple):
        parts = [np.asarray(each) for each in answer]
        if block.lengths is None and len({part.shape for part in parts}) == 1:
            return rows_of(np.stack(parts), block, source_name)
        found = [len(part) if part.ndim == 2 else -1 for part in parts]
        if block.lengths is None or found != block.lengths.tolist():
            raise WrongShape(
                f"{source_name} answered a list that is not one array (symbols, …) for each record, symbol by symbol{_HINT}"
            )
        return np.concatenate(parts), (RAGGED,)
    values = np.asarray(answer)
    if not 2 <= values.ndim <= 4 or len(values) != len(block):
        raise WrongShape(
            f"{source_name} answered an array of shape {values.shape} for {len(block)} records; "
            "its first dimension is to be the records, and at most two are to be their symbols"
        )
    if values.ndim == 3 and block.lengths is not None:
        longest = int(block.lengths.max())
        if values.shape[1] < longest:
            raise WrongShape(f"{source_name} answered for {values.shape[1]} symbols, and a record has {longest}{_HINT}")
        return values[np.arange(values.shape[1]) < block.lengths[:, None]], (RAGGED,)
    return values.reshape(-1, values.shape[-1]), values.shape[1:-1]


def rows_per_record(block: Block, grid: Grid) -> Array:
    """How many rows each record of the block has."""
    if grid == (RAGGED,):
        assert block.lengths is not None
        return block.lengths
    return np.full(len(block), int(np.prod(grid, dtype=np.intp)), np.intp)


def align_to_grid(labels: Array, theirs: Grid, wanted: Grid, block: Block) -> Array:
    """Rows of labels, laid as the rows of a layer are.

    The label of a record holds for each of its symbols. A mask is read at the middle of each of the layer's cells.
    """
    if theirs == wanted:
        return labels
    if theirs == ():
        return np.repeat(labels, rows_per_record(block, wanted), axis=0)
    if len(theirs) == len(wanted) == 2:
        down, across = (
            ((np.arange(new) + 0.5) * old / new).astype(np.intp) for old, new in zip(theirs, wanted, strict=True)
        )
        return labels.reshape(len(block), *theirs, -1)[:, down][:, :, across].reshape(-1, labels.shape[1])
    raise WrongShape(
        f"the labels lie as {describe_grid(theirs)} and the layer's activations as {describe_grid(wanted)}: "
        "give labels one a record, or inspect a layer that answers for each symbol"
    )


def describe_grid(grid: Grid) -> str:
    """For people."""
    if grid == ():
        return "one a record"
    return " × ".join("one a symbol" if size == RAGGED else str(size) for size in grid)
