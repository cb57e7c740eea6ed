"""No value or row is changed or dropped silently. Warnings are errors here, so each one is expected by name."""

import bz2
import csv
import datetime as dt
import gzip
import io
import json
import lzma
import random
import zipfile

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from synod.datasets.content import ContentError, DataWarning, NotATable, ReadOptions
from synod.datasets.content.connectors import delimited_text, jsonlines

pytestmark = pytest.mark.heavy

stays_text = pytest.mark.filterwarnings("ignore:.*stays text")
"""test_type_advice.py checks that warning."""


def rows(data):
    found = data.to_arrow()
    assert len(data) == len(found)
    return [found.column_names, *(list(row.values()) for row in found.to_pylist())]


def column(table, cells, name="x", separator=",", **options):
    lines = [f"n{separator}{name}", *(f"{number}{separator}{cell}" for number, cell in enumerate(cells))]
    return table("t.csv", "\n".join(lines), **options).to_arrow()[name].to_pylist()


@pytest.mark.parametrize(
    ("cells", "name", "separator"),
    [
        ("3.1 3.10 3.11", "x", ","),
        ("3.9 3.10 3.11", "x", ","),
        ("1.5 1.50 2.75", "x", ","),
        ("3.10 3.11", "python_version", ","),
        ("22.04 22.10", "osRelease", ","),
        ("3.10 3.11", "version_number", ","),
        ("1.10 2.5 1.45", "release_no", ","),
        ("3,10 3,1", "version", ";"),
        ("1.100 1.99 2.3", "firmware", ","),
        ("1.200 3.450 12.345", "population", ","),
        ("1.234 950", "visitorCount", ","),
        ("0000-01-01 2024-01-01", "x", ","),
        ("1.200 12.500 950", "x", ","),
        ("1.200 12.500", "x", "\t"),
        ("1.234 12.567", "x", ";"),
        ("1.200.000 950", "x", ";"),
        ("0.12345678901234567890123 0.5", "x", ","),
        ("123456789012345.123456 0.5", "x", ","),
        ("9007199254740993 0.5", "x", ","),
        ("1.0e999 1.0", "x", ","),
        ("1.0e-999 1.0", "x", ","),
        ("-. 1.5", "x", ","),
        ("2024-01-02T10:00:00+02:00 2024-01-02T10:00:00Z", "x", ","),
    ],
)
@stays_text
def test_cells_that_a_type_would_change_stay_text(table, cells, name, separator):
    assert column(table, cells.split(), name, separator) == cells.split()


@pytest.mark.parametrize(
    "cells",
    [
        "19.99 3.10 5.00",
        "3.10 3.20 4",
        "12.50 9.5 3.99",
        "5.5 5.50 10.00",
        "1.234 5.670 12.345",
        "1.234 950",
        "0.120 12.30 123.4",
        "0.30000000000000004 0.10000000000000001 1.000000000000000056e-01 3.141592653589793",
        "0.0 0.000 1.250 0.125",
    ],
)
def test_ordinary_decimals_are_numbers(table, cells):
    assert column(table, cells.split()) == [float(each) for each in cells.split()]


@pytest.mark.parametrize("name", ["weight_kg", "f1Score", "release_price", "rate"])
def test_measurements_typed_by_hand_are_numbers(table, name):
    assert column(table, ["1.5", "2.25", "3.10"], name) == [1.5, 2.25, 3.1]


@stays_text
def test_types_are_inferred_over_all_files(directory):
    assert rows(directory({"a.csv": "v\n3.1\n", "b.csv": "v\n3.10\n"})) == [["v"], ["3.1"], ["3.10"]]
    assert rows(directory({"a.csv": "v,w\n1,\n", "b.csv": "w;v\n2;3\n", "c.csv": ""})) == [
        ["v", "w"],
        [1, None],
        [3, 2],
    ]


