"""Violations of declared constraints are always reported."""

import itertools
import operator
from random import Random

import pytest

from replica.datasets.detection import Table, detect, violations
from replica.datasets.detection.constraints import parse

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
    return next(iter(violations.find_violations(table, parse([text], table.names)).values()), None)


@pytest.mark.parametrize("text", CONSTRAINTS)
def test_the_reported_rows_conflict_and_the_others_are_consistent(text, monkeypatch):
    monkeypatch.setattr(violations, "PAIRS_PER_CHUNK", 20)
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
    monkeypatch.setattr(violations, "PAIRS_MAX", 100)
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


def test_findings_that_0_4_pickled_have_no_violations():
    found = detect({"a": ["x", "y"] * 10})
    restored = object.__new__(type(found))
    restored.__setstate__(found.__getstate__()[:6])
    assert (restored.violations, restored.table) == ((), found.table)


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
