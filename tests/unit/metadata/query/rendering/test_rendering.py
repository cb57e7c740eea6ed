"""`synod md` escapes names, so that they cannot inject terminal control sequences or break JSON."""

import json
import math
import subprocess
import sys

import pytest
from click.testing import CliRunner

from replica.client import connect
from synod.cli import main
from synod.metadata import Metadata
from synod.metadata.maintenance import check

NAMES = ["esc\x1b[31mred", "new\nline", "bidi\u202eabc", "tab\there", "[red]x[/red]", "[/x]", "\x9b2J", "Zürich 🚀"]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    url = f"file:{tmp_path_factory.mktemp('shown')}/store?durability=none"
    with connect(url) as store:
        md = Metadata(store, actor="me\x1b[2J")
        md.define_type("Data", properties={"note": str, "acc": float}, index=["acc"])
        md.define_type("Train", kind="execution")
        for number, name in enumerate(NAMES):
            md.put_artifact("Data", name=name, properties={"note": name, "acc": math.nan if number else math.inf})
        inputs = {name: md.by_name("Data", name) for name in NAMES}
        with md.execution("Train", name="run\x1b[H", inputs=inputs, context="exp\u2066") as run:
            run.log(1, {"loss\x1b[1m": 1.0})
        md.alias("alias\u202e", inputs[NAMES[0]])
        md.publish(md.draft("dataset", "set\x1b[5m", uri="s3://\x07"))
    return url


@pytest.mark.heavy
@pytest.mark.parametrize(
    "command",
    [
        ("ls",), ("find", "Data"), ("find", "-", "context = 'exp\u2066'"), ("types",), ("audit",), ("versions",),
        ("versions", "set\x1b[5m"), ("lineage", "Train:run\x1b[H"), ("show", "Train:run\x1b[H"),
        ("show", "alias\u202e"),
        ("history", "alias\u202e"), ("check",), ("show", "nothing\x1b[2J"), ("find", "Data", "name = '\x1b'  ("),
    ],
    ids=lambda command: " ".join(command[:1]),
)  # fmt: skip
def test_no_command_prints_terminal_control_sequences(url, command):
    result = CliRunner().invoke(main, ["md", *command, "--endpoints", url])
    shown = result.stdout + result.stderr
    assert shown
    assert "Traceback" not in shown
    assert [each for each in shown if each not in "\n\t" and not each.isprintable()] == []
    result = CliRunner().invoke(main, ["md", *command, "--json", "--endpoints", url])
    for line in (result.stdout or result.stderr).splitlines():
        json.loads(line, parse_constant=pytest.fail)


def test_each_object_is_printed_on_one_line_with_its_brackets(url):
    result = CliRunner().invoke(main, ["md", "find", "Data", "--endpoints", url])
    assert len(result.stdout.splitlines()) == 1 + len(NAMES)
    assert "[red]x[/red]" in result.stdout
    assert "Zürich 🚀" in result.stdout


def test_checker_faults_are_escaped(monkeypatch, url):
    async def found(*_, **__):
        report = check.Report(revision=1)
        report.add("Data:esc\x1b[2J is a draft of nothing")
        return report

    monkeypatch.setattr(check, "check", found)
    result = CliRunner().invoke(main, ["md", "check", "--endpoints", url])
    assert result.exit_code
    assert "Data:esc\\x1b[2J is a draft" in result.output


@pytest.mark.heavy
def test_characters_outside_the_output_encoding_are_escaped():
    done = subprocess.run(
        [sys.executable, "-m", "synod.cli", "md", "show", "Zürich 🚀", "--endpoints", "memory:"],
        capture_output=True,
        env={"PYTHONIOENCODING": "latin-1", "PYTHONUTF8": "1"},
        check=False,
    )
    assert done.returncode == 3
    assert r"Zürich \U0001f680" in done.stderr.decode("latin-1")
