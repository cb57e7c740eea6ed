"""All that is measured of cells: dense measures that any column shares, and tokens that are a column's own.

The dense ones say how odd a cell is and mean the same everywhere, so that what is learnt in one column holds in the
others. The tokens say what it looks like (its form, its signs, the letters that stand out), for the habits of one
column or of one kind of error. Together they are the deep and the wide part of the model.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from scipy import sparse

from replica.datasets.detection import constraints as rules
from replica.datasets.detection import context, numbers, substrings, values
from replica.datasets.detection.context import Cells
from replica.datasets.detection.progress import Progress, silent
from replica.datasets.detection.table import Ints, Singles, Table

LETTER: Final = "letter "
"""Tokens that begin so are letters that stand out, the same ones in all columns."""
VALUE: Final = " value "

NAMES: Final = (*values.NAMES, *context.NAMES, *numbers.NAMES, *substrings.NAMES, *rules.NAMES)


@dataclass(frozen=True, slots=True)
class CellFeatures:
    """Measures of cells, by their columns' order.

    Attributes:
        dense: a row for each cell, a column for each of `NAMES`.
        kinds: for each cell the row of `wide` that it has.
        wide: the tokens that a value has in its column, as a sparse matrix of 0 and 1.
    """

    dense: Singles
    kinds: Ints
    wide: Any


class Profile:
    """A table measured: all that does not depend on labels.

    Attributes:
        cells: the measures of all cells, column by column.
        tokens: the names of the tokens. There are those that two cells have at least: what one cell alone has says
            nothing of others.
    """

    def __init__(self, table: Table, constraints: Sequence[rules.Constraint] = (), progress: Progress = silent) -> None:
        self.table, self.constraints = table, tuple(constraints)
        self._usual = []
        for done, column in enumerate(table.columns):
            progress("profiling columns", done, len(table.columns))
            self._usual.append(values.ColumnStatistics(column))
        self._numbers = numbers.NumericRelations(table)
        self._parts = substrings.relations(table)
        self._sources: dict[int, list[int]] = {}
        self.tokens: dict[str, int] = {}
        everything = np.arange(table.rows)
        self.cells = self._measure(
            [Cells(j, everything, column.codes) for j, column in enumerate(table.columns)], new=True, progress=progress
        )

    def measure(self, cells: Iterable[tuple[int, int, str]]) -> CellFeatures:
        """Measures of cells (row, column, value) as if the value stood there; the cells come sorted by column."""
        by_column: dict[int, list[tuple[int, str]]] = {}
        for row, column, value in cells:
            by_column.setdefault(column, []).append((row, value))
        asked = []
        for column, pairs in sorted(by_column.items()):
            known = self.table.columns[column].values
            positions = {value: i for i, value in enumerate(known)}
            codes = [positions.setdefault(value, len(positions)) for _, value in pairs]
            extra = tuple(positions)[len(known) :]
            asked.append(Cells(column, np.array([row for row, _ in pairs]), np.array(codes), extra))
        return self._measure(asked)

    def _measure(self, asked: Sequence[Cells], *, new: bool = False, progress: Progress = silent) -> CellFeatures:
        dense: list[Any] = []
        kinds: list[Any] = []
        tokens: list[Any] = []
        offset = 0
        for done, cells in enumerate(asked):
            progress("measuring cells", done, len(asked))
            source, usual = self.table.columns[cells.column], self._usual[cells.column]
            # a value that stands in the table is its own witness only in its own cell
            original = source.codes[cells.rows]
            real = original == cells.codes
            used, kind = np.unique(cells.codes * 2 + real, return_inverse=True)
            names = [*source.values, *cells.extra]
            by_kind = np.zeros((len(used), len(values.NAMES)))
            odd = [""] * len(used)
            for own in (0, 1):
                which = np.flatnonzero(used % 2 == own)
                if len(which):
                    by_kind[which], found = usual.measure([names[i] for i in used[which] // 2], own)
                    for i, letters in zip(which, found, strict=True):
                        odd[i] = letters
            said, self._sources[cells.column] = context.measure(self.table, cells, self._sources.get(cells.column))
            broken = rules.measure(self.table, self.constraints, cells)
            joined = substrings.measure(self.table, self._parts, cells)
            off = self._numbers.measure(cells)
            dense.append(np.column_stack([by_kind[kind], said, off, joined, broken]).astype(np.float32))
            own_tokens = [_tokens(cells.column, names[i // 2], odd[k]) for k, i in enumerate(used)]
            if new:
                count = Counter[str]()
                for each, cells_of_it in zip(own_tokens, np.bincount(kind).tolist(), strict=True):
                    count.update(dict.fromkeys(each, cells_of_it))
                for token, cells_with_it in count.items():
                    if cells_with_it > 1 or token.startswith(LETTER):
                        self.tokens.setdefault(token, len(self.tokens))
            tokens.extend([self.tokens[token] for token in each if token in self.tokens] for each in own_tokens)
            kinds.append(kind + offset)
            offset += len(used)
        pointers = np.cumsum([0, *map(len, tokens)])
        indices = np.fromiter((token for each in tokens for token in each), dtype=np.int64, count=pointers[-1])
        shape = len(tokens), len(self.tokens)
        wide = sparse.csr_matrix((np.ones(len(indices), np.float32), indices, pointers), shape=shape)
        return CellFeatures(np.concatenate(dense), np.concatenate(kinds), wide)


def _tokens(column: int, value: str, odd: str) -> tuple[str, ...]:
    signs = sorted({each for each in value[: values.CHARACTERS_MAX] if not each.isalnum()})
    words = values.form(value).split(" ")
    return (
        *(f"{LETTER}{each}" for each in sorted({each.lower() for each in odd})),
        f"{column}",
        f"{column} form {values.form(value)}",
        f"{column} last {words[-1]}",
        f"{column} first {words[0]}",
        f"{column}{VALUE}{value[: values.CHARACTERS_MAX]}",
        *(f"{column} sign {each}" for each in signs),
    )
