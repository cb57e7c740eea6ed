"""Typos by their neighbours: a rare value or word that is one edit away from a more frequent one.

The classifier compares whole values, so it misses a typo in a value that occurs nowhere else, such as an address.
Its words do recur. Each function returns the likely spelling, which is also the suggestion.
"""

from __future__ import annotations

import heapq
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import compress, pairwise
from operator import itemgetter
from typing import Final, NamedTuple

import numpy as np
from rapidfuzz.distance import OSA

from synod.datasets.detection.cells import Column, encode
from synod.datasets.detection.table import Bits
from synod.datasets.detection.values import CHARACTERS_MAX

LENGTH_MIN: Final = 3
"""Almost any shorter text is one edit away from another."""
LENGTH_MAX: Final = 64
REFERENCES_MAX: Final = 5000
"""Only a column's most frequent values, or words, are candidates for the right spelling."""
DOMINANCE: Final = 2
"""How many times as frequent as a typo, and as any other candidate, the right spelling must be."""

RARE_MAX: Final = 3
"""A value in more cells, or a word in more values, is no typo."""
COINCIDENCES_MIN: Final = 3
"""So many frequent words must resemble each other for their share to mean something."""
CACHED_WORDS_MAX: Final = 50_000

_DIGIT: Final = re.compile(r"\d")
_LETTER: Final = re.compile(r"[^\W\d_]")
_ENDING: Final = re.compile(r"(?i)s?\W*$")
_WORD: Final = re.compile(r"\S+")


class Lookalike(NamedTuple):
    """The likely spelling of a value, and how many times as frequent as the value's own it is."""

    right: str
    ratio: float
    is_certain: bool
    """False if another spelling is almost as likely."""
    is_variant: bool
    """True if both spellings are often right: they are short, or differ in a plural or in final punctuation."""


class Vocabulary:
    """Recurring texts, indexed by their deletions of one character, so that neighbours are found without a scan."""

    def __init__(self, counts: Mapping[str, int]) -> None:
        self._counts = counts
        self._by_deletion: dict[str, list[str]] = {}
        for text, count in heapq.nlargest(REFERENCES_MAX, counts.items(), key=itemgetter(1)):
            if count >= DOMINANCE and LENGTH_MIN <= len(text) <= LENGTH_MAX:
                for key in set(_deletions(text)):
                    self._by_deletion.setdefault(key, []).append(text)

    def neighbours(self, text: str) -> set[str]:
        """Return the recurring texts that are one edit away."""
        near = {each for key in self._by_deletion.keys() & _deletions(text) for each in self._by_deletion[key]}
        return {each for each in near if OSA.distance(text, each, score_cutoff=1) == 1}

    def lookalike(self, text: str) -> Lookalike | None:
        """Return the most frequent text within one edit, if it outnumbers ``text``."""
        if not self._by_deletion or len(text) > LENGTH_MAX + 1 or not (neighbours := self.neighbours(text)):
            return None
        own = max(self._counts.get(text, 0), 1)
        ranked = sorted((-self._counts[each], each) for each in neighbours)
        if -ranked[0][0] < DOMINANCE * own:
            return None
        count, right = -ranked[0][0], ranked[0][1]
        is_certain = len(ranked) == 1 or count >= DOMINANCE * -ranked[1][0]
        return Lookalike(right, count / own, is_certain, _are_variants(text, right))


def value_lookalikes(column: Column, has_rare_shape: Bits) -> dict[int, Lookalike]:
    """Return, by their codes, the rare values that are one edit away from a more frequent value.

    Neighbouring numbers are usually both right, so other digits count only in a value with a rare shape.
    """
    is_present, is_rare = ~column.looks_missing, column.counts <= RARE_MAX
    counts = dict(zip(compress(column.values, is_present), column.counts[is_present].tolist(), strict=True))
    vocabulary, found = Vocabulary(counts), {}
    for code, value in compress(enumerate(column.values), is_present & is_rare):
        if not (has_rare_shape[code] or _LETTER.search(value)):
            continue
        near = vocabulary.lookalike(value)
        if near is not None and (has_rare_shape[code] or not _differ_in_digits(value, near.right)):
            found[code] = near
    return found


