"""Parses tables of pings, as people paste them from a spreadsheet, a web page or a script.

A table is either a matrix, with the sites across the top and down the side, or rows of from, to and time. Nothing is
guessed: a cell without a time gives no round trip, and a table that can be read in two ways is refused.
"""

from __future__ import annotations

import csv
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from statistics import median
from typing import Final, NamedTuple

TITLE_LINES_MAX: Final = 4
"""Lines before the first time, including the header."""

ROUND_TRIP_MS_MAX: Final = 100_000
"""A larger figure is something else, such as a timestamp."""

_SEPARATORS: Final = ("\t", "|", ";", ",", "  ", " ")

_UNITS_MS: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1e3),
    **dict.fromkeys(("ms", "msec", "millis", "millisecond", "milliseconds"), 1.0),
    **dict.fromkeys(("us", "\u00b5s", "\u03bcs", "usec", "microsecond", "microseconds"), 1e-3),
    **dict.fromkeys(("ns", "nanosecond", "nanoseconds"), 1e-6),
}
_UNIT: Final = "|".join(_UNITS_MS)
_TIME: Final = re.compile(rf"(\d+(?:[.,]\d*)?(?:e[-+]?\d\d?)?|\.\d+) *({_UNIT})?", re.IGNORECASE)
_NO_TIME: Final = re.compile(r"[-\u2013\u2014*?x]*|n/?a|nan|none|null|timeout", re.IGNORECASE)
_DETACHED_UNIT: Final = re.compile(rf"(?<=\s)([\d.,]+) +({_UNIT})(?!\S)", re.IGNORECASE)
_WORD_BREAK: Final = re.compile(r"[\W_]+|(?<=[a-z])(?=[A-Z])")
# "s" and "us" are also a plural and a country, and "second" is an ordinal, so these count only in certain places.
_PLAIN_UNIT: Final = "|".join(unit for unit in _UNITS_MS if unit not in {"s", "us", "ns", "second"})
_TITLE_UNIT: Final = re.compile(
    rf"(?<!\d )(?<!per )(?<!few )(?<![\w-])(?i:({_PLAIN_UNIT}))(?![\w-]|[:=] ?\d)"
    r"|(?:\B[(\[]|(?i:rtt|time|latency|delay)[(\[])(s|us|ns)[)\]]"
    r"|(?:^|(?i:\bin|unit|rtt|time|ping|latency|delay|avg|mean|median|trip)s?[ _,:/]+)(s|us|ns)(?=[ ,]*$|[,.;:)]| \()"
)
_ONE_WAY: Final = re.compile(r"one[-_ ]way", re.IGNORECASE)
_ROUND_TRIP: Final = re.compile(r"round[-_ ]?trip|rtt", re.IGNORECASE)
_RULE: Final = re.compile(r'[-=+|:,;"\s]*')
_ARROW: Final = re.compile(r"\s*(?:<?-+>|[\u2192\u2194])\s*")
_CORNER: Final = re.compile(
    rf"(?:from|to|sites?|regions?|zones?|rtt|pings?|latency|{_UNIT})|.*[\\/()\[\]].*", re.IGNORECASE
)
_COLUMNS: Final = (("from", "source", "src"), ("to", "destination", "dest", "dst", "target"))
_TIME_COLUMNS: Final = (
    *("median", "p50", "avg", "average", "mean", "rtt", "latency", "round", "ping", "delay", "duration"),
    *_UNITS_MS,
    "time",
)
"""In order of preference. Beside any of the others, "time" is a timestamp."""

_OTHER_MEASURES: Final = frozenset(
    {"loss", "lost", "jitter", "count", "sent", "received", "std", "stddev", "mdev", "timeout", "timestamp", "id"}
)
_SUMMARIES: Final = frozenset({"average", "avg", "mean", "median", "total"})


class PingTableError(ValueError):
    """A table cannot be read; the message names the line."""


class _Line(NamedTuple):
    number: int
    cells: list[str]
    has_arrow: bool = False


class _Ping(NamedTuple):
    line: int
    source: str
    target: str
    time: str
    is_needed: bool = True


class _Table(NamedTuple):
    sites: list[str]
    pings: list[_Ping]
    heading: str
    """The header of the column of times, or the corner of a matrix."""
    titles: list[str]


