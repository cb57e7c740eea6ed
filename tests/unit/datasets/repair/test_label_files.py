"""The law of repair: it changes exactly the cells that the user meant, or reports those that it left.

Tables and edits are generated. Between the check and the repair, rows are inserted, removed, reordered and changed, and
the file is saved by a spreadsheet: by an imitation of one, or by LibreOffice.
"""

import csv
import re
import shutil
import subprocess
from pathlib import Path
from random import Random

import msgspec
import numpy as np
import pytest
import xlsxwriter
from click.testing import CliRunner

from replica.client import connect
from synod.cli import main
from synod.cli.datasets import label_files
from synod.datasets.detection import Findings, Labels, Table, TableError, read_findings, read_labels, read_table
from synod.datasets.detection.origin import Origin, origin_path
from synod.datasets.repair import repair
from synod.metadata import Metadata
from tests.support.sweeps import sweep

TOWNS = {"Boston": "02134", "Holyoke": "01040", "Agawam": "01001", "Austin": "73301", "Fresno": "93650"}
VALUES = {
    "town": lambda draw: draw.choice(list(TOWNS)),
    "zip": lambda draw: draw.choice(list(TOWNS.values())),
    "day": lambda draw: f"20{draw.randint(10, 24)}-{draw.randint(1, 12):02}-{draw.randint(1, 28):02}",
    "price": lambda draw: f"{draw.randint(1, 99)}.{draw.choice(['00', '50', '25'])}",
    "card": lambda draw: str(draw.randrange(10**17, 10**18) | 1),
    "open": lambda draw: draw.choice(["true", "false"]),
    "share": lambda draw: f"{draw.randint(1, 99)}%",
    "note": lambda draw: draw.choice(["=1+1", "fine", "a, b", "1/2", "$5", "(7)", "Zürich"]),
}


def read(path):
    with Path(path).open(newline="", encoding="utf-8-sig") as file:
        return list(csv.reader(file))


def write(path, lines):
    with Path(path).open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows(lines)


def as_spreadsheet(cell):
    if date := re.fullmatch(r"(\d{4})-(\d\d)-(\d\d)", cell):
        return f"{int(date[2])}/{int(date[3])}/{date[1]}"
    if re.fullmatch(r"\d+(\.\d+)?", cell):
        return f"{float(cell):.5E}" if len(cell) > 11 else f"{float(cell):.10g}"
    return cell.upper() if cell in {"true", "false"} else cell