def word_lookalikes(column: Column) -> dict[int, Lookalike]:
    """Return, by their codes, the unique values in which a rare word is one edit away from a more frequent word.

    Words are counted once for each distinct value. Two adjacent words count too, for a lost or misplaced space.
    """
    texts = [value if len(value) <= CHARACTERS_MAX and _LETTER.search(value) else "" for value in column.values]
    counts = Counter(text[start:end] for text in filter(None, texts) for start, end in _spans(text))
    lookalike, found = lru_cache(CACHED_WORDS_MAX)(Vocabulary(counts).lookalike), {}
    for code, text in compress(enumerate(texts), column.counts == 1):
        if not text:
            continue
        candidates = []
        for start, end in _spans(text):
            words = text[start:end].split()
            rare = {word for word in words if counts[word] < RARE_MAX}
            near = lookalike(text[start:end]) if rare and _LETTER.search(text, start, end) else None
            # The edit must be in a rare word: "N Kedvale" is no typo of "S Kedvale".
            if near and not rare.issubset(near.right.split()) and not _differ_in_digits(text[start:end], near.right):
                candidates.append(near._replace(right=text[:start] + near.right + text[end:]))
        if candidates:
            best = max(candidates, key=lambda each: (not each.is_variant, each.ratio))
            rivals = {each.right for each in candidates if not each.is_variant} - {best.right}
            found[code] = best._replace(is_certain=best.is_certain and not rivals)
    return found


def usual_spellings(column: Column) -> dict[int, str]:
    """Return, by their codes, the values that a more frequent one equals apart from case and spaces, with that one."""
    keys, key = encode(" ".join(value.casefold().split()) for value in column.values)
    ascending, last = column.counts.argsort(kind="stable"), np.zeros(len(keys), np.int64)
    np.maximum.at(last, key[ascending], np.arange(len(key)))
    usual = ascending[last][key]
    outnumbered = np.flatnonzero(column.counts[usual] >= DOMINANCE * column.counts)
    return {code: column.values[usual[code]] for code in outnumbered.tolist()}


def resemble_by_chance(column: Column) -> bool:
    """Return True if a column's rare words resemble a frequent word no more often than its frequent words do.

    Frequent words are rarely typos, so they show how many lookalikes chance alone gives, as among the names of towns.
    """
    words = (word for value in column.values if len(value) <= CHARACTERS_MAX for word in value.split())
    counts = Counter(word for word in words if LENGTH_MIN < len(word) <= LENGTH_MAX and _LETTER.search(word))
    frequent = {word: count for word, count in counts.items() if count >= RARE_MAX}
    vocabulary, rare = Vocabulary(frequent), counts.keys() - frequent.keys()

    def count_lookalikes(among: Iterable[str]) -> int:
        return sum(any(not _are_variants(word, each) for each in vocabulary.neighbours(word)) for word in among)

    by_chance = count_lookalikes(frequent)
    if by_chance < COINCIDENCES_MIN or not rare:
        return False
    return count_lookalikes(rare) / len(rare) <= by_chance / len(frequent)


def _differ_in_digits(one: str, other: str) -> bool:
    return _DIGIT.findall(one) != _DIGIT.findall(other)


def _are_variants(text: str, right: str) -> bool:
    changed = set(right.split()) - set(text.split())
    is_short = len(text.split()) == len(right.split()) and sum(map(len, changed)) <= LENGTH_MIN
    return (is_short and sorted(text) != sorted(right)) or _ENDING.sub("", text) == _ENDING.sub("", right)


def _spans(text: str) -> Iterable[tuple[int, int]]:
    words = [word.span() for word in _WORD.finditer(text)]
    return [*words, *((first[0], second[1]) for first, second in pairwise(words))]


def _deletions(text: str) -> list[str]:
    return [text] + [text[:at] + text[at + 1 :] for at in range(len(text))]
