"""Constraints see a version's values, and `synod data check --constraints-only` checks them alone."""

import json
import re

import pandas as pd
import pytest

from synod.datasets.detection import Detector, detect, read_table
from synod.datasets.detection.gate import check_constraints
from synod.datasets.detection.notation import Notation
from tests.support.docs import DOCS
from tests.unit.cli.datasets.cli_support import run
from tests.unit.datasets.content.connectors.type_advice_support import encode

__all__ = ["run"]

GUIDE = (DOCS / "how-to/error-detection.md").read_text(encoding="utf-8").partition("### Stop a pipeline")[2]
RULES = re.findall(r"```text\n(.*?)```", GUIDE, re.DOTALL)[0]


@pytest.fixture
def gate(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rules.txt").write_text(RULES)

    def publish_and_check(rows, *flags, status=0):
        (tmp_path / "t.csv").write_text("country,year,lifeExp\n" + rows)
        run("publish", "t", "t.csv", "--copy", "--missing", "NA")
        return run("check", "t@latest", "--constraints", "rules.txt", "--fail-on-violation", *flags, status=status)

    return publish_and_check


def test_the_rules_of_the_guide_are_checked_without_the_detector(gate, monkeypatch):
    monkeypatch.delattr(Detector, "__init__")
    assert gate("Chad,2007,50.6\nPeru,2007,71.4\n", "--constraints-only") == "All 4 constraints hold for 2 rows.\n"
    found = json.loads(gate("Chad,2007,NA\nChad,2007,-1\nPeru,2007,714\n", "--constraints-only", "--json", status=7))
    assert (found["constraints_hold"], [each["rows"] for each in found["violations"]]) == (
        False,
        [[1], [1, 2], [2], [3]],
    )


@pytest.mark.heavy
def test_a_gate_is_not_the_last_check(gate, run):
    gate("Chad,2007,50.6\n", "--constraints-only")
    assert "no recorded findings" in run("repair", "t@latest", "--accept-above", "0.9", status=2)
    assert "All 4 constraints hold" in gate("Chad,2007,50.6\nPeru,2007,71.4\n")


@pytest.mark.heavy
def test_a_gate_refuses_what_it_would_ignore(gate, tmp_path):
    refusal = gate("Chad,2007,5\n", "--constraints-only", "--findings", "f.csv", status=2)
    assert re.search("--findings needs the detector.*pass --json", refusal)
    (tmp_path / "rules.txt").write_text("# none yet\n")
    assert "nothing was checked" in gate("Chad,2007,5\n", "--constraints-only", status=2)


def test_a_gate_parses_no_cell_of_a_typed_column(table, monkeypatch):
    data = table("t.csv", "country,year,lifeExp\n" + "".join(f"c{n},{n},{n / 16}\n" for n in range(1000)))
    parsed, original = set(), Notation.match_number
    monkeypatch.setattr(Notation, "match_number", lambda self, value: parsed.add(value) or original(self, value))
    assert check_constraints(data, RULES.splitlines()) == (1000, ())
    assert not parsed


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("cells", "kind", "rule", "rows"),
    [
        (["01/02/2024", "02/01/2024"], "%d/%m/%Y", "GT(t1.the x,'03/01/2024')", (0,)),
        (["01/02/2024", "02/01/2024"], "%d/%m/%Y", "GT(t1.the x,'2024-02')", (0,)),
        (["1.200", "950"], "number_comma", "GT(t1.the x,'1000')", (0,)),
        (["1.300", "950"], "number_comma", "GT(t1.the x,'1.250')", ()),
        (["$5", "(5)"], "number", "LT(t1.the x,'0')", (1,)),
        (["$5", "$6"], "number", "EQ(t1.the x,'$5')", (0,)),
        (["1", "NA", ""], "int", "EQ(t1.the x,'')", (1, 2)),
        (["1", "NA", ""], "int", "EQ(t1.the x,'NA')", (1, 2)),
        (["DE", "NA", ""], "string", "EQ(t1.the x,'')", (2,)),
        (["1.5", "1.50", "2"], "number", "EQ(t1.the x,'1.5')", (0, 1)),
        (["1.5", "1.50", "2"], "number", "EQ(t1.the x,'2')", (2,)),
    ],
)
def test_the_gate_and_the_detector_agree(table, tmp_path, caplog, *, cells, kind, rule, rows):
    options, rules = {"types": {"the x": kind}}, [f"t1&{rule}"]
    data = table("t.csv", encode(cells), **options)
    results = [detect(each, None, rules) for each in (read_table(data), read_table(tmp_path / "t.csv", options))]
    assert [each.violations[0].rows for each in (*results, check_constraints(data, rules))] == [rows] * 3
    assert not caplog.messages


