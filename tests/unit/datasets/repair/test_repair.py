"""A repair changes the corrected cells, and nothing else."""

import csv
import datetime as dt
import gzip
import io
import json
from random import Random

import pyarrow as pa
import pytest
import xlsxwriter
from pyarrow import feather

from synod.datasets.content import WrongKey
from synod.datasets.content.delimited.dialect import Dialect
from synod.datasets.detection import Finding, TableError
from synod.datasets.repair import repair
from synod.datasets.repair.text_files import edit_delimited, edit_json
from tests.support.file_names import make

ROME = {1: {"city": "Rome"}}


@pytest.fixture
def publish(md, tmp_path):
    def publish(name, content, **arguments):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return md.publish(md.draft("dataset", "t", data=tmp_path / name, copy=False, **arguments))

    return publish


def content_of(md, version):
    with md.open(version).open() as file:
        return file.read()


@pytest.mark.heavy
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_a_csv_file_keeps_its_other_bytes_and_the_version_its_key_and_options(md, publish, encoding):
    text = '# Shops\r\nid;city;visits\r\n1;"Kö\nln";1.200\r\n\r\n2;"Romme";NA\r\n3;Oslo;950'
    options = {"thousands": ".", "encoding": encoding, "skip_rows": 1}
    old = publish("t.csv", text.encode(encoding), key="id", options=options, properties={"owner": "sales"})
    new = repair(md, old, ROME | {0: md.open(old)[0]}).version
    assert content_of(md, new) == text.replace("Romme", "Rome").encode(encoding)
    assert content_of(md, old) == text.encode(encoding)
    assert (new.name, new.custom["owner"], md.open(new).key) == ("t@1.0.1", "sales", ("id",))
    assert md.open(new).options == md.open(old).options
    assert old.id in md.lineage(new, direction="up").nodes


@pytest.mark.parametrize("form", ["{}\n\n{}\n", "[\n {},\n {}\n]"])
def test_compressed_json_keeps_its_other_bytes(md, publish, form):
    text = form.format('{"n":1.50,"city":"}"}', '{ "city" : "Romme", "n": 2.50, "more": {"city": 1e2} }')
    new = repair(md, publish("t.json.gz", gzip.compress(text.encode())), ROME | {0: {"n": 7.5}}).version
    assert gzip.decompress(content_of(md, new)).decode() == text.replace("Romme", "Rome").replace("1.50", "7.5")


@pytest.mark.parametrize("is_arrow", [False, True])
def test_typed_columns_keep_their_types(md, tmp_path, is_arrow):
    day = dt.date(2024, 1, 5)
    columns = {"n": pa.array([1, 2], "int8"), "x": [float("nan"), 1.0], "day": [day, None], "tags": [[1], []]}
    table = pa.table(columns | {"city": pa.array(["Oslo", "Romme"]).dictionary_encode()})
    feather.write_feather(table, tmp_path / "t.arrow")
    old = md.publish(md.draft("dataset", "t", data=tmp_path / "t.arrow" if is_arrow else table))
    with pytest.raises(TableError, match="does not fit the column 'n'"):
        repair(md, old, {0: {"n": 300}})
    new = md.open(repair(md, old, {1: {"city": "Rome", "n": None, "day": day}}).version)
    assert new.schema == md.open(old).schema
    assert new[1] == {"n": None, "x": 1.0, "day": day, "tags": [], "city": "Rome"}


def test_a_workbook_becomes_parquet(md, publish, caplog):
    with xlsxwriter.Workbook(file := io.BytesIO()) as book:
        sheet = book.add_worksheet()
        for number, row in enumerate([("id", "city"), (1, "Oslo"), (2, "Romme")]):
            sheet.write_row(number, 0, row)
    new = repair(md, publish("t.xlsx", file.getvalue()), ROME).version
    assert md.open(new).to_arrow().to_pydict() == {"id": [1, 2], "city": ["Oslo", "Rome"]}
    assert "stored as Parquet" in caplog.text


def test_only_one_file_of_a_split_changes(md, directory):
    files = {f"{name}.csv": "id,city\n1,Romme\n" for name in ("test-1", "train-1", "train-2")} | {"README.md": "x"}
    old = md.open(md.publish(directory(files).artifact))
    new = md.open(repair(md, old.split("train"), ROME).version)
    assert [one.name for one, other in zip(old.files, new.files, strict=True) if one != other] == ["train-2.csv"]


def test_a_clean_column_keeps_its_type_until_it_is_converted(md, publish, caplog):
    kept = repair(md, publish("t.csv", "id,zip\n1,10115\n2,8033x\n"), {1: {"zip": "80331"}}).version
    assert [row["zip"] for row in md.open(kept)] == ["10115", "80331"]
    assert "stays string" in caplog.text
    assert md.open(repair(md, kept, types={"zip": "int"}).version)[1]["zip"] == 80331


def test_labels_overrule_suggestions_and_reformatted_cells_are_left(md, publish, caplog):
    old = publish("t.csv", "zip,day,city\n01067,2024-01-05,Olso\n10115,2024-01-06,Romme\n")
    accepted = [Finding(0, "city", "Olso", 1, "Oslo"), Finding(1, "city", "Romme", 1, "Rome")]
    labels = {0: {"zip": "1067", "day": "1/5/2024", "city": "Olso"}}
    assert repair(md, old, labels, accepted, dry_run=True) == (None, [(1, "city", "Romme", "Rome")])
    assert "are not applied: 2" in caplog.text
    assert repair(md, old, {0: {"zip": "1067"}}, reformat=True).corrections == [(0, "zip", "01067", "1067")]


