"""Reading tables: formats, type inference, column selection and filters."""

import datetime as dt
import io
import json
from concurrent.futures import Future
from types import SimpleNamespace

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from synod.datasets.content import ContentError, NotATable
from synod.datasets.content.connectors.columnar import Parquet
from synod.datasets.content.reading.file_reader import FileReader
from synod.datasets.content.tables.formats import TableFile

ROWS = """id,postcode,size,city,joined,member
1,00123,1.50,Oslo,2024-01-05,true
2,45678,,NA,,false
3,99999,-7,"São ""Paulo"", SP",2024-02-29,true
"""

READ = {
    "id": [1, 2, 3],
    "postcode": ["00123", "45678", "99999"],
    "size": [1.5, None, -7.0],
    "city": ["Oslo", "NA", 'São "Paulo", SP'],
    "joined": [dt.date(2024, 1, 5), None, dt.date(2024, 2, 29)],
    "member": [True, False, True],
}


SAVED = {
    "as it is": ROWS,
    "without a last line end": ROWS.rstrip(),
    "with Windows' line ends": ROWS.replace("\n", "\r\n"),
    "with old line ends": ROWS.replace("\n", "\r"),
    "with a mark": "\ufeff" + ROWS,
    "in UTF-16": ("\ufeff" + ROWS).encode("utf-16-le"),
    "under a title": f"Members 2024\n\n{ROWS}",
    "under names of groups of columns": f"Person,,,Place,,\n{ROWS}",
    "with blank lines": ROWS.replace("\n2,", "\n\n \n2,") + "\n",
    "under comments": f"# exported, today\n# by hand\n{ROWS}",
    "with empty columns at its side": ROWS.replace("\n", ",,\n"),
    "with a line that names the separator": f"sep=,\n{ROWS}",
}


@pytest.mark.heavy
@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_a_table_is_the_same_however_it_was_saved(table, saved):
    assert table("t.csv", saved).to_arrow().to_pydict() == READ


@pytest.mark.parametrize("delimiter", [";", "\t", "|"])
def test_other_separators_are_found(table, delimiter):
    rows = ROWS.replace('"São ""Paulo"", SP"', "São Paulo").replace(",", delimiter)
    assert table("t.csv", rows).to_arrow().to_pydict() == {**READ, "city": ["Oslo", "NA", "São Paulo"]}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("cells", "read"),
    [
        (["1", "2"], [1, 2]),
        (["1", "NA"], [1, None]),
        (["1.5", "#DIV/0!", "inf"], [1.5, None, float("inf")]),
        (["0", "-12"], [0, -12]),
        (["01", "12"], ["01", "12"]),  # a code
        (["1E5", "2E7"], ["1E5", "2E7"]),  # likewise
        (["+47123", "+46234"], ["+47123", "+46234"]),
        (["1e-05", "1.5E+10"], [1e-05, 1.5e10]),
        (["12345678901234567890", "1"], ["12345678901234567890", "1"]),  # too many digits for int64
        (["1,5", "2,25"], [1.5, 2.25]),
        (["1,500", "2,250"], ["1,500", "2,250"]),  # ambiguous: the comma may separate thousands
        (["1.5", "2,5"], ["1.5", "2,5"]),
        (["2024-02-30", "2024-02-01"], ["2024-02-30", "2024-02-01"]),  # there is no such day
        (["03/04/2024", "01/02/2024"], ["03/04/2024", "01/02/2024"]),
        (["2024-01-05 10:30", "2024-01-05T10:30:15.5"], ["2024-01-05T10:30:00", "2024-01-05T10:30:15.500000"]),
        (["yes", "true"], ["yes", "true"]),
        ([" 1", "2  ", " - "], [1, 2, None]),
        ([" 01", "2"], [" 01", "2"]),
        (["", ""], [None, None]),
    ],
)
@pytest.mark.filterwarnings("ignore:.*stays text")
def test_a_column_is_turned_into_numbers_only_if_nothing_is_lost(table, cells, read):
    rows = "".join(f'{number};"{cell}"\n' for number, cell in enumerate(cells))
    found = table("t.csv", f"n;x\n{rows}").to_arrow()["x"].to_pylist()
    assert [each.isoformat() if isinstance(each, dt.datetime) else each for each in found] == read