RIGHT = {
    "all missing": ("t.csv", "a,b\n1,1\n,\n3,3\n", [["a", "b"], [1, 1], [None, None], [3, 3]]),
    "first missing": ("t.csv", "a,b\n,\n3,3\n", [["a", "b"], [None, None], [3, 3]]),
    "one column with a gap": ("t.csv", 'a\n1\n\n2\n""\n\n', [["a"], [1], [None], [2], [None]]),
    "decimal comma": ("t.csv", "preis\n1,5\n2,5\n3,75\n", [["preis"], [1.5], [2.5], [3.75]]),
    "decimal comma in some": ("t.csv", "preis\n1\n2\n3,75\n", [["preis"], [1], [2], [3.75]]),
    "decimal comma, a gap": ("t.csv", "t\nn/a\n1,5\n2,5E-03\n", [["t"], [None], [1.5], [0.0025]]),
    "dot for missing": (
        "t.csv",
        "a,b,c\n1,1.5,.\n.,.,x\n3,..,.\n",
        [[*"abc"], [1, 1.5, "."], [None, None, "x"], [3, None, "."]],
    ),
    "years": ("t.csv", "land,2019,2020\nA,1,2\n", [["land", "2019", "2020"], ["A", 1, 2]]),
    "numbered frame": ("t.csv", ",0,1\n0,5,7\n", [["column 1", "0", "1"], [0, 5, 7]]),
    "only text": ("t.csv", "col1,col2\nval1,val2\n", [["col1", "col2"], ["val1", "val2"]]),
    "a comment above text": ("t.csv", "# export\nname,city\nAda,Wien\n", [["name", "city"], ["Ada", "Wien"]]),
    "only a header": ("t.csv", "a,b\n", [["a", "b"]]),
    "inches": ("t.csv", 'a,b\n1,5" disk\n2,3" disk\n', [["a", "b"], [1, '5" disk'], [2, '3" disk']]),
    "lines in a cell": ("t.csv", 'a,b\n1,"x\r\ny, z"\n2,"p,q"\n', [["a", "b"], [1, "x\r\ny, z"], [2, "p,q"]]),
    "lines in a name": ("t.csv", '\n"a\nb",c\n1,2\n', [["a\nb", "c"], [1, 2]]),
    "a table in txt": ("t.txt", "a,b\nx,y\n", [["a", "b"], ["x", "y"]]),
    "commas between tabs": ("t.tsv", "a,b,c\td\nx,y,z\t1\n", [["a,b,c", "d"], ["x,y,z", 1]]),
}


@pytest.mark.parametrize(("name", "content", "read"), RIGHT.values(), ids=RIGHT)
def test_an_unambiguous_file_is_read_without_a_warning(table, name, content, read):
    assert rows(table(name, content)) == read


def test_a_column_of_amounts_with_decimal_commas_is_not_split(table):
    with pytest.warns(DataWarning, match="t=number_comma"):
        assert rows(table("t.csv", "t\n12,5%\n+3,5 €\n")) == [["t"], ["12,5%"], ["+3,5 €"]]


TWO = ["column 1", "column 2"]

