"""Violations of declared constraints are always reported."""

import itertools
import operator
from random import Random

import numpy as np
import pytest

from synod.datasets.detection import Table, checker, detect, read_table
from synod.datasets.detection.constraints import measure, parse
from synod.datasets.detection.context import Cells
from synod.datasets.detection.lineage import annotation_properties
from tests.unit.datasets.detection.tables import find_violations

pytestmark = pytest.mark.heavy

CONSTRAINTS = {
    "t1&GT(t1.a,t1.b)": lambda r, s: r is s and r[0] > r[1],
    "t1&EQ(t1.a,'3')&LTE(t1.c,'9')": lambda r, s: r is s and r[0] == 3 and r[2] <= 9,
    "a -> b": lambda r, s: r[0] == s[0] and r[1] != s[1],
    "t1&t2&EQ(t1.a,t2.a)&EQ(t1.b,t2.b)": lambda r, s: r is not s and r[:2] == s[:2],
    "t1&t2&GT(t1.a,t2.a)&LT(t1.b,t2.b)": lambda r, s: r[0] > s[0] and r[1] < s[1],
    "t1&t2&EQ(t1.a,t2.a)&GTE(t1.b,t2.c)": lambda r, s: r is not s and r[0] == s[0] and r[1] >= s[2],
}


def find(rows, text):
    table = Table.of({name: list(map(operator.itemgetter(n), rows)) for n, name in enumerate("abc")})
    return next(iter(find_violations(table, parse([text], table.names)).values()), None)


@pytest.mark.parametrize("text", CONSTRAINTS)
def test_the_reported_rows_conflict_and_the_others_are_consistent(text, monkeypatch):
    monkeypatch.setattr(checker, "PAIRS_PER_CHUNK", 20)
    for seed in range(20):
        rng = Random(seed)
        rows = [[rng.choice([2, 3, 10, 11]) for _ in "abc"] for _ in range(rng.randint(1, 12))]
        pairs = [{i, j} for (i, r), (j, s) in itertools.product(enumerate(rows), repeat=2) if CONSTRAINTS[text](r, s)]
        blamed = set(found.rows if (found := find(rows, text)) else ())
        assert blamed <= set().union(*pairs)
        assert all(pair & blamed for pair in pairs)


def test_a_dependency_blames_the_minority_and_ignores_missing_keys():
    assert find([(1, 5, 0), (1, 5, 0), (1, 6, 0), ("", 1, 0), ("", 2, 0)], "a -> b").rows == (2,)


def test_too_many_pairs_are_sampled_and_the_report_says_so(monkeypatch):
    monkeypatch.setattr(checker, "PAIRS_MAX", 100)
    assert "sample" in find([(n, n, 0) for n in range(30)], "t1&t2&GT(t1.a,t2.a)&LT(t1.b,t2.b)").summary()


def test_violating_rows_count_as_wrong_unless_one_is_labelled_right():
    rng = Random(0)
    starts = [rng.randrange(20, 80) for _ in range(200)]
    table = {"start": starts, "end": [each + (5 if row % 20 else -5) for row, each in enumerate(starts)]}
    found = detect(table, constraints=["t1&GT(t1.start,t1.end)"])
    assert found.violations[0].rows == tuple(range(0, 200, 20))
    assert found.wrong[::20].any(axis=1).all()
    refuted = detect(table, {0: {name: cells[0] for name, cells in table.items()}}, ["t1&GT(t1.start,t1.end)"])
    assert refuted.violations == found.violations
    assert not refuted.wrong[20::20].any(axis=1).all()


@pytest.mark.parametrize("placeholder", ["NA", "n/a", "-", " "])
def test_a_placeholder_among_numbers_or_dates_has_no_order_and_joins_no_row(placeholder):
    rows = [
        (130, "2024-02-01", 1),
        (30, "2024-02-03", 2),
        (placeholder, placeholder, 3),
        (placeholder, "2024-02-04", 4),
    ]
    assert find(rows, "t1&GT(t1.a,'120')").rows == (0,)
    assert find(rows, "t1&LT(t1.a,'0')") is None
    assert find(rows, "t1&LT(t1.b,'2024-01-01')") is find(rows, "t1&GT(t1.b,'2025-01-01')") is None
    assert find(rows, "a -> c") is None


def test_a_placeholder_among_words_is_a_value_in_a_dependency():
    rows = [("DE", "Germany", 0), ("NA", "Namibia", 0), ("NA", "Namibia", 0), ("NA", "Nambia", 0)]
    assert find(rows, "a -> b").rows == (3,)


