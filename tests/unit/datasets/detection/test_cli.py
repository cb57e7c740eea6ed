"""Output of `synod data check` and `synod data evaluate`."""

import csv
import json
import queue
import re

import pytest
from click.testing import CliRunner

from replica.client import connect
from synod.cli import main
from synod.cli.datasets import progress
from synod.datasets.detection import read_labels, read_table
from synod.metadata import Metadata
from tests.unit.datasets.detection.tables import orders, with_errors

pytestmark = pytest.mark.heavy


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tables")
    clean = orders()
    dirty = with_errors(clean)
    for name, table in (("clean", clean), ("dirty", dirty)):
        with (directory / f"{name}.csv").open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([list(table), *zip(*table.values(), strict=True)])
    with (directory / "labels.csv").open("w", newline="", encoding="utf-8") as file:
        rows = [(number + 1, *(cells[number] for cells in clean.values())) for number in range(10)]
        csv.writer(file).writerows([["row", *clean], *rows])
    return directory


def run(*arguments, status=0):
    result = CliRunner().invoke(main, ["data", *map(str, arguments)])
    assert result.exit_code == status, result.output
    return result.output


def test_errors_are_printed_most_probable_first(directory):
    output_text = json.loads(run("check", directory / "dirty.csv", "--labels", directory / "labels.csv", "--json"))
    clean, dirty = read_table(directory / "clean.csv"), read_table(directory / "dirty.csv")
    assert len(output_text["cells"]) == 20
    for each in output_text["cells"][:10]:
        place = each["row"] - 1, clean.names.index(each["column"])
        assert clean.value(*place) != dirty.value(*place) == each["value"]


def test_a_page_is_written(directory, tmp_path):
    run("check", directory / "dirty.csv", "--html", tmp_path / "page.html")
    assert "<mark>" in (tmp_path / "page.html").read_text(encoding="utf-8")


def test_answered_questions_can_be_given_back(directory, tmp_path):
    questions = tmp_path / "questions.csv"
    run("check", directory / "dirty.csv", "--questions", questions)
    lines = questions.read_text(encoding="utf-8-sig").splitlines()
    assert lines[0] == "row,column,value,wrong,right"
    assert len(lines) == 11
    questions.write_text("\n".join([lines[0], *(f"{line[:-2]},yes," for line in lines[1:])]), encoding="utf-8-sig")
    assert "nothing was labelled" not in run("check", directory / "dirty.csv", "--labels", questions).lower()


def test_no_cell_becomes_a_formula_in_a_spreadsheet(tmp_path):
    table, questions = tmp_path / "table.csv", tmp_path / "questions.csv"
    table.write_text("a\n" + "1\n" * 50 + "=1+1\n", encoding="utf-8")
    run("check", table, "--questions", questions)
    content = questions.read_text(encoding="utf-8-sig")
    assert "'=1+1" in content
    questions.write_text(content.replace("'=1+1,,", "'=1+1,yes,"), encoding="utf-8")
    assert "1 of 51" in run("check", table, "--labels", questions)


def test_an_evaluation_needs_a_clean_table_or_errors_to_make(directory):
    output_text = run("evaluate", directory / "clean.csv", "--errors", "typos", "--rows", "20", "--draws", "1")
    assert output_text.splitlines()[1].split()[0] == "20"
    assert "--errors" in run("evaluate", directory / "clean.csv", status=2)
    assert "rows and columns" in run("evaluate", directory / "dirty.csv", directory / "labels.csv", status=2)


def test_input_files_are_not_overwritten(directory):
    before = (directory / "dirty.csv").read_bytes()
    assert "overwritten" in run("check", directory / "dirty.csv", "--html", directory / "dirty.csv", status=2)
    assert (directory / "dirty.csv").read_bytes() == before