# The file, its rows, and the option that the refusal names, with the value that confirms the guess.
GUESSED = {
    "no header": ("t.csv", "5.1,a\n4.9,b\n", [TWO, [5.1, "a"], [4.9, "b"]], {"header": False}),
    "no header, one row": ("t.csv", "5,7\n", [TWO, [5, 7]], {"header": False}),
    "no header, a mark": ("t.csv", "\ufeff5,a\n6,b\n", [TWO, [5, "a"], [6, "b"]], {"header": False}),
    "no header, a gap": ("t.csv", "5,\n6,7\n", [TWO, [5, None], [6, 7]], {"header": False}),
    "no header, NA": ("t.csv", "Ann,NA\nBo,3\n", [TWO, ["Ann", None], ["Bo", 3]], {"header": False}),
    "a gap above numbers": ("t.csv", "a,,b\nc,3,d\n", [["a", "column 2", "b"], ["c", 3, "d"]], {"header": True}),
    "no header, streets": (
        "t.csv",
        "Ek,1 Elm St\nLi,22 Oak Rd\n",
        [["Ek", "1 Elm St"], ["Li", "22 Oak Rd"]],
        {"header": True},
    ),
    "exclamations": ("t.txt", "Hi.\tHallo.\nRun!\tLauf!\n", [["Hi.", "Hallo."], ["Run!", "Lauf!"]], {"header": True}),
    "no header, commas": ("t.csv", "1,5;2,5\n3,5;4,5\n", [TWO, [1.5, 2.5], [3.5, 4.5]], {"header": False}),
    "no header, files": (
        "t.csv",
        "a.png,cat\nb.png,dog\n",
        [TWO, ["a.png", "cat"], ["b.png", "dog"]],
        {"header": False},
    ),
    "no header, labels": ("t.tsv", "ham\ta\nham\tb\nham\tc\n", [TWO, *(["ham", x] for x in "abc")], {"header": False}),
    "prose": ("t.tsv", "Go on.\tVa.\nI ran.\tOui.\n", [["Go on.", "Va."], ["I ran.", "Oui."]], {"header": True}),
    "quotation": ("t.tsv", 'n\tt\n1\t"a"\n2\ta "b" c\n', [[*"nt"], [1, '"a"'], [2, 'a "b" c']], {"quoting": False}),
    "numbered columns": ("t.csv", "0,1\n0.5,1.5\n", [["0", "1"], [0.5, 1.5]], {"header": True}),
    "stray quotes": (
        "t.tsv",
        'n\tt\n1\t"a\n2\tb\n3\tc"\n',
        [[*"nt"], [1, '"a'], [2, "b"], [3, 'c"']],
        {"quoting": False},
    ),
    "stray in csv": ("t.csv", 'n,t\n1,"a\n2,c"\n', [[*"nt"], [1, '"a'], [2, 'c"']], {"quoting": False}),
    "one column": ("t.csv", "name\nEk, Bo\nLund, Ada\n", [["name"], ["Ek, Bo"], ["Lund, Ada"]], {"header": True}),
    "title": ("t.csv", "People\nname,city\nAda,Wien\n", [["name", "city"], ["Ada", "Wien"]], {"skip_rows": 1}),
}


# These have no other reading, or lose no character of a cell.
REPORTED = {
    "open quote": ("t.tsv", 'n\tt\n1\tb\n2\t"a\n', [[*"nt"], [1, "b"], [2, '"a']], {"quoting": False}),
    "quoted word": ("t.csv", 'n,t\n1,"Hi" she said\n', [[*"nt"], [1, '"Hi" she said']], {"quoting": False}),
    "sentences": ("t.txt", 'A b, c\n\n"D, e\n', [["text"], ["A b, c"], [""], ['"D, e']], {"format": "text"}),
    "words": ("t.txt", "one\nNA\ntwo\n", [["text"], ["one"], ["NA"], ["two"]], {"format": "text"}),
    "empty rows at the end": ("t.csv", "a,b\n1,2\n,\n", [[*"ab"], [1, 2]], {"empty_rows": "drop"}),
    "mixed json": (
        "t.jsonl",
        '{"a":1.50}\n{"a":"x"}\n{"a":[1]}',
        [["a"], ["1.50"], ["x"], ["[1]"]],
        {"types": {"a": str}},
    ),
}


@pytest.mark.parametrize(("name", "content", "read", "options"), GUESSED.values(), ids=GUESSED)
def test_a_guess_is_refused_unless_its_option_is_set(table, name, content, read, options):
    with pytest.raises(NotATable, match=f"guess: set {next(iter(options))}.*Nothing was published"):
        table(name, content)
    assert rows(table(name, content, **options)) == read


def test_a_guess_is_refused_behind_any_number_of_warnings(directory):
    files = {f"a{n:03}.csv": "x,y\n1,2\n" if n % 2 else f"x,y,z{n}\n1,2,3\n" for n in range(60)}
    with pytest.raises(NotATable, match=r"b\.csv: .*guess"):
        directory(files | {"b.csv": "Title\nx,y\np,q\n"})


