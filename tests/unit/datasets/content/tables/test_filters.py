"""Filters: their shapes, their errors, and what they do with text."""

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from synod.datasets.content import ContentError, NotATable, Undecidable
from synod.datasets.content.connectors.columnar import Parquet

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
    ("cells", "term"),
    [
        (["2014-7-1", "2014-10-1"], (">=", "2014-10-01")),
        (["2014-7-1", "2014-10-1"], ("==", "2014-07-01")),
        (["2014-7-1", "2014-10-1"], ("in", pd.Series(["2014-07-01"]))),
        (["9/28/24", "10/2/24"], ("<", "10/1/24")),
        (["9:30", "11:00"], (">", pa.scalar("10:00"))),
        (["12 oz", "100 oz"], (">", "50 oz")),
        (["2024-01-01", "soon"], ("<", "2024-06-01")),
        (["2024-01-01", "2024-02-30"], ("<", "2024-06-01")),
        (["2024-01-01", "2024-02-01"], ("<", "soon")),
        (["Oslo", "NULL"], ("==", None)),
        (["Oslo", "NULL"], ("not in", [None])),
    ],
)
def test_text_is_refused_until_it_is_declared(directory, cells, term):
    data = directory({"t.parquet": {"n": [0, 1], "x": cells}})
    with pytest.raises(Undecidable, match="--type x=string"):
        numbers(data, [("x", *term)])
    assert set(numbers(data.with_options({"types": {"x": "string"}}), [("x", *term)])) <= {0, 1}


@pytest.mark.parametrize(
    ("cells", "term", "rows"),
    [
        (["2024-01-01T23:00-05:00", "2024-01-01 23:00:00 UTC", "n/a"], ("<", "2024-01-02T00:00Z"), [1]),
        (["2024-01-01T23:00-05:00", "2024-01-02T01:00Z", "n/a"], ("<", "2024-01-02"), [0]),
        (["2024-01-01T23:00-05:00", "2024-01-02T01:00Z", "n/a"], ("in", ["2024-01-02T04:00Z"]), [0]),
        (["2024-01-01T23:00-05:00", "2024-01-02T01:00Z", "n/a"], ("==", None), [2]),
        (["2024-01-01T08:00", "2024-01-01 09:00", "9999-12-31"], (">", "2024-01-01 08:30"), [1, 2]),
        (["2024-01-31", "2024-02-01", None], (">=", "2024-02"), [1]),
        (["2024-01", "2024-02", "2025-01"], ("<", "2025"), [0, 1]),
        (["08:00", "08:00:00", "11:30"], ("==", "08:00"), [0, 1]),
        (["A1", "A2", "A10"], ("==", "A1"), [0]),
        (["A1", "", None], (">", ""), [0]),
    ],
)
@pytest.mark.parametrize("kind", [pa.large_string(), pa.dictionary(pa.int8(), pa.string())], ids=str)
def test_iso_text_is_compared_as_what_it_is(directory, cells, term, rows, kind):
    data = directory({"t.parquet": {"n": [0, 1, 2], "x": pa.array(cells, kind)}})
    assert [row["n"] for row in data.by_row(["n"], [("x", *term)])] == numbers(data, [("x", *term)]) == rows


def test_a_column_is_examined_once_and_only_if_a_term_depends_on_it(directory, monkeypatch):
    data = directory({"t.parquet": {"n": [0, 1], "day": pa.array(["2014-07-01T08:00Z", "2014-10-01T08:00Z"])}})
    scans, scan = [], Parquet.batches
    monkeypatch.setattr(Parquet, "batches", lambda self, *given: scans.append(given[1]) or scan(self, *given))
    assert numbers(data, [("day", "==", "Oslo")]) == []
    assert [numbers(data, [("day", ">=", "2014-10-01")]) for _ in range(2)] == [[1], [1]]
    assert scans == [["n", "day"], ["day"], ["n", "day"], ["n", "day"]]


def test_the_dates_of_partitions_are_checked_without_opening_a_file(directory, monkeypatch):
    data = directory({"day=2014-7-1/t.parquet": {"n": [0]}, "day=2014-10-1/t.parquet": {"n": [1]}})
    assert numbers(data.with_options({"types": {"day": "%Y-%m-%d"}}), [("day", "<", "2014-10-01")]) == [0]
    monkeypatch.delattr(Parquet, "batches")
    with pytest.raises(Undecidable, match="--type day=%Y-%m-%d"):
        numbers(data, [("day", "<", "2014-10-01")])


def test_a_list_of_every_spelling_is_answered(directory):
    data = directory({"t.parquet": {"n": [0, 1], "day": ["2014-7-1", "2014-07-01"]}})
    assert numbers(data, [("day", "in", ["2014-7-1", "2014-07-01"])]) == [0, 1]


@pytest.mark.parametrize("kind", ["string", "large_string"])
def test_no_text_is_in_an_empty_list(directory, kind):
    data = directory({"t.parquet": {"n": [0], "city": pa.array(["Oslo"], kind)}})
    assert [numbers(data, [("city", relation, [])]) for relation in ("in", "not in")] == [[], [0]]
