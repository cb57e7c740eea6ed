"""Filters: their shapes, their errors, and the warning about dates that are compared as text."""

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from synod.datasets.content import ContentError, DataWarning, NotATable
from synod.datasets.content.connectors.columnar import Parquet
from synod.datasets.content.tables import date_order

LOW, HIGH = ("n", "<", 1), ("n", ">", 1)


def numbers(data, filters):
    return data.to_arrow(["n"], filters)["n"].to_pylist()


@pytest.mark.parametrize("unit", ["ms", "us", "ns"])
def test_a_time_is_filtered_by_its_own_cell(directory, unit):
    data = directory({"t.parquet": {"n": [0, 1, 2], "at": pd.date_range("2024-03-01", periods=3, tz="CET", unit=unit)}})
    assert numbers(data, (("at", ">=", data.to_pandas()["at"][1]), ("n", "<", 9))) == [1, 2]


@pytest.mark.parametrize("filters", [[(LOW,), (HIGH,)], ((LOW, LOW), (HIGH, HIGH))])
def test_the_nesting_that_pandas_reads_as_alternatives_is_refused(directory, filters):
    with pytest.raises(ContentError, match=r"Write \[\[a, b\], \[c, d\]\]"):
        numbers(directory({"t.parquet": {"n": [0, 1, 2]}}), filters)


@pytest.mark.parametrize("relation", ["in", "not in"])
def test_a_string_is_no_set_of_its_characters(directory, relation):
    with pytest.raises(ContentError, match=r"write \['Oslo'\]"):
        numbers(directory({"t.parquet": {"n": [0, 1], "city": ["Oslo", "O"]}}), [("city", relation, "Oslo")])


@pytest.mark.parametrize("filters", ["n > 1", [[]], [("n", "~", 1)], [("n", ">")], [("n", "in", 1)], 7])
def test_a_malformed_filter_is_refused(directory, filters):
    with pytest.raises(ContentError, match="filters must be"):
        numbers(directory({"t.parquet": {"n": [0]}}), filters)


@pytest.mark.parametrize("filters", [[LOW, [LOW, HIGH]], [[LOW], HIGH], [[LOW, [LOW, HIGH]]], [[[LOW], [HIGH]]]])
def test_a_nesting_that_could_mean_all_or_any_is_refused(directory, filters):
    with pytest.raises(ContentError, match="filters must be"):
        numbers(directory({"t.parquet": {"n": [0]}}), filters)


def test_an_expression_that_fails_on_the_values_does_not_blame_the_file(directory):
    data = directory({"t.parquet": {"n": [1, 2**40]}})
    assert numbers(data, [("n", ">", 1e7)]) == [2**40]
    with pytest.raises(ContentError, match=r"the filter .* cannot be applied") as raised:
        numbers(data, pc.field("n") > 1e7)
    assert not isinstance(raised.value, NotATable)


@pytest.mark.parametrize(
    ("cells", "term", "rows"),
    [
        (["2014-7-1", "2014-10-1"], (">=", "2014-10-01"), [0, 1]),
        (["2014-7-1", "2014-10-1"], (">=", "2014-10"), [0, 1]),
        (["2014-7-1", "2014-10-1"], ("==", "2014-07-01"), []),
        (["2014-7-1", "2014-10-1"], ("in", ["2014-07-01"]), []),
        (["2014-7-1", "2014-10-1"], ("in", pd.Series(["2014-07-01"])), []),
        (["2014-7-1", "2014-10-1"], ("in", [*(f"2013-01-{n:02}" for n in range(1, 20)), "2014-07-01"]), []),
        (["9/28/24", "10/2/24"], ("<", "10/1/24"), []),
        (["2024-01-01T23:00-05:00", "n/a"], ("<", "2024-01-02T00:00Z"), [0]),
    ],
)
def test_dates_that_text_misorders_keep_their_rows_and_warn(directory, cells, term, rows):
    data = directory({"t.parquet": {"n": [0, 1], "day": cells}})
    for _ in ("fills the cache", "uses the cache"):
        with pytest.warns(DataWarning, match="the column is text.*--type day=FORMAT"):
            assert [row["n"] for row in data.by_row(["n"], [("day", *term)])] == rows


def test_dates_that_text_orders_rightly_are_read_once_and_do_not_warn(directory, monkeypatch):
    data = directory({"t.parquet": {"n": [0, 1], "day": pa.array(["2014-07-01T08:00Z", "2014-10-01T08:00Z"])}})
    scans, scan = [], Parquet.batches
    monkeypatch.setattr(Parquet, "batches", lambda self, *given: scans.append(given[1]) or scan(self, *given))
    assert [numbers(data, [("day", ">=", "2014-10-01")]) for _ in range(2)] == [[1], [1]]
    assert scans == [["day"], ["n", "day"], ["n", "day"]]


def test_the_dates_of_partitions_are_checked_without_opening_a_file(directory, monkeypatch):
    data = directory({"day=2014-7-1/t.parquet": {"n": [0]}, "day=2014-10-1/t.parquet": {"n": [1]}})
    monkeypatch.delattr(Parquet, "batches")
    with pytest.warns(DataWarning, match="'2014-7-1' < '2014-10-01' is false"):
        assert numbers(data, [("day", "<", "2014-10-01")]) == []


def test_a_list_of_every_spelling_does_not_warn(directory):
    data = directory({"t.parquet": {"n": [0, 1], "day": ["2014-7-1", "2014-07-01"]}})
    assert numbers(data, [("day", "in", ["2014-7-1", "2014-07-01"])]) == [0, 1]


def test_a_date_is_parsed_once_however_many_members_it_is_compared_with(directory, monkeypatch):
    days = [f"1/1/2024 10:{minute:02}" for minute in range(60)]
    data, parsed, split = directory({"t.parquet": {"n": range(60), "day": days}}), [], date_order.split_date
    monkeypatch.setattr(date_order, "split_date", lambda text: parsed.append(text) or split(text))
    assert len(numbers(data, [("day", "in", days[:10])])) == 10
    assert parsed.count(days[-1]) == 1


@pytest.mark.parametrize("kind", ["string", "large_string"])
def test_no_text_is_in_an_empty_list(directory, kind):
    data = directory({"t.parquet": {"n": [0], "city": pa.array(["Oslo"], kind)}})
    assert [numbers(data, [("city", relation, [])]) for relation in ("in", "not in")] == [[], [0]]