@pytest.mark.parametrize(("name", "content", "read", "options"), REPORTED.values(), ids=REPORTED)
def test_an_unusual_reading_gives_a_warning_unless_its_option_is_set(table, name, content, read, options):
    with pytest.warns(DataWarning, match=f"set {next(iter(options))}"):
        data = table(name, content)
    assert rows(data) == read
    assert len(data.warnings) == 1
    assert rows(table(name, content, **options)) == read


@pytest.mark.parametrize("content", ["name,,\nAnn,unknown,4\nBo,5,6\n", "text\nhello, world\nI have, 3\nwe have, 4\n"])
def test_a_title_that_may_be_the_header_is_not_left_out_silently(table, content):
    with pytest.raises(NotATable, match="title"):
        table("t.csv", content)


@pytest.mark.parametrize("body", ['1\t"a\tp\n2\tb\tc"\n3\tx\ty\n', 'x\t"a\tp\ny\tb\nz\tc"\tq\n'])
def test_stray_quotes_in_other_columns_or_around_short_rows_are_refused(table, body):
    with pytest.raises(NotATable, match=r"line 2.*set quoting"):
        table("t.tsv", "a\tb\tc\n" + body)


def test_long_integers_of_a_workbook_keep_their_digits(table):
    content = io.BytesIO()
    with pytest.importorskip("xlsxwriter").Workbook(content) as book:
        book.add_worksheet().write_column(0, 0, ["id", 1234567890123456, 2])
    assert rows(table("t.xlsx", content.getvalue())) == [["id"], [1234567890123456], [2]]


@pytest.mark.parametrize("frame", [dict, pd.DataFrame])
@pytest.mark.parametrize("first", [dt.date(2024, 1, 1), dt.datetime(2024, 1, 1, tzinfo=dt.UTC)])
def test_a_frame_whose_times_would_lose_their_hour_or_gain_a_zone_is_refused(md, frame, first):
    with pytest.raises(ContentError, match="'t' mixes"):
        md.draft("dataset", "t", data=frame({"t": [first, None, dt.datetime.fromisoformat("2024-01-01 10:00")]}))


def test_a_pandas_range_index_in_parquet_gives_a_warning(table):
    with pytest.warns(DataWarning, match="index 'year'"):
        table("t.parquet", pd.DataFrame({"v": [1, 2]}, index=pd.RangeIndex(2020, 2022, name="year")).to_parquet())
    assert rows(table("t.parquet", pd.DataFrame({"v": [1]}).to_parquet())) == [["v"], [1]]


def test_anomalies_deep_in_a_file_are_detected(table):
    head = "n\tt\n" + "1\tplain\n" * 50_000
    with pytest.raises(NotATable, match="line 50002"):
        table("t.tsv", head + '2\t"a\n3\tb"\n')
    with pytest.raises(NotATable, match="--encoding windows-1252"):
        table("t.tsv", head.encode() + b"2\t\xe9\n")


@pytest.mark.parametrize(("name", "text"), [("t.csv", "a,b\n1,é€\n"), ("t.jsonl", '{"a": 1, "b": "é€"}\n')])
def test_a_byte_order_mark_decides_the_encoding_or_else_the_option(table, name, text):
    read = [[*"ab"], [1, "é€"]]
    for encoding in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"):
        assert rows(table(name, f"\ufeff{text}".encode(encoding), encoding="cp1252")) == read
    for encoding in ("windows-1252", "utf-16-le"):
        with pytest.raises(NotATable, match=f"--encoding {encoding}"):
            table(name, text.encode(encoding))
        assert rows(table(name, text.encode(encoding), encoding=encoding)) == read


@pytest.mark.parametrize("body", ["Chad,1950,7\nPeru,12,2001\n", "Chad,1.5,2.5\n", "Chad,1950,\nPeru,3,NA\n"])
def test_years_above_other_numbers_are_a_header(table, body):
    assert table("t.csv", f"country,2019,2020\n{body}").schema.names == ["country", "2019", "2020"]


def test_years_above_years_need_the_option_header(table):
    with pytest.raises(NotATable, match="--header or --no-header"):
        table("t.csv", "country,2019,2020\nChad,1950,2001\nPeru,1999,2100\n")


