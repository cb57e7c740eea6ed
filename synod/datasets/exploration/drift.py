"""Measures how the distribution of each column has moved between two versions.

Missing values are counted in all rows, and the distances are those of a random sample of the others. A column has up
to three *views*, and the one that has moved furthest counts. Numbers are seen with and without their zeros, or rare
amounts could grow tenfold unnoticed, and text such as ``5 kg`` also by its unit. Other text is seen by its values and
by their lengths, or free text could not drift. If the sample is too small to repeat its values, all rows are counted.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from synod.datasets.content.tables.values import is_narrow_float, shown_numbers
from synod.datasets.exploration.category_counts import count_categories
from synod.datasets.exploration.column_groups import column_groups
from synod.datasets.exploration.distances import Distance, kolmogorov_smirnov, total_variation
from synod.datasets.exploration.results import DRIFT_MIN, ColumnDrift
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import Workspace, is_number, plain_column, plain_type
from synod.datasets.missing_values import MISSING
from synod.datasets.reports import TEXT_CHARACTERS_MAX, shorten
from synod.datasets.text_dates import Reading, infer_day_first, split_date

SAMPLE_ROWS: Final = 50_000
FALSE_ALARM_RATE: Final = 0.01
"""The probability that any column of two samples of one distribution exceeds its noise."""
VIEWS_MAX: Final = 3
SHARES_SHOWN: Final = 5
NUMERIC_SHARE_MIN: Final = 0.9
"""Text is compared as numbers if this share of it spells them: one typo must not change the measure."""
EXPLAINED_SHARE_MIN: Final = 0.8
"""Values describe a drift of lengths if they have moved this much of its distance. Rare values can hide the rest."""

_AMOUNT: Final = r"^[$€£¥]? ?(?P<number>[-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d\d?)?) ?(?:[%$€£¥]| [A-Za-z. ]{1,12})?$"
_THOUSANDS: Final = r"^\D*\d{1,3}(,\d{3})+(\.\d*)?\D*$"
_SECONDS_END: Final = len("YYYY-MM-DD HH:MM:SS")
_MAY_START_BLANK: Final = np.array(
    [not "!" <= first <= "~" or any(each.startswith(first) for each in MISSING) for first in map(chr, range(256))]
)
"""By byte, whether it may be the first one of whitespace or of a placeholder in UTF-8."""

_CountAll: TypeAlias = Callable[[], NDArray[np.int64]]


class _Cells(NamedTuple):
    """A sample of the values of a column in one version."""

    values: Any
    """An Arrow array without missing values. Text is cut to `TEXT_CHARACTERS_MAX`."""
    lengths: NDArray[Any]
    """Of the uncut text."""
    missing_share: float
    placeholder_share: float
    """The share of text such as ``NA``, which is missing only among amounts and dates, or if there is nothing else."""
    is_complete: bool
    """True if the sample has all values."""


class _Reservoir:
    """A random sample of about `SAMPLE_ROWS` of a column's values. A sparse column keeps all of its few values."""

    def __init__(self, kind: Any, *, is_text_in_both: bool) -> None:
        self._kind, self._is_text_in_both = kind, is_text_in_both
        self._rows = self._missing = self._placeholders = 0
        self._kept = [pa.table({"value": pa.chunked_array([], kind), "length": np.zeros(0), "draw": np.zeros(0)})]

    def add(self, cells: Any, draws: NDArray[np.float64]) -> None:
        """Count a batch, whose rows have each drawn a number between 0 and 1."""
        blanks = self._find_blanks(cells) if self._kind == pa.string() else np.zeros(0, int)
        missing = cells.null_count + len(blanks)
        self._rows, self._missing = self._rows + len(cells), self._missing + missing
        if _is_opaque(self._kind) or missing == len(cells):
            return
        is_chosen = draws < self._share
        is_chosen[blanks] = False
        if cells.null_count:
            is_chosen &= np.asarray(cells.is_valid())
        rows = np.flatnonzero(is_chosen)
        cells, lengths = cells.take(rows), np.zeros(len(rows))
        if self._kind == pa.string():
            cells = pc.utf8_trim_whitespace(cells)
            lengths = np.asarray(pc.utf8_length(cells), float)
            cells = pc.utf8_slice_codeunits(cells, 0, TEXT_CHARACTERS_MAX)
        self._kept.append(pa.table({"value": cells, "length": lengths, "draw": draws[rows]}))
        if sum(map(len, self._kept)) > 2 * SAMPLE_ROWS:
            self._kept = [self._chosen()]

    def _find_blanks(self, text: Any) -> NDArray[np.intp]:
        """Return the rows whose text stands for a missing value, and count the other placeholders."""
        rows = _find_possible_blanks(text)
        trimmed = pc.utf8_trim_whitespace(text.take(rows))
        spelling = np.asarray(pc.index_in(trimmed, pa.array(["", *MISSING])).fill_null(-1))
        # NA is missing among the numbers of the other version, also if an odd cell has made this one text.
        is_blank = spelling == 0 if self._is_text_in_both else spelling >= 0
        self._placeholders += int(np.count_nonzero((spelling > 0) & ~is_blank))
        return rows[is_blank]

    @property
    def _share(self) -> float:
        """The probability with which a value is kept. It only falls, so a dropped value is never needed again."""
        return SAMPLE_ROWS / max(self._rows - self._missing, 1)

    def _chosen(self) -> Any:
        kept = pa.concat_tables(self._kept)
        return kept.filter(pc.less(kept["draw"], self._share)) if self._share < 1 and len(kept) else kept

    def finish(self) -> _Cells:
        """Return the sample."""
        chosen, rows = self._chosen(), max(self._rows, 1)
        lengths = np.asarray(chosen["length"]) if self._kind == pa.string() else np.zeros(0)
        values = chosen["value"].combine_chunks()
        return _Cells(values, lengths, self._missing / rows, self._placeholders / rows, is_complete=self._share >= 1)