@pytest.mark.heavy
def test_the_last_row_affects_type_inference(table):
    rows = "".join(f"{number},{number}\n" for number in range(1, 400_000))
    assert table("t.csv", f"n,code\n{rows}0,007\n").to_arrow(["code"])["code"][-1].as_py() == "007"


@pytest.mark.heavy
def test_a_cell_may_span_lines(table):
    note = "first\nsecond\n"
    rows = "".join(f'{number},"{note}"\n' for number in range(60_000))
    found = table("t.csv", f"n,note\n{rows}").to_arrow()
    assert (len(found), pc.unique(found["note"]).to_pylist()) == (60_000, [note])


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("t.csv", "a,b\n1,2\n1,2,3\n", "line 3 has 3 cells"),
        ("t.csv", "a,a\n1,2\n", "two columns are called a"),
        ("t.csv", "a,b\nü,ö\n1,".encode() + b"\xe9\n", "encoding"),
        ("t.csv", 'a,b\n1,x\n2,"cut off', "line 3 is not CSV"),
        ("t.csv.gz", b"\x1f\x8b\x08" + bytes(9), "cannot be read"),
        ("t.csv.zst", b"\x28\xb5\x2f\xfd" + b"\xff" * 9, "cannot be read"),
        ("t.xlsx", "no workbook", "workbook"),
        ("t.arrow", "ARROW1 and no more", "Arrow"),
        ("t.csv", "", "is empty"),
        ("t.jsonl", '{"a": 1, "a": 2}\n', "twice"),
        ("t.jsonl", '{"a": 1\n', "JSON"),
        ("t.parquet", "PAR1", "Parquet|parquet"),
    ],
)
def test_a_malformed_table_is_rejected_with_its_file_name(table, name, content, message):
    with pytest.raises(NotATable, match=message) as refused:
        table(name, content)
    assert name in str(refused.value)


RECORDS = [{"id": 1, "city": "Oslo", "tags": ["a"]}, {"id": 2, "city": None, "tags": []}, {"id": 3, "x": 1.5}]
FOUND = [{"id": 1, "city": "Oslo", "tags": ["a"], "x": None}, {"id": 2, "city": None, "tags": [], "x": None}]
FOUND.append({"id": 3, "city": None, "tags": None, "x": 1.5})


@pytest.mark.parametrize(
    "content",
    [
        "\n".join(map(json.dumps, RECORDS)),
        "\ufeff" + "\r\n\r\n".join(map(json.dumps, RECORDS)) + "\r\n",
        json.dumps(RECORDS, indent=2),
    ],
)
def test_json_lines_and_json_lists_are_read(table, content):
    assert table("t.jsonl", content).to_arrow().to_pylist() == FOUND


def test_json_lines_of_any_length_are_read(table):
    long = "x" * 3_000_000
    content = json.dumps({"a": "short"}) + "\n" + json.dumps({"a": long}) + "\n"
    assert table("t.jsonl", content).to_arrow()["a"].to_pylist() == ["short", long]


@pytest.mark.heavy
@pytest.mark.parametrize("long", ["x" * 1_010_000, [[0.5, 1] * 150_000], {"text": "é" * 400_000}], ids=type)
def test_a_long_line_changes_nothing_about_the_other_fields(table, long):
    rows = [
        {"day": "2024-02-29", "n": 2**60, "deep": {"at": ["2024-02-29T10:00:00+02:00"]}, "none": None},
        {"day": None, "n": 0.5, "late": True},
    ]
    plain = table("plain.jsonl", "\n".join(map(json.dumps, rows))).to_arrow()
    rows[0]["long"] = long
    found = table("t.jsonl", "\r\n\r\n".join(map(json.dumps, rows))).to_arrow()
    assert found["long"].to_pylist() == [long, None]
    assert found.drop_columns("long").equals(plain)


