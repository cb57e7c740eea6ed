"""The connector API of an earlier release still reads tables."""

import pyarrow.compute as pc
import pytest

from synod.datasets.content.connectors import NotATable, Reader, connector, format_of


@pytest.mark.parametrize(
    "files",
    [
        {"a.csv": "x,y\n1,p\n2,q\n", "b.csv": "x,y\n3,r\n"},
        {"a.jsonl": '{"x": 1, "y": "p"}\n{"x": 2, "y": "q"}\n', "b.jsonl": '{"x": 3, "y": "r"}\n'},
        {"a.parquet": {"x": [1, 2], "y": ["p", "q"]}, "b.parquet": {"x": [3], "y": ["r"]}},
    ],
    ids=["csv", "json", "parquet"],
)
def test_a_table_is_read_through_openers(directory, files):
    data = directory(files)
    openers = [lambda name=name: data.open(name).detach() for name in files]
    with openers[0]() as file:
        assert isinstance(file, Reader)
    reader = connector(format_of(list(files)))
    form = reader.learn(openers)
    assert reader.schema(openers, form).names == ["x", "y"]

    def rows(columns, condition):
        return [row for batch in reader.batches(openers, form, columns, condition) for row in batch.to_pylist()]

    assert rows(["y"], pc.field("x") > 1) == [{"y": "q"}, {"y": "r"}]
    assert rows(["y", "x"], None) == [{"x": 1, "y": "p"}, {"x": 2, "y": "q"}, {"x": 3, "y": "r"}]
    assert rows([], None) == [{}, {}, {}]


def test_mixed_formats_have_no_connector():
    with pytest.raises(NotATable):
        connector(format_of(["a.csv", "b.parquet"]))
