"""What a person typed into a label file survives, and what a program respelt is no correction."""

from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner

from synod.cli import main
from synod.cli.datasets import label_files, numbered_copies, stores
from synod.datasets.detection import Findings, Labels, Table, TableError, read_labels

pd = pytest.importorskip("pandas")

TABLE = Table.of({"kind": ["jet", "prop", "=1", "jte"], "year": ["2006", "NA", "1999", "2060"]})
FILE, COPY = Path("f.csv"), Path("f.1.csv")


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(kind, score=0.6):
    suggested = {0: (("jet",), np.array([-1, -1, -1, 0]))}
    found = Findings(TABLE, np.full((4, 2), score), 0.5, np.zeros((4, 2), bool), suggested=suggested)
    known = [] if kind == "findings" else [Labels.of(TABLE, None)]
    getattr(label_files, f"write_{kind}")(FILE, found, *known, label_files.Source("t"))


def edit(*replacements):
    content = FILE.read_bytes().decode()
    for old, new in replacements:
        assert old in content
        content = content.replace(old, new)
    FILE.write_bytes(content.encode())
    return FILE.read_bytes()


@pytest.mark.parametrize(
    ("kind", "replacements", "then", "named"),
    [
        ("questions", [(",,", ",no,"), ("jte,no", "jte,?")], "questions", "(row 4) cannot"),
        ("questions", [("jte,,", "jte,no,jet")], "questions", "(row 4)"),
        ("questions", [("jte,,", "jet,,")], "questions", "(row 4)"),
        ("questions", [("right", "right,remark"), ("jte,,", "jte,,,ask")], "questions", "(row 4)"),
        ("questions", [("jte,,", "jte,yes,")], "rows", "(row 4)"),
        ("questions", [("jte,,", 'jte,"yes,')], "questions", "is not CSV"),
        ("questions", [("row,", "# ask the vendor\r\nrow,")], "questions", "line 1"),
        ("findings", [("jte,0.6000", "jte,0")], "findings", "(row 4)"),
        ("rows", [("4,jte", "44,jet")], "rows", "(row 44)"),
        ("rows", [("jte", "jet")], "findings", "(row 4)"),
        ("findings", [("0,jet", "0,prop")], "findings", "line 8 (row 4)"),
        ("findings", [("4,kind,jte,0.6000,jet\r\n", "")], "findings", "row 4 was deleted"),
    ],
)
def test_a_file_is_saved_before_an_edit_is_lost(capsys, *, kind, replacements, then, named):
    write(kind)
    typed = edit(*replacements)
    COPY.write_text("an earlier copy")
    write(then)
    assert (COPY.read_text(), Path("f.2.csv").read_bytes()) == ("an earlier copy", typed)
    assert Path("f.2.csv.origin.json").exists()
    assert named in capsys.readouterr().err.partition("saved as f.2.csv")[2]


@pytest.mark.parametrize(
    ("kind", "replacements"),
    [("questions", [("jte,,", "jte,,jet"), ("prop,,", "prop,N,")]), ("rows", [("jte", "jet")]), ("findings", [])],
)
def test_no_copy_is_made_if_nothing_is_lost(kind, replacements):
    write(kind)
    edit(*replacements)
    write(kind, score=0.7)
    assert not COPY.exists()


def test_a_file_that_cannot_be_saved_is_not_overwritten(monkeypatch):
    def fail(*_):
        raise OSError("disk full")

    write("questions")
    typed = edit(("jte,,", "jte,?,"))
    monkeypatch.setattr(numbered_copies.shutil, "copy", fail)
    with pytest.raises(numbered_copies.click.ClickException, match="was not overwritten"):
        write("questions")
    assert FILE.read_bytes() == typed


def test_rows_that_pandas_has_saved_give_the_same_labels():
    write("rows")
    edit(("jte,2060", "glider,2016"))
    labels, said = set(read_labels(FILE, TABLE).cells()), []
    pd.read_csv(FILE).to_csv(FILE, index=False)
    assert set(read_labels(FILE, TABLE, warn=said.append).cells()) == labels
    assert "of 'year' ('2006.0')" in said[0]
    assert read_labels(FILE, TABLE, reformat=True).wrong.sum() == 5
    write("rows")
    assert set(read_labels(FILE, TABLE).cells()) == labels


@pytest.mark.parametrize(
    ("kind", "replacement", "right"), [("rows", ("NA", ""), ""), ("questions", ("2060,,", "2060,1.0,2016.0"), "2016.0")]
)
def test_an_emptied_placeholder_alone_and_an_explicit_answer_count_with_a_warning(kind, replacement, right):
    write(kind)
    edit(replacement)
    said = []
    assert [each[3] for each in read_labels(FILE, TABLE, warn=said.append).cells() if each[2]] == [right]
    assert "'year'" in said[0]


@pytest.mark.parametrize(
    ("flags", "status"),
    [("--constraints broken", 7), ("--constraints broken --json", 7), ("--constraints kept", 0), ("", 2)],
)
def test_a_violated_constraint_can_fail_the_check(flags, status):
    Path("t.csv").write_text("a,b\n1,2\n4,3\n")
    Path("broken").write_text("t1&GT(t1.a,t1.b)")
    Path("kept").write_text("a -> b")
    result = CliRunner().invoke(main, f"data check t.csv --fail-on-violation --findings f.csv {flags}")
    assert (result.exit_code, FILE.exists()) == (status, status != 2), result.output


