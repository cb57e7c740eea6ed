"""`synod data check --sql` prints, writes and records its results, and its status is their verdict."""

import json
import re
from pathlib import Path

import pandas as pd
import pytest
from click.testing import CliRunner

from synod.cli import main
from tests.support.docs import DOCS
from tests.unit.cli.datasets.cli_support import run

__all__ = ["run"]

QUERIES = {
    "ok": "FROM data WHERE age > 200",
    "adults": "FROM data WHERE age < 18",
    "unique": "SELECT id::VARCHAR AS id, count(*) AS n FROM data GROUP BY id HAVING n > 1",
    "odd": r"SELECT '=a'::ENUM('=a') AS e, '=b\xFF'::BLOB AS b",
    "union": "SELECT union_value(a := 1)",
    "broken": "FROM data WHERE name::INT > 0",
}


@pytest.fixture
def check(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("id,name,age\n1,=Planted(),-5\n1,Bo,40\n")
    run("publish", "t", "t.csv", "--copy")

    def check(names, *flags, status, table="t@latest"):
        Path("c.sql").write_text("".join(f"-- name: {name}\n{QUERIES[name]};\n" for name in names.split()))
        return run("check", table, "--sql", "c.sql", *flags, status=status)

    return check


def md(*arguments, store="store"):
    result = CliRunner().invoke(main, ["md", *arguments, "--endpoints", f"file:{Path(store).absolute()}"])
    assert result.exit_code == 0, result.output
    return result.output


def test_the_status_and_the_lists_give_the_verdict(check):
    assert "VERDICT" not in md("versions", "t")
    for names, status, verdict in (("ok", 0, "passed"), ("ok broken", 1, "undecided"), ("adults broken", 7, "failed")):
        check(names, status=status)
        assert verdict in md("versions", "t")
        assert [each["verdict"] for each in json.loads(md("versions", "--json"))] == [verdict]
    assert "adults = failed (1 violation in 2 rows)" in md("show", "t@1.0.0")
    check("adults", "--no-fail-on-violation", status=0)


def test_a_verdict_holds_no_cell_and_survives_an_export_and_a_backup(check):
    assert check("adults broken", status=7).count("Planted") == 2
    shown = json.loads(md("show", "t@1.0.0", "--json"))
    assert "Planted" not in str(shown)
    for save, load in (("export", "import"), ("backup", "restore")):
        md(save, f"{save}.jsonl")
        md(load, f"{save}.jsonl", store=load)
        assert json.loads(md("show", "t@1.0.0", "--json", store=load))["checks"] == shown["checks"]


def test_a_file_or_no_record_leaves_no_verdict(check):
    found = json.loads(check("adults", "--json", status=7, table="t.csv"))
    assert (found["verdict"], found["checks"][0]["examples"]) == (
        "failed",
        [{"id": 1, "name": "=Planted()", "age": -5}],
    )
    check("adults", "--no-record", status=7)
    assert "verdict" not in md("show", "t@1.0.0")


def test_all_offending_rows_are_written(check):
    check("ok adults unique", "--violations", "bad.csv", "--limit", "0", status=7)
    assert pd.read_csv("bad.csv", dtype=str).fillna("").values.tolist() == [
        ["adults", "1", "'=Planted()", "-5", ""],
        ["unique", "1", "", "", "2"],
    ]
    check("adults", "--violations", "bad.parquet", status=7)
    assert pd.read_parquet("bad.parquet").values.tolist() == [["adults", 1, "=Planted()", -5]]
    check("ok", "--violations", "bad.csv", status=0)
    assert pd.read_csv("bad.csv").empty


def test_bytes_and_enums_are_written_to_csv_as_harmless_text(check):
    check("odd", "--violations", "bad.csv", status=7)
    assert pd.read_csv("bad.csv").values.tolist() == [["odd", "'=a", r"b'=b\xff'"]]


def test_a_verdict_is_recorded_although_its_rows_cannot_be_written(check):
    assert "failed" in check("union", "--violations", "bad.parquet", status=1)
    assert json.loads(md("show", "t@1.0.0", "--json"))["checks"][0]["result"] == "failed"


def test_constraints_are_one_check_that_is_named_after_their_file(check):
    Path("rules.txt").write_text('t1&EQ(t1.name,"Bo")\n')
    check("ok", "--constraints", "rules.txt", status=7)
    checks = json.loads(md("show", "t@1.0.0", "--json"))["checks"]
    assert [(each["name"], each["violations"]) for each in checks] == [("rules.txt", 1), ("ok", 0)]


def test_flags_without_effect_and_outputs_over_inputs_are_refused(check):
    assert "needs the detector" in check("ok", "--findings", "f.csv", status=2)
    assert "ends with" in check("ok", "--violations", "bad.txt", status=2)
    assert "overwritten" in check("ok", "--violations", "t.csv", status=2, table="t.csv")
    assert "holds no query" in check("", status=2)


def test_the_guide_shows_what_the_commands_print(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path / 'store'}")
    blocks = re.findall(r"```(\w+)\n(.*?)```", (DOCS / "how-to/check-data.md").read_text(encoding="utf-8"), re.DOTALL)
    files = [text for kind, text in blocks if kind in {"csv", "sql"}]
    for name, text in zip(("shops.csv", "orders.csv", "checks.sql"), files, strict=True):
        Path(name).write_text(text)
    steps = "".join(text for kind, text in blocks if kind == "console").split("$ synod ")[1:]
    assert len(steps) == 4
    for command, _, shown in (step.partition("\n") for step in steps):
        assert CliRunner().invoke(main, command).stdout == shown


@pytest.mark.parametrize("table", ["t.csv", "t@latest"])
def test_a_dirty_table_is_gated_with_declared_types(check, run, table):
    Path("t.csv").write_text("id,age\n1,old\n2,9\n3,-999\n4,100\n")
    run("publish", "t", "t.csv")
    assert "--type age=" in check("adults", status=1, table=table)
    found = json.loads(check("adults", "--type", "age=int", "--missing", "-999", "--json", status=7, table=table))
    assert [each["examples"] for each in found["checks"]] == [[{"row": 1, "age": "old"}], [{"id": 2, "age": 9}]]
