"""A column of numbers or times that stays text gets a warning, and following its advice gives the values."""

import datetime as dt
import io
import re
import shlex

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from synod.datasets.content import ContentError, DataWarning, NotATable
from synod.datasets.content.connectors import delimited_text
from synod.datasets.repair import repair
from tests.unit.datasets.content.connectors.type_advice_support import encode

time = dt.datetime.fromisoformat

SPELLINGS = {
    "exponent": {"999.9": 999.9, "1e3": 1000, "NA": None},
    "commas": {"950": 950, "1,200": 1200, "1,200,000": 1200000},
    "points": {"1.594,22": 1594.22, "7": 7},
    "other separators": {"1 200": 1200, "1\u202f300": 1300, "1'400.5": 1400.5, "12,34,567": 1234567},
    "signs": {"\u22125": -5, "+3": 3, " 4 ": 4},
    "brackets": {"(1,200.50)": -1200.5, "($3)": -3, "$4": 4},
    "trailing minus": {"12,5-": -12.5, "3": 3},
    "full width": {"\uff11\uff12\uff0e\uff15": 12.5, "3": 3},
    "zones": {"2024-01-02T10:00:00Z": time("2024-01-02T10:00Z"), "2024-01-02T10:00+02:00": time("2024-01-02T08:00Z")},
    "named zone": {"2024-01-02 10:00:00 UTC": time("2024-01-02T10:00Z")},
    "seven decimals": {"2024-01-02T10:00:00.1200000Z": time("2024-01-02T10:00:00.12Z")},
    "short year": {"12/31/24": dt.date(2024, 12, 31)},
}
DATES = {
    "day first": {"31.12.2024": dt.date(2024, 12, 31), "1.2.2024": dt.date(2024, 2, 1), "NA": None},
    "month first": {"12/31/2024 1:05 PM": time("2024-12-31T13:05")},
    "year first": {"2024-7-1": dt.date(2024, 7, 1), "2024-10-01": dt.date(2024, 10, 1)},
    "named month": {"Jan 5, 2024": dt.date(2024, 1, 5)},
}


def follow_advice(table, cells, suffix="csv"):
    """Return the warning, and the column as each piece of its advice reads it."""
    with pytest.warns(DataWarning, match="'the x' stays text"):
        (warning,) = table(f"t.{suffix}", encode(cells, suffix)).warnings
    results = []
    for flags in re.findall(r"(--type .*?) reads", warning):
        declared, *missing = shlex.split(flags)[1::2]
        data = table(f"t.{suffix}", encode(cells, suffix), types=dict([declared.split("=")]), missing=missing or None)
        results.append(data.to_arrow()["the x"].to_pylist())
    return warning, results


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "xlsx"])
@pytest.mark.parametrize("values", SPELLINGS.values(), ids=SPELLINGS)
def test_the_advice_gives_the_values(table, values, suffix):
    assert follow_advice(table, values, suffix)[1] == [list(values.values())]


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "xlsx"])
@pytest.mark.parametrize("values", DATES.values(), ids=DATES)
def test_dates_with_one_reading_are_converted(table, values, suffix):
    data = table(f"t.{suffix}", encode(values, suffix))
    assert (data.to_arrow()["the x"].to_pylist(), data.manifest.layout) == (list(values.values()), 7)


@pytest.mark.parametrize(("century", "years"), [(1930, [1963, 2024]), (1900, [1963, 1924]), (2000, [2063, 2024])])
def test_a_year_that_may_lie_in_either_century_needs_the_option(table, century, years):
    content, types = encode(["3/15/63", "2/29/24"]), {"the x": "%m/%d/%y"}
    with pytest.raises(NotATable, match=r"1963 or 2063.*--century"):
        table("t.csv", content, types=types)
    assert [row["the x"].year for row in table("t.csv", content, types=types, century=century)] == years


def test_both_readings_of_an_ambiguous_column_are_offered(table):
    assert follow_advice(table, ["950", "1,200"])[1] == [[950, 1200], [950, 1.2]]
    assert [each[1].month for each in follow_advice(table, ["1/1/2024", "1/2/2024"])[1]] == [2, 1]


@pytest.mark.parametrize(("cell", "value"), [("1e3", 1000), ("not taken", None)])
def test_the_cell_that_decided_is_shown_however_late_it_comes(table, monkeypatch, cell, value):
    monkeypatch.setattr(delimited_text, "CHUNK_CHARACTERS", 4000)
    warning, results = follow_advice(table, ["1.5"] * 2000 + [cell])
    assert f"such as {cell!r}" in warning
    assert results == [[1.5] * 2000 + [value]]


