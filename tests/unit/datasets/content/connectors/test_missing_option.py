"""The option `missing` matches text, and numbers and dates by their value, in every format."""

import datetime as dt
from decimal import Decimal

import pyarrow as pa
import pytest

from tests.unit.datasets.content.connectors.type_advice_support import encode


@pytest.mark.parametrize(
    ("suffix", "cell", "listed", "options"),
    [
        ("csv", "-999.0", "-999", {}),
        ("csv", "-999", "-999.0", {}),
        ("csv", "-99.90", "-99.9", {}),
        ("csv", "-999,00", "-999", {}),
        ("csv", "-9,999", "-9999", {"thousands": ","}),
        ("csv", "-9999", "-9,999", {"thousands": ","}),
        ("csv", "-999.0", "-999", {"types": {"the x": "double"}}),
        ("csv", "($999)", "-999", {"types": {"the x": "number"}}),
        ("xlsx", -999, "-999.0", {}),
        ("jsonl", -999.0, "-999", {}),
    ],
)
def test_a_number_is_null_in_every_spelling(table, *, suffix, cell, listed, options):
    data = table(f"t.{suffix}", encode([5, cell, 7], suffix), missing=[listed], **options)
    assert (data.to_arrow()["the x"].to_pylist(), data.manifest.layout) == ([5, None, 7], 7)


@pytest.mark.parametrize(
    ("cells", "listed"),
    [
        (pa.array([5, -999], pa.int16()), "-999.0"),
        (pa.array([5, -99.9], pa.float32()), "-99.9"),
        (pa.array([Decimal("5.00"), Decimal("-999.00")]), "-999"),
        (pa.array([dt.date(2024, 1, 1), dt.date.max]), "9999-12-31"),
        (pa.array(["a", "NULL"]).dictionary_encode(), "NULL"),
        (pa.array(["a", "NULL"], pa.large_string()), "NULL"),
    ],
    ids=str,
)
def test_a_stored_value_is_null_for_the_publisher_and_for_a_reader(directory, cells, listed):
    files, options = {"t.parquet": {"n": [0, 1], "x": cells}}, {"missing": [listed, "other", "1e99"]}
    for data in (directory(files, **options), directory(files).with_options(options)):
        assert data.to_arrow()["x"].to_pylist() == [cells[0].as_py(), None]
        assert [row["n"] for row in data.by_row(["n"], [("x", "==", None)])] == [1]


@pytest.mark.parametrize(
    ("cells", "options"),
    [
        (["90", "9.5", "-9", "19.0", "9.01"], {}),
        (["9.0", "nine"], {}),
        (["9.0", "5.5"], {"types": {"the x": "string"}}),
        (["9.000", "5"], {"thousands": "."}),
        (["9,000", "5"], {"types": {"the x": "number"}}),
        (["9.000", "5"], {"types": {"the x": "number_comma"}}),
    ],
)
def test_other_numbers_and_text_stay(table, cells, options):
    assert table("t.csv", encode(cells), missing=["9", "NA"], **options).to_arrow()["the x"].null_count == 0


@pytest.mark.parametrize(
    ("listed", "options"),
    [
        ("9,000", {}),
        ("9,000", {"thousands": ","}),
        ("9.000", {"thousands": "."}),
        ("9.000", {"decimal": ","}),
        ("9,000", {"types": {"the x": "number"}}),
        ("9.000", {"types": {"the x": "number_comma"}}),
    ],
)
def test_a_listed_thousands_separator_is_no_decimal_mark(table, listed, options):
    data = table("t.csv", encode(["9", listed, "5"]), missing=[listed], **options)
    assert data.to_arrow()["the x"].to_pylist() == [9, None, 5]
