"""Parses tables of pings, as people paste them from a spreadsheet, a web page or a script.

A table is either a matrix, with the sites across the top and down the side, or rows of from, to and time. Nothing is
guessed: a cell without a time gives no round trip, and a table that can be read in two ways is refused.
"""

from __future__ import annotations

import csv
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Final, NamedTuple

TITLE_LINES_MAX: Final = 4
"""Lines before the first time, including the header."""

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
_STATED_UNIT: Final = re.compile(
    rf"(?:[(\[]|\bin |, ?|(?:rtt|time|ping|latency|avg|mean|median|trip)s?[ _])({_UNIT})(?![\w-])|^({_UNIT})$",
    re.IGNORECASE,
)
_ONE_WAY: Final = re.compile(r"one[-_ ]way", re.IGNORECASE)
_RULE: Final = re.compile(r"[-=+|:\s]*")
_ARROW: Final = re.compile(r"\s*(?:<?-+>|[\u2192\u2194])\s*")
_CORNER: Final = re.compile(
    rf"(?:from|to|sites?|regions?|zones?|rtt|pings?|latency|{_UNIT})|.*[\\/()\[\]].*", re.IGNORECASE
)
_COLUMNS: Final = (("from", "source", "src"), ("to", "destination", "dest", "dst", "target"))
_TIME_COLUMNS: Final = (
    "median",
    "p50",
    "avg",
    "average",
    "mean",
    "rtt",
    "time",
    "ping",
    "latency",
    "round",
    *_UNITS_MS,
)


class PingTableError(ValueError):
    """A table cannot be read; the message names the line."""


class _Line(NamedTuple):
    number: int
    cells: list[str]


class _Ping(NamedTuple):
    line: int
    source: str
    target: str
    time: str


class _Table(NamedTuple):
    sites: list[str]
    pings: list[_Ping]
    headings: list[str]
    """The texts that may state a unit, the most specific first."""


def parse_pings(text: str) -> tuple[tuple[str, ...], dict[tuple[str, str], float]]:
    """Return the sites in order, and the round trips in ms by direction. Raises `PingTableError`.

    A pair that appears several times gets its median.
    """
    lines = list(enumerate(re.sub("[\u00a0\u2007\u202f]", " ", text).split("\n"), 1))
    comments = [line.lstrip("# ") for _, line in lines if line.lstrip().startswith("#")]
    lines = [(number, line) for number, line in lines if not (line.lstrip().startswith("#") or _RULE.fullmatch(line))]
    errors = []
    for separator in _SEPARATORS:
        if 2 * sum(separator in line.strip(" ") for _, line in lines[-2 * TITLE_LINES_MAX :]) < min(len(lines), 2):
            continue
        try:
            table = _read([_Line(number, _split(line, separator)) for number, line in lines])
        except PingTableError as error:
            errors.append(error)
        else:
            return tuple(dict.fromkeys(table.sites)), _round_trips(table.pings, [*table.headings, *comments])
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
    for index, line in enumerate(lines[:TITLE_LINES_MAX]):
        if columns := _named_columns(line.cells):
            return _read_rows(lines[index + 1 :], columns, [line.cells[columns[2]], *_titles(lines[:index])])
    if all(map(_is_value, lines[-1].cells[1:2])):
        for index in reversed(range(min(TITLE_LINES_MAX, len(lines) - 1))):
            labels, header = {line.cells[0] for line in lines[index + 1 :]}, lines[index].cells
            named = len(labels.intersection(header))
            is_row = (header[0] in labels or _TIME.fullmatch(header[0])) and all(map(_is_value, header[1:]))
            if named and 2 * named >= len(labels) and not is_row:
                return _read_matrix(lines[index], lines[index + 1 :], _titles(lines[:index]))
    return _read_plain_rows(lines)


def _titles(lines: Sequence[_Line]) -> list[str]:
    return [", ".join(line.cells) for line in lines] + [" ".join(line.cells) for line in lines]


