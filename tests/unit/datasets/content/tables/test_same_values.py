"""A law: every format gives the values, filtered rows, violations and leaks that pandas finds in the original frame.

Any warning fails it. The tables avoid the ambiguities that may warn, which `test_typed_tables` has one by one.
``TABLE_SEEDS=1000:1500`` selects other tables.
"""

import operator
import os
from itertools import pairwise
from random import Random

import pandas as pd
import pytest

from synod.datasets.detection import Table, read_table
from synod.datasets.detection.constraints import parse
from synod.datasets.detection.gate import check_constraints
from synod.datasets.exploration import diff, profile
from synod.datasets.exploration.overlap import find_shared
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import open_workspace
from tests.support.sweeps import sweep
from tests.unit.datasets.content.tables.generated_tables import DRAWS, SPELLINGS, generate, kind_of, shown
from tests.unit.datasets.detection.tables import find_violations

pytestmark = pytest.mark.heavy

SEEDS = range(*map(int, os.environ.get("TABLE_SEEDS", f"0:{sweep(60)}").split(":")))
CSV_SPELLINGS = [label for label, spelling in SPELLINGS.items() if spelling.suffix == "csv"]
CASES = 6
"""The filters, and the rules, that are tried on each table."""
REPORT_INTERVAL = 5
"""One table in this many also gets a whole profile and a diff, which are expensive."""
RELATIONS = {
    ("==", "EQ"): operator.eq,
    ("!=", "IQ"): operator.ne,
    ("<", "LT"): operator.lt,
    ("<=", "LTE"): operator.le,
    (">", "GT"): operator.gt,
    (">=", "GTE"): operator.ge,
}


def rows_of(mask):
    return tuple(mask.index[mask.fillna(False).astype(bool)])


def literal(value):
    """Write a time as a user would: without its zone, and midnight as a date."""
    return str(value.tz_localize(None)).removesuffix(" 00:00:00") if isinstance(value, pd.Timestamp) else value


def expected_filters(frame, bounds):
    for name, (one, other) in bounds.items():
        column = frame[name]
        for (relation, _), compare in RELATIONS.items():
            yield (name, relation, literal(one)), compare(column, one) & column.notna()
        is_in = ((column == one) | (column == other)).fillna(False)
        yield (name, "in", [literal(one), literal(other)]), is_in
        yield (name, "not in", [literal(one), literal(other)]), ~is_in
        yield (name, "in", [literal(one), None]), (column == one) | column.isna()
        yield (name, "not in", [literal(one), None]), (column != one) & column.notna()
        yield (name, "==", None), column.isna()
        yield (name, "!=", None), column.notna()


def constant(name, value, spelling):
    """Write a constant in its column's notation."""
    kind = kind_of(name)
    if kind in {"day", "time"} and value.day % 2 and kind in spelling.types:
        return spelling.spell(kind, value)
    return str(value).replace(".", spelling.options.get("decimal", ".")) if isinstance(value, float) else literal(value)


def expected_violations(frame, bounds):
    """Yield rules with their violating rows. A rule has a column's name in braces in place of its bound."""
    for name, (bound, _) in bounds.items():
        column = frame[name]
        yield f't1&EQ(t1.{name},"")', column.isna()
        yield f"t1&t2&EQ(t1.{name},t2.{name})", column.duplicated(keep=False) & column.notna()
        for (_, predicate), compare in RELATIONS.items():
            holds = compare(column, bound).where(column.notna(), predicate == "IQ")
            yield f"t1&{predicate}(t1.{name},'{{{name}}}')", holds
    for one, other in pairwise(frame.columns[:3]):
        counts = frame.groupby([one, other], dropna=False, observed=True)[one].transform("size")
        is_top = counts == counts.groupby(frame[one], observed=True).transform("max")
        is_majority = is_top & (is_top.groupby(frame[one], observed=True).transform("sum") == counts)
        yield f"{one} -> {other}", frame[one].notna() & ~is_majority
        if kind_of(one) == kind_of(other):
            yield f"t1&GT(t1.{one},t1.{other})", frame[one] > frame[other]


def expected_leaks(train, test):
    names = list(test.dropna(axis=1, how="all"))
    return rows_of(test[names].merge(train[names].drop_duplicates(), how="left", indicator=True)["_merge"] == "both")


def values_of(frame):
    return {name: shown(frame[name]) for name in frame}


def draw_cases(frame, bounds, seed):
    """Return some filters and some rules, each with its rows. The same seed draws the same ones."""
    filters, rules = list(expected_filters(frame, bounds)), list(expected_violations(frame, bounds))
    return [[(case, rows_of(mask)) for case, mask in Random(seed).sample(each, CASES)] for each in (filters, rules)]


def check_filters(data, filters):
    rows = data.to_arrow().to_pylist()
    for term, expected in filters:
        assert data.to_arrow(filters=[term]).to_pylist() == [rows[each] for each in expected], term


def check_violations(data, rules, constants):
    expected = {rule.format(**constants): rows for rule, rows in rules}
    results = [check_constraints(data, list(expected)).violations]
    results += [find_violations(t, parse(expected, t.names)).values() for t in (read_table(data), Table.of(data))]
    for found in results:
        assert dict.fromkeys(expected, ()) | {each.constraint: each.rows for each in found} == expected


@pytest.fixture(scope="module")
def workspace():
    with open_workspace() as space:
        yield space


def check_reports(parquet, data, leaks, missing):
    found, changes = profile(data, examples=len(leaks) + 1), diff(parquet, data, examples=0)
    assert tuple(each.sample.index for each in found.leaked_samples) == leaks
    assert [each.missing for each in found.columns] == missing
    assert (changes.added, changes.removed, changes.shared_after) == (0, 0, found.shared)


@pytest.mark.parametrize("seed", SEEDS)
def test_every_format_agrees_with_pandas(seed, directory, workspace, caplog):
    rng = Random(seed)
    train, test = generate(rng)
    bounds = {
        name: rng.sample([rng.choice(shown(train[name].dropna())), DRAWS[kind_of(name)](rng)], 2)
        for name in rng.sample(list(train), 2)
    }
    # Only Parquet stores the order of categories. In other formats they are text.
    as_text = {name: "string" for name in train if kind_of(name) == "level"}
    parquet_cases = draw_cases(train, bounds, seed)
    other_cases = draw_cases(train.astype(as_text), bounds, seed) if as_text else parquet_cases
    leaks, missing = expected_leaks(train, test), pd.concat([train, test]).isna().sum().tolist()
    versions = []
    for label in ("parquet", "workbook", *rng.sample(CSV_SPELLINGS, 3)):
        spelling = SPELLINGS[label]
        print("checking", label)  # noqa: T201 - shown with a failure
        files = {f"train.{spelling.suffix}": spelling.encode(train), f"test.{spelling.suffix}": spelling.encode(test)}
        versions.append(data := directory(files, **spelling.read_options(train)))
        split, (filters, rules) = data.split("train"), parquet_cases if label == "parquet" else other_cases
        assert values_of(split.to_pandas()) == values_of(train)
        assert values_of(data.split("test").to_pandas(list(test))) == values_of(test)
        check_filters(split, filters)
        check_violations(split, rules, {name: constant(name, bound, spelling) for name, (bound, _) in bounds.items()})
        samples = SampleTable(data)
        _, leaked = find_shared(workspace, samples, samples.content(), len(test))
        assert tuple(each.sample.index for each in leaked) == leaks
    if seed % REPORT_INTERVAL == 0:
        check_reports(versions[0], rng.choice(versions[1:]), leaks, missing)
    assert not caplog.messages
