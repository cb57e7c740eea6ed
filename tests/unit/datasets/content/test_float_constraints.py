"""A column that is typed as float has one reading in a constraint, even if every value looks like 1.125."""

import pytest

from replica.datasets.detection import Detector, detect
from replica.datasets.detection.readers import read_table

FRAME = {"a": [1.125, 2.375], "b": ["3,2", "1,5"]}


@pytest.mark.parametrize("source", ["frame", "parquet", "csv"])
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


def test_nor_is_one_whose_type_was_inferred(md, tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text("name,a\nAnn,1.125\nBo,2.375\n")
    Detector(read_table(md.open(md.publish(md.draft("dataset", "t", data=path, copy=True)))), ["t1&GT(t1.a,'2')"])
    assert "ambiguous" not in caplog.text


def test_a_text_column_still_is(caplog):
    Detector({"a": ["1.125", "2.375"]}, ["t1&GT(t1.a,'2')"])
    assert "ambiguous" in caplog.text
