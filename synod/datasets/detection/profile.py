"""Feature extraction for the error classifier: dense features shared by all columns, and sparse token features.

Dense features measure how anomalous a cell is and have the same meaning in every column, so their weights transfer
between columns. Tokens describe the value (its form, punctuation and unusual characters) and capture the patterns of
one column or one kind of error. They are the deep and the wide part of the model.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from scipy import sparse

from synod.datasets.detection import constraints as rules
from synod.datasets.detection import context, misplacement, numbers, substrings, values
from synod.datasets.detection.context import Cells
from synod.datasets.detection.progress import Progress, silent
from synod.datasets.detection.table import Ints, Singles, Table

LETTER: Final = "letter "
"""Prefix of the tokens for unusual characters, which all columns share."""
VALUE: Final = " value "

NAMES: Final = (*values.NAMES, *context.NAMES, *numbers.NAMES, *substrings.NAMES, *rules.NAMES, *misplacement.NAMES)


@dataclass(frozen=True, slots=True)
class CellFeatures:
    """Features of cells, ordered by column.

    Attributes:
        dense: One row per cell, one column per entry of `NAMES`.
        kinds: Each cell's row in `wide`.
        wide: Sparse binary matrix of the tokens of each distinct value.
    """

    dense: Singles
    kinds: Ints
    wide: Any


class Profile:
    """The label-independent statistics and features of a table.

    Attributes:
        cells: The features of all cells, column by column.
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
        everything = np.arange(table.rows)
        self.cells = self._measure(
            [Cells(j, everything, column.codes) for j, column in enumerate(table.columns)], new=True, progress=progress
        )

    def measure(self, cells: Iterable[tuple[int, int, str]]) -> CellFeatures:
        """Return the features of hypothetical (row, column, value) cells, sorted by column."""
        by_column: dict[int, list[tuple[int, str]]] = {}
        for row, column, value in cells:
            by_column.setdefault(column, []).append((row, value))
        batches = []
        for column, pairs in sorted(by_column.items()):
            known = self.table.columns[column].values
            positions = {value: i for i, value in enumerate(known)}
            codes = [positions.setdefault(value, len(positions)) for _, value in pairs]
            extra = tuple(positions)[len(known) :]
            batches.append(Cells(column, np.array([row for row, _ in pairs]), np.array(codes), extra))
        return self._measure(batches)

    def _measure(self, batches: Sequence[Cells], *, new: bool = False, progress: Progress = silent) -> CellFeatures:
        dense: list[Any] = []
        kinds: list[Any] = []
        tokens: list[Any] = []
        offset = 0
        for done, cells in enumerate(batches):
            progress("measuring cells", done, len(batches))
            source, statistics = self.table.columns[cells.column], self._statistics[cells.column]
            # Leave-one-out: a cell's actual value is not counted as evidence for itself.
            original = source.codes[cells.rows]
            real = original == cells.codes
            used, kind = np.unique(cells.codes * 2 + real, return_inverse=True)
            names = [*source.values, *cells.extra]
            by_kind = np.zeros((len(used), len(values.NAMES)))
            unusual_characters = [""] * len(used)
            for own in (0, 1):
                which = np.flatnonzero(used % 2 == own)
                if len(which):
                    by_kind[which], found = statistics.measure([names[i] for i in used[which] // 2], own)
                    for i, letters in zip(which, found, strict=True):
                        unusual_characters[i] = letters
            cooccurrence, self._sources[cells.column] = context.measure(
                self.table, cells, self._sources.get(cells.column), self.misplacement.trust
            )
            violations = rules.measure(self.table, self.constraints, cells)
            containment = substrings.measure(self.table, self._substrings, cells)
            deviation = self._numbers.measure(cells)
            parts = by_kind[kind], cooccurrence, deviation, containment, violations, self.misplacement.measure(cells)
            dense.append(np.column_stack(parts).astype(np.float32))
            own_tokens = [_tokens(cells.column, names[i // 2], unusual_characters[k]) for k, i in enumerate(used)]
            if new:
                count = Counter[str]()
                for each, cell_count in zip(own_tokens, np.bincount(kind).tolist(), strict=True):
                    count.update(dict.fromkeys(each, cell_count))
                for token, frequency in count.items():
                    if frequency > 1 or token.startswith(LETTER):
                        self.tokens.setdefault(token, len(self.tokens))
            tokens.extend([self.tokens[token] for token in each if token in self.tokens] for each in own_tokens)
            kinds.append(kind + offset)
            offset += len(used)
        pointers = np.cumsum([0, *map(len, tokens)])
        indices = np.fromiter((token for each in tokens for token in each), dtype=np.int64, count=pointers[-1])
        shape = len(tokens), len(self.tokens)
        wide = sparse.csr_matrix((np.ones(len(indices), np.float32), indices, pointers), shape=shape)
        return CellFeatures(np.concatenate(dense), np.concatenate(kinds), wide)


def _tokens(column: int, value: str, unusual_characters: str) -> tuple[str, ...]:
    signs = sorted({each for each in value[: values.CHARACTERS_MAX] if not each.isalnum()})
    words = values.form(value).split(" ")
    return (
        *(f"{LETTER}{each}" for each in sorted({each.lower() for each in unusual_characters})),
        f"{column}",
        f"{column} form {values.form(value)}",
        f"{column} last {words[-1]}",
        f"{column} first {words[0]}",
        f"{column}{VALUE}{value[: values.CHARACTERS_MAX]}",
        *(f"{column} sign {each}" for each in signs),
    )
