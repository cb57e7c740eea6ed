"""Discovery of approximate functional dependencies, without labels.

``key -> column`` holds approximately if two rows with the same key agree in the column far more often than two random
rows do. Its *strength* is Cohen's kappa over such pairs, ignoring missing values. Rows with the same key form a
*group*, and a value that differs from its group's majority is an *exception*. Strength cannot distinguish a noisy
dependency from a correlation, so `discover` also assigns a prior confidence, which labels revise.
"""

from __future__ import annotations

import functools
import itertools
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.constraints import Constraint
from synod.datasets.detection.table import Ints, Table

SAMPLE_ROWS: Final = 6000
"""Sample size for testing a candidate key. Whole groups are sampled."""
GROUP_MIN: Final = 3
"""Minimum group size for a majority."""
GROUPS_MIN: Final = 3
COVERAGE_MIN: Final = 0.3
"""Minimum fraction of a column's values in groups of at least `GROUP_MIN` rows."""
STRENGTH_MIN: Final = 0.25
EXACT: Final = 0.9
"""Strength at which a dependency is considered likely without further evidence."""
NESTED: Final = 0.98
"""Strength of the reverse dependency above which the column may be a subdivision of the key."""
NOISY: Final = 0.15
"""Fraction of exceptions above which a dependency is noisy."""
SPECIFIC: Final = 0.1
"""A column is specific to an entity if two random rows agree in it with a lower probability than this."""
SAME_COVERAGE: Final = 0.95
STRENGTH_GAIN: Final = 0.03
"""Coverages within this ratio, and strengths within this difference, count as equal."""
PAIRED_COLUMNS_MAX: Final = 12
"""Maximum number of columns tried in two-column keys; those with the most distinct values are chosen."""
PAIR_GAIN: Final = 0.25
"""How much stronger a key of two columns must be than any single column."""

SOURCE_SHARE: Final = 0.9
SOURCE_EXPLAINS: Final = 0.05
"""A column names the sources of a table's claims if this share of the rows are alone with their source in their group,
and the source explains this share of the variance of being an exception."""

DECLARED, LIKELY, UNLIKELY = 0.999, 0.9, 0.03
"""Prior probabilities that the exceptions to a dependency are errors."""


@dataclass(frozen=True, slots=True)
class Dependency:
    """A functional dependency ``key -> column``, with columns given by position."""

    key: tuple[int, ...]
    column: int
    strength: float
    confidence: float
    """The probability that its exceptions are errors."""
    exceptions: float = 0.0
    """The fraction of values that differ from the majority of their group."""

    def text(self, names: Sequence[str]) -> str:
        """Return the dependency as a constraint, given the table's column names."""
        return f"{', '.join(names[k] for k in self.key)} -> {names[self.column]}"

    @property
    def noisy(self) -> bool:
        """True if exceptions are so frequent that a group's majority may be wrong."""
        return self.exceptions > NOISY


@dataclass(frozen=True, slots=True)
class _Agreement:
    """Statistics of one column within the groups of one key."""

    strength: float
    chance: float
    """The probability that two random rows agree."""
    coverage: float
    """The fraction of values that the key can predict: all but one of each large enough group."""
    majority: float
    """The fraction of values that are the most frequent of their group."""
    scattered: float
    """The fraction of the exceptions that occur only once in their group."""


def present_codes(column: Column) -> Ints:
    """Return the code of each row's value, or -1 where it is missing."""
    return np.where(column.looks_missing[column.codes], -1, column.codes)


def groups_of(key: Sequence[Ints]) -> Ints:
    """Number the distinct combinations of some columns' codes; -1 where one of them is missing."""
    groups = key[0]
    for codes in key[1:]:
        combined = np.unique(groups * (codes.max() + 2) + codes, return_inverse=True)[1]
        groups = np.where((groups < 0) | (codes < 0), -1, combined)
    return groups


