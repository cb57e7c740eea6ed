"""The warning for a filter that compares dates as text, where their values would select other rows.

As text, ``2014-7-1`` comes after ``2014-10-01``. The filter keeps that meaning, because the column is text.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.tables.discrete_values import RELATIONS
from synod.datasets.content.tables.values import plain_values
from synod.datasets.text_dates import Reading, TextDate, infer_day_first, split_date

MEMBERS_MAX: Final = 10
"""Of the values of ``in``, only the first are examined."""

_ISO: Final = r"^\d{4}-\d\d-\d\d"
_OFFSETS_MAX: Final = timedelta(days=2)
"""By how much the local dates of one instant can differ."""


class DateTerm(NamedTuple):
    """A comparison of a text column with text that spells a date."""

    column: str
    relation: str
    bound: str


def date_terms(name: str, relation: str, value: Any) -> list[DateTerm]:
    """Return the comparisons with dates that a term on a text column makes."""
    if relation in {"in", "not in"}:
        members = sorted(map(str, value))[:MEMBERS_MAX] if isinstance(value, list | tuple | set | frozenset) else []
        return [DateTerm(name, "==", each) for each in members if _split_bound(each)]
    return [DateTerm(name, relation, value)] if isinstance(value, str) and _split_bound(value) else []


def _split_bound(text: str) -> TextDate | None:
    """A month such as ``2014-07`` is a usual bound for text, and means its first day."""
    return split_date(text) or split_date(f"{text}-01")


def describe_misorder(terms: Sequence[DateTerm], chunks: Iterable[Any]) -> str:
    """Return the warning about the terms of one column, given its cells; empty if text and dates agree on all."""
    for chunk in chunks:
        cells = pc.unique(plain_values(chunk)).drop_null()
        for term in terms:
            if (cell := _find_misordered(term, cells)) is not None:
                flag = shlex.quote(f"{term.column}=FORMAT")
                return (
                    f"the column is text, so {cell!r} {term.relation} {term.bound!r} is "
                    f"{str(RELATIONS[term.relation](cell, term.bound)).lower()}, although as dates it is not. To "
                    f"compare dates, publish with the option types: --type {flag}, with a format such as %Y-%m-%d"
                )
    return ""


def _find_misordered(term: DateTerm, cells: Any) -> str | None:
    bound, holds = _split_bound(term.bound), RELATIONS[term.relation]
    if bound is None:
        return None
    dates = {cell: found for cell in _suspects(term, bound, cells).to_pylist() if (found := split_date(cell))}
    day_first = infer_day_first([bound, *dates.values()])
    for reading in map(Reading, (False, True) if day_first is None else (day_first,)):
        limit = _to_time(bound, reading)
        for cell, written in dates.items() if limit else ():
            if (time := _to_time(written, reading)) is None or limit is None:
                continue
            # As in constraints, times are compared in UTC only if both have a zone.
            times = [each if time.tzinfo and limit.tzinfo else each.replace(tzinfo=None) for each in (time, limit)]
            if holds(*times) != holds(cell, term.bound):
                return str(cell)
    return None


def _suspects(term: DateTerm, bound: TextDate, cells: Any) -> Any:
    """Drop the cells that cannot be misordered, so that a column of timestamps needs no Python call for each."""
    if term.relation in {"=", "==", "!="}:
        days = "|".join(map(str, bound.numbers[1:] if bound.has_fixed_order else bound.numbers))
        cells = cells.filter(pc.match_substring_regex(cells, rf"(^|[-/. ])0?({days})($|[-/., T])"))
    cells = cells.filter(pc.match_substring_regex(cells, r"\d"))
    with suppress(ValueError, OverflowError):
        day = date.fromisoformat(f"{term.bound}-01"[:10])
        low, high = (pa.scalar((day + each).isoformat(), cells.type) for each in (-_OFFSETS_MAX, _OFFSETS_MAX))
        is_far = pc.or_(pc.less(cells, low), pc.greater(cells, high))
        return cells.filter(pc.invert(pc.and_(pc.match_substring_regex(cells, _ISO), is_far)))
    return cells


def _to_time(written: TextDate, reading: Reading) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(written.to_iso(reading) or "")
    return None
