"""Random tables whose true values are known, saved as people and spreadsheets save them, and questions about them.

It imports nothing from Synod, so the questions can be put to any release.
"""

import csv
import datetime as dt
import io
import json
import operator
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
import xlsxwriter

RELATIONS = {"==": "EQ", "!=": "IQ", "<": "LT", "<=": "LTE", ">": "GT", ">=": "GTE"}
_OPERATORS = dict(
    zip(RELATIONS, (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge), strict=True)
)
_ZONES = [dt.timezone(dt.timedelta(minutes=each)) for each in (0, -300, 330)]


def _day(rng):
    return dt.date(rng.choice([1963, 1999, 2024, 2024]), rng.randint(1, 12), rng.randint(1, rng.choice([12, 28])))


def _clock(rng):
    return dt.time(rng.randrange(24), rng.choice([0, 5, 30]))


DRAWS = {
    "whole": lambda rng: rng.choice([rng.randint(-9, 120), rng.randint(1, 30) * 100, rng.randint(1000, 2_000_000)]),
    "price": lambda rng: rng.randint(-2000, 400_000) / rng.choice([10, 100]),
    "day": _day,
    "clock": _clock,
    "time": lambda rng: dt.datetime.combine(_day(rng), _clock(rng)),
    "instant": lambda rng: dt.datetime.combine(dt.date(2024, 3, rng.randint(1, 2)), _clock(rng), rng.choice(_ZONES)),
    "word": lambda rng: rng.choice(["Oslo", "Zürich", "Au, SG", "bern", "north", "Lima"]),
}


class Spelling(NamedTuple):
    kind: str
    write: Callable
    type: str | None
    """What a user declares to read it, if there is a type for it."""
    is_plain: bool = False
    """True for ISO 8601 and for what programs write, which must never be refused."""


def _dated(kind, time_format):
    return Spelling(kind, lambda value: value.strftime(time_format), time_format.replace("%-", "%"))


def _german(number):
    return f"{number:,}".translate(str.maketrans(",.", ".,"))


SPELLINGS = [
    Spelling("whole", lambda value: value, "int", is_plain=True),
    Spelling("whole", "{:<9}".format, "int"),
    Spelling("whole", "{:,}".format, "number"),
    Spelling("whole", "{} oz".format, None),
    Spelling("price", lambda value: value, "float", is_plain=True),
    Spelling("price", "{:10.2f}".format, "float"),
    Spelling("price", lambda value: f"(${-value:,.2f})" if value < 0 else f"${value:,.2f}", "number"),
    Spelling("price", "{}%".format, "number"),
    Spelling("price", _german, "number_comma"),
    Spelling("price", lambda value: str(value).replace(".", ","), "number_comma"),
    Spelling("day", dt.date.isoformat, "date", is_plain=True),
    *(_dated("day", each) for each in ("%d.%m.%Y", "%d.%m.%y", "%-m/%-d/%Y", "%-m/%-d/%y", "%d/%m/%Y", "%y-%m-%d")),
    *(_dated("day", each) for each in ("%Y-%-m-%-d", "%Y/%m/%d", "%d-%b-%y", "%b %-d, %Y", "%-d %B %Y")),
    Spelling("clock", dt.time.isoformat, "%H:%M:%S", is_plain=True),
    *(_dated("clock", each) for each in ("%-H:%M", "%-I:%M %p", "%I:%M %p")),
    Spelling("time", dt.datetime.isoformat, "timestamp", is_plain=True),
    *(_dated("time", each) for each in ("%-m/%-d/%Y %-H:%M", "%d.%m.%y %H:%M", "%-m/%-d/%Y %-H:%M EST")),
    Spelling("instant", dt.datetime.isoformat, "timestamptz", is_plain=True),
    Spelling("word", str, "string", is_plain=True),
    Spelling("word", str, "string", is_plain=True),
]


class SpeltTable(NamedTuple):
    name: str
    content: bytes
    values: dict
    """The true values of the columns ``a`` and ``b``. The column ``n`` numbers the rows."""
    declarations: dict | None
    """The read options that state how it is written; None if no type reads it."""
    is_plain: bool
    bounds: list