@pytest.mark.parametrize(
    ("cells", "text", "rows"),
    [
        (["3,2", "45,5", "9"], "GT(t1.a,'10')", (1,)),
        (["3,2", "45,5", "9,6"], "GT(t1.a,'9,5')", (1, 2)),
        (["01.02.2025", "28.01.2024", "02.01.2025"], "GT(t1.a,'2025-01-15')", (0,)),
        (["1/2/2024", "12/31/2024", "3/4/2024"], "GT(t1.a,'4/1/2024')", (1,)),
        (["1/2/2024", "31/12/2023", "3/1/2024"], "GT(t1.a,'2024-01-15')", (0,)),
        (["1/13/2024 9:05 AM", "1/13/2024 1:05 PM"], "GT(t1.a,'2024-01-13 12:00')", (1,)),
        (["2024-01-01 00:00:00", "2024-01-02 00:00:00"], "GT(t1.a,'2024-01-01')", (1,)),
        (["2024-01-01 00:00:00", "2024-01-01 08:00:00"], "EQ(t1.a,'2024-01-01')", (0,)),
        (["2024-01-01T08:00:00", "2024-01-01T12:00:00"], "GT(t1.a,'2024-01-01 10:00')", (1,)),
        (["2024-10-27 02:30:00+02:00", "2024-10-27 02:10:00+01:00"], "GT(t1.a,'2024-10-27T01:00Z')", (1,)),
        (["2024-03-31 00:00:00+01:00", "2024-03-31 00:30:00+01:00"], "GT(t1.a,'2024-03-31')", (1,)),
        (["2024/01/05", "2024/3/1"], "GT(t1.a,'2024-02-01')", (1,)),
        ([90.0, 9.0, None], "EQ(t1.a,'90')", (0,)),
        (["0,20", "2,00"], "IQ(t1.a,'0.2')", (1,)),
        ([True, False], "EQ(t1.a,'true')", (0,)),
        (["01067", "80331"], "EQ(t1.a,'1067')", ()),
        (["3.1", "3.10"], "EQ(t1.a,'3.1')", (0,)),
        (["9007199254740993", "9007199254740992"], "EQ(t1.a,'9007199254740992')", (1,)),
    ],
)
def test_numbers_dates_and_truth_values_are_compared_by_value(cells, text, rows):
    table = Table.of({"a": cells})
    rules = parse([f"t1&{text}"], table.names)
    assert tuple(row for each in find_violations(table, rules).values() for row in each.rows) == rows
    features = measure(table, rules, Cells(0, np.arange(table.rows), table.columns[0].codes))
    assert tuple(np.flatnonzero(features[:, 0])) == rows


@pytest.mark.parametrize(
    ("cells", "advice"),
    [
        (["12 oz", "8 oz"], "--type a=string"),
        (["9:30", "11:00"], "--type a=%H:%M"),
        (["1/2/2024", "3/4/2024"], "--type a=%d/%m/%Y or --type a=%m/%d/%Y"),
        (["02.11.24", "28.10.24"], "--type a=%d.%m.%y"),
        (["1,200", "950"], "--type a=number or --type a=number_comma"),
        (["Jan 2024", "Feb 2024"], "--type a=string"),
        (["2024-01-02", "100"], "--type a=string"),
        (["A01", "A02"], "--type a=string"),
        (["2024-01-02T08:00Z", "2024-01-02T09:00"], "--type a=timestamptz"),
        (["2024-01-02", "NA"], None),
        (["1.5", "1.200"], None),
        (["Ann", "Bo"], None),
    ],
)
def test_an_order_that_would_rest_on_a_guess_is_undecided(cells, advice):
    found = detect({"a": cells}, None, ["t1&t2&GT(t1.a,t2.a)&LT(t1.a,t2.a)"])
    assert [advice in each.reason for each in found.violations] == [True] * bool(advice)
    assert all("undecided" in each for each in annotation_properties(found, 5)["violations"])


def test_each_column_has_its_own_notation():
    assert find([(1.125, "3,20", 0), (2.375, "1,05", 0), (0.5, "4,40", 0)], "t1&GT(t1.a,t1.b)").rows == (1,)
    assert find([("13/02/2024", "02/14/2024", 0), ("04/03/2024", "03/02/2024", 0)], "t1&GT(t1.a,t1.b)").rows == (1,)


@pytest.mark.parametrize(("cells", "is_open"), [(["3,2", "1,5"], True), (["3.2", "1.5"], False), (["3", "2"], False)])
def test_a_constant_whose_point_may_separate_thousands_is_undecided(cells, is_open):
    assert find([(cell, 0, 0) for cell in cells], "t1&GT(t1.a,'1.250')").rows == (() if is_open else (0, 1))


def test_the_declared_decimal_mark_decides_an_ambiguous_column(tmp_path):
    (tmp_path / "towns.csv").write_text("town;a\nAu;1.200\nEgg;950\n")
    table = read_table(tmp_path / "towns.csv", {"thousands": "."})
    assert [each.rows for each in detect(table, constraints=["t1&GT(t1.a,'1000')"]).violations] == [(0,)]
