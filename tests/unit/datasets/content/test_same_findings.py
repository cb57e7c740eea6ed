"""The same values give the same findings, however they are stored, and unedited rows are no corrections."""

from decimal import Decimal
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from synod.datasets.detection import Detector, Finding, Labels, Table, TableError, detect, read_table
from synod.datasets.detection.canonical import CanonicalTable
from synod.datasets.repair import repair

ROWS = 120
SAMPLE = slice(3, ROWS, 7)


def measurements(seed=0):
    rng = np.random.default_rng(seed)
    country = rng.choice(["Kenya", "Ghana", "Chad"], ROWS)
    frame = pd.DataFrame(
        {
            "country": country,
            "code": [name[:2].upper() for name in country],
            "height": rng.integers(160, 190, ROWS).astype(float),
            "length": rng.normal(44, 5, ROWS).round(1),
            "year": rng.integers(2005, 2010, ROWS),
            "day": pd.to_datetime("2024-01-01") + pd.to_timedelta(rng.integers(0, 90, ROWS), "D"),
            "adult": rng.random(ROWS) < 0.5,
        }
    )
    frame.loc[[3, 50], "height"] = np.nan
    frame.loc[[10, 51], "country"] = "Kenay"
    frame.loc[[17, 53], "length"] = 4400.0
    return frame


def corrected(frame):
    rows = frame.iloc[SAMPLE].copy()
    rows.iloc[1, 0], rows.iloc[2, 3] = "Kenya", 44.0
    return rows


def saved(name, write, **arguments):
    def read(frame):
        write(frame, name, index=False, **arguments)
        return read_table(name), frame

    return read


def as_frame(convert):
    return lambda frame: (convert(frame), convert(frame))


