"""`profile`: the columns, missing values, distributions and class balance of a version."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

import msgspec

from replica.extras import extra
from synod.datasets.content import Data
from synod.datasets.exploration.results import ColumnProfile, Profile
from synod.datasets.missing_values import MISSING
from synod.datasets.reports import TEXT_CHARACTERS_MAX, shorten

if TYPE_CHECKING:
    from synod.datasets.exploration.sample_table import SampleTable
    from synod.datasets.exploration.workspace import Workspace

EXAMPLES: Final = 10
BINS: Final = 20
FREQUENT_VALUES: Final = 10
CLASSES_MAX: Final = 100
EXACT_ROWS_MAX: Final = 1_000_000
"""Exact quartiles need a column in memory."""

MAGNITUDE_MAX: Final = 1e140
"""A sum of squares of larger numbers could overflow, so they count as infinite."""

MISSING_CLASS: Final = "(missing)"


def profile(data: Data, *, label: str | None = None, examples: int = EXAMPLES) -> Profile:
    """Profile the rows of a version, or its files if it has no table. All splits are included.

    Args:
        data: What ``md.open`` returned, or one of its splits.
        label: The column whose classes are counted. By default ``label_name``, ``label``, ``class`` or ``target``.
        examples: How many duplicates to name, and how many leaked samples for each pair of splits.

    Raises:
        ContentError: The data cannot be read, or the column does not exist.
    """
    with extra("data"):
        from synod.datasets.exploration.column_groups import column_groups
        from synod.datasets.exploration.overlap import SplitContents, find_shared
        from synod.datasets.exploration.row_numbers import find_possible_keys, find_row_numbers, without_row_numbers
        from synod.datasets.exploration.sample_table import SampleTable
        from synod.datasets.exploration.workspace import open_workspace

    if examples < 0:
        raise ValueError(f"examples cannot be negative, and is {examples}")
    samples = SampleTable(data)
    schema, label = samples.schema, samples.label(label)
    content = samples.content(label)
    with open_workspace() as space:
        columns = [each for group in column_groups(schema.names) for each in _profile_columns(space, samples, group)]
        whole = SplitContents(space, "whole", {"": samples}, content, other=schema)
        duplicates, duplicate_samples = whole.duplicates(examples)
        space.drop(whole.table)
        row_numbers = find_row_numbers(space, samples, content) if len(samples.splits) > 1 else []
        compared = without_row_numbers(content, row_numbers)
        shared, leaked_samples = find_shared(space, samples, compared, examples)
        keys = find_possible_keys(space, samples, compared) if len(samples.splits) > 1 and not shared else []
        others = [name for name in compared if name not in keys]
        but_for_keys = find_shared(space, samples, others, 0)[0] if keys and others else ()
        classes, label_counts = {}, {}
        for name, split in {"": samples, **samples.splits}.items() if label else ():
            classes[name], label_counts[name] = _count_classes(space, split, label)
    return Profile(
        version=data.name,
        split=data.split_name,
        unit=samples.unit,
        count=whole.counts[""],
        duplicates=duplicates,
        columns=tuple(columns),
        label=label,
        classes=classes,
        splits={name: len(split.data) for name, split in samples.splits.items()},
        shared=shared,
        duplicate_samples=duplicate_samples,
        leaked_samples=leaked_samples,
        label_counts=label_counts,
        empty_columns=samples.empty_by_split(compared),
        row_number_columns=tuple(name for name in content if name not in compared),
        possible_keys=tuple(keys) if but_for_keys else (),
        shared_but_for_keys=but_for_keys,
    )


def _profile_columns(space: Workspace, samples: SampleTable, names: list[str]) -> list[ColumnProfile]:
    fields = {f"c{number}": samples.schema.field(name) for number, name in enumerate(names)}
    stored = [f"{_stored(column, field.type)} AS {column}" for column, field in fields.items()]
    count = space.load("samples", samples, names, stored)
    profiles = [_profile_column(space, column, field, count) for column, field in fields.items()]
    space.drop("samples")
    return [_with_ordered_range(each, samples) for each in profiles]


def _with_ordered_range(column: ColumnProfile, samples: SampleTable) -> ColumnProfile:
    """Replace the alphabetical range of ordered categories with the lowest and the highest that occur."""
    from synod.datasets.content.tables.values import category_order, is_ordered, is_text

    kind = samples.schema.field(column.name).type
    if column.minimum is None or not is_ordered(kind) or not is_text(kind.value_type):
        return column
    distinct = [batch.column(column.name).unique() for batch in samples.batches([column.name]) if len(batch)]
    present = {value for each in distinct for value in each.to_pylist() if value and value.strip()}
    order = [shorten(each) for each in category_order(distinct) if each in present]
    return msgspec.structs.replace(column, minimum=order[0], maximum=order[-1]) if order else column


def _is_opaque(kind: Any) -> bool:
    """Return True for bytes, lists and records, of which only a hash is kept."""
    import pyarrow as pa

    from synod.datasets.exploration.workspace import plain_type

    return bool(pa.types.is_nested(kind := plain_type(kind)) or "binary" in str(kind))


def _stored(column: str, kind: Any) -> str:
    """Return the SQL for what is kept of a value. Every kind of missing value becomes null."""
    import pyarrow as pa

    from synod.datasets.exploration.workspace import hashed, plain_type

    if _is_opaque(kind):
        return f"CASE WHEN {column} IS NOT NULL THEN {hashed(column, kind)} END"
    if pa.types.is_string(plain_type(kind)):
        # The hash keeps long texts apart, and follows the part that is shown.
        long = f"left({column}, {TEXT_CHARACTERS_MAX}) || hash({column})"
        return (
            rf"CASE WHEN regexp_full_match({column}, '\s*') THEN NULL "
            f"WHEN length({column}) > {TEXT_CHARACTERS_MAX} THEN {long} ELSE {column} END"
        )
    return column


def _profile_column(space: Workspace, column: str, field: Any, count: int) -> ColumnProfile:
    from synod.datasets.exploration.workspace import is_number, plain_type

    if count <= EXACT_ROWS_MAX and is_number(plain_type(field.type)) and "decimal" not in str(field.type):
        return _profile_numbers(space, column, field, count)
    present, low, high = space.row(
        f"SELECT count({column}), min({column})::VARCHAR, max({column})::VARCHAR FROM samples"
    )
    values = f"FROM samples WHERE {column} IS NOT NULL"
    (distinct,) = space.row(f"SELECT count(*) FROM (SELECT DISTINCT {column} {values})")
    found: dict[str, Any] = {}
    if present and not _is_opaque(field.type):
        zone = "+00:00" if getattr(field.type, "tz", None) else ""
        found = {"minimum": shorten(low + zone), "maximum": shorten(high + zone)}
        if distinct < present:
            top = space.rows(
                f"SELECT {column}::VARCHAR, n FROM (SELECT {column}, count(*) AS n {values} GROUP BY 1 "
                f"ORDER BY n DESC, 1 LIMIT {FREQUENT_VALUES}) ORDER BY n DESC, {column}"
            )
            found["frequent"] = tuple((shorten(value + zone), times) for value, times in top)
        if is_number(plain_type(field.type)):
            found |= _distribution(space, column, exact=count <= EXACT_ROWS_MAX, whole="int" in str(field.type))
        elif str(plain_type(field.type)) == "string":
            query = f"SELECT {column}, count(*) FROM samples WHERE list_contains(?, {column}) GROUP BY 1 ORDER BY 1"
            found["placeholders"] = dict(space.rows(query, list(MISSING)))
    return ColumnProfile(name=field.name, type=str(field.type), missing=count - present, distinct=distinct, **found)


def _profile_numbers(space: Workspace, column: str, field: Any, count: int) -> ColumnProfile:
    """Profile integers or floats in memory. In a wide table, the fixed cost of five queries a column would dominate."""
    import numpy as np

    cells = np.sort(space.array(f"SELECT {column} FROM samples WHERE {column} IS NOT NULL"))
    values, counts = np.unique(cells, return_counts=True)
    found: dict[str, Any] = {}
    if len(cells):
        top = np.argsort(-counts, kind="stable")[: FREQUENT_VALUES if len(values) < len(cells) else 0]
        found = {"minimum": _number_text(values[0]), "maximum": _number_text(values[-1])}
        found["frequent"] = tuple((_number_text(values[each]), int(counts[each])) for each in top)
    numbers = cells.astype(float)
    finite = numbers[np.abs(numbers) < MAGNITUDE_MAX]
    if len(finite):
        low, high, whole = float(finite[0]), float(finite[-1]), cells.dtype.kind != "f"
        offsets, width = finite - low, _bin_width(low, high, whole=whole)
        bins = np.bincount(np.minimum(offsets / width, BINS - 1).astype(int))
        found["mean"] = float(finite.mean())
        found["deviation"] = float(offsets.std(ddof=1)) if len(finite) > 1 else None
        found["quartiles"] = tuple(np.quantile(finite, [0.25, 0.5, 0.75]).tolist())
        found["histogram"] = _histogram(low, high, bins.tolist(), whole=whole)
    missing = count - len(cells)
    return ColumnProfile(name=field.name, type=str(field.type), missing=missing, distinct=len(values), **found)


def _number_text(number: Any) -> str:
    """Spell a NumPy number as DuckDB does: with the fewest digits for its precision, in Python's notation."""
    return str(float(str(number)) if number.dtype.kind == "f" else number)


