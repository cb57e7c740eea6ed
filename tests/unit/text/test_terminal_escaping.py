"""Tests that errors, logs and hints escape terminal control characters, and quote suggested shell commands."""

import pytest
from click.testing import CliRunner

from replica.node.config import LogConfig
from replica.node.telemetry.logs import make_logger
from synod.cli import main

UNSAFE_TEXT = "esc\x1b[31m bidi\u202eabc\nError: two"


def terminal_output(*arguments: str) -> str:
    """Run `synod` and return everything that a terminal would receive."""
    result = CliRunner().invoke(main, arguments, color=True)
    return result.stdout + result.stderr


@pytest.mark.parametrize(
    "command",
    [
        "cluster status --folder {}", "txn {}", "backup --verify {}", "serve --config {}", "format --config {}",
        "recover {} --cluster new", "inspect {}", "restore {} --folder {}/new", "check {}/history.jsonl",
        "simulate --protocol null --plan {}/plan.json", "bench report {}", "data check {}/table.csv", "certs {}/certs",
        "token {}/none/tokens --name me --role read", "member list --folder {}", "--{}", "get k --endpoints {}",
        "model disagreements {}", "cluster up --folder {}/c --topology {}/t.toml", "md import {} --endpoints memory:",
    ],
)  # fmt: skip
def test_error_messages_escape_control_characters(tmp_path, monkeypatch, command):
    directory = tmp_path / UNSAFE_TEXT.replace("/", "")
    directory.mkdir()
    for name in ("history.jsonl", "table.csv", "t.toml"):
        (directory / name).write_text(f"{UNSAFE_TEXT.splitlines()[0]},x\n", encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    found = terminal_output(*(word.format(directory.name, directory.name) for word in command.split()))
    assert "\\x1b[31m" in found
    assert [each for each in found if each not in "\n\t" and not each.isprintable()] == []
    assert "\nError: two" not in found


def test_line_breaks_in_the_message_itself_are_kept(tmp_path):
    (tmp_path / "own.py").write_text("PROTOCOL = 1 / 0\n")
    assert "\n  at " in terminal_output("simulate", "--protocol", f"{tmp_path}/own.py:PROTOCOL")
    assert "\n\tread" in terminal_output("token", "x", "--name", "me")


def test_the_text_log_escapes_control_characters(capsys):
    logger = make_logger(LogConfig(), cluster=UNSAFE_TEXT, replica=1)
    logger.info(UNSAFE_TEXT, by="esc\x1b[31m", why=ValueError(UNSAFE_TEXT))
    try:
        raise ValueError("esc\x1b[31m")
    except ValueError:
        logger.exception("failed")
    found = capsys.readouterr().err
    assert "by=esc\\x1b[31m" in found
    assert [each for each in found if each != "\n" and not each.isprintable()] == []
    assert "Traceback" in found
