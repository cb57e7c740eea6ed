"""A query that orders text with digits, or overlooks a spelled missing value, is undecided."""

import pandas as pd
import pytest

from synod.datasets.checks.queries import Query
from synod.datasets.checks.runner import run_queries
from synod.datasets.content import ReadOptions

ROWS = {"n": [1, 2], "size": ["100 oz", "9 oz"], "name": ["NULL", "Bo"]}


@pytest.fixture
def check(md):
    def check(sql, rows=ROWS, **options):
        data = md.open(md.draft("dataset", "t", data=rows, options=options, inherit=False))
        return run_queries(data, [Query("q", sql)], md.open, examples=0).checks[0]

    return check


@pytest.mark.parametrize(
    "sql",
    [
        "FROM data WHERE size > '12 oz'",
        "FROM data d WHERE trim(d.SIZE) NOT BETWEEN '1' AND '5'",
        "WITH t AS (SELECT coalesce(size, '') AS s FROM data) FROM t WHERE s < '5'",
        "SELECT max(size) FROM data",
        "SELECT arg_max(n, size) FROM data",
        "FROM data QUALIFY lag(n) OVER (ORDER BY size) > n",
        "SELECT size FROM data ORDER BY 1 LIMIT 1",
        "FROM data WHERE '5' > ALL (SELECT size FROM data)",
        "FROM data t(a, b, c) WHERE b > '5'",
        "WITH t(s) AS (SELECT size FROM data) FROM t WHERE s > '5'",
        "FROM (SELECT name AS s FROM data UNION ALL SELECT size FROM data) WHERE s > '5'",
    ],
)
def test_text_with_digits_has_no_order_until_it_is_declared(check, sql):
    outcome = check(sql)
    assert (outcome.result, "--type" in outcome.reason) == ("undecided", True)
    assert check(sql, types={"size": "string"}).result != "undecided"


@pytest.mark.parametrize(
    ("sql", "count"),
    [
        ("FROM data WHERE size = '9 oz' ORDER BY size", 1),
        ("FROM data WHERE split_part(size, ' ', 1)::INT > 12", 1),
        ("FROM data WHERE length(size) > 4", 1),
        ("FROM data WHERE name > 'C'", 1),
        ("FROM data WHERE size IS NULL", 0),
        ("FROM data WHERE name IS NULL OR name = 'NULL'", 1),
    ],
)
def test_other_uses_of_text_are_decided(check, sql, count):
    assert check(sql).violations == count


@pytest.mark.parametrize(
    "sql",
    [
        "FROM data WHERE name IS NULL",
        "FROM data WHERE COLUMNS('na.*') IS NULL",
        "SELECT count(name) FROM data HAVING count(name) < count(*)",
    ],
)
def test_a_spelled_missing_value_passes_no_test_for_null(check, sql):
    outcome = check(sql)
    assert (outcome.result, "--missing NULL" in outcome.reason) == ("undecided", True)
    assert check(sql, missing=["NULL"]).result == "failed"


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_an_empty_text_passes_no_test_for_null(md, table, suffix):
    frame = pd.DataFrame({"n": [1, 2], "name": ["", "Bo"]})
    data = table(f"t.{suffix}", frame.to_csv(index=False) if suffix == "csv" else frame.to_parquet())
    for options, results in ((None, {"failed", "undecided"}), (ReadOptions(missing=("",)), {"failed"})):
        query = Query("q", "FROM data WHERE name IS NULL")
        assert run_queries(data, [query], md.open, examples=0, options=options).verdict in results


@pytest.mark.parametrize(
    ("cells", "bound"),
    [
        (["2024-01-01T09:00", "2024-01-01 11:00", "NA"], "2024-01-01 10:00"),
        (["2024-01-01T12:00+03:00", "2024-01-01T11:00Z"], "2024-01-01 10:00:00+00"),
        (["09:30", "11:00"], "9:45"),
        (["2024-01", "2024-10"], "2024-02"),
    ],
)
def test_iso_text_is_ordered_as_what_it_is(check, cells, bound):
    rows = {"n": range(len(cells)), "x": cells}
    assert [check(f"FROM data WHERE x > '{bound}' AND n {test} 1", rows).violations for test in ("=", "<>")] == [1, 0]


def test_ordered_categories_are_not_ordered_alphabetically(check):
    levels = ["low", "medium", "high"]
    frame = pd.DataFrame({"level": pd.Categorical(levels, levels, ordered=True)})
    assert check("FROM data WHERE level > 'medium'", frame).result == "undecided"