FORMS = {
    "csv": saved("t.csv", pd.DataFrame.to_csv),
    "csv of R": saved("t.csv", pd.DataFrame.to_csv, na_rep="NA", float_format="%g"),
    "german csv": saved("t.csv", pd.DataFrame.to_csv, sep=";", decimal=",", float_format="%.2f"),
    "parquet": saved("t.parquet", pd.DataFrame.to_parquet),
    "workbook": saved("t.xlsx", pd.DataFrame.to_excel),
    "arrow": lambda frame: (pa.table(frame.convert_dtypes()), frame),
    "nullable": as_frame(lambda frame: frame.convert_dtypes()),
    "arrow types": as_frame(lambda frame: frame.convert_dtypes(dtype_backend="pyarrow")),
    "small types": as_frame(lambda frame: frame.astype({"length": "float32", "country": "category"})),
    "gaps": as_frame(lambda frame: frame.set_axis([0, *range(2, ROWS + 1)])),
    "reversed": as_frame(lambda frame: frame.set_axis(range(ROWS)[::-1])),
    "repeated": as_frame(lambda frame: frame.set_axis([*range(ROWS // 2)] * 2)),
    "times": as_frame(lambda frame: frame.set_axis(pd.date_range("2020", periods=ROWS))),
    "two levels": as_frame(lambda frame: frame.set_axis(pd.MultiIndex.from_product([[*"ab"], range(ROWS // 2)]))),
    "positions": lambda frame: (frame.set_axis(range(ROWS)[::-1]), frame),
}
"""Each returns the table, and the frame from which its labels are taken."""


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def expected():
    found = detect(measurements(), corrected(measurements()))
    assert found.wrong[[10, 51, 17, 53], [0, 0, 3, 3]].all()
    return found.probabilities


@pytest.mark.heavy
@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_findings(form, expected):
    table, frame = FORMS[form](measurements())
    assert detect(table, corrected(frame)).probabilities == pytest.approx(expected)


@pytest.mark.heavy
@pytest.mark.parametrize("form", ["csv", "german csv", "parquet", "workbook"])
def test_a_version_gives_the_findings_of_its_file(md, tmp_path, form, expected):
    FORMS[form](measurements())
    data = md.open(md.publish(md.draft("dataset", "t", data=next(tmp_path.glob("t.*")), copy=True)))
    for table in (data, read_table(data)):
        assert detect(table, corrected(data.to_pandas())).probabilities == pytest.approx(expected)
    assert repair(md, data, data.to_pandas(), dry_run=True).corrections == []


@pytest.mark.parametrize("form", FORMS)
def test_unedited_rows_mark_no_cell_as_wrong(form):
    table, frame = FORMS[form](measurements(seed=1))
    labels = Labels.of(Table.of(table), frame.iloc[SAMPLE])
    assert sorted(set(labels.rows)) == list(range(ROWS)[SAMPLE])
    assert not labels.wrong.any()


@pytest.mark.parametrize("form", ["csv", "parquet", "workbook"])
def test_unedited_periods_and_durations_are_no_corrections(form):
    columns = {"month": pd.period_range("2024-01", periods=3, freq="M"), "took": pd.to_timedelta([1, 24, 31], "h")}
    assert not Labels.of(*FORMS[form](pd.DataFrame(columns | {"n": [1, 2, 3]}))).wrong.any()


def test_a_declared_missing_value_is_no_correction(table):
    data = table("t.csv", "a,b\n1,x\n-999,-999\n3,y\n", missing=["-999"])
    assert not Labels.of(read_table(data), data.to_pandas()).wrong.any()


def test_what_pandas_makes_of_a_file_is_no_correction():
    Path("t.csv").write_text("zip,code,price,paid\n01067,NA,3.10,true\n80331,DE,4,false\n")
    assert not Labels.of(read_table("t.csv"), pd.read_csv("t.csv")).wrong.any()


@pytest.mark.parametrize(("held", "right"), [("12.0", 12), ("1,200", 1200), ("N/A", None), ("012", 12), (12, "012")])
def test_a_value_may_correct_a_text(held, right):
    table = Table.of({"a": [held, "7"]})
    assert Labels.of(table, {0: {"a": right}}).wrong.all()
    assert Labels.of(table, pd.DataFrame({"a": [right]})).wrong.all()


def test_rows_that_fit_neither_reading_of_their_index_better_are_refused():
    frame = pd.DataFrame({"a": ["x", "y", "x", "x"]}, index=[1, 2, 3, 4])
    with pytest.raises(TableError, match=r"ambiguous.*reset_index"):
        Labels.of(Table.of(frame), pd.DataFrame({"a": ["x"]}, index=[1]))


def test_rows_of_a_filtered_frame_are_refused_for_its_file():
    table, frame = FORMS["workbook"](measurements()[["country", "height", "year", "adult"]].dropna())
    with pytest.raises(TableError, match="other rows of the table"):
        Labels.of(table, frame.iloc[10:100:5])


@pytest.mark.heavy
def test_labels_may_say_that_a_whole_column_has_the_wrong_spelling():
    detector = Detector({"amount": [f"{n},5" for n in range(100, 200)], "kind": ["a", "b"] * 50})
    found = detector.detect({row: {"amount": f"{100 + row}.5", "kind": "ab"[row % 2]} for row in range(10)})
    assert found.suggestion(50, "amount") == "150.5"
    assert not detector.detect().wrong.any()


@pytest.mark.heavy
def test_a_suggestion_is_spelt_as_its_column():
    prices = ["1.200,50", "3,00"] * 50
    found = detect({"price": ["9,00", *prices[1:]], "item": ["sofa", "mug"] * 50}, constraints=["item -> price"])
    assert [(each.value, each.suggestion) for each in found.worst()] == [("9,00", "1.200,50")]


@pytest.mark.parametrize(
    ("cells", "canonical", "spelt"),
    [(["2012-01-05T00:00", "NA"], "2013-02-06", "2013-02-06T00:00"), (["1.200,50", "3,25"], "7000.1", "7.000,10")],
)
def test_a_new_value_is_spelt_as_its_column_unless_a_label_gives_it(cells, canonical, spelt):
    table = Table.of({"a": cells})
    for examples, wanted in ((None, spelt), ({0: {"a": canonical}}, canonical)):
        assert CanonicalTable(table).to_source(0, [canonical], Labels.of(table, examples)) == (wanted,)


def test_the_data_of_a_version_has_its_decimal_mark(table):
    data = table("t.csv", "town;a\nAu;1,200\nEgg;3,500\nUlm;unknown\n", decimal=",", missing=["unknown"])
    assert [each.rows for each in detect(data, constraints=["t1&GT(t1.a,'2')"]).violations] == [(1,)]


@pytest.mark.parametrize(
    ("held", "right"),
    [
        ("1234567.51", 1234567.5),
        ("1700000000.123", 1700000000.124),
        ("1.000000000000000001", Decimal("1.000000000000000002")),
        pytest.param("1", 10**400, id="huge"),
        ("unknown", None),
    ],
)
def test_a_change_that_no_reader_makes_is_a_correction(held, right):
    Path("t.csv").write_text(f"name,a\nx,{held}\ny,2\nz,3\n")
    assert Labels.of(read_table("t.csv"), pd.DataFrame({"a": [right]}, dtype=object)).wrong.all()


@pytest.mark.parametrize("dtype", ["float64", "float32", "Float32"])
def test_digits_that_pandas_loses_are_no_correction(dtype):
    numbers = [1234567.51, 123456789.0, None, *10 ** np.random.default_rng(0).uniform(-7, 9, 300)]
    table, _ = FORMS["csv"](pd.DataFrame({"name": "x", "a": numbers}))
    assert not Labels.of(table, pd.read_csv("t.csv", dtype={"a": dtype})).wrong.any()


def test_an_unedited_duration_is_no_correction():
    assert not Labels.of(*FORMS["parquet"](pd.DataFrame({"a": pd.to_timedelta([1, -30], "h")}))).wrong.any()


def test_a_whole_float_corrects_integers_of_mixed_styles(md, table):
    data = table("t.csv", "name;a\nx;1.200\ny;3400\n", thousands=".")
    repaired = repair(md, md.publish(data.artifact), {0: {"a": 7.0}}, dry_run=True)
    assert [each.right for each in repaired.corrections] == ["7"]


@pytest.mark.parametrize(
    ("row", "value", "suggestion", "right"),
    [(0, "1200.5", "1.125", "1,125"), (2, "", "3.125", "3,125"), (0, "1.200,5", "1.125", "1.125")],
)
def test_a_suggested_float_is_not_written_as_thousands(md, table, *, row, value, suggestion, right):
    data = table("t.csv", "name;a\nx;1.200,5\ny;3,125\nz;\n", thousands=".")
    finding = Finding(row=row, column="a", value=value, probability=1.0, suggestion=suggestion)
    repaired = repair(md, md.publish(data.artifact), accepted=[finding], dry_run=True)
    assert [each.right for each in repaired.corrections] == [right]


def test_a_correction_does_not_land_on_another_row_with_its_index():
    frame = pd.DataFrame({"country": ["Kenay", "Kenya"], "code": "KE", "year": 2005}, index=["a", "a"])
    with pytest.raises(TableError, match="2 rows have that index"):
        Labels.of(Table.of(frame), frame.iloc[:1].assign(country="Kenya"))


def test_an_index_of_large_groups_is_refused():
    frame = measurements().set_axis(["a"] * ROWS)
    with pytest.raises(TableError, match=f"{ROWS} rows have that index"):
        Labels.of(Table.of(frame), frame.iloc[:1])


@pytest.mark.parametrize("index", [[row // 2 for row in range(ROWS)], [[row] for row in range(ROWS)]])
def test_positions_count_where_the_index_fits_no_row(index):
    table = Table.of(measurements().set_axis(pd.Series(index)))
    assert set(Labels.of(table, measurements().iloc[5:15]).rows) == set(range(5, 15))