def discover(
    table: Table, constraints: Sequence[Constraint] = (), step: Callable[[int, int], None] = lambda *_: None
) -> list[Dependency]:
    """Return each column's best dependency, preferring declared ones. ``step`` is the progress callback."""
    codes = [present_codes(column) for column in table.columns]
    repeated = [k for k, column in enumerate(table.columns) if 1 < len(column.values) <= 0.9 * table.rows]
    paired = sorted(repeated, key=lambda k: -len(table.columns[k].values))[:PAIRED_COLUMNS_MAX]
    keys: list[tuple[int, ...]] = [*((k,) for k in repeated), *itertools.combinations(sorted(paired), 2)]
    found: dict[tuple[tuple[int, ...], int], _Agreement] = {}
    best = np.zeros(len(codes))
    for done, key in enumerate(keys):
        step(done, len(keys))
        targets = [k for k in repeated if k not in key and (len(key) == 1 or best[k] + PAIR_GAIN < 1)]
        if not targets:
            continue
        groups = groups_of([codes[k] for k in key])
        rows, keyed = _sample(groups), float((groups >= 0).mean())
        for target in targets:
            agreement = _agreement(groups[rows], codes[target][rows], keyed)
            if agreement is None or (len(key) > 1 and agreement.strength < best[target] + PAIR_GAIN):
                continue
            found[key, target] = agreement
            if len(key) == 1:
                best[target] = max(best[target], agreement.strength)
    # Rows that differ by a number or a date are an entity's history, in which values may change.
    sources = {k for k in repeated if not (table.columns[k].is_numeric or table.columns[k].typed)}
    chosen = {each.column: each for each in _choose(found, functools.partial(_has_source, codes, sources))}
    return list((chosen | {each.column: each for each in _declared(constraints, found)}).values())


def _sample(groups: Ints) -> Ints:
    rows = np.flatnonzero(groups >= 0)
    if len(rows) <= SAMPLE_ROWS:
        return rows
    rng, count = np.random.default_rng(0), int(groups.max()) + 1
    # Whole groups keep their majorities; large groups are thinned instead, so that enough of them remain.
    rows = rows[(rng.random(count) < max(SAMPLE_ROWS / len(rows), 100 / count))[groups[rows]]]
    return rows if len(rows) <= SAMPLE_ROWS else rng.choice(rows, SAMPLE_ROWS, replace=False)


def _agreement(groups: Ints, values: Ints, keyed: float) -> _Agreement | None:
    """Return the statistics of a sample, or None if too weak. ``keyed`` is the fraction of rows that have a key."""
    groups, values = groups[values >= 0], values[values >= 0]
    _, groups, sizes = np.unique(groups, return_inverse=True, return_counts=True)
    large = sizes[groups] >= GROUP_MIN
    if (sizes >= GROUP_MIN).sum() < GROUPS_MIN or large.mean() < COVERAGE_MIN:
        return None
    groups, values = groups[large], values[large]
    width = int(values.max()) + 1
    pairs, counts = np.unique(groups * width + values, return_counts=True)
    group = pairs // width
    agree = float((counts * (counts - 1) / (sizes[group] - 1)).sum()) / len(values)
    chance = float(((np.unique(values, return_counts=True)[1] / len(values)) ** 2).sum())
    if agree - chance <= STRENGTH_MIN * (1 - chance) + 1e-9:
        return None
    top = np.maximum.reduceat(counts, np.flatnonzero(np.diff(group, prepend=-1)))
    scattered = ((counts == 1).sum() - (top == 1).sum()) / max(len(values) - int(top.sum()), 1)
    coverage = keyed * (large.mean() - (sizes >= GROUP_MIN).sum() / len(large))
    return _Agreement(
        (agree - chance) / (1 - chance), chance, float(coverage), float(top.sum() / len(values)), scattered
    )


def _has_source(codes: Sequence[Ints], candidates: set[int], key: tuple[int, ...], target: int) -> bool:
    """Return True if the rows of a group are the claims of different sources, of which some are often wrong."""
    groups = groups_of([codes[k] for k in key])
    rows = _sample(np.where(codes[target] < 0, -1, groups))
    groups, claims = groups[rows], groups_of([groups[rows], codes[target][rows]])
    votes, most = np.bincount(claims)[claims], np.zeros(groups.max() + 1, dtype=np.int64)
    np.maximum.at(most, groups, votes)
    is_exception = votes < most[groups]
    for k in candidates - {*key, target}:
        sources = codes[k][rows] + 1
        if len(np.unique(groups_of([groups, sources]))) < SOURCE_SHARE * len(rows):
            continue
        # Each row is predicted from the other rows of its source, so a column of ids explains nothing.
        exceptions, sizes = np.bincount(sources, is_exception)[sources], np.bincount(sources)[sources]
        expected = (exceptions - is_exception + is_exception.mean()) / sizes
        if np.mean((is_exception - expected) ** 2) < (1 - SOURCE_EXPLAINS) * is_exception.var():
            return True
    return False