class Case:
    """A checked table, a label file with the user's edits, and the table's next version."""

    def __init__(self, seed, directory):
        self.draw = draw = Random(seed)
        self.directory, self.path = directory, directory / f"labels{seed}.csv"
        self.name, self.kind = f"t{seed}", ("rows", "questions", "findings")[seed % 3]
        self.names = ["name", *draw.sample(list(VALUES), 4)]
        self.key = draw.choice([(), ("name",)])
        self.rows = [self.new_row(number) for number in range(30)]
        self.intended = {}
        """The right values, by the row's name and the column."""
        self.numbers = {row[0]: number for number, row in enumerate(self.rows, 1)}
        self.write_file()
        self.edit_file()
        self.change_table()

    def new_row(self, number):
        return [f"Person {number}", *(VALUES[name](self.draw) for name in self.names[1:])]

    def other_value(self, row, column):
        # A user who types (7) into a spreadsheet sees -7, and nothing else can tell that it was not meant.
        while (value := VALUES[self.names[column]](self.draw)) in {self.rows[row][column], "(7)"}:
            pass
        return value

    def write_file(self):
        write(self.directory / "checked.csv", [self.names, *self.rows])
        table = read_table(self.directory / "checked.csv", {"header": True})
        probabilities, suggested = np.zeros((30, 5)), {}
        for column in range(1, 5):
            probabilities[self.draw.sample(range(30), 2), column] = 0.6
            suggested[column] = tuple(self.other_value(row, column) for row in range(30)), np.arange(30)
        self.found = Findings(table, probabilities, 0.5, np.zeros((30, 5), dtype=bool), suggested=suggested)
        known = [] if self.kind == "findings" else [Labels.of(table, None)]
        getattr(label_files, f"write_{self.kind}")(self.path, self.found, *known, label_files.Source("t", self.key))

    def edit_file(self):
        header, *lines = read(self.path)
        lines = [line for line in lines if self.kind == "rows" or line[1] != "name"]
        kept = self.draw.sample(lines, len(lines) - 1)
        for line in kept:
            row = int(line[0]) - 1
            column = self.draw.randint(1, 4) if self.kind == "rows" else self.names.index(line[1])
            right = self.other_value(row, column)
            typed = label_files.escape_formulas(right)
            if self.kind == "rows":
                line[column + 1] = typed
            elif self.kind == "questions":
                line[3:] = self.draw.choice(["yes", ""]), typed
            elif self.draw.random() < 0.3:
                line[4] = typed
            else:
                right = self.found.suggestion(row, column)
            self.intended[self.rows[row][0], self.names[column]] = right
        remarks = self.draw.random() < 0.5
        write(self.path, [header + ["remarks"] * remarks, *(line + ["seen"] * remarks for line in kept)])

    def change_table(self):
        draw, rows = self.draw, [row.copy() for row in self.rows]
        self.changes = draw.sample(["insert", "remove", "reorder", "edit"], draw.choice([0, 0, 1, 1, 2, 4]))
        if "edit" in self.changes:
            for _ in range(3):
                draw.choice(rows)[2] = VALUES[self.names[2]](draw)
        for number in range(3):
            if "insert" in self.changes:
                rows.insert(draw.randrange(len(rows)), self.new_row(100 + number))
            if "remove" in self.changes:
                del rows[draw.randrange(len(rows))]
        if "reorder" in self.changes:
            draw.shuffle(rows)
        self.next_rows = rows

    def save_as_spreadsheet(self):
        write(self.path, [list(map(as_spreadsheet, line)) for line in read(self.path)])

    def verify(self, md, caplog, *, other_version):
        """Repair the next version, assert the law, and return the share of the intended cells that changed."""
        write(path := self.directory / f"{self.name}.csv", [self.names, *self.next_rows])
        options = {"header": True, "types": dict.fromkeys(self.names, "string")}
        old = md.publish(md.draft("dataset", self.name, data=path, copy=False, options=options, inherit=False))
        table = read_table(md.open(old))
        caplog.clear()
        reader = read_findings if self.kind == "findings" else read_labels
        try:
            given = reader(self.path, table, other_version=other_version, reformat=False)
            new = repair(md, old, **{"accepted" if self.kind == "findings" else "labels": given}).version
        except TableError:
            assert self.changes
            assert not other_version
            return 0
        after = md.open(new or old).to_arrow().to_pylist()
        before = md.open(old).to_arrow().to_pylist()
        changed = {
            (was["name"], column): now[column]
            for was, now in zip(before, after, strict=True)
            for column in self.names
            if was[column] != now[column]
        }
        for cell, value in changed.items():
            assert cell in self.intended
            assert value == self.intended[cell] or self.is_same_quantity(cell, value)
        now = {row[0]: number for number, row in enumerate(self.next_rows, 1)}
        for name, column in self.intended.keys() - changed.keys():
            numbers = "|".join(str(each.get(name)) for each in (self.numbers, now))
            assert re.search(rf"rows? (\d+, )*({numbers})(, \d+)* of {re.escape(repr(column))}", caplog.text)
        return len(changed) / len(self.intended)

    def is_same_quantity(self, cell, value):
        """A price that the user types into a spreadsheet may lose its last zeros, which nothing can notice."""
        return cell[1] == "price" and float(value) == float(self.intended[cell])


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(sweep(135)))
def test_a_repair_changes_the_intended_cells_or_reports_them(md, tmp_path, caplog, seed):
    case = Case(seed, tmp_path)
    if is_saved := case.draw.random() < 0.5:
        case.save_as_spreadsheet()
    other_version = case.draw.random() < 0.7
    applied = case.verify(md, caplog, other_version=other_version)
    if not is_saved and other_version and {"insert", "reorder"}.issuperset(case.changes):
        assert applied == 1


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("soffice"), reason="LibreOffice is not installed")
@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
def test_so_it_does_with_files_that_libreoffice_has_saved(md, tmp_path, caplog, suffix):
    cases = [Case(seed, tmp_path) for seed in range(24)]
    target = "csv:Text - txt - csv (StarCalc):44,34,76" if suffix == "csv" else suffix
    command = ["soffice", f"-env:UserInstallation={(tmp_path / 'profile').as_uri()}", "--headless"]
    # The filter reads UTF-8 in American English, and detects dates, percentages and currencies.
    command += ["--infilter=CSV:44,34,76,1,,1033,false,true", "--convert-to", target, "--outdir", tmp_path / "saved"]
    subprocess.run([*command, *(case.path for case in cases)], check=True, capture_output=True)
    rewritten = 0
    for case in cases:
        saved = (tmp_path / "saved" / case.path.name).with_suffix(f".{suffix}")
        rewritten += suffix != "csv" or read(saved) != read(case.path)
        case.path = saved.replace(tmp_path / saved.name)
    assert rewritten > 20
    assert np.mean([case.verify(md, caplog, other_version=True) for case in cases]) > 0.5