def parse_pings(
    text: str, is_needed: Callable[[str], bool] = lambda _: True
) -> tuple[tuple[str, ...], dict[tuple[str, str], float]]:
    """Return the sites in order, and the round trips in ms by direction. Raises `PingTableError`.

    A pair that appears several times gets its median. A malformed cell is no time, unless both its sites are needed.
    """
    lines = list(enumerate(re.sub("[\u00a0\u2007\u202f]", " ", text).split("\n"), 1))
    comments = [line.lstrip("# ") for _, line in lines if line.lstrip().startswith("#")]
    lines = [(number, line) for number, line in lines if not (line.lstrip().startswith("#") or _RULE.fullmatch(line))]
    errors = []
    for separator in _SEPARATORS:
        if 2 * sum(separator in line.strip(" ") for _, line in lines[-2 * TITLE_LINES_MAX :]) < min(len(lines), 2):
            continue
        try:
            table = _read([_Line(number, _split(line, separator), bool(_ARROW.search(line))) for number, line in lines])
            table = _check(_mark_needed(table, is_needed))
        except PingTableError as error:
            errors.append(error)
        else:
            return tuple(dict.fromkeys(table.sites)), _round_trips(table, [*table.titles, *comments])
    raise errors[0] if errors else PingTableError("it has neither a matrix of times nor rows of from, to and time")


def _split(line: str, separator: str) -> list[str]:
    if separator.strip(" "):
        line = line.strip(" ").removeprefix("|").removesuffix("|") if separator == "|" else line
        try:
            cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])
        except csv.Error as error:
            raise PingTableError(str(error)) from None
    else:
        cells = re.split(rf"\s{{{len(separator)},}}", _DETACHED_UNIT.sub(r"\1\2", _ARROW.sub(separator, line)).strip())
    return [cell.strip().strip('*`"') for cell in cells]


def _is_value(cell: str) -> bool:
    return bool(_TIME.fullmatch(cell) or _NO_TIME.fullmatch(cell))


def _read(lines: Sequence[_Line]) -> _Table:
    if not lines:
        raise PingTableError("it is empty")
    while all(len(line.cells) > 1 and not line.cells[0] for line in lines):  # a spreadsheet's empty first column
        lines = [line._replace(cells=line.cells[1:]) for line in lines]
    for index, line in enumerate(lines[:TITLE_LINES_MAX]):
        if columns := _named_columns(line.cells):
            return _read_rows(lines[index + 1 :], line.cells, columns, _titles(lines[:index]))
    if len(lines[-1].cells) > 3 or all(map(_is_value, lines[-1].cells[1:2])):
        for index in reversed(range(min(TITLE_LINES_MAX, len(lines) - 1))):
            labels, header = {line.cells[0] for line in lines[index + 1 :]}, lines[index].cells
            named = len(labels.intersection(header))
            is_row = (header[0] in labels or _TIME.fullmatch(header[0])) and all(map(_is_value, header[1:]))
            if named and 2 * named >= len(labels) and not is_row:
                return _read_matrix(lines[index], lines[index + 1 :], _titles(lines[:index]))
    return _read_plain_rows(lines)


def _titles(lines: Sequence[_Line]) -> list[str]:
    return [" ".join(line.cells).strip() for line in lines]


def _words(cell: str) -> list[str]:
    return [word.lower() for word in _WORD_BREAK.split(cell) if word]


# ---------------------------------------------------------------------------------------------------------------- rows


def _named_columns(header: Sequence[str]) -> tuple[int, int, int] | None:
    """Return the positions of from, to and time if the line names them."""
    words = [set() if _OTHER_MEASURES.intersection(cell) else set(cell) for cell in map(_words, header)]
    found: list[int] = []
    for names in (*_COLUMNS, _TIME_COLUMNS):
        positions = [at for name in names for at, cell in enumerate(words) if name in cell and at not in found]
        if not positions:
            return None
        found.append(positions[0])
    is_prose = len(header) > 3 and min(found[:2]) > 0 and abs(found[0] - found[1]) > 1  # "Pings from here to there"
    return None if is_prose else (found[0], found[1], found[2])