def _find_possible_blanks(text: Any) -> NDArray[np.intp]:
    """Return the rows of an array of strings that may be blank or placeholders. Their first byte rules out most."""
    _, offset_buffer, content = text.buffers()
    if not (len(text) and content):
        return np.arange(len(text))
    offsets = np.frombuffer(offset_buffer, np.int32, len(text) + 1, 4 * text.offset)
    firsts = np.frombuffer(content, np.uint8).take(offsets[:-1], mode="clip")
    return np.flatnonzero(_MAY_START_BLANK.take(firsts) | (offsets[:-1] == offsets[1:]))


class _View(NamedTuple):
    distance: Distance
    describe: Callable[[], tuple[str, tuple[tuple[str, float, float], ...]]]
    """Returns `ColumnDrift.summary` and `ColumnDrift.shares`."""


def measure_drift(
    space: Workspace, old: SampleTable, new: SampleTable, columns: Sequence[str], growing: Collection[str]
) -> tuple[ColumnDrift, ...]:
    """Return `Diff.drift`. ``growing`` names the key and the row numbers."""
    found = []
    for group in column_groups(columns) if columns else ():
        level = FALSE_ALARM_RATE / (VIEWS_MAX * len(columns))  # Bonferroni's correction
        samples = _sample(space, old, group, new.schema), _sample(space, new, group, old.schema)
        for name, before, after in zip(group, *samples, strict=True):
            grows = name in growing or _holds_times(after.values)
            has_zone = any(getattr(each.schema.field(name).type, "tz", None) for each in (old, new))
            zone, count_all = " UTC" if has_zone else "", partial(count_categories, space, old, new, name)
            found.append(_compare(name, before, after, level, count_all, grows=grows, zone=zone))
    return tuple(sorted(found, key=lambda each: -(each.distance or 0) if each.has_drifted else 0))


def _sample(space: Workspace, samples: SampleTable, names: list[str], other: Any) -> list[_Cells]:
    """The seed is fixed, so equal tables give equal samples."""
    random = np.random.default_rng(0)
    reservoirs = {
        name: _Reservoir(
            plain_type(samples.schema.field(name).type),
            is_text_in_both=plain_type(other.field(name).type) == pa.string(),
        )
        for name in names
    }
    for batch in space.batches(samples, names):
        draws = random.random(len(batch))
        for name, reservoir in reservoirs.items():
            reservoir.add(plain_column(batch.column(name)), draws)
    return [each.finish() for each in reservoirs.values()]


def _is_opaque(kind: Any) -> bool:
    return bool(pa.types.is_nested(kind) or pa.types.is_interval(kind) or "binary" in str(kind))


def _is_instant(kind: Any) -> bool:
    return bool(pa.types.is_timestamp(kind) or pa.types.is_date(kind))


def _holds_times(values: Any) -> bool:
    first = _without_placeholders(values)[:100].to_pylist() if values.type == pa.string() else []
    return _is_instant(values.type) or 2 * sum(split_date(each) is not None for each in first) > len(first)


def _compare(
    name: str, before: _Cells, after: _Cells, level: float, count_all: _CountAll, *, grows: bool, zone: str
) -> ColumnDrift:
    missing = before.missing_share, after.missing_share
    if not len(before.values) or not len(after.values):
        return ColumnDrift(name=name, distance=None, missing=missing, grows=grows)
    views = list(_quantity_views(before.values, after.values, level, zone))
    with_placeholders = missing[0] + before.placeholder_share, missing[1] + after.placeholder_share
    if views or math.isclose(max(with_placeholders), 1):
        missing = with_placeholders
    views = views or [*_text_views(before, after, level), *_unsampled_views(before, after, level, count_all)]
    significant = [each for each in views if each.distance.value > each.distance.noise]
    view = max(significant, key=lambda each: each.distance.value, default=views[0])
    summary, shares = view.describe() if significant else ("", ())
    distance, noise = (round(min(each, 1.0), 4) for each in view.distance)
    shares = shares if distance > DRIFT_MIN else ()
    return ColumnDrift(
        name=name, distance=distance, noise=noise, missing=missing, grows=grows, summary=summary, shares=shares
    )


