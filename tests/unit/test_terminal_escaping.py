"""What is named in errors, logs and hints is text: no terminal obeys it, and a shell reads it as it was meant."""

import shlex

import pytest
from click.testing import CliRunner

from deploy.member_cli import _how_to_start
from replica.cli import main
from replica.node.config import LogConfig
from replica.node.telemetry.logs import make_logger
from replica.wire.v1.admin_pb2 import StatusReply

ODD = "esc\x1b[31m bidi\u202eabc\nError: two"


def shown(*arguments: str) -> str:
    """What a terminal gets."""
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
def test_no_refusal_sends_a_terminal_what_it_obeys(tmp_path, monkeypatch, command):
    folder = tmp_path / ODD.replace("/", "")
    folder.mkdir()
    for name in ("history.jsonl", "table.csv", "t.toml"):
        (folder / name).write_text(f"{ODD.splitlines()[0]},x\n", encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    found = shown(*(word.format(folder.name, folder.name) for word in command.split()))
    assert "\\x1b[31m" in found
    assert [each for each in found if each not in "\n\t" and not each.isprintable()] == []
    assert "\nError: two" not in found


def test_lines_of_our_own_stay_lines(tmp_path):
    (tmp_path / "own.py").write_text("PROTOCOL = 1 / 0\n")
    assert "\n  at " in shown("simulate", "--protocol", f"{tmp_path}/own.py:PROTOCOL")
    assert "\n\tread" in shown("token", "x", "--name", "me")


def test_a_log_for_people_shows_names_and_does_not_obey_them(capsys):
    logger = make_logger(LogConfig(), cluster=ODD, replica=1)
    logger.info(ODD, by="esc\x1b[31m", why=ValueError(ODD))
    try:
        raise ValueError("esc\x1b[31m")
    except ValueError:
        logger.exception("failed")
    found = capsys.readouterr().err
    assert "by=esc\\x1b[31m" in found
    assert [each for each in found if each != "\n" and not each.isprintable()] == []
    assert "Traceback" in found


def test_a_command_to_be_typed_can_be_typed():
    present = StatusReply(cluster="my lab", protocol="my folder/own.py:PROTOCOL")
    present.members.add(replica=1, peer_address="[::1]:7101", client_address="[::1]:7001")
    command = _how_to_start(present, "[::1]:7002", "[::1]:7102", None).partition("for example: ")[2]
    words = shlex.split(command)
    assert words[words.index("--cluster") + 1] == "my lab"
    assert words[words.index("--protocol") + 1] == "my folder/own.py:PROTOCOL"