def _read_plain_rows(lines: Sequence[_Line]) -> _Table:
    """Read rows of three cells. Leading lines are titles if they name none of the later sites, and are unlike rows."""
    first = 0
    while first < min(TITLE_LINES_MAX, len(lines) - 1):
        later = {cell for line in lines[first + 1 :] for cell in line.cells[:2]}
        if len(lines[first].cells) in {2, 3} and later.intersection(lines[first].cells[:2]):
            break
        if len(lines[first].cells) == 3 and _is_value(lines[first].cells[2]) and all(lines[first].cells):
            if first or lines[first].has_arrow:
                break
            if not lines[-1].has_arrow:
                raise PingTableError(
                    f"line {lines[first].number} may be a title or a ping, but {' and '.join(lines[first].cells[:2])} "
                    "appear in no other line; add their missing pairs, or start a title with #"
                )
        first += 1
    for line in lines[first:]:
        if len(line.cells) != 3:
            raise PingTableError(
                f"line {line.number} is not from, to and time, and no header names the rows of a matrix"
            )
    header = lines[first - 1].cells if first and len(lines[first - 1].cells) == 3 else []
    heading = header[2] if header and header[2].islower() and header[1].lower() != "in" else ""
    return _read_rows(lines[first:], ["", "", heading], (0, 1, 2), _titles(lines[:first]))


def _read_rows(lines: Sequence[_Line], header: list[str], columns: tuple[int, int, int], titles: list[str]) -> _Table:
    units = next((at for at, cell in enumerate(header) if cell.lower() in {"unit", "units"}), columns[2] + 1)
    pings = []
    for line in lines:
        if len(line.cells) <= max(columns):
            raise PingTableError(f"line {line.number} lacks from, to or time")
        if units < len(line.cells) and line.cells[units].lower() in _UNITS_MS:
            line.cells[columns[2]] += line.cells[units] if _TIME.fullmatch(line.cells[columns[2]]) else ""
            line.cells[units] = "" if units >= len(header) else line.cells[units]
        if any(line.cells[len(header) :]):
            raise PingTableError(
                f"line {line.number} has more cells than the header; a name or a time may contain the separator"
            )
        source, target, time = (line.cells[column] for column in columns)
        pings.append(_Ping(line.number, source, target, time))
    sites = [site for ping in pings for site in (ping.source, ping.target)]
    return _Table(sites, pings, header[columns[2]], titles)


# -------------------------------------------------------------------------------------------------------------- matrix


def _read_matrix(header: _Line, rows: Sequence[_Line], titles: list[str]) -> _Table:
    names = list(header.cells)
    while not names[-1]:  # a separator at the end of each line
        names.pop()
    trailing = len(header.cells) - len(names)
    rows = [
        _Line(row.number, row.cells[: len(names)]) if trailing and not any(row.cells[len(names) :]) else row
        for row in rows
    ]
    labels = [row.cells[0] for row in rows]
    widths = {len(row.cells) - 1 for row in rows}
    first = min([len(names) - max(widths), *(names.index(label) for label in labels if label in names)])
    if first < 0:
        raise PingTableError(
            f"line {max(rows, key=lambda row: len(row.cells)).number} has more times than the header has sites"
        )
    corner, columns = names[:first], names[first:]
    for what, sites in (("column", columns), ("row", labels)):
        if repeated := next((site for site, count in Counter(sites).items() if count > 1), None):
            raise PingTableError(f"there is more than one {what} for {repeated}")
    if len(widths) > 1 and corner and corner[-1] and not _CORNER.fullmatch(corner[-1]):
        raise PingTableError(
            f"line {header.number}: {corner[-1]!r} may be a site or a heading; give it a row, or remove it"
        )
    pings = [
        _Ping(row.number, row.cells[0], column, time)
        for row, spanned in zip(rows, _spans(rows, columns), strict=True)
        for column, time in zip(spanned, row.cells[1:], strict=True)
    ]
    sites = [*labels, *columns] if labels[0] not in columns else [*columns, *labels]
    return _Table(sites, pings, "", [" ".join(corner).strip(), *titles])