@pytest.mark.heavy
def test_frames_and_files_keep_narrow_floats_and_ordered_categories(table, tmp_path):
    levels = ["low", "medium", "high"]
    frame = pd.DataFrame(
        {"a": pd.Series([0.1, 0.3, 0.7], dtype="float32"), "b": pd.Categorical(levels, levels, ordered=True)}
    )
    for source in (frame, table("t.parquet", frame.to_parquet()), read_table(tmp_path / "t.parquet")):
        found = detect(source, None, ["t1&GT(t1.a,'0.3')", "t1&GT(t1.b,'medium')", "t1&GT(t1.b,'m')"])
        assert [each.rows for each in found.violations] == [(2,), (2,), ()]
        assert "'m' is none of the ordered categories" in found.violations[2].reason


@pytest.mark.parametrize(
    ("name", "cells", "kind", "rule"),
    [
        ("t.csv", ["NA"], "int", "EQ(t1.x,'')"),
        ("t.parquet", [1122024.0, None], "%d%m%Y", "GT(t1.x,'2024-06-01')"),
        ("t.parquet", [1_733_000_000 * 10**6], "timestamp", "GT(t1.x,'2024-06-01')"),
    ],
)
def test_a_file_has_the_declared_values_of_its_version(table, tmp_path, *, name, cells, kind, rule):
    frame, options = pd.DataFrame({"n": 1, "x": cells}), {"types": {"x": kind}}
    data = table(name, frame.to_csv(index=False) if name == "t.csv" else frame.to_parquet(), **options)
    for source in (data, str(tmp_path / name)):
        assert [each.rows for each in check_constraints(source, [f"t1&{rule}"], options).violations] == [(0,)]


@pytest.mark.parametrize(("predicate", "rows"), [("EQ", (1, 2)), ("IQ", (0,))])
def test_nan_finds_the_missing_floats_of_a_file_and_of_its_version(directory, predicate, rows):
    data = directory({"t.parquet": {"x": [0.5, float("nan"), None]}})
    for source in (data, f"{data.artifact.uri}t.parquet"):
        assert [each.rows for each in check_constraints(source, [f"t1&{predicate}(t1.x,'nan')"]).violations] == [rows]


@pytest.mark.parametrize(
    ("suffix", "good", "bad", "kind"),
    [
        ("csv", ["1", "NA", ""], "1.5", "int"),
        ("csv", ["1.5"], "many", "float"),
        ("csv", ["true"], "perhaps", "bool"),
        ("csv", ["2024-02-28"], "2024-02-30", "date"),
        ("csv", ["$1,200"], "12 oz", "number"),
        ("csv", ["01/02/2024"], "02/13/2024", "%d/%m/%Y"),
        ("xlsx", [1], "one", "int"),
        ("jsonl", [1], 1.5, "int"),
        ("parquet", [1.0], 1.5, "int"),
    ],
)
def test_a_cell_that_misses_its_declared_type_is_a_violation(run, tmp_path, *, suffix, good, bad, kind):
    (rules := tmp_path / "rules.txt").write_text("t1&t2&EQ(t1.the x,t2.the x)&IQ(t1.the x,t2.the x)\n")
    path, declaration = tmp_path / f"t.{suffix}", ("--type", f"the x={kind}")
    check = ("check", path, "--constraints", rules, "--constraints-only")
    for cells, status in ((good, 0), ([*good, bad], 7)):
        content = pd.DataFrame({"the x": cells}).to_parquet() if suffix == "parquet" else encode(cells, suffix)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        run("publish", "t", path, "--copy", *declaration, status=min(status, 1))
        run("publish", "t", path, "--copy")
        for command in (check, ("check", "t@latest", *check[2:])):
            assert (f"is violated by 1 row ({len(cells)})" in run(*command, *declaration, status=status)) == bool(
                status
            )
    assert f"is violated by 1 row ({len(cells)})" in run(*check[:-1], *declaration, status=7)
    assert "names the column 'y'" in run(*check, "--type", "y=int", status=2)


def test_the_other_cells_of_a_dirty_column_are_compared(tmp_path):
    (path := tmp_path / "t.csv").write_text("n,day\n1,2024-02-28\n2,2024-02-30\n3,soon\n4,2025-01-01\n5,\n")
    rules = ["t1&GT(t1.day,'2024-12-31')", "t1&EQ(t1.day,'')"]
    assert "--type day=" in check_constraints(str(path), rules).violations[0].reason
    found = check_constraints(str(path), rules, {"types": {"day": "date"}}).violations
    assert [each.rows for each in found] == [(1, 2), (3,), (4,)]