# ---------------------------------------------------------------------------------------------------------------- rows


def _named_columns(header: Sequence[str]) -> tuple[int, int, int] | None:
    """Return the positions of from, to and time if the line names them."""
    words = [set(re.split(r"[\W_]+", cell.lower())) for cell in header]
    found: list[int] = []
    for names in (*_COLUMNS, _TIME_COLUMNS):
        positions = [at for name in names for at, cell in enumerate(words) if name in cell and at not in found]
        if not positions:
            return None
        found.append(positions[0])
    is_prose = len(header) > 3 and min(found) > 0 and abs(found[0] - found[1]) > 1  # "Pings from here to there"
    return None if is_prose else (found[0], found[1], found[2])


def _read_plain_rows(lines: Sequence[_Line]) -> _Table:
    """Read rows of three cells. Leading lines that name none of the later sites are titles."""
    first = 0
    while first < min(TITLE_LINES_MAX, len(lines) - 1):
        later = {cell for line in lines[first + 1 :] for cell in line.cells[:2]}
        if len(lines[first].cells) in {2, 3} and later.intersection(lines[first].cells[:2]):
            break
        if len(lines[first].cells) == 3 and first and _TIME.fullmatch(lines[first].cells[2]):
            break
        first += 1
    for line in lines[first:]:
        if len(line.cells) != 3:
            raise PingTableError(
                f"line {line.number} is not from, to and time, and no header names the rows of a matrix"
            )
    headings = [cell for line in lines[:first] for cell in line.cells[2:3]]
    return _read_rows(lines[first:], (0, 1, 2), headings + _titles(lines[:first]))


def _read_rows(lines: Sequence[_Line], columns: tuple[int, int, int], headings: list[str]) -> _Table:
    pings = []
    for line in lines:
        if len(line.cells) <= max(columns):
            raise PingTableError(f"line {line.number} lacks from, to or time")
        if columns[2] == 2 and len(line.cells) == 4 and line.cells[3].lower() in _UNITS_MS:
            line.cells[2] += line.cells[3]
        pings.append(_Ping(line.number, *(line.cells[column] for column in columns)))
    return _check(_Table([site for ping in pings for site in (ping.source, ping.target)], pings, headings))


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
        if repeated := next((site for site in sites if sites.count(site) > 1), None):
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
    return _check(_Table(sites, pings, [*corner, " ".join(corner), *titles]))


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


def _check(table: _Table) -> _Table:
    for ping in table.pings:
        if not _is_value(ping.time):
            raise PingTableError(f"line {ping.line}: {ping.time!r} is not a time, such as 12.5 or 12.5 ms")
        if not (ping.source and ping.target and (ping.source + ping.target).isprintable()):
            raise PingTableError(f"line {ping.line}: a site needs a name, without control characters")
    if not table.pings:
        raise PingTableError("it has no times")
    return table


def _round_trips(pings: Sequence[_Ping], headings: Sequence[str]) -> dict[tuple[str, str], float]:
    stated = next(filter(None, map(_STATED_UNIT.search, headings)), None)
    default_unit = (stated[1] or stated[2]) if stated else "ms"
    legs = 2 if any(map(_ONE_WAY.search, headings)) else 1
    times = [(ping, match) for ping in pings if (match := _TIME.fullmatch(ping.time))]
    commas = [(ping, match[1]) for ping, match in times if "," in match[1]]
    if commas and all(re.fullmatch(r"[1-9]\d{0,2},\d{3}", number) for _, number in commas):
        ping, number = commas[0]
        raise PingTableError(
            f"line {ping.line}: the comma in {number} may mark decimals or thousands; write a point, or nothing"
        )
    samples = defaultdict(list)
    for ping, match in times:
        unit_ms = _UNITS_MS[(match[2] or default_unit).lower()]
        samples[ping.source, ping.target].append(legs * unit_ms * float(match[1].replace(",", ".")))
    return {pair: round(median(times_ms), 6) for pair, times_ms in samples.items()}
