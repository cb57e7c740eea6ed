"""Random filters and constraints over every type, unit, zone, operator and container, with their exact answers.

A cell's exact value is a `Fraction` or a text. The expected rows are computed from those, without Arrow or Synod.
"""

import datetime as dt
import operator
import random
import re
from contextlib import suppress
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

RELATIONS = {"==": operator.eq, "=": operator.eq, "!=": operator.ne}
RELATIONS |= {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
PREDICATES = {"EQ": "==", "IQ": "!=", "LT": "<", "LTE": "<=", "GT": ">", "GTE": ">="}
STEPS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
DAY = 86_400 * 10**9
START = 19_800 * DAY
UNDEFINED = "undefined"
"""The exact value of a bound to which the manual gives no meaning. Such a question is only compared with releases."""


class Column(NamedTuple):
    family: str
    cells: Any
    exact: list
    """In the order of the first four rows. The fifth is null."""
    between: list


class Question(NamedTuple):
    kind: str
    file: str
    asked: Any
    expected: list | None
    facts: frozenset
    """What it is made of, such as the column's type, the relation, the spelling of its bound and its container."""


def _column(family, values, kind, exact, between):
    return Column(family, pa.array([*values, None], kind), [*map(Fraction, exact)], [*map(Fraction, between)])


def _times(family, kind, step, exact):
    cells = pa.array([*(each // step for each in exact), None], f"int{kind.bit_width}").view(kind)
    return Column(family, cells, [*map(Fraction, exact)], [Fraction(exact[1] + each) for each in (1, 1000, DAY // 24)])


def _number_columns():
    for kind, values in {
        "int8": [-128, 0, 3, 127],
        "uint8": [0, 1, 3, 255],
        "int16": [-300, 0, 3, 300],
        "int32": [-5, 10**7, 2**24 + 1, 2**31 - 1],
        "uint32": [0, 10**7, 2**24 + 1, 2**32 - 1],
        "int64": [-(2**63), 10**7, 3 * 10**7, 2**53 + 1],
        "uint64": [0, 10**7, 2**53 + 1, 2**64 - 1],
    }.items():
        yield kind, _column("number", values, kind, values, ["2.5", -1, 1000, 2 * 10**7, 10**22])
    for kind, last in {"float16": "2048", "float32": "33554432", "float64": str(2**60)}.items():
        shown = ["-1.5", "0.1", "0.3", last]
        yield kind, _column("float", np.array(shown, float).astype(kind), kind, shown, ["0.2", 1, 10**22])
    shown = ["-1.50", "0.10", "0.35", "300.00"]
    for kind in (pa.decimal128(5, 2), pa.decimal256(40, 2)):
        yield str(kind), _column("decimal", map(Decimal, shown), kind, shown, ["0.333", 1, 10**6])


def _time_columns():
    for unit, step in STEPS.items():
        exact = [START - DAY, START, START + step, START + 40 * DAY]
        for zone in (None, "UTC", "Europe/Berlin", "+05:30"):
            yield f"timestamp {unit} {zone}", _times("instant", pa.timestamp(unit, zone), step, exact)
        yield f"duration {unit}", _times("duration", pa.duration(unit), step, [-DAY, 0, step, DAY])
        kind = pa.time32(unit) if unit in {"s", "ms"} else pa.time64(unit)
        yield f"time {unit}", _times("time", kind, step, [0, DAY // 3, DAY // 3 + step, DAY // 2])
    for kind, step in ((pa.date32(), DAY), (pa.date64(), 10**6)):
        yield str(kind), _times("instant", kind, step, [START - DAY, START, START + DAY, START + 40 * DAY])


def _other_columns():
    words = ["Bern", "Oslo", "b", "é"]
    for kind in (pa.string(), pa.large_string(), pa.dictionary(pa.int8(), pa.string())):
        yield str(kind), Column("text", pa.array([*words, None], kind), words, ["a", "z"])
    yield "bool", Column("truth", pa.array([False, True, True, False, None]), [False, True, True, False], [])
    numbers = [1, 2, 3, 2**24 + 1]
    plain = _column("number", numbers, "int64", numbers, ["2.5"])
    yield "categories of integers", plain._replace(cells=plain.cells.dictionary_encode())
    for name, levels in {"ordered text": ["low", "mid", "high", "extreme"], "ordered numbers": [6, 5, 4, 1]}.items():
        cells = pa.DictionaryArray.from_arrays(pa.array([0, 1, 2, 3, None], "int8"), pa.array(levels), ordered=True)
        yield name, Column("ordered", cells, [0, 1, 2, 3], [])


COLUMNS = dict([*_number_columns(), *_time_columns(), *_other_columns()])

DAYS = [dt.datetime(2023, 12, 28, 9, 5), dt.datetime(2024, 2, 3, 0, 30), dt.datetime(2024, 9, 28, 15, 0)]  # noqa: DTZ001
DAYS.append(dt.datetime(2024, 10, 2, 12, 0))  # noqa: DTZ001
TEXT_DATES = [
    day + clock
    for day in (
        *(order.replace("_", mark) for order in ("%Y_%m_%d", "%Y_%-m_%-d", "%d_%m_%Y", "%-m_%-d_%Y") for mark in "-/."),
        *("%d/%m/%y", "%-m/%-d/%y", "%d-%b-%Y", "%-d %b %Y", "%b %-d, %Y"),
    )
    for clock in ("", " %H:%M", " %-H:%M:%S", " %-I:%M %p", "T%H:%M:%S.%f", " %H:%M:%S UTC", " %H:%M +0000")
]
"""The spellings for which publishing says that a column of dates stays text."""


def _number_bounds(x, column):
    is_float = column.family == "float"
    shown = Decimal(x.numerator) / x.denominator
    is_held = is_float or column.family == "decimal" or Fraction(float(x)) == x
    meaning = x if is_held else Fraction(float(x))
    yield from (("Decimal", shown, x), ("float", float(x), meaning), ("NumPy float", np.float64(x), meaning))
    yield from (
        ("Arrow float", pa.scalar(float(x)), UNDEFINED if is_float else meaning),
        ("text", str(shown), UNDEFINED),
    )
    yield "NumPy float32", np.float32(x), x if Fraction(float(np.float32(x))) == x else UNDEFINED
    yield "infinity", float("inf"), Fraction(10**400)
    if x.denominator == 1:
        yield "int", int(x), x
        if -(2**63) <= x < 2**63:
            yield from (("NumPy int", np.int64(x), x), ("Arrow int", pa.scalar(int(x)), UNDEFINED if is_float else x))


def _instant_bounds(x, column):
    zone = getattr(column.cells.type, "tz", None)
    utc = pd.Timestamp(int(x), tz="UTC")
    local = utc.tz_convert(zone or "UTC")
    if_zoned, if_naive = (x, UNDEFINED) if zone else (UNDEFINED, x)
    for name, time, meaning in (
        ("in its zone", local, if_zoned),
        ("in UTC", utc, if_zoned),
        ("in another zone", utc.tz_convert("Asia/Tokyo"), if_zoned),
        ("without a zone", local.tz_localize(None), x),
    ):
        yield from ((f"Timestamp {name}", time, meaning), (f"text {name}", time.isoformat(), meaning))
        if not time.nanosecond:
            yield f"datetime {name}", time.to_pydatetime(), meaning
        if time.tzinfo or not zone:
            yield f"Arrow time {name}", pa.scalar(time, pa.timestamp("ns", time.tz)), meaning
    yield "datetime64", utc.asm8, if_naive
    if local == local.normalize():
        yield from (("date", local.date(), x), ("datetime64 of days", np.datetime64(local.date()), x))


def _bounds(x, column):
    """Yield the spellings of an exact value: a name, the object, and what it means."""
    if column.family in {"number", "float", "decimal"}:
        yield from _number_bounds(x, column)
    elif column.family == "instant":
        yield from _instant_bounds(x, column)
    elif column.family == "duration":
        span = pd.Timedelta(int(x))
        yield from (("Timedelta", span, x), ("timedelta64", span.asm8, x))
        yield "timedelta", span.floor("us").to_pytimedelta(), x - x % 1000
    elif column.family == "time":
        time = (pd.Timestamp(0) + pd.Timedelta(int(x))).time()
        yield from (("time", time, x - x % 1000), ("text", time.isoformat(), x - x % 1000))
    else:
        yield "value", column.cells[x].as_py() if column.family == "ordered" else x, x
    if x in column.exact and column.cells.type != pa.time64("ns"):  # pickling that drops its nanoseconds
        cell = column.cells[column.exact.index(x)]
        cell = getattr(cell, "value", None) if pa.types.is_dictionary(cell.type) else cell
        yield "Arrow cell", cell, UNDEFINED if column.family == "ordered" else x


CONTAINERS = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset, "iterator": iter, "dict": dict.fromkeys}
CONTAINERS |= {"NumPy array": np.array, "Series": pd.Series, "Index": pd.Index, "Arrow array": pa.array}
CONTAINERS["chunked array"] = lambda values: pa.chunked_array([pa.array(values)])
TRUE, FALSE = ("n", ">=", 0), ("n", "<", 0)
SHAPES = {
    "list": lambda term: [term],
    "list of two": lambda term: [TRUE, term],
    "bare term": lambda term: term,
    "bare term as a list": list,
    "term as a list": lambda term: [list(term)],
    "tuple of one": lambda term: (term,),
    "tuple of two": lambda term: (term, TRUE),
    "tuple of three": lambda term: (TRUE, term, TRUE),
    "tuple of lists": lambda term: (list(term), list(TRUE)),
    "list of tuples of terms": lambda term: [(term, TRUE)],
    "alternatives": lambda term: [[term, TRUE], [FALSE]],
    "alternatives as lists": lambda term: [[list(term)], [list(FALSE)]],
    "mixed alternatives": lambda term: [(term,), [FALSE]],
    "tuple of alternatives": lambda term: ([term], [FALSE]),
    "iterator": lambda term: iter([term]),
}


def _resolutions(bounds, column):
    """Name the digits of a question's times that a release may have dropped."""
    if column.family in {"instant", "duration"} and any(x % 1000 for x in [*bounds, *column.exact]):
        yield "nanoseconds"
    if pa.types.is_date(column.cells.type) and any(x % DAY for x in bounds):
        yield "a time among dates"


def _comparison(rng, column):
    relation = rng.choice([*RELATIONS])
    if rng.random() < 0.05:
        spelling, missing = rng.choice([("None", None), ("NaN", float("nan")), ("NA", pd.NA), ("NaT", pd.NaT)])
        return (
            ("x", relation, missing),
            {"==": [4], "=": [4], "!=": [0, 1, 2, 3]}.get(relation, []),
            {spelling, "missing"},
        )
    x = rng.choice(column.exact + column.between)
    spelling, value, meaning = rng.choice([*_bounds(x, column)])
    rows = None if meaning is UNDEFINED else [n for n, x in enumerate(column.exact) if RELATIONS[relation](x, meaning)]
    return ("x", relation, value), rows, {spelling, *_resolutions([x], column)}


def _membership(rng, column):
    relation, container = rng.choice(["in", "not in"]), rng.choice([*CONTAINERS])
    exact = rng.sample(column.exact + column.between, 2)
    bounds = [{name: rest for name, *rest in _bounds(x, column)} for x in exact]
    spelling = rng.choice([*bounds[0]])
    chosen = [each[spelling] for each in bounds[: rng.choice([0, 1, *[2] * 18])] if spelling in each]
    values, meanings = [value for value, _ in chosen], [meaning for _, meaning in chosen]
    has_none = container in {"list", "tuple", "set"} and rng.random() < 0.2
    members = CONTAINERS[container]([*values, *[None] * has_none])
    rows = [n for n, x in enumerate(column.exact) if x in meanings] + [4] * has_none
    rows = rows if relation == "in" else [n for n in range(5) if n not in rows]
    # Such a container may change its values, and Arrow's own floats are not rounded to the column's type.
    is_changed = "array" in container and (spelling.startswith(("Arrow", "Time")) or column.family == "float")
    is_changed |= container in {"NumPy array", "Series", "Index"} and spelling in {"int", "Arrow cell"}
    is_changed |= "array" in container and spelling == "datetime without a zone"
    is_changed |= container in {"Series", "Index"} and spelling == "datetime64 of days"
    is_defined = values and not is_changed and UNDEFINED not in meanings
    facts = {spelling, container, *["missing"] * has_none, *_resolutions(exact, column)}
    return ("x", relation, members), rows if is_defined else None, facts


def _filter(rng, write):
    name = rng.choice([*COLUMNS])
    column = COLUMNS[name]
    term, rows, facts = (_membership if rng.random() < 0.4 else _comparison)(rng, column)
    shape = rng.choice([*SHAPES, "list", "list", "list", "expression"])
    if shape == "expression":
        filters, rows = pq.filters_to_expression([term]), None
    else:
        filters = SHAPES[shape](term)
    # Parquet has no categories of numbers, and only Arrow's own format has seconds.
    suffix = "arrow" if "numbers" in name else rng.choice(["parquet", "arrow"])
    file = write(name, suffix, column.cells)
    facts |= {name, column.family, term[1], f"as {shape}"}
    return Question("filter", file, filters, rows, frozenset(facts))


def _constant(x, column):
    if column.family == "instant":
        time = pd.Timestamp(int(x), tz="UTC").tz_convert(getattr(column.cells.type, "tz", None) or "UTC")
        return str(time.tz_localize(None))
    if column.family == "duration":
        return str(pd.Timedelta(int(x)))
    if column.family == "time":
        return pd.Timestamp(int(x)).isoformat().partition("T")[2]
    if column.family in {"number", "float", "decimal"}:
        return str(Decimal(x.numerator) / x.denominator)
    return str(column.cells[x].as_py() if column.family == "ordered" else x)


def _constraint(rng, write):
    predicate = rng.choice([*PREDICATES])
    holds, kind = RELATIONS[PREDICATES[predicate]], rng.choice(["constraint on a version", "constraint on a file"])
    is_pair = rng.random() < 0.3
    if rng.random() < 0.4:
        name = rng.choice(TEXT_DATES)
        exact = [each if "%M" in name else each.replace(hour=0, minute=0) for each in DAYS]
        x = rng.choice(exact)
        cells, constant = (
            pa.array([*(each.strftime(name) for each in exact), None]),
            rng.choice([str(x), x.strftime(name)]),
        )
        family, suffix = "dates as text", rng.choice(["parquet", "csv"])
    else:
        name = rng.choice([*COLUMNS])
        column = COLUMNS[name]
        x = rng.choice(column.exact + column.between)
        family, cells, exact, suffix = column.family, column.cells, column.exact, "arrow"
        constant = _constant(x, column)
    if is_pair:  # y has the cells of x in the reverse order
        rows = [n for n, (one, other) in enumerate(zip(exact, exact[::-1], strict=True)) if holds(one, other)]
        rows += [4] * (predicate == "EQ")
    else:
        rows = [n for n, each in enumerate(exact) if holds(each, x)] + [4] * (predicate == "IQ")
    rule = f"t1&{predicate}(t1.x,{'t1.y' if is_pair else repr(constant)})"
    facts = frozenset({name, family, predicate, *(_resolutions([x], COLUMNS[name]) if name in COLUMNS else ())})
    if family == "dates as text" and not re.fullmatch(r"%Y-%m-%d([ T]%H:%M[^p]*)?", name):
        facts |= {"not ISO"}
    if family in {"number", "time"} and (family == "time" or abs(x) > 2**53 or max(map(abs, exact)) > 2**53):
        facts |= {"exact"}
    return Question(kind, write(name, suffix, cells), rule, rows, facts)


def generate(seed, count, directory):
    """Write the tables into a directory, and return questions about them. Two of three are filters."""
    rng, files, questions = random.Random(seed), {}, []

    def write(name, suffix, cells):
        if (name, suffix) not in files:
            table = pa.table({"n": range(5), "x": cells, "y": cells.take([3, 2, 1, 0, 4])})
            path = files[name, suffix] = str(directory / f"t{len(files)}.{suffix}")
            if suffix == "arrow":
                with pa.ipc.new_file(path, table.schema) as writer:
                    writer.write(table)
            elif suffix == "csv":
                table.to_pandas().to_csv(path, index=False)
            else:
                pq.write_table(table, path, row_group_size=2)
        return files[name, suffix]

    while len(questions) < count:
        with suppress(pa.ArrowException, OverflowError, TypeError, ValueError):  # such as an Arrow array of 10^22
            questions.append((_filter if len(questions) % 3 else _constraint)(rng, write))
    return questions