def _choose(
    found: dict[tuple[tuple[int, ...], int], _Agreement], has_source: Callable[[tuple[int, ...], int], bool]
) -> list[Dependency]:
    """Keep one key per column. Keys that explain the most of the table go first: they identify its entities."""
    explained: dict[tuple[int, ...], float] = {}
    rivals: dict[int, list[_Agreement]] = {}
    for (key, target), each in found.items():
        rivals.setdefault(target, []).append(each)
        # A noisy attribute also determines its entity's key, but on fewer rows. Do not count that direction.
        reverse = found.get(((target,), key[0]))
        credited = reverse is None or reverse.coverage * SAME_COVERAGE <= each.coverage
        explained[key] = explained.get(key, 0.0) + credited * each.strength * each.coverage**2
    specific = Counter(key for (key, _), each in found.items() if each.chance < SPECIFIC and each.majority > 0.5)
    chosen: dict[int, Dependency] = {}
    for key, target in sorted(found, key=lambda pair: -explained[pair[0]]):
        each = found[key, target]
        if _is_dominated(each, rivals[target]) or (target in chosen and chosen[target].confidence > UNLIKELY):
            continue
        # An entity's key is not corrected from its attributes, which several entities may share.
        owners = [chosen[k] for k in key if k in chosen and target in chosen[k].key and chosen[k].confidence > UNLIKELY]
        margin = SAME_COVERAGE if each.strength >= EXACT else 1.0
        if any(found[owner.key, owner.column].coverage * margin >= each.coverage for owner in owners):
            continue
        reverse = found.get(((target,), key[0]))
        likely = each.strength >= EXACT or (each.majority > 2 / 3 and _are_scattered(each))
        if not likely and _is_attribute(each, reverse, rivals[target], specific[key]):
            # Many exceptions that recur are the column's ordinary values, as a state's smaller cities are. They are
            # errors only if they have a cause: sources that copy each other's mistakes.
            likely = each.majority >= 1 - NOISY or _are_scattered(each) or has_source(key, target)
        if likely or target not in chosen:
            chosen[target] = Dependency(key, target, each.strength, LIKELY if likely else UNLIKELY, 1 - each.majority)
    return list(chosen.values())


def _is_dominated(each: _Agreement, rivals: Sequence[_Agreement]) -> bool:
    """Return True if a stronger key covers as many rows, and so explains this one's exceptions."""
    return any(
        rival.strength > each.strength + STRENGTH_GAIN and rival.coverage >= SAME_COVERAGE * each.coverage
        for rival in rivals
    )


def _are_scattered(each: _Agreement) -> bool:
    """Return True if the exceptions rarely recur, as typos do. The more there are, the fewer may recur."""
    return each.coverage > 0.5 and each.scattered > 0.5 + (1 - each.majority)


def _is_attribute(each: _Agreement, reverse: _Agreement | None, rivals: Sequence[_Agreement], attributes: int) -> bool:
    """Return True if a column describes the entity that the key names. The key determines ``attributes`` columns."""
    entity = each.chance < SPECIFIC and attributes > 1
    # Recurring exceptions are not errors if another column predicts them, or if each occurs under only one key.
    # They are separate entities within a coarser key, such as the firms of a city.
    predicted = any(
        rival.strength >= min(EXACT, max(0.8, each.strength + 0.2)) and rival.coverage > 0.75 * each.coverage
        for rival in rivals
    )
    nested = reverse is not None and reverse.strength > NESTED and each.scattered < 0.2
    return min(each.majority, each.coverage) > 0.5 and entity and not predicted and not nested


def _declared(
    constraints: Sequence[Constraint], found: dict[tuple[tuple[int, ...], int], _Agreement]
) -> list[Dependency]:
    """Return the constraints that are functional dependencies."""
    declared = []
    for constraint in constraints:
        key = tuple(sorted(each.left.column for each in constraint.predicates if each.joins))
        others = [each.left.column for each in constraint.predicates if not each.joins]
        if constraint.symmetric and key and len(others) == 1:
            measured = found.get((key, others[0]))
            strength, majority = (measured.strength, measured.majority) if measured else (1.0, 1.0)
            declared.append(Dependency(key, others[0], strength, DECLARED, 1 - majority))
    return declared