@pytest.mark.parametrize("wrong", ['{"a": ', "7"])
def test_an_error_after_a_long_line_names_the_file(table, wrong):
    with pytest.raises(NotATable, match=r"t\.jsonl"):
        table("t.jsonl", json.dumps({"a": "x" * 3_000_000}) + "\n" + wrong).to_arrow()


@pytest.mark.parametrize("kind", ["csv", "jsonl", "parquet"])
def test_columns_and_filters_mean_the_same_in_every_format(table, tmp_path, kind):
    frame = pd.DataFrame({"n": range(5000), "even": [n % 2 == 0 for n in range(5000)], "name": "x"})
    path = tmp_path / f"made.{kind}"
    if kind == "csv":
        frame.to_csv(path, index=False)
    elif kind == "jsonl":
        frame.to_json(path, orient="records", lines=True)
    else:
        frame.to_parquet(path, index=False)
    data = table(f"t.{kind}", path.read_bytes())
    assert data.to_arrow(["name", "n"], [("n", ">", 4990), ("even", "==", True)]).to_pydict() == {
        "name": ["x"] * 4,
        "n": [4992, 4994, 4996, 4998],
    }
    assert data.to_arrow("n", (pc.field("n") < 2) | (pc.field("n") == 9))["n"].to_pylist() == [0, 1, 9]
    assert data.to_arrow([]).num_rows == 5000
    assert [len(batch) for batch in data.batches(["n"], rows=2000)] == [2000, 2000, 1000]
    assert data.to_pandas().equals(frame) or data.to_pandas().astype({"name": object}).equals(
        frame.astype({"name": object})
    )
    with pytest.raises(ContentError, match="has no column"):
        data.to_arrow(["nmae"])
    with pytest.raises(ContentError, match="nmae"):
        data.to_arrow(filters=[("nmae", "==", 1)])


@pytest.mark.heavy
def test_unrequested_columns_are_not_fetched(md, web):
    import numpy as np

    chance = np.random.default_rng(0)
    frame = pd.DataFrame({name: chance.normal(size=400_000) for name in "abcd"})
    frame.to_parquet(web.root / "t.parquet", index=False)
    data = md.open(md.draft("dataset", "t", data=web.root / "t.parquet", uri=web.url("t.parquet")))
    web.sent.clear()
    assert data.to_pandas(["c"]).equals(frame[["c"]])
    assert web.bytes_sent < (web.root / "t.parquet").stat().st_size * 0.7


def test_reading_the_signature_starts_no_read_ahead():
    loaded = []
    blocks = [SimpleNamespace(start=start, size=10) for start in range(0, 100, 10)]
    fetcher = SimpleNamespace(
        blocks=blocks, file=SimpleNamespace(size=100), load=lambda n: loaded.append(n) or bytes(10)
    )
    with FileReader(fetcher) as reader:
        reader.read(4)
        reader.seek(90)
        reader.read(4)
    assert loaded == [0, 9]


class ImmediatePool:
    """Runs each fetch at once, so that closing a reader cancels none."""

    def submit(self, function, *arguments):
        future = Future()
        future.set_result(function(*arguments))
        return future

    def shutdown(self, **_):
        pass