@pytest.mark.parametrize("characters", range(1, 30, 4))
def test_chunks_end_between_rows(table, monkeypatch, characters):
    monkeypatch.setattr(delimited_text, "CHUNK_CHARACTERS", characters)
    data = table("t.csv", "a,b\n" + '5" disk,"x\n""\ny"\r\n"\n",z\n' * 3)
    assert data.manifest.form["dialects"][0]["regular"]
    assert rows(data)[1:] == [['5" disk', 'x\n"\ny'], ["\n", "z"]] * 3


def test_quotes_escaped_as_spark_does_are_read(table):
    with pytest.warns(DataWarning, match="backslash"):
        assert rows(table("t.csv", 'a,b\n1,"x, \\"y\\""\n')) == [["a", "b"], [1, 'x, "y"']]


@pytest.mark.parametrize(
    ("content", "options", "read"),
    [
        ("a;b\n1.200;1.234,5\n", {"decimal": ",", "thousands": "."}, [[*"ab"], [1200, 1234.5]]),
        ("a;b\n1.200;x\n", {"decimal": "."}, [[*"ab"], [1.2, "x"]]),
        ('a,b\n"1,200","1,2"\n', {"thousands": ","}, [[*"ab"], [1200, "1,2"]]),
        ("1,500\n2,5\n", {"decimal": ",", "header": False}, [["column 1"], [1.5], [2.5]]),
        ("a,b\n007,1\n", {"types": {"a": int, "b": "string"}}, [[*"ab"], [7, "1"]]),
        ("a b\n1 2\n", {"separator": " "}, [[*"ab"], [1, 2]]),
        ("x,y\n", {"names": ["a", "b"]}, [[*"ab"], [*"xy"]]),
        ("a,a\n1,2\n", {"names": ["a", "b"], "header": True}, [[*"ab"], [1, 2]]),
        ("made,today\n\na,b,c\n1,2,3\n", {"skip_rows": 2}, [[*"abc"], [1, 2, 3]]),
        ("a,b\n1,2\n,\n", {"empty_rows": "keep"}, [[*"ab"], [1, 2], [None, None]]),
        ("a,b\n1,東京\n".encode("shift_jis"), {"encoding": "shift_jis"}, [[*"ab"], [1, "東京"]]),
    ],
)
@stays_text
def test_options_override_detection_and_are_stored(table, content, options, read):
    data = table("t.csv", content, **options)
    assert rows(data) == read
    assert all(getattr(data.options, name) != getattr(ReadOptions(), name) for name in options)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"sep": ";"}, "unknown field `sep`"),
        ({"separator": ";;"}, "one character"),
        ({"encoding": "rot13"}, "rot13"),
        ({"types": {"a": "money"}}, "money"),
        ({"types": {"z": "int"}}, "'z'"),
        ({"types": {"b": "int"}}, "'b' is not int64.*Correct such cells, or list them in the option missing"),
        ({"names": ["a"]}, "2 columns"),
    ],
)
def test_wrong_options_leave_no_version(md, table, options, message):
    with pytest.raises(ContentError, match=message):
        table("t.csv", "a,b\n1,x\n", **options)
    assert md.assets() == []


@pytest.mark.parametrize("wrap", ["{}", "[{}]", '{{"in": {}}}'])
@pytest.mark.parametrize("piece_bytes", [8, 1 << 20])
@pytest.mark.parametrize(
    "values",
    [
        ["12345678901234567890", "12345678901234567891"],
        ["9007199254740993", "0.5"],
        ["0.12345678901234567890123", "1"],
        ["1e999", "1"],
        ["1e-999", "1"],
        ['"2024-01-02T10:00:00+02:00"', '"2024-01-02T10:00:00"'],
        ['"2024-01-02T10:00:00Z"'],
        ['"2024-01-02"', '"2024-01-03"', '"unknown"'],
    ],
)
@stays_text
def test_json_values_that_a_type_would_change_stay_text(table, monkeypatch, *, values, piece_bytes, wrap):
    monkeypatch.setattr(jsonlines, "CHUNK_BYTES", piece_bytes)
    lines = [f'{{"x": {wrap.format(value)}}}' for value in values]
    expected = [json.loads(line, parse_int=str, parse_float=str) for line in lines]
    assert table("t.jsonl", "\n".join(lines)).to_arrow().to_pylist() == expected
    assert table("t.json", f"[{', '.join(lines)}]").to_arrow().to_pylist() == expected