def test_an_accepted_suggestion_is_written_even_if_it_reads_the_same(md, publish):
    new = repair(md, publish("t.csv", "id,n\n1,N/A\n2,5\n"), accepted=[Finding(0, "n", "N/A", 1, "")]).version
    assert content_of(md, new) == b"id,n\n1,\n2,5\n"


@pytest.mark.parametrize("options", [{}, {"thousands": "."}])
def test_a_number_from_a_frame_gets_the_decimal_mark_of_the_file(md, publish, options, caplog):
    old = publish("t.csv", "n;x\n1;1,50\n;3,25\n", options=options)
    frame = md.open(old).to_arrow().to_pandas()
    frame.loc[1] = 7, 1.234
    assert content_of(md, repair(md, old, frame).version) == b"n;x\n1;1,50\n7;1,234\n"
    assert "not applied" not in caplog.text


def test_the_untouched_cells_of_a_frame_are_no_corrections(md):
    for columns in ({"id": [2**53 + 1, 2], "x": [0.1, None]}, {"tags": [[1, 2], []]}):
        old = md.publish(md.draft("dataset", "t", data=pa.table(columns)))
        assert repair(md, old, pa.table(columns).to_pandas()) == (None, [])


@pytest.mark.parametrize(
    ("value", "saved"),
    [("1234567890123456789", "1234567890123450000"), ("0.12345678912", "0.123456789"), ("01067", "1067")],
)
def test_digits_that_a_spreadsheet_lost_stay_even_if_the_result_looks_usual(md, publish, value, saved, caplog):
    old = publish("t.csv", f"id,x\n1,{value}\n2,{saved[:-1]}1\n3,{saved[:-1]}2\n")
    assert repair(md, old, {0: {"x": saved}}) == (None, [])
    assert "--reformat" in caplog.text


def test_a_column_whose_name_has_a_line_end_and_a_combining_accent_is_repaired(md, publish):
    text = '"cafe\u0301\r\ncity",n\r\nRomme,1\r\n'
    new = repair(md, publish("t.csv", text), {0: {"caf\u00e9\ncity": "Rome"}}).version
    assert content_of(md, new) == text.replace("Romme", "Rome").encode()


def test_what_does_not_fit_publishes_nothing(md, publish):
    old = publish("t.csv", "id,city,n\n1,Oslo,1\n2,Romme,1\n3,Bern,1\n", key="id")
    for error, message, arguments in [
        (WrongKey, "unique", {"labels": {1: {"id": 1}}}),
        (TableError, "'id' is not int64", {"labels": {1: {"id": "two"}}}),
        (TableError, "another version", {"accepted": [Finding(0, "city", "Romme", 1, "Rome")]}),
        (TableError, "another table", {"labels": {n: {"id": n + 7, "city": "Riga", "n": 2} for n in range(3)}}),
    ]:
        with pytest.raises(error, match=message):
            repair(md, old, **arguments)
    assert (len(md.versions("t")), md.drafts("t")) == (1, [])
    repair(md, old, ROME)
    with pytest.raises(TableError, match=r"supersede t@1\.0\.1"):
        repair(md, old, ROME)
    assert repair(md, old, ROME, name="other").version.name == "other@1.0.0"


def test_edited_text_parses_as_the_edited_rows():
    rng, names = Random(0), ("a", "b", "c")

    def cell():
        return "".join(rng.choices('x,"\n\r\\ {}:é', k=rng.randrange(4)))

    for _ in range(1000):
        rows = [{name: cell() for name in names} for _ in range(3)]
        edits = {rng.randrange(3): {rng.choice(names): cell() for _ in range(2)} for _ in range(2)}
        expected = [row | edits.get(number, {}) for number, row in enumerate(rows)]
        assert json.loads(edit_json(json.dumps(rows, indent=rng.choice((None, 1))), edits)) == expected
        escape, file = rng.choice((None, "\\")), io.StringIO(newline="")
        csv.DictWriter(file, names, quoting=rng.randrange(2), escapechar=escape, doublequote=not escape).writerows(rows)
        edited = edit_delimited(file.getvalue(), Dialect(names=names, escape=escape), edits)
        assert list(csv.DictReader(io.StringIO(edited, newline=""), names, escapechar=escape)) == expected


def test_the_refusal_of_an_archived_version_says_how_to_go_on(md, publish):
    old = publish("t.csv", "id,city,n\n1,Oslo,1\n2,Romme,1\n3,Bern,1\n", key="id")
    md.archive("t@1.0.0")
    with pytest.raises(TableError, match=r"synod md archive --undo t@1\.0\.0"):
        repair(md, old, ROME, name="other")
    md.unarchive("t@1.0.0")
    assert repair(md, old, ROME, name="other").version.name == "other@1.0.0"


@pytest.mark.filterwarnings("ignore::synod.datasets.content.DataWarning")
@pytest.mark.parametrize("left_out", ["train.jsonl", "_train.csv", "sample.csv"])
def test_a_table_that_an_earlier_release_published_without_some_files_is_repaired(md, tmp_path, monkeypatch, left_out):
    source = make(tmp_path / "s", dict.fromkeys(["train.csv", "test.csv", left_out], b"id,city\n1,Oslo\n2,Romme\n"))
    with monkeypatch.context() as earlier:
        earlier.setattr("synod.datasets.content.publishing.publisher.require_all_rows", lambda *_: None)
        old = md.draft("dataset", "t", data=source, publish="revision")
    new = md.open(repair(md, md.open(old).split("train"), ROME).version)
    assert new.split("train").to_arrow()["city"].to_pylist() == ["Oslo", "Rome"]
    assert len(new.files) == 3