def test_bad_input_gives_a_one_line_error(directory, tmp_path):
    (tmp_path / "bad.csv").write_bytes(b"a,b\n1,2,3\n")
    assert run("check", tmp_path / "bad.csv", status=2).startswith("Error: ")
    assert json.loads(run("check", tmp_path / "bad.csv", "--json", status=2))["error"] == "TableError"
    (tmp_path / "rules.txt").write_text("postcode -> town\n", encoding="utf-8")
    output_text = run("check", directory / "dirty.csv", "--constraints", tmp_path / "rules.txt", status=2)
    assert "no column 'town'" in output_text


def test_findings_are_published_with_the_version_that_they_are_about(directory, tmp_path):
    store = f"file:{tmp_path / 'store'}"
    with connect(store) as connected:
        md = Metadata(connected)
        md.publish(md.draft("dataset", "orders", uri="file:dirty.csv"))
    arguments = (directory / "dirty.csv", "--endpoints", store, "--findings", tmp_path / "findings.csv", "--limit", "0")
    assert "published orders-errors@1.0.0" in run("check", *arguments, "--dataset", "orders@1.0.0")
    lines = (tmp_path / "findings.csv").read_text(encoding="utf-8").splitlines()[1:]
    (tmp_path / "findings.csv").write_text("overwritten by the next check")
    with connect(store) as connected:
        stored = Metadata(connected).open("orders-errors@latest")
    assert [cell["row"] for cell in stored] == [int(line.split(",")[0]) for line in lines] != []


def test_the_rows_to_label_next_are_corrected_in_place_and_given_back(directory, tmp_path):
    table = tmp_path / "t.csv"
    table.write_text("n,note\n" + "".join(f"{row},{'=1+1' if row % 3 else 'fine'}\n" for row in range(60)))
    rows = tmp_path / "rows.csv"
    run("check", table, "--rows", rows)
    written = rows.read_text(encoding="utf-8-sig")
    assert written.splitlines()[0] == "row,n,note"
    assert len(written.splitlines()) == 6
    assert "'=1+1" in written
    assert json.loads(run("check", table, "--labels", rows, "--json"))["labelled_cells"] == 10
    labels = read_labels(rows, read_table(table))
    assert not labels.wrong.any()
    rows.write_text(written.replace("fine", "well", 1).replace("'=1+1", "well", 1), encoding="utf-8-sig")
    assert 1 <= read_labels(rows, read_table(table)).wrong.sum() <= 2


def test_suggestions_and_dependencies_are_printed_and_written(directory, tmp_path):
    arguments = ("check", directory / "dirty.csv", "--labels", directory / "labels.csv")
    printed = run(*arguments, "--findings", tmp_path / "findings.csv")
    assert "SUGGESTION" in printed
    assert "Dependency: code -> goods" in printed or "Dependency: goods -> code" in printed
    clean = orders()
    with (tmp_path / "findings.csv").open(encoding="utf-8-sig", newline="") as file:
        lines = [each for each in csv.DictReader(file) if each["suggestion"]]
    assert len(lines) > 45
    assert all(each["suggestion"] == clean[each["column"]][int(each["row"]) - 1] for each in lines)
    first = json.loads(run(*arguments, "--json"))["cells"][0]
    assert first["suggestion"] == clean[first["column"]][first["row"] - 1]


def test_progress_goes_to_standard_error(directory):
    result = CliRunner().invoke(main, ["data", "check", str(directory / "dirty.csv"), "--progress", "--json"])
    assert json.loads(result.stdout)["rows"] == 240
    assert all(stage in result.stderr for stage in ("reading the table", "measuring cells (1 of 7)", "scoring cells"))


def test_a_long_step_is_reported_without_being_asked_for(monkeypatch):
    lines = queue.Queue()
    monkeypatch.setattr(progress, "INTERVAL_S", 0.01)
    monkeypatch.setattr(progress.click, "echo", lambda line, err: lines.put(line))
    with progress.progress_reporter(None, quiet=False) as report:
        report("measuring cells", 2, 7)
        while "measuring cells (3 of 7)" not in lines.get():
            pass