def test_ordinary_json_keeps_its_types(table):
    content = '{"i": 9007199254740993, "f": 1, "d": "2024-01-02", "l": [null, 1]}\n{"f": 0.30000000000000004}'
    data = table("t.jsonl", content)
    assert data.schema.types == [pa.int64(), pa.float64(), pa.timestamp("s"), pa.list_(pa.int64())]
    assert data[0] == {"i": 2**53 + 1, "f": 1, "d": dt.datetime.fromisoformat("2024-01-02"), "l": [None, 1]}
    assert int(data.to_pandas()["i"][0]) == 2**53 + 1


@pytest.mark.parametrize(
    ("index", "kept"),
    [
        (pd.date_range("2024-01-01", periods=2, tz="Europe/Oslo"), ["index"]),
        (pd.period_range("2024-01", periods=2, freq="M"), ["index"]),
        (pd.Index(["a", "b"]), ["index"]),
        (pd.Index([0.5, 1.5]), ["index"]),
        (pd.CategoricalIndex(["a", "b"]), ["index"]),
        (pd.Index(["a", "b"], name="v"), ["v_"]),
        (pd.MultiIndex.from_tuples([("a", 1), ("b", 2)], names=[None, "n"]), ["level_0", "n"]),
    ],
)
def test_an_index_is_kept_as_columns(md, index, kept):
    for data in (pd.DataFrame({"v": [1, 2]}, index=index), pd.Series([1, 2], index=index, name="v")):
        frame = md.open(md.draft("dataset", "d", data=data)).to_pandas()
        assert list(frame) == [*kept, "v"]
        assert frame.set_index(kept).index.tolist() == index.tolist()


