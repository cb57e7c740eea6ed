"""A column that is typed as float has one reading in a constraint, even if every value looks like 1.125."""

import pandas as pd
import pytest

from synod.datasets.detection import Detector, detect
from synod.datasets.detection.readers import read_table

pytestmark = pytest.mark.heavy

FRAME = {"a": [1.125, 2.375], "b": ["3,2", "1,5"]}


@pytest.mark.parametrize("source", ["frame", "parquet", "csv"])
@pytest.mark.filterwarnings("ignore:.*may be a list")
def test_a_float_column_is_not_ambiguous(md, tmp_path, caplog, source):
    (path := tmp_path / "t.csv").write_text('a,b\n1.125,"3,2"\n2.375,"1,5"\n')
    table = FRAME
    if source != "frame":
        data = path if source == "csv" else FRAME
        draft = md.draft("dataset", "t", data=data, copy=True, options={"types": {"a": "float"}})
        table = read_table(md.open(md.publish(draft)))
    found = detect(table, constraints=["t1&GT(t1.a,'2')", "t1&GT(t1.a,t1.b)"])
    assert [each.rows for each in found.violations] == [(1,), (1,)]
    assert "ambiguous" not in caplog.text


WRITERS = {
    "parquet": lambda frame, path: frame.to_parquet(path),
    "feather": lambda frame, path: frame.to_feather(path),
    "xlsx": lambda frame, path: frame.to_excel(path, index=False),
    "json": lambda frame, path: frame.to_json(path, orient="records"),
    "jsonl": lambda frame, path: frame.to_json(path, orient="records", lines=True),
    "csv": lambda frame, path: frame.to_csv(path, index=False),
}


def read_both_ways(md, path, options):
    version = md.publish(md.draft("dataset", "t", data=path, copy=True, options=options))
    return read_table(path, options), read_table(md.open(version))


@pytest.mark.parametrize(
    ("suffix", "options"),
    [
        *((suffix, None) for suffix in WRITERS if suffix != "csv"),
        ("csv", {"types": {"a": "float"}}),
        ("csv", {"decimal": "."}),
    ],
)
@pytest.mark.filterwarnings("ignore:.*stays text")
@pytest.mark.filterwarnings("ignore:.*may be a list")
def test_a_file_gives_the_same_violations_by_path_and_as_a_version(md, tmp_path, caplog, suffix, options):
    WRITERS[suffix](pd.DataFrame(FRAME), path := tmp_path / f"t.{suffix}")
    for table in read_both_ways(md, path, options):
        found = detect(table, constraints=["t1&GT(t1.a,'2')", "t1&GT(t1.a,t1.b)"])
        assert [each.rows for each in found.violations] == [(1,), (1,)]
    assert "ambiguous" not in caplog.text


@pytest.mark.parametrize(
    ("cells", "options", "above_two", "warns"),
    [
        ([1.125, 2.375, "1,5"], None, [1], False),
        ([1.125, 2.375, "1,5"], {"decimal": ","}, [1], False),
        ([1.125, 2.375, "1,250"], None, [1, 2], True),
        ([1.125, 2.375, "1,250"], {"decimal": ","}, [1], False),
        ([1.125, 2.375, "1,250", "1,5"], None, [1], False),
        ([1.5, 2.5, "1.250", "1,5"], None, [1, 2], False),
        ([1.5, 2.5, "1.250"], {"decimal": ","}, [1, 2], False),
    ],
)
@pytest.mark.filterwarnings("ignore:.*stays text")
def test_stored_numbers_and_text_are_read_apart(md, tmp_path, caplog, *, cells, options, above_two, warns):
    pd.DataFrame({"a": cells, "b": 2}).to_excel(path := tmp_path / "t.xlsx", index=False)
    tables = [*read_both_ways(md, path, options)]
    if options is None:
        tables += [md.open("t@1.0.0"), {"a": cells, "b": [2] * len(cells)}]
    for table in tables:
        caplog.clear()
        found = detect(table, constraints=["t1&GT(t1.a,t1.b)"])
        assert [list(each.rows) for each in found.violations] == [above_two]
        assert ("ambiguous" in caplog.text) == warns


@pytest.mark.filterwarnings("ignore:.*stays text")
def test_a_package_keeps_the_stored_numbers_of_a_joined_workbook(md, tmp_path):
    pd.DataFrame({"id": [1, 2, 3], "a": [1.125, 2.375, "1,5"]}).to_excel(path := tmp_path / "t.xlsx", index=False)
    base = md.publish(md.draft("dataset", "base", data={"id": [1, 2, 3], "b": [2, 2, 2]}, key="id"))
    notes = md.publish(md.draft("annotation", "notes", of=[base], data=path, copy=True, key="id"))
    package = md.publish(md.draft("package", "both", of=[base, notes]))
    found = detect(read_table(md.open(package)), constraints=["t1&GT(t1.a,t1.b)"])
    assert [each.rows for each in found.violations] == [(1,)]


@pytest.mark.parametrize("suffix", WRITERS)
@pytest.mark.filterwarnings("ignore:.*stays text")
def test_the_option_decimal_decides_a_text_column_in_every_format(md, tmp_path, caplog, suffix):
    WRITERS[suffix](pd.DataFrame({"a": ["1.125", "950"], "b": [1000, 1000]}), path := tmp_path / f"t.{suffix}")
    for table in read_both_ways(md, path, {"decimal": ","}):
        assert [each.rows for each in detect(table, constraints=["t1&GT(t1.a,t1.b)"]).violations] == [(0,)]
    assert "ambiguous" not in caplog.text


def test_a_declared_type_does_not_say_what_a_comma_means(tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text('a,b\n"1,125",2\n"2,375",2\n')
    Detector(read_table(path, {"types": {"a": "float"}}), ["t1&GT(t1.a,t1.b)"])
    assert "'1,125' is ambiguous" in caplog.text


def test_a_column_that_was_inferred_as_float_is_not_ambiguous(md, tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text("name,a\nAnn,1.125\nBo,2.375\n")
    Detector(read_table(md.open(md.publish(md.draft("dataset", "t", data=path, copy=True)))), ["t1&GT(t1.a,'2')"])
    assert "ambiguous" not in caplog.text


def test_a_text_column_is_ambiguous(caplog):
    Detector({"a": ["1.125", "2.375"]}, ["t1&GT(t1.a,'2')"])
    assert "ambiguous" in caplog.text


@pytest.mark.parametrize("columns", [("1.125", "3,2"), ("1/2/2024", "25/1/2024")])
def test_reading_a_column_in_the_notation_of_another_warns(caplog, columns):
    Detector({"a": [columns[0]], "b": [columns[1]]}, ["t1&GT(t1.a,t1.b)"])
    assert f"{columns[0]!r} is ambiguous" in caplog.text


def test_a_column_may_be_an_iterator():
    found = detect({name: iter(cells) for name, cells in FRAME.items()}, constraints=["t1&GT(t1.a,t1.b)"])
    assert [each.rows for each in found.violations] == [(1,)]


def test_the_option_decimal_leaves_the_floats_of_a_file_without_a_suffix_alone(tmp_path):
    pd.DataFrame(FRAME).to_parquet(path := tmp_path / "part-0")
    found = detect(read_table(path, {"decimal": ","}), constraints=["t1&GT(t1.a,t1.b)"])
    assert [each.rows for each in found.violations] == [(1,)]
