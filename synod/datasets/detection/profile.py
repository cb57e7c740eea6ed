"""Feature extraction for the error classifier: dense features shared by all columns, and sparse token features.

Dense features measure how anomalous a cell is and have the same meaning in every column, so their weights transfer
between columns. Tokens describe the value (its form, punctuation and unusual characters) and capture the patterns of
one column or one kind of error. They are the deep and the wide part of the model.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

import numpy as np
from scipy import sparse

from synod.datasets.detection import constraints as rules
from synod.datasets.detection import context, misplacement, numbers, substrings, values
from synod.datasets.detection.cells import encode
from synod.datasets.detection.context import Cells
from synod.datasets.detection.progress import Progress, silent
from synod.datasets.detection.table import Bits, Floats, Ints, Singles, Table

LETTER: Final = "letter "
"""Prefix of the tokens for unusual characters, which all columns share."""
VALUE: Final = " value "

NAMES: Final = (*values.NAMES, *context.NAMES, *numbers.NAMES, *substrings.NAMES, *rules.NAMES, *misplacement.NAMES)


_Tokens = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class CellFeatures:
    """Features of some cells, with a row for each.

    Attributes:
        dense: One column per entry of `NAMES`.
        wide: Sparse binary matrix of the tokens.
    """

    dense: Singles
    wide: Any


@dataclass(frozen=True, slots=True)
class _ColumnFeatures:
    """The features of all cells of a column. As a `CellFeatures`, those of a large table would take gigabytes."""

    codes: Ints
    by_value: Singles
    """For each distinct value, the features of `values.NAMES`."""
    by_row: dict[int, Singles]
    """The others by their index in `NAMES`, except those that are 0 in every row."""
    kinds: Ints
    """For each distinct value, the row of its tokens in the profile's matrix."""

    def dense(self, rows: Ints) -> Singles:
        result = np.zeros((len(rows), len(NAMES)), np.float32)
        result[:, : len(values.NAMES)] = self.by_value[self.codes[rows]]
        for feature, measured in self.by_row.items():
            result[:, feature] = measured[rows]
        return result