def zipped(content):
    with zipfile.ZipFile(buffer := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("inner.csv", content)
    return buffer.getvalue()


def written(write):
    write(buffer := io.BytesIO())
    return buffer.getvalue()


def ipc(opener):
    def write(sink):
        with opener(sink, TABLE.schema) as writer:
            writer.write_table(TABLE)

    return written(write)


TABLE = pa.table({"n": [1, 2], "name": ["Ann", "Zoë"]})
CSV = "n,name\n1,Ann\n2,Zoë\n".encode()
ENCODED = {
    "t.csv.gz": lambda: gzip.compress(CSV[:9]) + gzip.compress(CSV[9:]),
    "T.CSV.BZ2": lambda: bz2.compress(CSV),
    "t.csv.xz": lambda: lzma.compress(CSV),
    "t.csv.zst": lambda: pa.compress(CSV, "zstd", asbytes=True),
    "t.csv.lz4": lambda: pa.compress(CSV, "lz4", asbytes=True),
    "t.csv.br": lambda: pa.compress(CSV, "brotli", asbytes=True),
    "t.zip": lambda: zipped(CSV),
    "unpacked.csv.gz": lambda: CSV,
    "download": lambda: gzip.compress(CSV),
    "t.jsonl.gz": lambda: gzip.compress("\n".join(map(json.dumps, TABLE.to_pylist())).encode()),
    "t.parquet.gz": lambda: gzip.compress(written(lambda sink: pq.write_table(TABLE, sink))),
    "t.feather": lambda: ipc(pa.ipc.new_file),
    "t.arrow": lambda: ipc(pa.ipc.new_stream),
    "t.xlsx": lambda: workbook({"one": [["n", "name"], [1, "Ann"], [2, "Zoë"]]}),
}


def workbook(sheets):
    pytest.importorskip("python_calamine")
    options = {"default_date_format": "yyyy-mm-dd hh:mm"}
    with pytest.importorskip("xlsxwriter").Workbook(buffer := io.BytesIO(), options) as book:
        for name, cells in sheets.items():
            sheet = book.add_worksheet(name)
            for number, row in enumerate(cells):
                sheet.write_row(number, 0, row)
    return buffer.getvalue()


@pytest.mark.parametrize("name", ENCODED)
def test_every_format_is_read_from_a_file_and_a_url_also_for_checking(md, web, name):
    read_table = pytest.importorskip("synod.datasets.detection").read_table
    (web.root / name).write_bytes(ENCODED[name]())
    query = "?key=a%2Fb.png&dir=x/"
    for place in (web.root / name, web.url(name) + query):
        assert md.open(md.draft("dataset", "t", data=place)).to_arrow().equals(TABLE)
        checked = read_table(place)
        assert (checked.names, checked.value(1, 0), checked.value(1, 1)) == (("n", "name"), "2", "Zoë")
    assert set(web.requests) == {f"/{name}{query}"}


@stays_text
def test_a_workbook_keeps_text_as_text_and_names_the_sheet_it_chose(table):
    times = [dt.datetime.fromisoformat(each) for each in ("2024-01-02", "2024-01-02 10:30")]
    first = [["Title"], [], ["v", "x", "at"], ["3.1", 1.5, times[0]], [], ["12", 2, times[1]]]
    content = workbook({"empty": [], "first": first, "second": [["a"], [True]]})
    with pytest.warns(DataWarning, match="only the sheet 'first'"):
        found = rows(table("t.xlsx", content))
    assert found == [["v", "x", "at"], ["3.1", 1.5, times[0]], [None] * 3, ["12", 2, times[1]]]
    assert rows(table("t.xlsx", content, sheet="second")) == [["a"], [True]]
    with pytest.raises(NotATable, match="no sheet 'third'"):
        table("t.xlsx", content, sheet="third")


def test_an_unreadable_table_fails_at_publication(table):
    damaged = bytearray(written(lambda sink: pq.write_table(TABLE, sink)))
    damaged[4:40] = b"\xff" * 36
    with pytest.raises(NotATable, match="Nothing was published"):
        table("t.parquet", bytes(damaged))
    assert table("t.parquet", bytes(damaged), format="files").open().read() == damaged
    with pytest.warns(DataWarning, match="only as bytes"):
        table("t.avro", b"Obj")


def test_output_of_the_csv_module_round_trips(table, monkeypatch):
    chance = random.Random(0)
    for _ in range(40):
        monkeypatch.setattr(delimited_text, "CHUNK_CHARACTERS", chance.randint(1, 40))
        width, separator = chance.randint(2, 4), chance.choice(",;\t|")
        cells = [["x" + "".join(chance.choices('a ,;\t|"\n\rü', k=4)) for _ in range(width)] for _ in range(5)]
        expected = [[f"name_{letter}" for letter in "abcd"[:width]], *cells]
        csv.writer(text := io.StringIO(), delimiter=separator).writerows(expected)
        try:
            found = rows(table("t.csv", text.getvalue()))
        except NotATable as error:
            found = expected if "which is a guess" in str(error) else error
        assert found == expected, text.getvalue()
        assert rows(table("t.csv", text.getvalue(), separator=separator, quoting=True, header=True)) == expected


@pytest.mark.filterwarnings("ignore::synod.datasets.content.DataWarning")
@pytest.mark.parametrize("name", ["t.csv", "t.txt", "t.json"])
def test_arbitrary_bytes_are_either_rejected_at_publication_or_readable(table, name):
    chance, read = random.Random(1), 0
    pieces = [*(bytes([each]) for each in b'a10.,;\t\n\n\r" -\\\xe9'), b"\xef\xbb\xbf", b"sep=", b"NA"]
    values = [
        b"1",
        b"1e400",
        b"null",
        b"[]",
        b"{}",
        b"[null,[1]]",
        b'"\\ud800"',
        b'"2024-01-01"',
        b'{"b":1}',
        b"NaN",
        b",",
    ]
    for _ in range(120):
        content = b"".join(chance.choices(pieces, k=chance.randrange(25)))
        if name == "t.json":
            content = b"\n".join(b'{"a":%s}' % each for each in chance.choices(values, k=2))
        try:
            data = table(name, content)
        except NotATable:
            continue
        read += bool(rows(data))
    assert read > 20


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("version https://git-lfs.github.com/spec/v1\noid sha256:ab\nsize 12\n", "git lfs pull"),
        ("\n<!DOCTYPE html>\n<html>Sign in</html>\n", "web page"),
    ],
)
def test_download_placeholders_are_rejected(table, content, message):
    with pytest.raises(NotATable, match=message):
        table("t.csv", content)
    assert len(table("t.csv", content, format="text")) == 3