def _distribution(space: Workspace, column: str, *, exact: bool, whole: bool) -> dict[str, Any]:
    finite = f"FROM (SELECT {column}::DOUBLE AS x FROM samples) WHERE abs(x) < {MAGNITUDE_MAX}"
    quantiles = "quantile_cont" if exact else "approx_quantile"
    low, high, mean, deviation, quartiles = space.row(
        f"SELECT min(x), max(x), avg(x), stddev_samp(x), {quantiles}(x, [0.25, 0.5, 0.75]) {finite}"
    )
    if low is None:
        return {}
    bins = f"SELECT least(floor((x - ?) / ?), {BINS - 1})::INTEGER, count(*) {finite} GROUP BY 1"
    counts = dict(space.rows(bins, low, _bin_width(low, high, whole=whole)))
    histogram = _histogram(low, high, [counts.get(n, 0) for n in range(max(counts) + 1)], whole=whole)
    return {"mean": mean, "deviation": deviation, "quartiles": tuple(quartiles), "histogram": histogram}


def _bin_width(low: float, high: float, *, whole: bool) -> float:
    """A bin of integers spans a whole number of them, or some bins would hold one value more than others."""
    return float(max(math.ceil((high - low + 1) / BINS), 1) if whole else (high - low) / BINS) or 1.0


