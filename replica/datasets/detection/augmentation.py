"""Errors made up: transformations learnt from pairs of right and wrong values, and a policy for where they apply.

A pair tells how a value was spoilt: a letter became another, an ending was put on, the value vanished. Each such
transformation can be done to other values. How often each one was seen says how often it is drawn; whether it was seen
in one column or in several says whether it stays there. The idea is that of HoloDetect (Heidari and others, 2019).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from rapidfuzz.distance import Levenshtein

from replica.datasets.detection.table import Table
from replica.datasets.detection.values import CHARACTERS_MAX, is_missing

LIKE: Final = 0.4
"""Values less alike than this are not one spoilt, but one in the place of the other."""
STEPS_MAX: Final = 2
"""A value to which more was added and taken away was written in another way altogether."""
TRIES: Final = 4


@dataclass(frozen=True, slots=True)
class Transformation:
    """A way to spoil a value: `kind`, and the characters that it puts or takes."""

    kind: str
    what: str = ""

    def apply(self, value: str, draw: Random) -> str:
        """The spoilt value, or the value itself where the change cannot be done to it."""
        what, length = self.what, len(value)
        place = draw.randrange(length) if length else 0
        match self.kind:
            case "whole":
                return what
            case "end":
                return value + what if value else value
            case "begin":
                return what + value if value else value
            case "cut end":
                return value.removesuffix(what)
            case "cut begin":
                return value.removeprefix(what)
            case "cut":
                return value.replace(what, "", 1)
            case "put":
                return value[:place] + what + value[place:] if value else value
            case "drop":
                return value[:place] + value[place + 1 :]
            case "one":
                return value[:place] + what + value[place + 1 :] if value else value
            case "each":
                return value.replace(value[place], what) if value else value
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
    """The changes that turn the right value into the wrong one; empty where one stands in the other's place."""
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
    if Levenshtein.normalized_similarity(right, wrong) < LIKE and len(right) > 2:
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


ANY: Final = ("one", "put", "drop", "turn", "swap", "swap", "missing", "foreign", "format")
"""What happens to values anywhere, for want of examples."""


FORMS: Final = (
    *(Transformation(kind) for kind in ("upper", "lower", "title")),
    *(Transformation("end", ending) for ending in (" ", ".", ".0", "%")),
    *(Transformation("begin", beginning) for beginning in (" ", "0")),
    *(Transformation("cut", sign) for sign in (" ", "-")),
)
"""Other ways to write a value."""


def random_error(table: Table, row: int, column: int, draw: Random) -> str:
    """An error such as any table may have, in place of the value of a cell."""
    value = table.value(row, column)
    kind = draw.choice(ANY)
    if kind == "swap":
        return table.value(draw.randrange(table.rows), column)
    if kind == "foreign":
        return table.value(row, draw.randrange(len(table.columns)))
    if kind == "missing":
        return draw.choice(["", "", "", "N/A", "-", "NULL", "?", "unknown"])
    if kind == "format":
        return draw.choice(FORMS).apply(value, draw)
    other = table.value(draw.randrange(table.rows), column) or "e"
    letter = draw.choice([draw.choice(other), draw.choice("abcdefghijklmnopqrstuvwxyz0123456789")])
    return Transformation(kind, letter).apply(value, draw)


@dataclass(frozen=True, slots=True)
class Example:
    """A cell that was found wrong, and what it should hold."""

    column: int
    right: str
    wrong: str


class AugmentationPolicy:
    """Draws errors such as were seen, where they may be expected."""

    def __init__(self, table: Table, examples: Sequence[Example]) -> None:
        self._table = table
        self._examples = [(each, learn(each.right, each.wrong)) for each in examples]
        columns: dict[tuple[Transformation, ...] | None, Counter[int]] = {}
        for example, changes in self._examples:
            columns.setdefault(self._key(changes), Counter())[example.column] += 1
        # seen twice: in the same column or in another?
        self._stays = {}
        for key, seen in columns.items():
            total = sum(seen.values())
            pairs = total * (total - 1)
            same = sum(count * (count - 1) for count in seen.values())
            self._stays[key] = (same + 1) / (pairs + 2) if len(seen) > 1 else 1 - 0.5 / total

    @staticmethod
    def _key(changes: list[Transformation]) -> tuple[Transformation, ...] | None:
        return tuple(sorted(set(changes), key=repr))[:1] if changes else None

    def draw(self, draw: Random) -> tuple[int, int, str, int] | None:
        """A row, a column, the wrong value to stand there, and the position of the example that it follows.

        None if none was found in a few tries.
        """
        for _ in range(TRIES):
            which = draw.randrange(len(self._examples))
            example, changes = self._examples[which]
            column = example.column
            if draw.random() > self._stays[self._key(changes)]:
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