PEOPLE = [[f"Person {n}", f"{n * 7} Road {n}", town, TOWNS[town]] for n, town in enumerate(list(TOWNS) * 12)]
HEADER = ["name", "street", "town", "zip"]


@pytest.fixture
def cli(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path / 'own'}")
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "files"))

    def run(command, status=0):
        result = CliRunner().invoke(main, ["data", *command.split()], catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.output

    def publish(rows):
        write(name := f"people{len(list(tmp_path.glob('people*')))}.csv", [HEADER, *rows])
        run(f"publish people {name}")

    def latest():
        with connect(f"file:{tmp_path / 'own'}") as store:
            return [list(row.values()) for row in Metadata(store).open("people")]

    run.publish, run.latest = publish, latest
    return run


def with_cell(rows, row, column, value):
    rows = [each.copy() for each in rows]
    rows[row][column] = value
    return rows


@pytest.mark.heavy
def test_findings_of_another_version_are_refused_until_their_rows_may_be_followed(cli):
    dirty = with_cell(PEOPLE, 40, 3, "02143")
    cli.publish(dirty)
    cli("check people@1.0.0 --findings findings.csv")
    write("findings.csv", [list(map(as_spreadsheet, line)) for line in read("findings.csv")])
    cli.publish(dirty[1:])
    assert "written for people@1.0.0" in cli("repair people@1.1.0 --accept findings.csv", status=2)
    cli("repair people@1.1.0 --accept findings.csv --other-version")
    assert cli.latest() == PEOPLE[1:]


@pytest.mark.heavy
def test_a_suggestion_that_may_have_been_edited_is_not_restored_silently(cli):
    cli.publish(with_cell(PEOPLE, 40, 3, "02143"))
    cli("check people@1.0.0 --findings findings.csv")
    assert "as the check wrote them" not in cli("repair people@1.0.0 --accept findings.csv --dry-run")
    write("findings.csv", [[cell.replace("02134", "2134") for cell in line] for line in read("findings.csv")])
    said = cli("repair people@1.0.0 --accept findings.csv")
    assert re.search(r"as the check wrote them.*row 41 of 'zip' \('02134'\)", said)
    assert cli.latest() == PEOPLE


def test_a_repair_prints_only_as_many_cells_as_its_default_limit(cli):
    cli.publish(PEOPLE)
    write("labels.csv", [["row", "column", "wrong", "right"], *([n, "town", "yes", "Troy"] for n in range(1, 31))])
    said = cli("repair people@1.0.0 --labels labels.csv --dry-run")
    assert (said.count("Troy"), "30 cells to correct" in said) == (20, True)


def test_without_a_companion_a_rewritten_suggestion_is_left_out(cli):
    cli.publish(with_cell(PEOPLE, 40, 3, "0213x"))
    write("findings.csv", [["row", "column", "value", "suggestion"], [41, "zip", "0213x", "2134"]])
    assert "(--reformat): row 41 of 'zip' ('2134')" in cli("repair people@1.0.0 --accept findings.csv")
    assert cli.latest()[40][3] == "0213x"


def test_without_a_companion_no_other_row_is_overwritten(cli):
    cli.publish(rows := PEOPLE[:30] + PEOPLE[31:])
    write("rows.csv", [["row", *HEADER], [4, *PEOPLE[3]], [5, *PEOPLE[4]], [41, *PEOPLE[40]]])
    assert "matches row 40 of the table better" in cli("repair people@1.0.0 --labels rows.csv", status=2)
    write("rows.csv", [["row", *HEADER], [4, *PEOPLE[3]], [5, *PEOPLE[4]], [31, *PEOPLE[30][:2], *rows[30][2:]]])
    assert "little in common" in cli("repair people@1.0.0 --labels rows.csv")
    assert cli.latest() == rows


def test_a_correction_may_make_a_row_equal_to_others(tmp_path):
    write(tmp_path / "t.csv", [["town", "zip"], ["Bostno", "0213"], *[["Boston", "02134"]] * 3])
    write(tmp_path / "rows.csv", [["row", "town", "zip"], [1, "Boston", "02134"]])
    assert read_labels(tmp_path / "rows.csv", read_table(tmp_path / "t.csv")).wrong.all()


def test_each_line_that_is_not_applied_is_reported(cli):
    cli.publish(PEOPLE)
    answers = [[1, "town", "no", "Salem"], [2, "town", "yes", ""], [3, "town", "", "Lynn"], [3, "town", "", "Troy"]]
    write("labels.csv", [["row", "column", "wrong", "right"], *answers])
    findings = [[1, "town", "Boston", 1, "Rome"], [4, "town", "Austin", 0.6, "Waco"]]
    write("findings.csv", [["row", "column", "value", "probability", "suggestion"], *findings])
    said = cli("repair people@1.0.0 --labels labels.csv --accept findings.csv --accept-above 0.9")
    for reason in (
        "beside the answer 'no' are not applied: 1: row 1 of 'town' ('Salem')",
        "without a correction remain: 1: row 2 of 'town'",
        "a later line replaces are not applied: 1: row 3 of 'town' ('Lynn')",
        "a label overrules are not applied: 1: row 1 of 'town' ('Rome')",
        "below --accept-above are not applied: 1: row 4 of 'town'",
    ):
        assert reason in said
    assert cli.latest() == with_cell(PEOPLE, 2, 2, "Troy")


@pytest.mark.heavy
def test_a_town_and_its_zip_code_are_not_both_changed(cli):
    cli.publish(dirty := with_cell(PEOPLE, 40, 3, "73301"))
    cli("check people@1.0.0 --findings findings.csv")
    cli("repair people@1.0.0 --accept findings.csv")
    town, code = cli.latest()[40][2:]
    assert TOWNS[town] == code or cli.latest() == dirty


@pytest.mark.heavy
@pytest.mark.parametrize("labels", ["", "--labels labels.csv"])
def test_scores_without_labels_are_not_called_probabilities(cli, labels):
    cli.publish(with_cell(PEOPLE, 40, 2, "Bostno"))
    write("labels.csv", [["row", "column", "wrong", "right"], [41, "town", "yes", "Boston"]])
    said = cli(f"check people@1.0.0 --findings findings.csv --html page.html {labels}")
    assert ("probab" in said) == ("probab" in Path("page.html").read_text()) == bool(labels)
    for source in ("", "--accept findings.csv"):
        said = cli(f"repair people@1.0.0 --accept-above 0.5 --dry-run {source}", status=0 if labels else 2)
        assert ("Bostno" in said) == bool(labels)
        assert ("scores are not probabilities" in said) != bool(labels)


def test_nor_by_a_suggestion_beside_a_label_or_from_an_earlier_check(cli):
    cli.publish(with_cell(PEOPLE, 40, 3, "73301"))
    lines = [["row", "column", "value", "suggestion"], [41, "town", "Boston", "Austin"], [41, "zip", "73301", "02134"]]
    write("findings.csv", lines)
    assert "contradict" in cli("repair people@1.0.0 --accept findings.csv --dry-run")
    write("labels.csv", [["row", "zip"], [41, "02134"]])
    cli("repair people@1.0.0 --accept findings.csv --labels labels.csv")
    assert cli.latest() == PEOPLE


def test_a_damaged_companion_is_an_error_that_says_what_to_do(cli):
    cli.publish(PEOPLE)
    cli("check people@1.0.0 --rows rows.csv")
    origin_path(Path("rows.csv")).write_text("{")
    assert "delete it" in cli("repair people@1.0.0 --labels rows.csv", status=2)


@pytest.mark.heavy
def test_a_rewritten_answer_does_not_return_as_a_suggestion(cli):
    cli.publish(with_cell(PEOPLE, 40, 3, "0213x"))
    write("answers.csv", [["row", "column", "wrong", "right"], [41, "zip", "yes", "2134"]])
    said = cli("check people@1.0.0 --labels answers.csv --questions round2.csv --findings findings.csv")
    cli("repair people@1.0.0 --labels round2.csv --accept findings.csv")
    assert cli.latest()[40][3] in {"0213x", "02134"}
    assert "(--reformat): row 41 of 'zip' ('2134')" in said
    cli("check people@1.0.0 --labels answers.csv --questions meant.csv --reformat")
    assert ["41", "zip", "0213x", "yes", "2134"] in read("meant.csv")


def corrected(tmp_path, columns, lines, suffix="csv"):
    """Return the corrections that are read from corrected rows."""
    path = tmp_path / f"rows.{suffix}"
    (write if suffix == "csv" else write_workbook)(path, [["row", *columns], *lines])
    labels = read_labels(path, Table.of(columns), reformat=False)
    return [right for _, _, wrong, right in labels.cells() if wrong]


def write_workbook(path, lines):
    with xlsxwriter.Workbook(path) as book:
        sheet = book.add_worksheet()
        for number, line in enumerate(lines):
            sheet.write_row(number, 0, line)


def test_a_row_may_respell_a_value_as_its_column_does_unless_a_spreadsheet_was_at_work(tmp_path):
    columns = {"day": ["3/14/2020", "2020-01-02", "2020-01-03"], "count": ["3.0", "4", "5"], "zip": ["02134"] * 3}
    assert corrected(tmp_path, columns, [[1, "2020-03-14", "3", "02134"]]) == ["2020-03-14", "3"]
    assert corrected(tmp_path, columns, [[1, "2020-03-14", "3", "2134"]]) == []
    assert corrected(tmp_path, {"section": ["1.10", "1.2", "1.3"]}, [[1, "1.1"]]) == []


def test_only_a_workbook_turns_percentages_and_amounts_into_bare_numbers(tmp_path):
    assert corrected(tmp_path, {"price": ["$5", "$6"]}, [[1, "5"]]) == ["5"]
    assert corrected(tmp_path, {"open": ["No", "True"]}, [[1, "false"]]) == ["false"]
    mixed = {"share": ["5%", "0.2", "0.3"], "price": ["$1,200", "7", "8"]}
    assert corrected(tmp_path, mixed, [[1, 0.05, 1200]], "xlsx") == []
    assert corrected(tmp_path, {"share": ["70", "5%", "6%"]}, [[1, 0.07]], "xlsx") == []


def test_an_unedited_percentage_in_a_workbook_is_the_suggestion(tmp_path):
    table = Table.of({"share": ["x5%", "0.2", "0.3"]})
    origin = Origin.of(table, [0], {(0, "share"): "5%"}, version="t")
    origin_path(tmp_path / "findings.csv").write_bytes(msgspec.json.encode(origin))
    write_workbook(tmp_path / "findings.xlsx", [["row", "column", "value", "suggestion"], [1, "share", "x5%", 0.05]])
    assert [each.suggestion for each in read_findings(tmp_path / "findings.xlsx", table)] == ["5%"]


def test_findings_apply_after_pandas_has_emptied_a_placeholder(tmp_path):
    table = Table.of({"town": ["Bostn", "Boston"], "price": ["3", "N/A"]})
    path = tmp_path / "findings.csv"
    origin = Origin.of(table, [0, 1], {(0, "town"): "Boston"}, version="t@1.0.0")
    origin_path(path).write_bytes(msgspec.json.encode(origin))
    write(path, [["row", "column", "value", "suggestion"], [1, "town", "Bostn", "Boston"], [2, "price", "", "4"]])
    assert [(each.value, each.suggestion) for each in read_findings(path, table)] == [("Bostn", "Boston"), ("N/A", "4")]


@pytest.mark.parametrize(
    ("value", "shown", "suggested", "typed"),
    [
        ("x", "x", "1,234", "1.234"),
        ("x", "x", "1,234", "1234"),
        ("x", "x", "1,5", "1.5"),
        ("x", "x", "2020-03-14", "14.03.2020"),
        ("1,235", "1.235", "1,234", "1.234"),
    ],
)
@pytest.mark.parametrize("kind", ["findings", "questions", "rows"])
def test_an_edited_suggestion_is_never_replaced_by_the_original(tmp_path, *, kind, value, shown, suggested, typed):
    write(tmp_path / "t.csv", [["name", "n"], ["Ann", value], ["Bo", "y"]])
    table, path = read_table(tmp_path / "t.csv", {"header": True}), tmp_path / "edited.csv"
    origin = Origin.of(table, [0], {(0, "n"): suggested}, version="t")
    origin_path(path).write_bytes(msgspec.json.encode(origin))
    lines = {
        "findings": [["row", "column", "value", "suggestion"], [1, "n", shown, typed]],
        "questions": [["row", "column", "value", "wrong", "right"], [1, "n", shown, "yes", typed]],
        "rows": [["row", "n"], [1, typed]],
    }
    write(path, lines[kind])

    def corrections(**options):
        if kind == "findings":
            return [each.suggestion for each in read_findings(path, table, **options)]
        return list(filter(None, read_labels(path, table, **options).right))

    said = []
    assert corrections(warn=said.append) == []
    assert "--reformat" in said[0]
    assert corrections(reformat=True) == [typed]


@pytest.mark.heavy
@pytest.mark.parametrize(
    "later", [PEOPLE[:40] + PEOPLE[41:], with_cell(PEOPLE, 40, 3, "99999")], ids=["gone", "changed"]
)
def test_a_skipped_suggestion_is_not_also_reported_as_taken(cli, later):
    cli.publish(with_cell(PEOPLE, 40, 3, "02143"))
    cli("check people@1.0.0 --findings findings.csv")
    write("findings.csv", [[cell.replace("02134", "2134") for cell in line] for line in read("findings.csv")])
    cli.publish(later)
    said = cli("repair people@1.1.0 --accept findings.csv --other-version")
    assert "are not applied" in said
    assert "as the check wrote them" not in said


def test_a_line_that_was_added_by_hand_follows_its_row_to_another_version(tmp_path):
    old = Table.of({"name": ["Ann", "Bo", "Cy", "Di"], "age": ["31", "580", "440", "27"]})
    new = Table.of({"name": ["Di", "Cy", "Ann", "Bo"], "age": ["27", "44", "31", "580"]})
    path, said = tmp_path / "questions.csv", []
    origin_path(path).write_bytes(msgspec.json.encode(Origin.of(old, [0], {}, version="t")))
    header = ["row", "column", "value", "wrong", "right"]
    write(path, [header, [2, "age", 580, "yes", 58], [3, "age", 440, "yes", 44], [1, "age", 31, "no", ""]])
    labels = read_labels(path, new, other_version=True, warn=said.append)
    assert {row: right for row, right in zip(labels.rows.tolist(), labels.right, strict=True) if right} == {3: "58"}
    assert "not applied: 1: row 3" in said[0]
    with pytest.raises(TableError, match="--other-version"):
        read_labels(path, new)