def _histogram(low: float, high: float, counts: list[int], *, whole: bool) -> tuple[tuple[float, float, int], ...]:
    width = _bin_width(low, high, whole=whole)
    return tuple((low + n * width, min(low + (n + 1) * width - whole, high), count) for n, count in enumerate(counts))


def _count_classes(space: Workspace, samples: SampleTable, label: str) -> tuple[dict[str, int], int]:
    """Return the most frequent classes, and the number of labels. Each element of a list is a label."""
    import pyarrow as pa

    from synod.datasets.exploration.workspace import plain_type

    is_list = pa.types.is_list(plain_type(samples.schema.field(label).type))
    labels = "unnest(CASE WHEN len(c0) > 0 THEN c0 ELSE [NULL] END)" if is_list else "c0"
    space.load("labels", samples, [label], [f"{labels}::VARCHAR AS class"])
    counts: dict[str, int] = {}
    for name, count in space.rows(
        f"SELECT nullif(nullif(trim(class), ''), 'nan'), count(*) FROM labels GROUP BY 1 "
        f"ORDER BY 2 DESC, 1 LIMIT {CLASSES_MAX}"
    ):
        shown = MISSING_CLASS if name is None else shorten(name)
        counts[shown] = counts.get(shown, 0) + count
    (total,) = space.row("SELECT count(*) FROM labels")
    space.drop("labels")
    return counts, total