@pytest.mark.parametrize("option", ["--questions", "--rows"])
@pytest.mark.parametrize("formula", [";=1+1", "a\t@A1", "\uff1d1"])
def test_escaped_cells_and_column_names_are_read_back_as_they_were(tmp_path, option, formula):
    table, labels = tmp_path / "table.csv", tmp_path / "labels.csv"
    table.write_text("=name,b\n" + "-1,x\n" * 4 + f"{formula},x\n", encoding="utf-8")
    run("check", table, option, labels)
    content = labels.read_text(encoding="utf-8-sig")
    assert "'=name" in content
    assert re.sub("(?=[=@\uff1d])", "'", formula) in content
    assert "'-1" not in content
    labels.write_text(content.replace(",,\n", ",no,\n"), encoding="utf-8")
    read_back = read_labels(labels, read_table(table))
    assert 4 in read_back.rows
    assert not read_back.wrong.any()


@pytest.fixture
def small(tmp_path):
    (tmp_path / "t.csv").write_text("a,b\n" + "".join(f"{n},{n + 1 if n % 20 else 0}\n" for n in range(1, 61)))
    return tmp_path / "t.csv"


def test_violations_are_printed_and_written(small, tmp_path):
    (tmp_path / "rules.txt").write_text("t1&GT(t1.a,t1.b)\n")
    (tmp_path / "more.txt").write_text("a -> b\n")
    arguments = "check", small, "--constraints", tmp_path / "rules.txt", "--constraints", tmp_path / "more.txt"
    arguments += ("--no-fail-on-violation",)
    assert "t1&GT(t1.a,t1.b) is violated by 3 rows (20, 40, 60)" in run(*arguments, "--html", tmp_path / "page.html")
    assert "3 rows (20, 40, 60)" in (tmp_path / "page.html").read_text(encoding="utf-8")
    assert json.loads(run(*arguments, "--json"))["violations"][0]["rows"] == [20, 40, 60]


def test_label_files_add_up_and_the_later_one_counts(small, tmp_path):
    (first := tmp_path / "1.csv").write_text("row,a,b\n1,1,2\n20,20,21\n")
    (second := tmp_path / "2.csv").write_text("row,column,wrong\n1,a,yes\n20,b,yes\n5,b,no\n")
    said = run("check", small, "--labels", first, "--labels", second, "--questions", tmp_path / "q.csv")
    assert "reverses 1 earlier label" in said
    kept = read_labels(tmp_path / "q.csv", read_table(small)).cells()
    assert {cell[:2]: cell[3] or True for cell in kept if cell[2]} == {(0, 0): True, (19, 1): "21"}
    assert len(kept) == 5


@pytest.mark.parametrize(("option", "cells"), [("--questions", 10), ("--rows", 10)])
def test_each_round_keeps_the_labels_of_the_rounds_before(small, tmp_path, option, cells):
    def answer(path):
        lines = path.read_text(encoding="utf-8-sig").replace(",,\n", ",no,\n").splitlines()
        lines[1] = lines[1].replace(",no,", ",yes,(empty)") if option == "--questions" else f"{lines[1]}7"
        path.write_text("\n".join(lines))

    first, second = tmp_path / "1.csv", tmp_path / "2.csv"
    run("check", small, option, first)
    answer(first)
    given = set(read_labels(first, read_table(small)).cells())
    run("check", small, "--labels", first, option, second)
    answer(second)
    both = set(read_labels(second, read_table(small)).cells())
    assert given < both
    assert len(both) == 2 * cells
    run("check", small, option, second)  # replaces a file whose answers were not given back
    assert both <= set(read_labels(second, read_table(small)).cells())


def test_rows_of_another_table_are_not_kept_as_corrections(small, tmp_path):
    (other := tmp_path / "other.csv").write_text("a,b\n" + "".join(f"{n + 100},{n + 200}\n" for n in range(60)))
    run("check", other, "--rows", tmp_path / "rows.csv")
    assert "not kept as labels" in run("check", small, "--rows", tmp_path / "rows.csv")
    assert not read_labels(tmp_path / "rows.csv", read_table(small)).wrong.any()
