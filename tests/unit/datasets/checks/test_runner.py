"""SQL checks select the rows that pandas does, or are undecided."""

import datetime as dt
import decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from synod.datasets.checks import relations
from synod.datasets.checks.queries import Query
from synod.datasets.checks.runner import run_queries
from synod.datasets.content import Data, ReadOptions


@pytest.fixture
def publish(md):
    return lambda data, name="t": md.open(md.draft("dataset", name, data=data, publish="revision"))


@pytest.fixture
def check(md):
    def check(data, *queries, examples=None):
        named = [Query(str(number), sql) for number, sql in enumerate(queries)]
        return run_queries(data, named, md.open, examples=examples).checks

    return check


def selected(outcome):
    assert outcome.result != "undecided", outcome.reason
    return [] if outcome.examples is None else sorted(outcome.examples.column(0).to_pylist())


@pytest.mark.parametrize("memory", [0, 1 << 20])
@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_a_pattern_a_foreign_key_and_an_aggregate_agree_with_pandas(
    *, publish, table, check, monkeypatch, suffix, memory
):
    monkeypatch.setattr(relations, "MEMORY_BYTES_MAX", memory)
    random = np.random.default_rng(0)
    frame = pd.DataFrame({"id": range(300), "shop": random.integers(0, 12, 300), "price": random.random(300).round(2)})
    frame["code"] = random.choice(["AB-1", "ab-1", "XY-22", "XY"], 300)
    publish({"shop": range(10)}, "shops")
    found = check(
        table(f"t.{suffix}", frame.to_csv(index=False) if suffix == "csv" else frame.to_parquet()),
        r"SELECT * FROM data WHERE NOT regexp_full_match(code, '[A-Z]{2}-\d+'); -- a comment",
        'FROM data ANTI JOIN "shops@latest" USING (shop)',
        "SELECT shop FROM data GROUP BY shop HAVING avg(price) > 0.52",
    )
    means = frame.groupby("shop").price.mean()
    expected = frame.id[~frame.code.str.fullmatch(r"[A-Z]{2}-\d+")], frame.id[frame.shop > 9], means.index[means > 0.52]
    assert list(map(selected, found)) == list(map(list, expected))
    assert [(each.violations, each.rows) for each in found] == [(len(each), 300) for each in expected]


def test_only_the_columns_that_decide_a_check_are_read(publish, check, monkeypatch):
    data, read, batches = publish({"a": [1, 1], "b": [2, 3], "c": [[4], [4]]}), [], Data.batches
    monkeypatch.setattr(Data, "batches", lambda self, names, **more: read.extend(names) or batches(self, names, **more))
    assert [each.result for each in check(data, "SELECT * FROM data WHERE b < 0", "FROM data WHERE B > 5")] == [
        "passed"
    ] * 2
    assert read == ["b"]
    distinct, whole = check(data, "SELECT DISTINCT * FROM data", "FROM data d WHERE d::VARCHAR LIKE '%3%'", examples=1)
    assert (distinct.violations, len(distinct.examples)) == (2, 1)
    assert whole.examples.to_pylist() == [{"a": 1, "b": 3, "c": [4]}]


def test_a_query_reaches_no_file_no_server_and_no_variable(publish, check, tmp_path, web):
    (secret := tmp_path / "secret.csv").write_text("a\n1\n")
    data, out = publish({"a": [1]}), tmp_path / "out.csv"
    found = check(
        data,
        f"FROM read_csv('{secret}')",
        f"FROM '{secret}'",
        f"FROM glob('{tmp_path}/*')",
        f"FROM read_text('{web.url('secret.csv')}')",
        f"COPY data TO '{out}'",
        f"ATTACH '{out}'",
        "SET enable_external_access = true",
        "DROP VIEW data",
        "SELECT 1; SELECT 2",
        "FROM tables",
        "",
    )
    assert {each.result for each in found} == {"undecided"}
    assert "cannot read files" in found[0].reason
    assert (out.exists(), web.requests) == (False, [])