@pytest.mark.parametrize(
    ("value", "typed", "saved"),
    [("5/11/07", "11/7/05", "11/07/05"), ("1478444.7577235354", "1150082.915412821", "1150082.91541282")],
)
def test_an_answer_that_libreoffice_has_padded_or_rounded_is_reported(value, typed, saved):
    for right in (typed, saved):
        FILE.write_text(f"row,column,wrong,right\n1,x,yes,{right}\n")
        said = []
        assert read_labels(FILE, Table.of({"x": [value]}), warn=said.append).right == (right,)
        assert bool(said) == (right == saved)


def test_a_day_without_a_year_is_a_correction_unless_other_cells_show_a_spreadsheet():
    table = Table.of({"issue": ["Mar-09"], "price": ["1.50"]})
    for price, corrections in (("1.50", 1), ("1.5", 0)):
        FILE.write_text(f"row,issue,price\n1,9-Mar,{price}\n")
        assert read_labels(FILE, table).wrong.sum() == corrections


def test_the_answers_beside_an_invalid_one_are_carried_over():
    write("questions")
    edit((",,", ",no,"), ("jte,no", "jte,?"))
    write("questions")
    assert len(read_labels(FILE, TABLE)) == 7


@pytest.mark.parametrize(
    ("kept", "listed", "is_accepted"), [(2, "1", True), (2, "12", False), (1, "1", False), (0, "1", False)]
)
def test_a_corrected_row_may_share_its_address_with_another(kept, listed, is_accepted):
    table = Table.of({name: [name + row for row in "123"] for name in ("shop", "licence", "street", "x", "y")})
    found = Findings(table, np.zeros((3, 5)), 0.5, np.zeros((3, 5), bool))
    line = ["1", *(table.value(int(k >= kept), k) for k in range(5))]
    label_files._write(FILE, ("row", *table.names), [line])
    label_files._write_origin(FILE, found, listed, {}, label_files.Source("t"))
    if is_accepted:
        said = []
        assert read_labels(FILE, table, warn=said.append).wrong.sum() == 3
        assert "row 1 resembles row 2" in said[0]
    else:
        with pytest.raises(TableError, match="matches row 2"):
            read_labels(FILE, table)


@pytest.mark.parametrize(
    ("lines", "is_accepted"),
    [
        (["1,Oak,Elm St,Acme,48,x2,y2"], True),
        (["1,Oak,Elm St,Acme,48,x2,y2", "2,Oak,Elm St,Acme,42,x2,y2"], True),
        (["1,Oak,Elm St,Acme,42,x2,y2"], False),
        (["1,Oak,Elm St,Acme,48,x2,y2", "2,Oak,Elm St,Acme,42,a,b"], False),
    ],
    ids=["alone", "beside its twin", "a copy of its twin", "exchanged"],
)
def test_corrected_coordinates_may_be_those_of_a_twin_row(lines, is_accepted):
    names = ["building", "street", "owner", "units", "x", "y"]
    rows = ["Oak,Elm St,Acme,48,a,b", "Oak,Elm St,Acme,42,x2,y2", "Ash,Main St,Best,7,x3,y3"]
    table = Table.from_cells(names, list(zip(*(row.split(",") for row in rows), strict=True)))
    FILE.write_text("\n".join([",".join(["row", *names]), *lines]))
    if is_accepted:
        said = []
        assert read_labels(FILE, table, warn=said.append).wrong.sum() == 2
        assert "row 1 resembles row 2" in said[0]
    else:
        with pytest.raises(TableError, match="row"):
            read_labels(FILE, table)


@pytest.mark.parametrize("replacement", [("jte,0.6000", "jte,0.0000"), ("4,year,2060,0.6000,\r\n", "")])
def test_a_finding_that_was_rejected_without_a_trace_in_its_file_is_saved(capsys, replacement):
    write("findings")
    typed = edit(replacement)
    write("findings")
    assert COPY.read_bytes() == typed
    assert "row 4" in capsys.readouterr().err


def test_one_respelling_does_not_show_that_a_program_saved_the_file():
    table, said = Table.of({"code": ["0123", "0456", "789"], "size": ["1", "NA", "2"]}), []
    FILE.write_text("row,code,size\n1,123,1\n2,0456,\n")
    assert [each[3] for each in read_labels(FILE, table, warn=said.append).cells() if each[2]] == ["123", ""]
    assert all(name in "".join(said) for name in ("'code'", "'size'"))
    FILE.write_text("row,code,size\n1,123,1\n2,456,\n")
    assert not read_labels(FILE, table, warn=said.append).wrong.any()


def test_a_constraint_that_held_only_on_a_sample_does_not_pass_the_gate(monkeypatch):
    monkeypatch.setattr("synod.datasets.detection.checker.PAIRS_MAX", 1)
    Path("t.csv").write_text("a,b\n1,4\n2,3\n")
    Path("rule").write_text("t1&t2&GT(t1.a,t2.a)&LT(t1.b,t2.b)")
    result = CliRunner().invoke(main, "data check t.csv --constraints rule --fail-on-violation")
    assert (result.exit_code, "only on a sample" in result.stderr) == (1, True)


def test_without_the_extra_a_label_file_is_saved_unread(tmp_path, monkeypatch):
    def lack_extra(_name):
        raise stores.MissingExtra

    monkeypatch.setattr(stores, "extra", lack_extra)
    (tmp_path / "q.csv").write_text("typed")
    (tmp_path / "q.csv.origin.json").write_text("{}")
    stores.protect_labels(tmp_path / "q.csv")
    assert (tmp_path / "q.1.csv").read_text() == "typed"