def generate(rng):
    spelling, suffix = rng.choice(SPELLINGS), rng.choice(["csv", "csv", "csv", "xlsx", "jsonl", "parquet"])
    pool = [DRAWS[spelling.kind](rng) for _ in range(rng.choice([2, 4, 12]))]
    rows, share = rng.randint(2, 9), rng.choice([0, 0.3])
    values = {name: [None if n and rng.random() < share else rng.choice(pool) for n in range(rows)] for name in "ab"}
    is_typed = suffix == "parquet" and spelling.kind in {"whole", "price"} and spelling.is_plain
    null = None if is_typed or suffix == "jsonl" else rng.choice([None, None, "NULL", "NA", "#N/A"])
    # A format that has null is taken at its word, except by a test for missing values.
    null = None if suffix == "parquet" and spelling.kind == "word" else null
    cells = {name: [null if each is None else spelling.write(each) for each in values[name]] for name in values}
    content = _ENCODERS[suffix]({"n": list(range(rows)), **cells}, rng)
    options = {"types": dict.fromkeys("ab", spelling.type), "century": 1930, "missing": [null] if null else None}
    is_plain = spelling.is_plain and not (null and spelling.kind == "word") and not (null and suffix == "parquet")
    bounds = [values["a"][0], rng.choice(pool), DRAWS[spelling.kind](rng)]
    return SpeltTable(f"t.{suffix}", content, values, options if spelling.type else None, is_plain, bounds)


def _csv(columns, rng):
    writer = csv.writer(text := io.StringIO(), delimiter=rng.choice(",;\t"))
    writer.writerows([list(columns), *zip(*columns.values(), strict=True)])
    return text.getvalue().encode(rng.choice(["utf-8", "utf-8-sig", "utf-16"]))


def _workbook(columns, _):
    with xlsxwriter.Workbook(file := io.BytesIO(), {"in_memory": True}) as book:
        sheet = book.add_worksheet()
        for place, (name, cells) in enumerate(columns.items()):
            sheet.write_column(0, place, [name, *cells])
    return file.getvalue()


def _json(columns, _):
    return "".join(json.dumps(row) + "\n" for row in pa.table(columns).to_pylist()).encode()


def _parquet(columns, _):
    pq.write_table(pa.table(columns), file := io.BytesIO(), row_group_size=3)
    return file.getvalue()


_ENCODERS = {"csv": _csv, "xlsx": _workbook, "jsonl": _json, "parquet": _parquet}


def _rows(flags):
    return [row for row, flag in enumerate(flags) if flag]


def _literal(value):
    return value if isinstance(value, int | float | str) else value.isoformat()


def filters(table, rng):
    """Yield filters with their true rows."""
    cells = table.values["a"]
    for bound in table.bounds:
        relation = rng.choice([*RELATIONS])
        yield [("a", relation, _literal(bound))], _rows(c is not None and _OPERATORS[relation](c, bound) for c in cells)
    members = table.bounds[1:]
    yield [("a", "in", list(map(_literal, members)))], _rows(each in members for each in cells)
    yield [("a", "==", None)], _rows(each is None for each in cells)


def constraints(table, rng):
    """Yield constraints with the rows that truly violate them."""
    cells, others = table.values.values()

    def holds(relation, one, other):
        if one is None or other is None:
            return relation in {"==", "!="} and _OPERATORS[relation](one is None, other is None)
        return _OPERATORS[relation](one, other)

    for bound in table.bounds:
        relation = rng.choice([*RELATIONS])
        yield f"t1&{RELATIONS[relation]}(t1.a,'{_literal(bound)}')", _rows(holds(relation, c, bound) for c in cells)
    for relation in rng.sample([*RELATIONS], 2):
        yield f"t1&{RELATIONS[relation]}(t1.a,t1.b)", _rows(map(holds, [relation] * len(cells), cells, others))
    yield 't1&EQ(t1.a,"")', _rows(each is None for each in cells)
    counts = Counter(cells)
    yield "t1&t2&EQ(t1.a,t2.a)", _rows(each is not None and counts[each] > 1 for each in cells)
