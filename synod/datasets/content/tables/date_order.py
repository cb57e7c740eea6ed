"""The warning for a filter that compares dates as text, where their values would select other rows.

As text, ``2014-7-1`` comes after ``2014-10-01``. The filter keeps that meaning, because the column is text.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import date, datetime
from itertools import islice, product
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.tables.discrete_values import RELATIONS
from synod.datasets.content.tables.values import plain_values
from synod.datasets.text_dates import Reading, TextDate, infer_day_first, split_date

MEMBERS_PROBED: Final = 10
"""The values of ``in`` are taken for dates if one of the first is a date. So a million names need no parsing."""

_ISO: Final = r"^\d{4}-\d\d-\d\d"
_OFFSET_DAYS_MAX: Final = 2
"""By how much the local dates of one instant can differ."""
_EQUALITIES: Final = {"=", "==", "!="}


class DateTerm(NamedTuple):
    """A comparison of a text column with text that spells a date."""

    column: str
    relation: str
    bound: str


def date_terms(name: str, relation: str, value: Any) -> list[DateTerm]:
    """Return the comparisons with dates that a term on a text column makes."""
    if relation not in {"in", "not in"}:
        return [DateTerm(name, relation, value)] if isinstance(value, str) and _split_bound(value) else []
    members = sorted(map(str, value)) if isinstance(value, set | frozenset) else value
    if not any(_split_bound(str(each)) for each in islice(members, MEMBERS_PROBED)):
        return []
    return [DateTerm(name, "==", each) for each in map(str, members) if _split_bound(each)]


def _split_bound(text: str) -> TextDate | None:
    """A month such as ``2014-07`` is a usual bound for text, and means its first day."""
    return split_date(text) or split_date(f"{text}-01")


def describe_misorder(terms: Sequence[DateTerm], chunks: Iterable[Any]) -> str:
    """Return the warning about the terms of one column, given its cells; empty if text and dates agree on all."""
    groups = [_Bounds([each]) for each in dict.fromkeys(terms) if each.relation not in _EQUALITIES]
    if equalities := [each for each in terms if each.relation in _EQUALITIES]:
        groups.append(_Bounds(equalities))
    for chunk in chunks:
        cells = pc.unique(plain_values(chunk)).drop_null()
        for group in groups:
            if (found := group.find_misordered(cells)) is not None:
                cell, term = found
                flag = shlex.quote(f"{term.column}=FORMAT")
                return (
                    f"the column is text, so {cell!r} {term.relation} {term.bound!r} is "
                    f"{str(RELATIONS[term.relation](cell, term.bound)).lower()}, although as dates it is not. To "
                    f"compare dates, publish with the option types: --type {flag}, with a format such as %Y-%m-%d"
                )
    return ""


class _Bounds:
    """The bound of one ordering, or those of all equalities, among which a cell is looked up."""

    def __init__(self, terms: Sequence[DateTerm]) -> None:
        self._is_equality = terms[0].relation in _EQUALITIES
        self._texts = pa.array([term.bound for term in terms])
        bounds = {term: found for term in terms if (found := _split_bound(term.bound))}
        self._votes = list({(each.numbers, each.has_fixed_order): each for each in bounds.values()}.values())
        self._limits: dict[tuple[Reading, datetime | None], list[tuple[datetime, DateTerm]]] = {}
        days = set()
        for reading, (term, bound) in product(map(Reading, (False, True)), bounds.items()):
            if (limit := _to_time(bound, reading)) is not None:
                days.add(limit.toordinal())
                for key in self._keys(limit):
                    self._limits.setdefault((reading, key), []).append((limit, term))
        near = {day + offset for day in days for offset in range(-_OFFSET_DAYS_MAX, _OFFSET_DAYS_MAX + 1)}
        self._near_days = [date.fromordinal(day).isoformat() for day in near if 0 < day <= date.max.toordinal()]

    def _keys(self, time: datetime) -> list[datetime | None]:
        """Equal times share a key: the instant, or the local time. An ordering has one key for all times."""
        return list(dict.fromkeys([time, time.replace(tzinfo=None)])) if self._is_equality else [None]

    def find_misordered(self, cells: Any) -> tuple[str, DateTerm] | None:
        """Return a cell and a term on which text and dates disagree."""
        dates = {cell: found for cell in self._suspects(cells).to_pylist() if (found := split_date(cell))}
        day_first = infer_day_first([*self._votes, *dates.values()])
        readings = map(Reading, (False, True) if day_first is None else (day_first,))
        for reading, (cell, written) in product(readings, dates.items()):
            if (time := _to_time(written, reading)) is None:
                continue
            for limit, term in (each for key in self._keys(time) for each in self._limits.get((reading, key), ())):
                # As in constraints, times are compared in UTC only if both have a zone.
                times = [each if time.tzinfo and limit.tzinfo else each.replace(tzinfo=None) for each in (time, limit)]
                if RELATIONS[term.relation](*times) != RELATIONS[term.relation](cell, term.bound):
                    return cell, term
        return None

    def _suspects(self, cells: Any) -> Any:
        """Drop the cells that cannot be misordered, so that a column of timestamps needs no Python call for each."""
        if self._is_equality:
            days = "|".join({str(number) for each in self._votes for number in each.numbers[each.has_fixed_order :]})
            cells = cells.filter(pc.invert(pc.is_in(cells, self._texts)))
            cells = cells.filter(pc.match_substring_regex(cells, rf"(^|[-/. ])0?({days})($|[-/., T])"))
        cells = cells.filter(pc.match_substring_regex(cells, r"\d"))
        if not self._is_equality and not re.match(_ISO, f"{self._texts[0]}-01"):
            return cells
        is_near = pc.is_in(pc.utf8_slice_codeunits(cells, 0, len("YYYY-MM-DD")), pa.array(self._near_days, cells.type))
        return cells.filter(pc.or_(is_near, pc.invert(pc.match_substring_regex(cells, _ISO))))


def _to_time(written: TextDate, reading: Reading) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(written.to_iso(reading) or "")
    return None
