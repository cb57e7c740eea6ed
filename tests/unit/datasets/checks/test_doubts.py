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
        "FROM (SELECT name AS s FROM data UNION ALL SELECT size FROM data) WHERE s > 'A'",
        "FROM data WHERE replace(size, ' oz', '') > '9'",
        "FROM data WHERE split_part(size, ' ', 1) > '9'",
        "FROM data WHERE size[:3] || '' > '9'",
        "FROM data WHERE size::TEXT COLLATE NOCASE > '9'",
        "FROM data WHERE #2 > '9'",
        "FROM data WHERE list_max([size, '9']) = '9'",
        "FROM data, unnest([size]) u(s) WHERE s > '9'",
        "FROM (SELECT * RENAME (size AS s) FROM data) WHERE s > '9'",
        "FROM (SELECT * REPLACE (size AS n) FROM data) WHERE n > '9'",
        "FROM (UNPIVOT data ON size INTO NAME k VALUE s) WHERE s > '9'",
        "FROM data ASOF JOIN (SELECT '9' AS size) USING (size)",
        "FROM main.data WHERE size > '9'",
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
        ("FROM data WHERE name IS NULL OR trim(name) IN ('', 'NULL')", 1),
        ("FROM data WHERE strpos(size, ' ') + 1 > 3", 1),
        ("FROM data WHERE try_cast(name AS INT) IS NULL", 2),
    ],
)
def test_other_uses_of_text_are_decided(check, sql, count):
    assert check(sql).violations == count


@pytest.mark.parametrize(
    "sql",
    [
        "FROM data WHERE name IS NULL",
        "FROM data WHERE COLUMNS('na.*') IS NULL",
        "FROM data WHERE name IS NOT DISTINCT FROM NULL",
        "FROM data WHERE name::TEXT IS NULL",
        "FROM data WHERE name IS NULL OR size = 'NULL'",
        "FROM (SUMMARIZE data) WHERE null_percentage > 0",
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


def test_a_part_of_iso_text_keeps_its_order(check):
    assert (
        check("FROM data WHERE left(x, 4) > '2023'", {"x": ["2023-12-31T23:00Z", "2024-01-01T09:00Z"]}).violations == 1
    )


@pytest.mark.parametrize(
    ("cells", "condition"),
    [
        (["2024-01", "2024-10"], "x > '2024-9'"),
        (["few", "many"], "x < '5'"),
        (["02-11-24", "03-11-24"], "x::DATE > '2020-01-01'"),
        (["02/11/24", "03/11/24"], "x = DATE '2024-11-02'"),
    ],
)
def test_text_is_not_compared_with_another_kind_of_value(check, cells, condition):
    assert "--type" in check(f"FROM data WHERE {condition}", {"x": cells}).reason


def test_a_spelled_missing_value_is_not_ordered_as_a_word(md, table):
    data, query = table("t.csv", "n,month\n1,2024-01\n2,NA\n"), Query("q", "FROM data WHERE month > '2024-06'")
    assert "--missing NA" in run_queries(data, [query], md.open, examples=0).checks[0].reason
    assert run_queries(data, [query], md.open, examples=0, options=ReadOptions(missing=("NA",)))


def test_a_query_in_quotes_is_refused(check):
    assert "query_table" in check("FROM data WHERE n IN (SELECT n FROM query_table('data') WHERE #2 > '9')").reason


def test_a_short_year_needs_its_century(md):
    data = md.open(md.draft("dataset", "t", data={"born": ["1/13/63", "2/3/85"]}))
    for century, result in ((None, "undecided"), (1930, "failed")):
        options = ReadOptions(types={"born": "%m/%d/%y"}, century=century)
        query = Query("q", "FROM data WHERE born < '1970-01-01'")
        assert run_queries(data, [query], md.open, examples=0, options=options).verdict == result


@pytest.mark.parametrize("offset", ["+02:00", "+0530", "+02"])
def test_a_date_means_midnight_in_the_zone_of_iso_text(check, offset):
    rows = {"x": [f"2024-01-01T23:30:00{offset}", f"2024-01-02T00:30:00{offset}", "NA"]}
    assert check("FROM data WHERE x >= '2024-01-02'", rows).violations == 1
    assert check("FROM data WHERE try_cast(x AS TIMESTAMPTZ) >= '2024-01-02'", rows).violations == 1


def test_a_date_is_refused_beside_times_of_several_zones(check):
    rows = {"x": ["2024-01-02 00:30:00+01:00", "2024-07-02 00:30:00+02:00"]}
    assert "offset" in check("FROM data WHERE x >= '2024-07-02'", rows).reason
    assert check("FROM data WHERE x >= '2024-07-02 00:00:00+02:00'", rows).violations == 1


def test_ordered_categories_are_not_ordered_alphabetically(check):
    levels = ["low", "medium", "high"]
    frame = pd.DataFrame({"level": pd.Categorical(levels, levels, ordered=True)})
    assert check("FROM data WHERE level > 'medium'", frame).result == "undecided"
