"""Repairs: string transformations that correct a wrong value, learned from one labelled (wrong, correct) pair."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from typing import Final, Protocol

from rapidfuzz.distance import Levenshtein, Prefix

from synod.datasets.detection.values import CHARACTERS_MAX, form
from synod.datasets.missing_values import is_missing

FIELDS_MAX: Final = 12
"""A value with more runs of digits or letters is free text, and has no template."""

_FIELD: Final = re.compile(r"(\d+|[^\W\d_]+)")
_CASES: Final = ("lower", "upper", "title", "capitalize")


class Repair(Protocol):
    """A hashable function that returns the repaired value, or the value itself where it does not apply."""

    def __call__(self, value: str) -> str: ...


@dataclass(frozen=True, slots=True)
class Method:
    """A method of `str` without arguments: a change of case, or ``strip``."""

    name: str

    def __call__(self, value: str) -> str:
        return str(getattr(value, self.name)())


@dataclass(frozen=True, slots=True)
class Affixes:
    """Replaces a prefix and a suffix."""

    old: tuple[str, str]
    new: tuple[str, str]

    def __call__(self, value: str) -> str:
        (prefix, suffix), (before, after) = self.old, self.new
        if len(value) <= len(prefix) + len(suffix) or not (value.startswith(prefix) and value.endswith(suffix)):
            return value
        if not (prefix or suffix) and value.startswith(before) and value.endswith(after):
            return value
        return before + value[len(prefix) : len(value) - len(suffix)] + after


@dataclass(frozen=True, slots=True)
class Substitution:
    """Replaces every occurrence of some substrings."""

    pairs: tuple[tuple[str, str], ...]

    def __call__(self, value: str) -> str:
        for old, new in self.pairs:
            value = value.replace(old, new)
        return value


@dataclass(frozen=True, slots=True)
class Word:
    """Replaces a whole word, such as an abbreviation."""

    old: str
    new: str

    def __call__(self, value: str) -> str:
        if self.old not in value:
            return value
        return _FIELD.sub(lambda match: self.new if match[0] == self.old else match[0], value)


@dataclass(frozen=True, slots=True)
class Padding:
    """Restores the leading zeros of a number."""

    width: int

    def __call__(self, value: str) -> str:
        return value.zfill(self.width) if value.isdecimal() else value


@dataclass(frozen=True, slots=True)
class Template:
    """Rearranges the fields (runs of digits or letters) of values that have the format ``form``."""

    form: str
    parts: tuple[str | tuple[int, int], ...]
    """Literal text, or a field's number and the width of its digits (0: unchanged)."""

    def __call__(self, value: str) -> str:
        if len(value) > CHARACTERS_MAX or form(value) != self.form:
            return value
        fields = fields_of(value)
        return "".join(
            part if isinstance(part, str) else _format_field(fields[part[0]], part[1]) for part in self.parts
        )

    @property
    def reorders(self) -> bool:
        """Whether fields change places. A typo can add or drop a field, but hardly ever moves one."""
        order = [part[0] for part in self.parts if not isinstance(part, str)]
        return order != sorted(order)


def fields_of(value: str) -> list[str]:
    """Return the runs of digits and of letters."""
    return _FIELD.findall(value)


def _format_field(field: str, width: int) -> str:
    return (field.lstrip("0") or "0").zfill(width) if width else field


def repairs(wrong: str, right: str) -> list[Repair]:
    """Return the repairs that turn ``wrong`` into ``right``, the more specific ones first."""
    if is_missing(wrong) or is_missing(right) or max(len(wrong), len(right)) > CHARACTERS_MAX:
        return []
    found: list[Repair] = [Method(name) for name in ("strip", *_CASES)]
    if wrong.isdecimal() and right.startswith("0"):
        return [each for each in [Padding(len(right))] if each(wrong) == right]
    if right in wrong:
        prefix, _, suffix = wrong.partition(right)
        found.append(Affixes((prefix, suffix), ("", "")))
    elif wrong in right:
        prefix, _, suffix = right.partition(wrong)
        found.append(Affixes(("", ""), (prefix, suffix)))
    elif shared := Prefix.similarity(wrong, right):
        found.append(Affixes(("", wrong[shared:]), ("", right[shared:])))
    words = {pair for pair in zip(fields_of(wrong), fields_of(right), strict=False) if pair[0] != pair[1]}
    found += [Word(old, new) for old, new in words if old.isalpha() and old != wrong and abbreviates(old, new)]
    edits = {
        (wrong[step.src_start : step.src_end], right[step.dest_start : step.dest_end])
        for step in Levenshtein.opcodes(wrong, right)
        if step.tag != "equal"
    }
    if len(edits) <= 2 and all(old for old, _ in edits):
        found.append(Substitution(tuple(sorted(edits))))
    return [each for each in (*found, *_templates(wrong, right)) if each(wrong) == right]


def abbreviates(one: str, other: str) -> bool:
    """Return True if either value could be an abbreviation of the other."""
    short, long = sorted((one.lower(), other.lower()), key=len)
    letters = iter(long)
    return len(long) > len(short) + 1 and short[:1] == long[:1] and all(letter in letters for letter in short)


def examples_needed(repair: Repair) -> float:
    """Return the number of distinct examples needed to apply a repair to a whole column.

    It is infinite for a repair of single letters or digits, because any typo yields one.
    """
    if isinstance(repair, Word):
        return 1
    if not isinstance(repair, Affixes | Substitution):
        return 3 if isinstance(repair, Template) and not repair.reorders else 2
    pairs = repair.pairs if isinstance(repair, Substitution) else tuple(zip(repair.old, repair.new, strict=True))
    old, new = ("".join(each) for each in zip(*pairs, strict=True))
    if old and all(each.isalnum() and len(each) == 1 for each, _ in pairs if each):
        return math.inf
    garbled = any(not (each.isascii() or each.isalnum()) for each in old)
    return 1 if garbled or (len(old) > 1 and not new and not old.isdecimal()) else 2


def _templates(wrong: str, right: str) -> list[Repair]:
    """Return the ways to build ``right`` from the fields of ``wrong``; repeated fields give several."""
    fields = fields_of(wrong)
    if not 0 < len(fields) <= FIELDS_MAX:
        return []
    candidates: list[tuple[str | tuple[int, int], ...]] = [()]
    for piece in filter(None, _FIELD.split(right)):
        options: list[tuple[int, int]] = []
        for number, field in enumerate(fields):
            if field == piece:
                options.append((number, 0))
            if field.isdecimal() and piece.isdecimal() and field.lstrip("0") == piece.lstrip("0"):
                widths = {len(piece)} if piece.startswith("0") else {1, len(piece)}
                options += [(number, width) for width in sorted(widths) if width <= 2 or field != piece]
        if piece.isdecimal() and not options:
            return []  # a template cannot produce a number that ``wrong`` lacks
        extended = [
            (*candidate, option)
            for candidate in candidates
            for option in options
            if all(isinstance(part, str) or part[0] != option[0] for part in candidate)
        ]
        candidates = extended[:64] if options else [(*candidate, piece) for candidate in candidates]
    return [
        Template(form(wrong), candidate)
        for candidate in candidates
        if not all(isinstance(part, str) for part in candidate)
    ]
