"""Doubtful readings warn, wrong ones are corrected or refused, and every tool uses the reader's values."""

import datetime as dt
import io
import json
import subprocess
import sys
from decimal import Decimal

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from synod.datasets.content import ContentError, Data, DataWarning, NotATable, Undecidable
from synod.datasets.exploration import diff, profile
from synod.metadata import Artifact
from tests.support.releases import RELEASE_0_9, environment_of, released_sources
from tests.unit.datasets.content.connectors.type_advice_support import encode
from tests.unit.datasets.content.tables.generated_tables import SPELLINGS

X = "the x"
LEVELS = ["low", "medium", "high"]


def parquet(cells):
    pq.write_table(pa.table({"n": range(len(cells)), X: cells}), file := io.BytesIO())
    return file.getvalue()


def values(data, *term):
    return data.to_arrow(filters=[(X, *term)] if term else None)[X].to_pylist()


def ordered(cells, levels):
    return pa.array(pd.Categorical(cells, levels, ordered=True))


def test_a_dash_after_the_decimal_mark_is_no_minus(table):
    prices = {"12,-": 12, "1.299,\u2013": 1299, "5,-- €": 5, "-7,-": -7, "(8,-)": -8, "9,5-": -9.5, "3-": -3}
    data = table("t.csv", encode(prices), types={X: "number_comma"})
    assert (values(data), data.manifest.layout) == (list(prices.values()), 6)
    assert values(table("t.csv", encode(["1'200.-"]), types={X: "number"})) == [1200]
    assert table("t.csv", encode(["3-"]), types={X: "number"}).manifest.layout == 5


@pytest.mark.parametrize(
    ("name", "content", "options", "warning", "read"),
    [
        ("t.csv", encode(["1,250"]), {"types": {X: "number"}, "decimal": ","}, "x=number_comma", [1250]),
        ("t.csv", encode(["1.250"]), {"types": {X: "number_comma"}, "thousands": ","}, "x=number'", [1250]),
        ("t.parquet", parquet(pa.array([1], pa.int32())), {"types": {X: "date"}}, "days since", [dt.date(1970, 1, 2)]),
    ],
    ids=["comma", "point", "days"],
)
def test_a_doubtful_reading_stays_and_warns(table, *, name, content, options, warning, read):
    with pytest.warns(DataWarning, match=warning):
        data = table(name, content, **options)
    assert values(data) == read


@pytest.mark.parametrize("suffix", ["xlsx", "jsonl"])
def test_percentages_beside_plain_numbers_are_refused(table, suffix):
    with pytest.raises(NotATable, match="two scales"):
        table(f"t.{suffix}", encode([0.05, "7%"], suffix), types={X: "number"})


@pytest.mark.parametrize(
    "content", ['n,the x\n1,"1,10"\n2,"2,3"\n', "n;the x\n1.5;1,10\n2.5;2,3\n", "n\tthe x\n1\t1,10\n2\t2,3\n"]
)
def test_cells_that_may_be_lists_stay_text(table, content):
    with pytest.warns(DataWarning, match="x=number_comma"):
        assert values(table("t.csv", content)) == ["1,10", "2,3"]


def test_a_certain_reading_does_not_warn(table):
    assert values(table("t.csv", encode(["1.5"]), types={X: "number"}, decimal=",")) == [1.5]
    assert values(table("t.csv", encode(["5%", "0", "NA"]), types={X: "number"})) == [5, 0, None]
    assert values(table("t.csv", 'n,the x\n1,"1,10"\n', decimal=",")) == [1.1]
    assert values(table("t.csv", 'n,the x\n1,"1,10"\n2,"1,05"\n')) == [1.1, 1.05]


@pytest.mark.parametrize("suffix", ["csv", "xlsx", "jsonl", "parquet"])
@pytest.mark.parametrize(
    ("cell", "kind", "day"),
    [(1122024, "%d%m%Y", "2024-12-01"), (1122024, "%m%d%Y", "2024-01-12"), (111, "%y%m%d", "2000-01-11")],
)
def test_an_integer_gets_its_leading_zeros_back(table, *, suffix, cell, kind, day):
    content = parquet([cell]) if suffix == "parquet" else encode([cell], suffix)
    assert values(table(f"t.{suffix}", content, types={X: kind})) == [dt.date.fromisoformat(day)]


@pytest.mark.parametrize(
    ("cells", "kind"),
    [
        *(([1_700_000_000 * unit], kind) for unit in (1, 10**3, 10**9) for kind in ("timestamp", "timestamptz")),
        (pa.array([20240102], pa.int32()), "date"),
        ([2024111], "%Y%m%d"),
        ([1122024, 2532024], "%d%m%Y"),
    ],
)
def test_integers_that_would_be_misread_as_times_are_refused(table, cells, kind):
    with pytest.raises(NotATable, match=r"'the x'.*Nothing was published"):
        table("t.parquet", parquet(cells), types={X: kind})