def _quantity_views(old: Any, new: Any, level: float, zone: str) -> Iterator[_View]:
    """Yield nothing unless both versions hold times or numbers, also as text. Times are shown with ``zone``."""
    if (times := _as_times(old, new) or _read_dates(old, new)) is not None:
        yield _ordered_view(times[0], times[1], level, "median", suffix=zone)
    elif (old_numbers := _as_numbers(old, new)) is not None and (new_numbers := _as_numbers(new, old)) is not None:
        yield _ordered_view(old_numbers, new_numbers, level, "median")
        old_others, new_others = old_numbers[old_numbers != 0], new_numbers[new_numbers != 0]
        if len(old_others) and len(new_others) and len(old_others) + len(new_others) < len(old) + len(new):
            yield _ordered_view(old_others, new_others, level, "median without zeros")
        if old.type == new.type == pa.string():
            yield _category_view(_units(old), _units(new), level)


def _text_views(before: _Cells, after: _Cells, level: float) -> Iterator[_View]:
    values = _category_view(_as_text(before.values, after.values), _as_text(after.values, before.values), level)
    yield values
    if len(before.lengths) and len(after.lengths):
        lengths = _ordered_view(before.lengths, after.lengths, level, "median length", prefix="length ")
        # Lengths also move when one category replaces another, and then the categories say more.
        is_explained = values.distance.value >= EXPLAINED_SHARE_MIN * lengths.distance.value
        yield lengths._replace(describe=values.describe) if is_explained else lengths


def _unsampled_views(before: _Cells, after: _Cells, level: float, count_all: _CountAll) -> Iterator[_View]:
    """Yield nothing unless enough values occur once in a sample that they could hide a drift."""
    if not before.values.type == after.values.type == pa.string():
        return
    sampled = (
        np.asarray(each.values.value_counts().field("counts")) for each in (before, after) if not each.is_complete
    )
    if any((counts == 1).sum() > DRIFT_MIN * counts.sum() for counts in sampled):
        old, new = count_all()
        lost, added = old[new == 0].sum() / old.sum(), new[old == 0].sum() / new.sum()
        summary = f"{lost:.0%} of the rows had values that are gone, and {added:.0%} have new ones"
        yield _View(total_variation(old, new, level), lambda: (summary, ()))


def _without_placeholders(text: Any) -> Any:
    return text.filter(pc.invert(pc.is_in(text, pa.array(MISSING))))


def _units(amounts: Any) -> Any:
    """Return ``# kg`` for ``5.2 kg``."""
    return pc.replace_substring_regex(_without_placeholders(amounts), r"[-+]?[.,]?\d[\d.,]*([eE][-+]?\d+)?", "#")


def _read_dates(*columns: Any) -> list[NDArray[Any]] | None:
    """Read text such as ``9/28/24`` in both versions as local times. As categories, all of them would be rare."""
    if not all(each.type == pa.string() and _holds_times(each) for each in columns):
        return None
    encoded = [_without_placeholders(each).dictionary_encode() for each in columns]
    dates = [list(map(split_date, each.dictionary.to_pylist())) for each in encoded]
    reading, found = Reading(day_first=bool(infer_day_first(chain(*dates)))), []
    for column, written in zip(encoded, dates, strict=True):
        spelt = pa.array([each and f"{each.to_iso(reading)} 00:00:00"[:_SECONDS_END] for each in written], pa.string())
        times = pc.strptime(spelt, "%Y-%m-%d %H:%M:%S", "s", error_is_null=True).take(column.indices).drop_null()
        if not len(times) or len(times) < NUMERIC_SHARE_MIN * len(column):
            return None
        found.append(np.asarray(times))
    return found


def _as_times(*columns: Any) -> list[NDArray[Any]] | None:
    """Convert both versions to NumPy's times or durations, if one has such a type and the other can have it too."""
    if not any(pa.types.is_temporal(each.type) for each in columns):
        return None
    with suppress(pa.ArrowException):
        if any(_is_instant(each.type) for each in columns):
            return [np.asarray(_cast_times(each)) for each in columns]
        if all(pa.types.is_temporal(each.type) for each in columns):  # times of day, or durations
            return [
                np.asarray(each.view(f"int{each.type.bit_width}")).astype(f"m8[{each.type.unit}]") for each in columns
            ]
    return None