def _spans(rows: Sequence[_Line], columns: list[str]) -> list[list[str]]:
    """Return the columns of each row's cells: all of them, or those of a triangle whose empty cells are left out."""

    def shapes(label: str) -> Iterator[list[str]]:
        yield columns
        if label not in columns:
            yield from [columns] * 4
        else:
            at = columns.index(label)
            yield from (columns[at + 1 :], columns[:at], columns[at:], columns[: at + 1])

    forms = list(zip(*(shapes(row.cells[0]) for row in rows), strict=True))
    misfits = [[row for row, span in zip(rows, form, strict=True) if len(span) != len(row.cells) - 1] for form in forms]
    if all(misfits):
        raise PingTableError(
            f"line {min(misfits, key=len)[0].number} has a time for neither every site nor a triangle of them; "
            "write - for a missing time"
        )
    return list(forms[misfits.index([])])


# --------------------------------------------------------------------------------------------------------------- times


def _mark_needed(table: _Table, is_needed: Callable[[str], bool]) -> _Table:
    needed = set(filter(is_needed, set(table.sites)))
    if not needed:  # the separator may be wrong, which only the malformed cells reveal
        return table
    pings = [ping if {ping.source, ping.target} <= needed else ping._replace(is_needed=False) for ping in table.pings]
    return table._replace(pings=pings)


def _check(table: _Table) -> _Table:
    for ping in table.pings:
        if ping.is_needed and not _is_value(ping.time):
            raise PingTableError(f"line {ping.line}: {ping.time!r} is not a time, such as 12.5 or 12.5 ms")
        if not (ping.source and ping.target and (ping.source + ping.target).isprintable()):
            raise PingTableError(f"line {ping.line}: a site needs a name, without control characters")
    if summary := next((site for site in table.sites if site.lower() in _SUMMARIES), None):
        raise PingTableError(f"{summary!r} is a summary and not a site; remove its row or column")
    if not table.pings:
        raise PingTableError("it has no times")
    return table


def _default_unit_ms(heading: str, titles: Sequence[str]) -> float:
    """Return the unit of the times that state none: that of their heading, or else of the titles, or else 1 ms."""
    if unit := next((word for word in reversed(_words(heading)) if word in _UNITS_MS), None):
        return _UNITS_MS[unit]
    stated = {"".join(groups).lower() for title in titles for groups in _TITLE_UNIT.findall(title)}
    if len(units_ms := {_UNITS_MS[unit] for unit in stated}) > 1:
        raise PingTableError(f"its titles and comments name more than one unit ({', '.join(sorted(stated))}); keep one")
    return units_ms.pop() if units_ms else 1.0


def _legs(texts: Sequence[str]) -> int:
    """Return 2 if the times are one-way delays, and 1 if they are round trips."""
    if not any(map(_ONE_WAY.search, texts)):
        return 1
    if any(map(_ROUND_TRIP.search, texts)):
        raise PingTableError("its headings and comments mention both one-way delays and round trips; keep one")
    return 2


def _require_clear_decimals(numbers: Sequence[tuple[_Ping, str]]) -> None:
    """Refuse 1,200 unless other times have a decimal comma, and 1.200 if they do."""
    grouped = [(ping, number) for ping, number in numbers if re.fullmatch(r"[1-9]\d{0,2}[.,]\d{3}", number)]
    has_decimal_comma = sum("," in number for _, number in numbers) > sum("," in number for _, number in grouped)
    for ping, number in grouped:
        if ("." if has_decimal_comma else ",") in number:
            raise PingTableError(
                f"line {ping.line}: the mark in {number} may be for decimals or thousands; "
                "write a point for all decimals, and nothing for thousands"
            )


def _round_trips(table: _Table, titles: Sequence[str]) -> dict[tuple[str, str], float]:
    default_ms, legs = _default_unit_ms(table.heading, titles), _legs([table.heading, *titles])
    times = [(ping, match) for ping in table.pings if (match := _TIME.fullmatch(ping.time))]
    _require_clear_decimals([(ping, match[1]) for ping, match in times])
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    for ping, match in times:
        unit_ms = _UNITS_MS[match[2].lower()] if match[2] else default_ms
        trip_ms = legs * unit_ms * float(match[1].replace(",", "."))
        if trip_ms > ROUND_TRIP_MS_MAX:
            if not ping.is_needed:
                continue
            raise PingTableError(
                f"line {ping.line}: {ping.time} is too long for a round trip; check its column and unit"
            )
        if trip_ms or ping.source == ping.target:  # other zeros fill the unused triangle, or stand for failed pings
            samples[ping.source, ping.target].append(trip_ms)
    return {pair: round(median(times_ms), 6) for pair, times_ms in samples.items()}