def test_integers_that_were_read_rightly_still_are(table):
    assert values(table("t.parquet", parquet([1_700_000_000 * 10**6]), types={X: "timestamptz"}))[0].year == 2023
    assert values(table("t.parquet", parquet([2532024]), types={X: "%d%m%Y"})) == [dt.date(2024, 3, 25)]


PUBLISH_AND_CACHE = """
import json, sys, synod
with synod.connect("memory:") as store:
    md = synod.Metadata(store)
    types = {"price": "number_comma", "day": "%d%m%Y", "at": "timestamptz"}
    version = md.publish(md.draft("dataset", "t", data=sys.argv[1], options={"types": types}))
    assert md.open(version)[0]["price"] == -12
    print(json.dumps({"uri": version.uri, "digest": version.digest, "custom": version.custom}))
"""


@pytest.mark.peers
def test_a_version_of_0_9_is_corrected_despite_its_cache_and_says_so(tmp_path):
    columns = {"price": ["12,-", "1,5"], "day": [1122024, 2532024], "at": [1_700_000_000] * 2}
    pq.write_table(pa.table(columns), path := tmp_path / "t.parquet")
    sources = released_sources(tmp_path / "release", RELEASE_0_9)
    command = [sys.executable, "-c", PUBLISH_AND_CACHE, path]
    stored = json.loads(subprocess.check_output(command, cwd=sources, env=environment_of(sources)))
    for _ in ("fills the cache", "uses the cache"):
        with pytest.warns(DataWarning, match="t@1.0.0") as seen:
            rows = Data(Artifact(id=1, type="synod.dataset", name="t@1.0.0", **stored))[:]
        assert [(row["price"], str(row["day"])) for row in rows] == [(12, "2024-12-01"), (1.5, "2024-03-25")]
        assert [str(each.message).split("'")[1] for each in seen] == list(columns)


@pytest.mark.parametrize(
    ("cells", "bound"),
    [
        (pa.array([0.1, 0.3, 0.7], pa.float32()), 0.3),
        ([Decimal(each) for each in ("0.10", "0.35", "0.70")], 0.35),
        (ordered(LEVELS, LEVELS), "medium"),
        ([dt.date(2019, 3, day) for day in (14, 15, 16)], "2019-03-15"),
        (pd.date_range("2019-03-14", periods=3, tz="Asia/Tokyo"), "2019-03-15"),
        (pd.date_range("2019-03-14", periods=3, tz="Asia/Tokyo"), "2019-03-14T15:00Z"),
        (pd.date_range("2019-03-15", periods=3, freq="ns"), "2019-03-15 00:00:00.000000001"),
        ([dt.time(hour) for hour in (7, 8, 9)], "08:00"),
    ],
)
def test_a_bound_is_read_as_its_columns_type(table, cells, bound):
    data = table("t.parquet", parquet(cells))
    every = values(data)
    assert (values(data, "<=", bound), values(data, ">", bound)) == (every[:2], every[2:])
    assert values(data, "==", bound) == values(data, "in", [bound]) == every[1:2]
    assert [row["n"] for row in data.by_row(["n"], [[(X, "<", bound)], [("n", "==", 2)]])] == [0, 2]


@pytest.mark.parametrize("bound", ["03/04/2019", "2019-03-15T00:00Z"])
def test_a_bound_that_is_no_time_of_the_column_is_refused(table, bound):
    with pytest.raises(ContentError, match=r"'the x'.*ISO 8601"):
        values(table("t.csv", encode(["2019-03-15"])), ">", bound)


def test_a_member_that_the_type_cannot_hold_matches_nothing(table):
    assert values(table("t.parquet", parquet([Decimal("0.30")])), "in", [0.3, 0.333]) == [Decimal("0.30")]
    assert values(table("t.parquet", parquet([Decimal("0.30")])), "in", [0.333]) == []
    assert values(table("t.parquet", parquet(pa.array([0], "timestamp[ns]"))), "in", ["9999-12-31"]) == []
    assert values(table("t.csv", encode(["2019-03-15"])), "in", ["2019-03-15 12:00"]) == []


def test_nan_keeps_its_meaning_in_filters(table):
    data = table("t.parquet", parquet([1.0, 2.0, float("nan"), None]))
    terms = ("!=", 1.0), ("not in", [1.0]), ("==", None), (">", 0.0)
    assert [data.to_arrow(filters=[(X, *t)])["n"].to_pylist() for t in terms] == [[1, 2], [1, 2, 3], [2, 3], [0, 1]]


def test_an_unknown_category_is_refused_unless_an_arrow_expression_names_it(table):
    data = table("t.parquet", parquet(ordered(LEVELS, LEVELS)))
    assert data.to_arrow(filters=pc.field(X) >= "medium")[X].to_pylist() == ["medium"]
    with pytest.raises(Undecidable, match="'m' is none of the ordered categories"):
        values(data, ">=", "m")
    assert values(data.with_options({"types": {X: "string"}}), ">=", "m") == ["medium"]


