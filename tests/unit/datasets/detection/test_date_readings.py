"""A constraint compares dates with short years by value, and says so if their readings give different verdicts."""

import json

import pytest

from synod.datasets.detection import Table, detect
from synod.datasets.detection.gate import check_constraints
from synod.datasets.detection.lineage import annotation_properties
from tests.unit.cli.datasets.cli_support import run

__all__ = ["run"]

RULE = "t1&GT(t1.start,t1.end)"
UNDECIDED = "1/2/24,2/1/24"


@pytest.fixture
def gate(run, tmp_path):
    def check(rows, *flags, status, rule=RULE):
        (tmp_path / "t.csv").write_text("start,end\n" + rows.replace(";", "\n"))
        (tmp_path / "rules.txt").write_text(rule)
        return run(
            "check",
            tmp_path / "t.csv",
            "--constraints",
            tmp_path / "rules.txt",
            "--constraints-only",
            *flags,
            status=status,
        )

    return check


@pytest.mark.parametrize(
    ("rows", "status", "said"),
    [
        ("1/15/24,1/19/24;10/2/24,9/28/24", 7, "violated by 1 row (2)"),
        ("28/9/24,2/10/24;15/1/24,19/1/24", 0, "holds for 2 rows"),
        ("12/31/99,1/1/00", 0, "holds"),
        ('"Oct 2, 2024",28-Sep-2024', 7, "violated by 1 row (1)"),
        ('"Mon, 07 Oct 2024","Wed, 02 Oct 2024"', 7, "violated by 1 row (1)"),
        ('"Wed, 02 Oct 2024 08:00:00 GMT","Mon, 07 Oct 2024 08:00:00 GMT"', 0, "holds"),
        ("1/1/24,2/2/24;3/4/24,4/5/24", 0, "holds"),
        ("3/4/24,1/2/24", 7, "violated by 1 row (1)"),
        (UNDECIDED, 1, "cannot be decided: '1/2/24' may mean 2024-01-02 or 2024-02-01. Declare"),
        ("1/13/65,1/13/95", 1, "'1/13/65' may mean 1965-01-13 or 2065-01-13"),
        ("1/13/24,2/30/24", 1, "'2/30/24' is no valid date"),
        ("1/2/2024,2/1/2024", 0, "holds"),
        ("b,a10;a,b", 7, "violated by 1 row (1)"),
    ],
)
def test_a_gate_passes_only_what_it_has_compared(gate, rows, status, said):
    assert said in gate(rows, "--fail-on-violation", status=status)


@pytest.mark.parametrize(("date_format", "status"), [("%m/%d/%y", 0), ("%d/%m/%y", 7)])
def test_the_option_that_is_named_decides(gate, date_format, status):
    pytest.importorskip("pyarrow")
    assert "--type start=%m/%d/%y" in gate(UNDECIDED, status=1)
    gate(UNDECIDED, "--type", f"start={date_format}", "--fail-on-violation", status=status)


def test_an_undecided_constraint_does_not_hold_in_any_output(gate):
    answer = json.loads(gate(UNDECIDED, "--json", "--no-fail-on-violation", status=0))
    assert (answer["constraints_hold"], "may mean" in answer["violations"][0]["undecided"]) == (False, True)
    found = detect(Table.of({"start": ["1/2/24"], "end": ["2/1/24"]}), None, [RULE])
    assert "may mean" in annotation_properties(found, 5)["violations"][0]["undecided"]
    assert not found.wrong.any()


def test_an_ambiguous_constant_is_not_guessed(gate):
    assert "Write the constant as" in gate(
        "2024-01-15,x", "--fail-on-violation", rule="t1&GT(t1.start,'1/2/24')", status=1
    )


def test_violations_that_depend_on_the_reading_warn(tmp_path, caplog):
    (path := tmp_path / "t.csv").write_text(f"start,end\n3/4/24,1/2/24\n{UNDECIDED}\n")
    assert [each.rows for each in check_constraints(str(path), [RULE]).violations] == [(0,)]
    assert "the rows that are reported may be wrong" in caplog.text
