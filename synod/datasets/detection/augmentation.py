"""Training data for table error detection: synthetic errors, both generic and learned from labelled ones.

A pair of a correct and an erroneous value yields transformations (a replaced letter, an added suffix, a missing value)
that can be applied to other values. The policy samples each as often as it was observed, and tends to keep it in its
column unless it was observed in several. This follows HoloDetect (Heidari et al., 2019).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from rapidfuzz.distance import Levenshtein

from synod.datasets.detection.table import Table
from synod.datasets.detection.values import CHARACTERS_MAX
from synod.datasets.missing_values import is_missing

SIMILARITY_MIN: Final = 0.4
"""A less similar pair counts as a swapped value, not a corrupted one."""
STEPS_MAX: Final = 2
"""With more insertions and deletions, the whole value counts as replaced."""
TRIES: Final = 4


@dataclass(frozen=True, slots=True)
class Transformation:
    """A corruption of a value: its kind, and the text that it inserts or removes."""

    kind: str
    text: str = ""

    def apply(self, value: str, rng: Random) -> str:
        """Return the corrupted value, or the value itself if the transformation does not apply."""
        text, length = self.text, len(value)
        place = rng.randrange(length) if length else 0
        match self.kind:
            case "whole":
                return text
            case "end":
                return value + text if value else value
            case "begin":
                return text + value if value else value
            case "cut end":
                return value.removesuffix(text)
            case "cut begin":
                return value.removeprefix(text)
            case "cut":
                return value.replace(text, "", 1)
            case "put":
                return value[:place] + text + value[place:] if value else value
            case "drop":
                return value[:place] + value[place + 1 :]
            case "one":
                return value[:place] + text + value[place + 1 :] if value else value
            case "each":
                return value.replace(value[place], text) if value else value
            case "turn" if length > 1:
                place = min(place, length - 2)
                return value[:place] + value[place + 1] + value[place] + value[place + 2 :]
            case "upper":
                return value.upper()
            case "lower":
                return value.lower()
            case "title":
                return value.title()
        return value


def learn(right: str, wrong: str) -> list[Transformation]:
    """Return the transformations that turn ``right`` into ``wrong``; none for a swapped value."""
    right, wrong = right[:CHARACTERS_MAX], wrong[:CHARACTERS_MAX]
    if is_missing(wrong) or is_missing(right):
        return [Transformation("whole", wrong)]
    if right.lower() == wrong.lower():
        kind = next((kind for kind in ("upper", "lower", "title") if getattr(right, kind)() == wrong), "")
        if kind:
            return [Transformation(kind)]
    if wrong.startswith(right):
        return [Transformation("end", wrong[len(right) :])]
    if wrong.endswith(right):
        return [Transformation("begin", wrong[: -len(right)])]
    if right.startswith(wrong):
        return [Transformation("cut end", right[len(wrong) :])]
    if right.endswith(wrong):
        return [Transformation("cut begin", right[: -len(wrong)])]
    if Levenshtein.normalized_similarity(right, wrong) < SIMILARITY_MIN and len(right) > 2:
        return []
    found: list[Transformation] = []
    steps = Levenshtein.opcodes(right, wrong)
    if sum(step.tag in {"insert", "delete"} for step in steps) > STEPS_MAX:
        return [Transformation("whole", wrong)]
    for step in steps:
        old, new = right[step.src_start : step.src_end], wrong[step.dest_start : step.dest_end]
        if step.tag == "replace":
            for a, b in zip(old, new, strict=True):
                found.append(Transformation("each" if right.count(a) > 1 and a not in wrong else "one", b))
        elif step.tag == "insert":
            found.append(Transformation("put", new))
        elif step.tag == "delete":
            found.append(Transformation("drop") if len(old) == 1 else Transformation("cut", old))
    return found


GENERIC_ERRORS: Final = ("one", "put", "drop", "turn", "swap", "swap", "missing", "foreign", "format")
"""Kinds of error that are generated without labels."""


FORMAT_CHANGES: Final = (
    *(Transformation(kind) for kind in ("upper", "lower", "title")),
    *(Transformation("end", ending) for ending in (" ", ".", ".0", "%")),
    *(Transformation("begin", beginning) for beginning in (" ", "0")),
    *(Transformation("cut", sign) for sign in (" ", "-")),
)


def random_error(table: Table, row: int, column: int, rng: Random) -> str:
    """Return the value of a cell with a generic error."""
    value = table.value(row, column)
    kind = rng.choice(GENERIC_ERRORS)
    if kind == "swap":
        return table.value(rng.randrange(table.rows), column)
    if kind == "foreign":
        return table.value(row, rng.randrange(len(table.columns)))
    if kind == "missing":
        return rng.choice(["", "", "", "N/A", "-", "NULL", "?", "unknown"])
    if kind == "format":
        return rng.choice(FORMAT_CHANGES).apply(value, rng)
    other = table.value(rng.randrange(table.rows), column) or "e"
    letter = rng.choice([rng.choice(other), rng.choice("abcdefghijklmnopqrstuvwxyz0123456789")])
    return Transformation(kind, letter).apply(value, rng)


@dataclass(frozen=True, slots=True)
class Example:
    """A labelled error and its correction."""

    column: int
    right: str
    wrong: str


class AugmentationPolicy:
    """Samples synthetic errors that resemble the labelled ones in kind and column."""

    def __init__(self, table: Table, examples: Sequence[Example]) -> None:
        self._table = table
        self._examples = [(each, learn(each.right, each.wrong)) for each in examples]
        columns: dict[tuple[Transformation, ...] | None, Counter[int]] = {}
        for example, changes in self._examples:
            columns.setdefault(self._key(changes), Counter())[example.column] += 1
        # Estimate the probability that two occurrences of a transformation are in the same column.
        self._same_column_probability = {}
        for key, seen in columns.items():
            total = sum(seen.values())
            pairs = total * (total - 1)
            same = sum(count * (count - 1) for count in seen.values())
            self._same_column_probability[key] = (same + 1) / (pairs + 2) if len(seen) > 1 else 1 - 0.5 / total

    @staticmethod
    def _key(changes: list[Transformation]) -> tuple[Transformation, ...] | None:
        return tuple(sorted(set(changes), key=repr))[:1] if changes else None

    def draw(self, draw: Random) -> tuple[int, int, str, int] | None:
        """Return (row, column, erroneous value, index of the example), or None after `TRIES` failed attempts."""
        for _ in range(TRIES):
            which = draw.randrange(len(self._examples))
            example, changes = self._examples[which]
            column = example.column
            if draw.random() > self._same_column_probability[self._key(changes)]:
                column = draw.randrange(len(self._table.columns))
            row = draw.randrange(self._table.rows)
            value = wrong = self._table.value(row, column)
            if not changes:
                wrong = self._table.value(draw.randrange(self._table.rows), column)
            for change in changes:
                wrong = change.apply(wrong, draw)
            if wrong != value:
                return row, column, wrong, which
        return None