def test_the_order_of_categories_comes_from_all_files_and_from_annotations(directory, md):
    files = {"a.parquet": {X: ordered(["low"], LEVELS[:2])}, "b.parquet": {X: ordered(["high"], LEVELS[1:])}}
    assert values(directory(files), ">", "medium") == ["high"]
    with pytest.raises(Undecidable, match="do not agree"):
        values(directory(files | {"c.parquet": {X: ordered(["low"], LEVELS[::-1])}}), ">", "medium")
    base = md.publish(md.draft("dataset", "base", data={"id": [1, 2, 3]}, key="id"))
    notes = md.publish(md.draft("annotation", "notes", of=[base], data={"id": [1, 2, 3], X: ordered(LEVELS, LEVELS)}))
    assert values(md.open(md.package("both", [base, notes])), ">=", "medium") == LEVELS[1:]


def test_a_workbook_of_midnights_joins_one_of_other_times(directory):
    times = pd.to_datetime(["2024-01-01 00:00", "2024-01-02 08:30"])
    files = {f"{n}.xlsx": SPELLINGS["workbook"].encode(pd.DataFrame({X: [time]})) for n, time in enumerate(times)}
    assert values(directory(files)) == list(times)


def test_a_later_file_may_add_a_column(directory):
    files = {"1.csv": "id,fare\n1,7.5\n", "2.csv": "id,the x,fare\n2,(5),6.5\n"}
    data = directory(files, types={X: "number"})
    assert list(data) == [{"id": 1, "fare": 7.5, X: None}, {"id": 2, "fare": 6.5, X: -5}]
    assert values(data, "==", None) == [None]
    with pytest.warns(DataWarning, match=r"3\.csv: lacks the columns \['the x'\]"):
        directory(files | {"3.csv": files["1.csv"]}, types={X: "number"})
    with pytest.raises(NotATable, match="the same names"):
        directory(files | {"2.csv": "id,price\n2,6.5\n"})


@pytest.mark.parametrize("test", ["a,b\n1,2\n5,6\n", "a,b,y\n1,2,\n5,6,\n"])
def test_each_pair_of_splits_is_compared_on_the_columns_that_both_have(directory, test):
    data = directory({"train.csv": "a,b,y\n1,2,0\n3,4,0\n", "validation.csv": "a,b,y\n3,4,1\n", "test.csv": test})
    found, changes = profile(data), diff(data, data)
    assert [(each.first, each.second, each.count) for each in found.shared] == [("train", "test", 1)]
    assert (found.empty_columns, changes.shared_after, len(changes.moved)) == ({"test": ("y",)}, found.shared, 2)


def test_a_table_does_not_differ_from_its_csv_export(table):
    stored = table("t.parquet", parquet(pa.array([0.3, float("nan"), 0.7], pa.float32())))
    assert diff(stored, table("t.csv", encode(["0.3", "nan", "0.70000001"])), key="n").changed == 1


@pytest.mark.parametrize(
    ("cells", "members"),
    [([Decimal("0.30"), Decimal(1)], [0.3, 1, 1000]), (pa.array([0.3, 0.3, 1], pa.float32()), pd.Series([0.3, None]))],
)
def test_members_of_mixed_kinds_are_read_as_their_columns_type(table, cells, members):
    assert len(values(table("t.parquet", parquet(cells)), "in", members)) == 2


@pytest.mark.parametrize(("term", "count"), [((">=", dt.date(2019, 3, 15)), 2), (("in", [dt.date(2019, 3, 15)]), 1)])
def test_a_date_object_is_midnight_in_the_zone_of_its_column(table, term, count):
    data = table("t.parquet", parquet(pd.date_range("2019-03-14", periods=3, tz="Asia/Tokyo")))
    assert len(values(data, *term)) == count


def test_the_cached_rows_of_a_package_repeat_the_warnings_of_its_annotations(md, tmp_path, monkeypatch):
    (path := tmp_path / "notes.csv").write_text('id,price\n1,"12,-"\n')
    base = md.publish(md.draft("dataset", "base", data={"id": [1]}, key="id"))
    with monkeypatch.context() as patch:  # as release 0.9.0 published it
        patch.setattr("synod.datasets.content.tables.table.Table._check_declarations", lambda *_: False)
        notes = md.draft("annotation", "notes", of=[base], data=path, options={"types": {"price": "number_comma"}})
    package = md.package("both", [base, md.publish(notes)])
    for _ in ("fills the cache", "uses the cache"):
        with pytest.warns(DataWarning, match="notes@1.0.0.*'price'"):
            assert md.open(package)[0] == {"id": 1, "price": 12}