def _cast_times(values: Any) -> Any:
    if values.type == pa.string():  # one odd cell makes a column of a CSV file text
        is_time = pc.match_substring_regex(values, r"^\d{4}-\d\d-\d\d")
        values = values.filter(is_time) if is_time.true_count >= NUMERIC_SHARE_MIN * len(values) else values
    return values.cast(pa.timestamp("us"), safe=False)


def _as_numbers(values: Any, other: Any) -> NDArray[np.float64] | None:
    """Return numbers as doubles, and text such as ``$1,200`` or ``12 oz`` as its numbers. Return None for the rest."""
    if is_narrow_float(values.type) or pa.types.is_decimal(values.type):
        return np.asarray(shown_numbers(values))
    if is_number(values.type) or (pa.types.is_boolean(values.type) and is_number(other.type)):
        return np.asarray(values.cast(pa.float64(), safe=False))
    if values.type != pa.string():
        return None
    values = _without_placeholders(values)
    # If none of these is an amount, too few values remain.
    if not len(_extract_amounts(values[: math.ceil((1 - NUMERIC_SHARE_MIN) * len(values)) + 1])):
        return None
    if len(numbers := _extract_amounts(values)) < NUMERIC_SHARE_MIN * len(values):
        return None
    return np.asarray(pc.utf8_ltrim(numbers, "+").cast(pa.float64()))


def _extract_amounts(text: Any) -> Any:
    """Return ``1200`` for ``$1,200``, still as text. Cells that are no amounts are left out."""
    has_thousands = pc.match_substring_regex(text, _THOUSANDS)
    text = pc.if_else(has_thousands, pc.replace_substring(text, ",", ""), pc.replace_substring(text, ",", "."))
    return pc.struct_field(pc.extract_regex(text, _AMOUNT), "number").drop_null()


def _as_text(values: Any, other: Any) -> Any:
    """Beside truth values, which Arrow spells ``true``, case does not count."""
    text = values.cast(pa.string())
    return pc.utf8_lower(text) if pa.types.is_boolean(other.type) else text


def _ordered_view(
    before: NDArray[Any], after: NDArray[Any], level: float, statistic: str, *, prefix: str = "", suffix: str = ""
) -> _View:
    before, after = np.sort(before), np.sort(after)

    def describe() -> tuple[str, tuple[tuple[str, float, float], ...]]:
        pooled = np.sort(np.concatenate([before, after]))
        edges = np.unique(pooled[np.arange(1, SHARES_SHOWN + 1) * (len(pooled) - 1) // SHARES_SHOWN])
        ends = [np.searchsorted(each, edges, "right") for each in (pooled, before, after)]
        lows = pooled[[0, *ends[0][:-1]]]
        labels = [
            prefix + (_show(low) if low == high else f"{_show(low)} to {_show(high)}") + suffix
            for low, high in zip(lows, edges, strict=True)
        ]
        old, new = (np.diff(each, prepend=0) / each[-1] for each in ends[1:])
        medians = [_show(each[(len(each) - 1) // 2]) + suffix for each in (before, after)]
        summary = f"{statistic} {medians[0]} -> {medians[1]}"
        if medians[0] == medians[1]:
            top = int(np.abs(new - old).argmax())
            summary = f"{labels[top]}: {old[top]:.0%} -> {new[top]:.0%}"
        return summary, tuple(zip(labels, old.round(4).tolist(), new.round(4).tolist(), strict=True))

    return _View(kolmogorov_smirnov(before, after, level), describe)


def _show(value: Any) -> str:
    if isinstance(value, np.datetime64):
        return str(np.datetime_as_string(value.astype("M8[s]"), "auto"))
    return f"{value / np.timedelta64(1, 's'):.6g} s" if isinstance(value, np.timedelta64) else f"{value:.8g}"


def _category_view(before: Any, after: Any, level: float) -> _View:
    encoded = pa.concat_arrays([before, after]).dictionary_encode()
    codes = np.split(np.asarray(encoded.indices), [len(before)])
    counts = [np.bincount(each, minlength=len(encoded.dictionary)) for each in codes]

    def describe() -> tuple[str, tuple[tuple[str, float, float], ...]]:
        old, new = (each / each.sum() for each in counts)
        top = np.argsort(-np.abs(new - old), kind="stable")[:SHARES_SHOWN].tolist()
        shares = tuple(
            (shorten(str(encoded.dictionary[n])), round(float(old[n]), 4), round(float(new[n]), 4)) for n in top
        )
        return f"{shares[0][0][:30]}: {shares[0][1]:.0%} -> {shares[0][2]:.0%}", shares

    return _View(total_variation(counts[0], counts[1], level), describe)