def test_a_broken_query_says_why_and_the_others_still_run(publish, check):
    queries = (
        "SELEC 1",
        "FROM data WHERE agee < 0",
        "FROM t",
        'FROM "gone@1.0.0"',
        "FROM data WHERE s::INT > 0",
        "FROM data",
    )
    *broken, last = check(publish({"age": [1], "s": ["x"]}), *queries)
    for outcome, reason in zip(broken, ("syntax", '"age"', "is called data", "gone", "convert"), strict=True):
        assert (outcome.result, outcome.violations, reason in outcome.reason) == ("undecided", None, True), (
            outcome.reason
        )
    assert last.result == "failed"


def test_splits_are_checked_together_and_can_be_named(directory, check):
    data = directory({"train.csv": "id\n1\n2\n", "test.csv": "id\n2\n3\n"})
    found = check(data, "FROM data", "FROM data.test SEMI JOIN data.train USING (id)")
    assert list(map(selected, found)) == [[1, 2, 2, 3], [2]]
    own, other = check(data.split("test"), "FROM data", "FROM data.train")
    assert (own.name, own.rows, selected(own), selected(other)) == ("0 (test)", 2, [2, 3], [1, 2])


def test_a_version_without_a_table_has_a_row_for_each_file(directory, check):
    data = directory({"cat/1.png": b"x", "dog/2.png": b"xyz"})
    assert selected(*check(data, 'SELECT label_name FROM data WHERE "file size" < 2')) == ["cat"]


@pytest.mark.parametrize(
    ("cells", "condition", "rows"),
    [
        (pa.array([float("nan"), 1.0]), "x IS NULL", [0]),
        (pa.array([float("nan"), 1.0]), "x > 0", [1]),
        (pa.array([0.3, 0.4], pa.float32()), "x > 0.3", [1]),
        (pa.array(np.array([0.3, 0.4], np.float16)), "x > 0.3", [1]),
        (pa.array([decimal.Decimal("0.10"), decimal.Decimal("0.11")]), "x > 0.1", [1]),
        (pa.array(["a", "b"]).dictionary_encode(), "x = 'b'", [1]),
        (pa.nulls(2), "x IS NULL", [0, 1]),
        *(
            (
                pa.array([dt.datetime(2024, 1, 1, hour, tzinfo=dt.UTC) for hour in (12, 20)], pa.timestamp("us", zone)),
                "x >= '2024-01-02'",
                [1],
            )
            for zone in ("Asia/Tokyo", "+05:00")
        ),
    ],
)
def test_values_mean_what_they_do_in_filters(publish, check, cells, condition, rows):
    assert selected(*check(publish(pa.table({"n": [0, 1], "x": cells})), f"FROM data WHERE {condition}")) == rows


def test_an_interval_is_returned_as_text(publish, check):
    (outcome,) = check(publish({"a": [1]}), "SELECT a, to_days(a::INT) AS late FROM data")
    assert outcome.examples.to_pylist() == [{"a": 1, "late": "1 day"}]


def test_names_stay_names(publish, check):
    data = publish({"a": [1], "A": [2], 'x" FROM y; --': [3]})
    unclear, second, quoted = check(
        data, 'SELECT "A" FROM data', 'SELECT "A:2" FROM data', 'SELECT "x"" FROM y; --" FROM data'
    )
    assert (unclear.result, selected(second), selected(quoted)) == ("undecided", [2], [3])


def test_a_cell_that_misses_its_type_is_a_violation_and_the_others_are_compared(md, directory):
    data = directory({"train.csv": "id,x\n1,100\n2,9\n", "test.csv": "id,x\n3,many\n4,NA\n5,20\n"})
    queries = [Query("all", "FROM data WHERE x > 12"), Query("test", "FROM data.test WHERE x IS NULL")]
    options = ReadOptions(types={"x": "int64", "id": "int64"})
    wrong, right, *others = run_queries(data, queries, md.open, examples=None, options=options).checks
    assert [(each.name, each.result) for each in (wrong, right)] == [("type of x", "failed"), ("type of id", "passed")]
    assert wrong.examples["x"].to_pylist() == ["many"]
    assert list(map(selected, others)) == [[1, 5], [3, 4]]