@pytest.mark.parametrize(
    ("columns", "condition", "groups"),
    [(["b", "c"], None, [0, 1, 2]), (list("abcdef"), pc.field("a") < 1000, [0]), (["a", "b"], pc.field("a") < 0, [])],
)
def test_read_ahead_skips_other_columns_and_row_groups(monkeypatch, columns, condition, groups):
    sink, size, loaded = io.BytesIO(), 1000, set()
    table = pa.table(dict.fromkeys("abcdef", range(3000)))
    pq.write_table(table, sink, row_group_size=1000, compression="none", use_dictionary=False)
    content, metadata = sink.getvalue(), pq.read_metadata(sink)
    fetcher = SimpleNamespace(
        blocks=[SimpleNamespace(start=start, size=size) for start in range(0, len(content), size)],
        file=SimpleNamespace(size=len(content)),
        load=lambda n: loaded.add(n) or content[n * size : (n + 1) * size],
    )
    monkeypatch.setattr("synod.datasets.content.reading.file_reader.ThreadPoolExecutor", lambda *_: ImmediatePool())
    connector = Parquet([TableFile("t.parquet", lambda: FileReader(fetcher))], {})
    wanted = set(loaded)  # the signature and the footer
    for chunk in (metadata.row_group(n).column(table.schema.names.index(name)) for n in groups for name in columns):
        start = chunk.data_page_offset
        wanted.update(range(start // size, (start + chunk.total_compressed_size - 1) // size + 1))
    assert sum(map(len, connector.batches(0, columns, condition))) == 1000 * len(groups)
    assert loaded == wanted


@pytest.mark.parametrize("column", [0, 1])
def test_a_parquet_column_that_lost_a_page_is_refused(table, column):
    sink = io.BytesIO()
    pq.write_table(pa.table({"a": [1, 2], "b": [3, 4]}), sink, use_dictionary=False)
    content = bytearray(sink.getvalue())
    header = pq.read_metadata(sink).row_group(0).column(column).data_page_offset
    content[header + 1] = 2  # the type of an index page, which readers skip
    with pytest.raises(NotATable, match="expected length"):
        table("t.parquet", bytes(content))


def test_the_files_of_a_directory_form_one_table(md, tmp_path):
    root = tmp_path / "days"
    (root / "b").mkdir(parents=True)
    (root / "a.csv").write_text("x,y\n1,2\n")
    (root / "b" / "ü 1%.csv").write_text("x,y\n1.5,q\n")
    (root / ".hidden").write_text("no")
    data = md.open(md.draft("dataset", "days", data=root))
    assert [each.name for each in data.files] == ["a.csv", "b/ü 1%.csv"]
    assert data.to_arrow().to_pydict() == {"x": [1.0, 1.5], "y": ["2", "q"]}
    assert data.open("a.csv").read() == b"x,y\n1,2\n"


def test_a_file_without_a_manifest_is_read_as_a_table(md, tmp_path):
    import hashlib

    path = tmp_path / "old.csv"
    path.write_text(ROWS)
    digest = f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"
    data = md.open(md.draft("dataset", "old", uri=path.as_uri(), digest=digest))
    assert data.to_arrow().to_pydict() == READ
    assert data.schema.field("id").type == pa.int64()


def test_a_table_with_a_tensor_column_can_be_filtered(directory):
    kind = pa.fixed_shape_tensor(pa.int8(), [1, 2], permutation=[0, 1])  # as from NumPy
    tensors = pa.ExtensionArray.from_storage(kind, pa.array([[1, 2], [3, 4]], kind.storage_type))
    data = directory({"t.parquet": {"a": [1, 2], "t": tensors}})
    assert data.to_arrow(filters=[("a", ">", 1)]).to_pylist() == [{"a": 2, "t": [3, 4]}]


@pytest.mark.parametrize("columns", [None, ["a"], ["a", "c"], ["c", "b"], []])
@pytest.mark.parametrize("position", range(3))
def test_a_position_in_a_filter_counts_the_columns_of_the_table(directory, columns, position):
    rows = {"c": [1, 5, 1], "a": [5, 1, 1], "b": [1, 1, 5]}
    condition = pc.field(position) > 2
    expected = pa.table(rows).filter(condition).select(list(rows) if columns is None else columns)
    for files in ({"t.parquet": rows}, {"t.csv": "c,a,b\n1,5,1\n5,1,1\n1,1,5\n"}):
        batches = list(directory(files).batches(columns, condition))
        assert sum(map(len, batches)) == 1
        assert [row for batch in batches for row in batch.to_pylist()] == expected.to_pylist()


@pytest.mark.parametrize(("position", "expected"), [(0, [{"c": 5, "a": 1}]), (1, [{"c": 1, "a": 5}])])
def test_a_position_in_a_filter_holds_for_a_file_with_another_column_order(directory, position, expected):
    data = directory({"1.parquet": {"c": [1], "a": [5]}, "2.parquet": {"a": [1], "c": [5]}})
    assert data.to_arrow(filters=pc.field(position) > 2).to_pylist() == expected