@pytest.mark.parametrize("name", ["t.csv.tar.gz", "t.jsonl.tgz", "t.csv.7z"])
def test_a_table_in_an_archive_gives_a_warning(table, name):
    with pytest.warns(DataWarning, match="unpack"):
        assert not table(name, b"archive").is_table


@pytest.mark.parametrize("orient", ["columns", "index", "split", "table"])
def test_a_frame_that_is_one_json_object_gives_a_warning(table, orient):
    with pytest.warns(DataWarning) as caught:
        table("t.json", pd.DataFrame({"a": [1, 2], "b": [3, 4]}).to_json(orient=orient))
    assert any("orient='records'" in str(each.message) for each in caught)


def polars_table():
    """A table with the types that Polars exports."""
    text = pa.array(["a", "b"], pa.string_view())
    nested = {
        "tags": pa.array([["x"], []], pa.large_list(pa.string_view())),
        "record": pa.StructArray.from_arrays([text], ["name"]),
        "category": pa.DictionaryArray.from_arrays(pa.array([1, None], pa.uint32()), text),
    }
    return pa.table({"id": text, "bytes": text.cast(pa.binary_view()), **nested})


@pytest.mark.parametrize("source", ["frame", "arrow", "parquet"])
def test_view_types_can_be_keys_and_be_filtered_and_converted(md, tmp_path, source):
    data = given = polars_table()
    if source == "arrow":
        with pa.ipc.new_file(data := tmp_path / "t.arrow", given.schema) as writer:
            writer.write(given)
    elif source == "parquet":
        pq.write_table(given := given.drop_columns("category"), data := tmp_path / "t.parquet")
    version = md.open(md.draft("dataset", "t", data=data, key="id"))
    assert version.to_arrow().to_pylist() == given.to_pylist()
    assert version.to_arrow(filters=[("id", "==", "b")]).to_pylist() == given.to_pylist()[1:]
    assert list(version.to_pandas()["tags"][0]) == ["x"]


def test_a_column_that_arrow_rejects_is_not_blamed_on_its_dict(md):
    with pytest.raises(ContentError, match="dict cannot be stored as a table"):
        md.draft("dataset", "t", data={"x": [1, "a"]})


@pytest.mark.parametrize("cells", [[1, "8"], ["8", 1], [7.5, "x", None], [dt.date(2024, 1, 1), "n/a"]])
@pytest.mark.parametrize("make", [dict, pd.DataFrame])
def test_a_column_of_mixed_types_is_named_with_a_remedy(md, make, cells):
    with pytest.raises(ContentError, match=r"the column 'x' mixes \w+ and \w+ values.*Convert it to one type"):
        md.draft("dataset", "t", data=make({"fine": [[1]] * len(cells), "x": cells}))


def test_formulas_without_stored_values_give_a_warning(table):
    def book(value):
        content = io.BytesIO()
        with pytest.importorskip("xlsxwriter").Workbook(content) as made:
            sheet = made.add_worksheet()
            sheet.write_row(0, 0, ["n", "twice"])
            sheet.write(1, 0, 1)
            sheet.write_formula(1, 1, "=A2*2", None, value)
        return content.getvalue()

    assert rows(table("t.xlsx", book(2)))[1] == [1, 2]
    with pytest.warns(DataWarning, match="formulas without stored values"):
        assert rows(table("t.xlsx", book("")))[1] == [1, None]
