"""Runs the ``console`` blocks of a page of the manual, and fails unless each command prints what the page shows."""

import asyncio
import os
import re
import shlex
import time
from collections.abc import Callable
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from deploy import Cluster
from synod.cli import main
from tests.support.docs import Example, examples, is_shown
from tests.support.peers import BUSY_MACHINE_TIMEOUTS

TIMEOUT_S = 300.0
PASSWORD = "correct horse"
"""The answer to every prompt for a password."""

LOCAL_CLUSTER = Path("data/cluster")
BUSY_MACHINE_OPTIONS = [f"{name}={value}" for name, value in BUSY_MACHINE_TIMEOUTS.items()]

REPEATABLE = re.compile(r"\bsynod (status|top|verify|member list|upgrade)\b|--dry-run")
"""Commands that are safe to repeat, and may meet a lagging follower or an election. They are run until that is over."""


class Reader:
    """Follows one page in the current directory. `synod` runs in this process, with the page's arguments."""

    def __init__(self, page: str, patch: pytest.MonkeyPatch) -> None:
        self._page, self._patch = page, patch
        self.remaining = examples(page)
        self.names: dict[str, str] = {}
        """Maps the page's addresses and paths to the test's, both in commands and in the output shown."""
        self.programs: dict[str, Callable[[list[str]], str]] = {"synod": self.synod, "export": self._export}
        """Runs a program with its arguments, and returns its output. A test adds the other programs of its page."""
        self.also_varying: list[str] = []
        """Patterns of what varies on this page only."""

    async def follow(self, heading: str = "", until: str | None = None) -> None:
        """Run the remaining commands of a section, or of the page. Stop before one that contains ``until``."""
        section = [example for example in self.remaining if heading in {"", example.heading}]
        assert section, f"{self._page} has no further commands under {heading!r}"
        for example in section:
            if until and until in example.command:
                return
            self.remaining.remove(example)
            await asyncio.to_thread(self._check, example)  # this event loop may be running the replicas

    async def prepare(self, *commands: str) -> None:
        """Run commands that the page takes for granted."""
        for command in commands:
            output = await asyncio.to_thread(self._run, command)
            assert "exit status" not in output, output

    def synod(self, arguments: list[str]) -> str:
        """Run `synod`, and return what a terminal would show. A failure adds a line, which no page shows."""
        result = _invoke(arguments)
        failure = f"\nexit status {result.exit_code}: {result.exception!r}" if result.exit_code else ""
        return _without_busy_machine_options(result.output) + failure

    def _check(self, example: Example) -> None:
        deadline = time.monotonic() + (TIMEOUT_S if REPEATABLE.search(example.command) else 0)
        while not is_shown(printed := self._run(example.command), self._rename(example.output), self.also_varying):
            if time.monotonic() >= deadline:
                pytest.fail(f"{self._page} shows\n$ {example.command}\n{example.output}\nbut it printed\n{printed}")
            time.sleep(0.5)

    def _run(self, command: str) -> str:
        outputs = []

        def substitute(inner: re.Match[str]) -> str:
            result = _invoke(shlex.split(inner[1]))
            assert result.exit_code == 0, result.output
            outputs.append(result.stderr)
            return result.stdout.strip()

        command = os.path.expandvars(self._rename(command.replace("\\\n", " ")))
        assert not re.search(r"(?<![\w.-])(?!127\.0\.0\.1:)[\w.-]+:\d{4}|s3://", command), "not the test's own address"
        for part in re.sub(r"\$\(synod (.*?)\)", substitute, command).split(" && "):
            program, *arguments = shlex.split(part, comments=True)
            outputs.append(self.programs[program](arguments))
        return "".join(outputs)

    def _rename(self, text: str) -> str:
        if not self.names:
            return text
        longest_first = sorted(self.names, key=len, reverse=True)
        return re.sub("|".join(map(re.escape, longest_first)), lambda name: self.names[name[0]], text)

    def _export(self, assignments: list[str]) -> str:
        for assignment in assignments:
            self._patch.setenv(*assignment.split("=", 1))
        return ""


def _invoke(arguments: list[str]) -> Result:
    """Run `synod` with defaults for a shared, busy machine: free ports, long timeouts, and the test's own cluster."""
    command, path = main, []
    while isinstance(command, click.Group):
        path.append(arguments[len(path)])
        command = command.get_command(click.Context(command), path[-1])
    defaults = {"timeout_s": TIMEOUT_S, "base_port": 0}
    if path == ["cluster", "up"] or (path == ["restore"] and "--folder" in arguments):
        defaults["options"] = BUSY_MACHINE_OPTIONS
    for name in reversed(path):
        defaults = {name: defaults}
    variables = {"SYNOD_ENDPOINTS": None} if "cluster" in path or path == ["use"] else {}
    if Cluster.exists(LOCAL_CLUSTER):  # a command with --folder finds it, and others assume ports 7001 to 7003
        finds_it = any("--folder" in parameter.opts for parameter in command.params)
        variables["SYNOD_ENDPOINTS"] = None if finds_it else ",".join(Cluster.open(LOCAL_CLUSTER).endpoints)
    typed = f"{PASSWORD}\n" * 3
    return CliRunner().invoke(main, arguments, input=typed, env=variables, prog_name="synod", default_map=defaults)


def _without_busy_machine_options(output: str) -> str:
    """Remove the test's election timeouts from a list of a protocol's options, as in ``raft (a=1, b=2)``."""
    output = re.sub(r"election_timeout_m(in|ax)_s=[\d.]+(, )?", "", output)
    return output.replace(", )", ")").replace(" ()", "")


@pytest.fixture
def reader(request, tmp_path, monkeypatch):
    """A `Reader` of the page that the test's marker ``manual`` names. The test must run all its ``console`` blocks."""
    for name in [name for name in os.environ if name.startswith("SYNOD_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_ENDPOINTS", "memory:")  # never the default ports, until the test has a cluster
    monkeypatch.chdir(tmp_path)
    found = Reader(request.node.get_closest_marker("manual").args[0], monkeypatch)
    yield found
    for layout in tmp_path.glob("data/*/cluster.json"):
        Cluster.open(layout.parent).down()
    assert [example.command for example in found.remaining] == [], "the test has not compared these"