class Profile:
    """The label-independent statistics and features of a table. Its cells are numbered column by column.

    Attributes:
        tokens: The vocabulary. Except for `LETTER` tokens, one that only a single cell has cannot generalize and is
            dropped.
    """

    def __init__(self, table: Table, constraints: Sequence[rules.Constraint] = (), progress: Progress = silent) -> None:
        self.table, self.constraints = table, tuple(constraints)
        self._statistics = []
        for done, column in enumerate(table.columns):
            progress("profiling columns", done, len(table.columns))
            self._statistics.append(values.ColumnStatistics(column))
        self._numbers = numbers.NumericRelations(table)
        self._substrings = substrings.relations(table)
        self.misplacement = misplacement.Misplacement(table)
        self._sources: dict[int, list[int]] = {}
        self.tokens: dict[str, int] = {}
        self._columns = []
        rows, blocks, offset = np.arange(table.rows), [], 0
        for place, column in enumerate(table.columns):
            progress("measuring cells", place, len(table.columns))
            measured = enumerate(self._measure_rows(Cells(place, rows, column.codes)), len(values.NAMES))
            by_row = {feature: each.astype(np.float32) for feature, each in measured if each.any()}
            block, kinds = self._learn_tokens(place)
            self._columns.append(
                _ColumnFeatures(column.codes, self._statistics[place].own.dense, by_row, kinds + offset)
            )
            blocks.append(block)
            offset += block.shape[0]
        for block in blocks:
            block.resize(block.shape[0], len(self.tokens))
        self._wide = sparse.vstack(blocks, format="csr")

    def dense(self, cells: Ints) -> Singles:
        """Return the dense features of some of the table's cells."""
        result = np.zeros((len(cells), len(NAMES)), np.float32)
        for selected, column, rows in self._by_column(cells):
            result[selected] = column.dense(rows)
        return result

    def select(self, cells: Ints) -> CellFeatures:
        """Return all features of some of the table's cells."""
        kinds = np.zeros(len(cells), np.int64)
        for selected, column, rows in self._by_column(cells):
            kinds[selected] = column.kinds[column.codes[rows]]
        return CellFeatures(self.dense(cells), self._wide[kinds])

    def weigh_tokens(self, tokens: Ints, weights: Floats) -> Floats:
        """Return for each of the table's cells the sum of the weights of those ``tokens`` that it has."""
        by_kind = self._wide[:, tokens] @ weights
        return np.concatenate([by_kind[column.kinds][column.codes] for column in self._columns])

    def _by_column(self, cells: Ints) -> Iterator[tuple[Ints, _ColumnFeatures, Ints]]:
        """Yield for each column the positions of its cells among ``cells``, its features, and their rows."""
        columns, rows = np.divmod(cells, self.table.rows)
        for place in np.flatnonzero(np.bincount(columns)):
            selected = np.flatnonzero(columns == place)
            yield selected, self._columns[place], rows[selected]

    def measure(self, cells: Iterable[tuple[int, int, str]]) -> CellFeatures:
        """Return the features of hypothetical (row, column, value) cells, sorted by column."""
        by_column: dict[int, list[tuple[int, str]]] = {}
        for row, column, value in cells:
            by_column.setdefault(column, []).append((row, value))
        dense, tokens = [], []
        for column, pairs in sorted(by_column.items()):
            source, texts = self.table.columns[column], [value for _, value in pairs]
            names, codes = encode(chain(source.values, texts))
            known, rows = len(source.values), np.array([row for row, _ in pairs])
            batch = Cells(column, rows, codes[known:], names[known:])
            by_value, own_tokens = self._measure_values(column, texts, source.codes[rows] == batch.codes)
            dense.append(np.column_stack([by_value, *self._measure_rows(batch)]).astype(np.float32))
            tokens += own_tokens
        return CellFeatures(np.concatenate(dense), self._token_matrix(tokens))

    def _measure_values(self, column: int, texts: Sequence[str], is_real: Bits) -> tuple[Singles, list[_Tokens]]:
        """Leave-one-out: a cell's actual value is not counted as evidence for itself."""
        dense, tokens = np.zeros((len(texts), len(values.NAMES)), np.float32), list[_Tokens]([()] * len(texts))
        for own in np.unique(is_real).tolist():
            which = np.flatnonzero(is_real == own).tolist()
            dense[which], unusual, forms = self._statistics[column].measure([texts[i] for i in which], int(own))
            for i, characters, form in zip(which, unusual.cells(), forms.cells(), strict=True):
                tokens[i] = _tokens(column, characters, form, texts[i])
        return dense, tokens

    def _measure_rows(self, cells: Cells) -> Iterator[Floats]:
        """Yield the features that depend on the cells' rows, which follow `values.NAMES` in `NAMES`."""
        cooccurrence, self._sources[cells.column] = context.measure(
            self.table, cells, self._sources.get(cells.column), self.misplacement.trust
        )
        yield from cooccurrence.T
        yield from self._numbers.measure(cells).T
        yield from substrings.measure(self.table, self._substrings, cells).T
        yield from rules.measure(self.table, self.constraints, cells).T
        yield from self.misplacement.measure(cells).T

    def _learn_tokens(self, place: int) -> tuple[Any, Ints]:
        """Add a column's tokens to the vocabulary. Return the matrix of their distinct sets, and each value's row."""
        column, (_, unusual, forms) = self.table.columns[place], self._statistics[place].own
        # A value of one cell gets no token of its own, unless it is so long that the token may be that of others too.
        texts = (
            value if count > 1 or len(value) >= values.CHARACTERS_MAX else None
            for value, count in zip(column.values, column.counts.tolist(), strict=True)
        )
        distinct, kinds = encode(zip(unusual.cells(), forms.cells(), texts, strict=True))
        tokens, frequencies = [_tokens(place, *each) for each in distinct], Counter[str]()
        for each, cell_count in zip(tokens, np.bincount(kinds, column.counts).astype(int).tolist(), strict=True):
            for token in each:
                frequencies[token] += cell_count
        for token, frequency in frequencies.items():
            if frequency > 1 or token.startswith(LETTER):
                self.tokens.setdefault(token, len(self.tokens))
        return self._token_matrix(tokens), kinds

    def _token_matrix(self, tokens: Sequence[_Tokens]) -> Any:
        known = [[self.tokens[token] for token in each if token in self.tokens] for each in tokens]
        pointers = np.cumsum([0, *map(len, known)])
        indices = np.fromiter(chain.from_iterable(known), dtype=np.int64, count=pointers[-1])
        shape = len(known), len(self.tokens)
        return sparse.csr_matrix((np.ones(len(indices), np.float32), indices, pointers), shape=shape)


def _tokens(column: int, unusual_characters: str, form: str, value: str | None) -> _Tokens:
    words = form.split(" ")
    tokens = [
        *(f"{LETTER}{each}" for each in sorted({each.lower() for each in unusual_characters})),
        f"{column}",
        f"{column} form {form}",
        f"{column} last {words[-1]}",
        f"{column} first {words[0]}",
        *([] if value is None else [f"{column}{VALUE}{value[: values.CHARACTERS_MAX]}"]),
        *(f"{column} sign {each}" for each in sorted(set(form)) if not each.isalnum()),
    ]
    return tuple(map(sys.intern, tokens))  # many values have the same tokens