@pytest.mark.parametrize("cells", [["1,5", "2.5"], ["30.02.2024"], ["2024-01-02T10:00Z", "2024-01-02T10:00"]])
def test_no_type_is_advised_that_would_fail(table, cells):
    assert "No type reads" in follow_advice(table, cells)[0]


@pytest.mark.parametrize("cells", [["10115", "01067"], ["1", "two"], ["1" * 20], ["1.2.3"], ["NA"]])
def test_codes_and_words_need_no_warning(table, cells):
    assert table("t.csv", encode(cells)).warnings == ()


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
@pytest.mark.parametrize(
    ("cell", "kind", "other"), [("2024-01-02T10:00:00Z", "timestamp", "timestamptz"), ("(5)", "int", "number")]
)
def test_a_refused_type_offers_another(table, *, suffix, cell, kind, other):
    with pytest.raises(NotATable, match=f"Declare it as {other}"):
        table(f"t.{suffix}", encode([cell], suffix), types={"the x": kind})


@pytest.mark.parametrize(
    ("cell", "kind"), [("1,5", "number"), ("(-5)", "number"), ("10²", "number"), ("1.2.24", "%d.%m.%Y"), ("1", "%Q")]
)
def test_a_parsed_type_refuses_what_it_would_misread(table, cell, kind):
    with pytest.raises(ContentError, match="the x"):
        table("t.csv", encode([cell]), types={"the x": kind})


def test_a_repair_keeps_a_parsed_type_and_counts_only_changed_values(md, table, caplog):
    old = md.publish(table("t.csv", encode(["1,200", "(5)", "NA"]), types={"the x": "number"}).artifact)
    new, corrections = repair(md, old, {0: {"the x": "1200"}, 1: {"the x": "(6)"}}, reformat=True)
    assert corrections == [(1, "the x", "(5)", "(6)")]
    assert "not counted: 1: row 1" in caplog.text
    assert md.open(new).to_arrow()["the x"].to_pylist() == [1200, -6, None]


@pytest.mark.parametrize("missing", [None, float("nan")])
@pytest.mark.parametrize("cell", ["a", "1.5"])
def test_a_filter_finds_missing_values(table, cell, missing):
    data = table("t.csv", encode([cell, "", cell]))

    def rows(filters):
        return data.to_arrow(filters=filters)["n"].to_pylist()

    assert rows([("the x", "==", missing)]) == rows([("the x", "in", [None])]) == [1]
    assert rows([("the x", "!=", missing)]) == [0, 2]
    assert rows([[("the x", "==", missing)], [("n", ">", 1)]]) == [1, 2]
    for filters in ([("the x", "<", None)], pc.field("the x") == pc.scalar(None)):
        with pytest.warns(DataWarning, match="None"):
            assert rows(filters) == []


def test_by_row_refuses_a_filter_by_position(table):
    data = table("t.csv", "n,x\n1,a\n")
    with pytest.raises(ContentError, match="by name"):
        len(data.by_row(filters=pc.field(0) > 0))


@pytest.mark.parametrize("cell", ["0001-01-01T00:00:00+01:00", "9999-12-31T23:59:59-05:00"])
def test_a_time_at_the_end_of_the_calendar_is_published_as_text(table, cell):
    assert "No type reads" in follow_advice(table, [cell])[0]


def test_the_point_of_a_json_number_is_no_thousands_separator(table):
    with pytest.raises(NotATable, match="'the x' has JSON numbers"):
        table("t.jsonl", encode([1.234, "1,5"], "jsonl"), types={"the x": "number_comma"})


def test_a_date_format_reads_the_digits_of_a_stored_integer(table):
    pq.write_table(pa.table({"x": [2024010210]}), file := io.BytesIO())
    data = table("t.parquet", file.getvalue(), types={"x": "%Y%m%d%H"})
    assert data.to_arrow()["x"].to_pylist() == [time("2024-01-02T10:00")]


@pytest.mark.parametrize(
    ("cell", "kind", "value"), [("1.200", "number_comma", 1200), ("20240102", "%Y%m%d", dt.date(2024, 1, 2))]
)
def test_a_parsed_type_reads_a_partition(open_draft, tmp_path, *, cell, kind, value):
    (directory := tmp_path / "parts" / f"x={cell}").mkdir(parents=True)
    (directory / "t.csv").write_text("a,b\n1,2\n")
    data = open_draft("parts", directory.parent, {"types": {"x": kind}})
    assert data.to_arrow(filters=[("x", "==", value)])["x"].to_pylist() == [value]
