"""Executes every code block of the how-to pages on simulation and on writing a protocol."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

import replica.simulation
from replica.simulation.zoo import Specimen, hunt
from tests.simulation import primary
from tests.simulation.pinned import RENEWING
from tests.support.docs import DOCS

pytestmark = pytest.mark.heavy

PACKAGE = Path(replica.simulation.__file__).parent

PAGES = (DOCS / "how-to/simulate.md", DOCS / "how-to/write-a-protocol.md")

ROOT = PACKAGE.parents[1]

FENCE = re.compile(r"^(?P<indent> *)```(?P<info>[^\n]*)\n(?P<body>.*?)^ *```$", re.MULTILINE | re.DOTALL)


class Block(NamedTuple):
    language: str
    file: str
    """The file that the block belongs to; empty for a standalone snippet."""
    body: str


def blocks() -> list[Block]:
    found = []
    for match in FENCE.finditer("\n".join(page.read_text() for page in PAGES)):
        language, _, file = match["info"].partition(" ")
        lines = [line.removeprefix(match["indent"]) for line in match["body"].splitlines(keepends=True)]
        found.append(Block(language, file, "".join(lines)))
    return found


def parts_of(file: str) -> str:
    return "\n\n".join(block.body for block in blocks() if block.file == file)


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """A directory with the files that the guide builds."""
    path = tmp_path_factory.mktemp("guide")
    for file in ("mine.py", "checker.py", "test_mine.py"):
        (path / file).write_text(parts_of(file))
    return path


def execute(directory: Path, *command: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": f"{directory}:{ROOT}"}
    return subprocess.run(
        command, cwd=directory, capture_output=True, text=True, check=False, timeout=300, env=environment
    )


def sessions() -> list[tuple[str, list[str]]]:
    """Return the commands, each with the output shown for it."""
    found: list[tuple[str, list[str]]] = []
    for block in blocks():
        if block.language == "console":
            for line in block.body.splitlines():
                if line.startswith("$ "):
                    found.append((line[2:], []))
                else:
                    found[-1][1].append(line)
    return found


def test_every_block_is_of_a_kind_that_is_executed():
    kinds = {(block.language, block.file) for block in blocks()}
    assert kinds == {
        ("python", ""),
        ("python", "mine.py"),
        ("python", "checker.py"),
        ("python", "test_mine.py"),
        ("console", ""),
    }


def test_the_guide_shows_the_example_protocol_that_the_simulator_is_tested_with():
    example = (ROOT / "tests" / "simulation" / "primary.py").read_text()
    _, _, code = example.partition('"""\n\n')
    lines = [line for line in parts_of("mine.py").splitlines() if line]
    assert lines == [line for line in code.splitlines() if line] + ['TWICE = planted("position used twice")']


def test_the_guide_shows_a_seed_that_fails(pinned):
    bug, guide = "position used twice", PAGES[1]
    specimen = Specimen(
        bug=bug,
        consequence="",
        caught_by=frozenset(),
        spec=primary.planted(bug),
        sound=primary.PROTOCOL,
        profile="recoverable",
        operations=100,
    )
    seed = hunt(specimen, pinned.seeds()).seed
    renewed = re.sub(r"(^seed|--replay) \d+", rf"\1 {seed}", guide.read_text(), flags=re.MULTILINE)
    renewed = re.sub(r"(TWICE .* --seeds) \S+", rf"\1 0:{seed // 5 * 5 + 5}", renewed)
    if RENEWING:
        guide.write_text(renewed)
    assert guide.read_text() == renewed, "run `make pins`"


@pytest.mark.timeout(400)
def test_the_commands_print_what_the_guide_shows(directory):
    for command, shown in sessions():
        words, _, comment = command.partition("  # ")
        program, *arguments = shlex.split(words)
        done = execute(directory, sys.executable, "-m", "synod.cli" if program == "synod" else program, *arguments)
        output = done.stdout + done.stderr
        assert done.returncode == int("exit status 1" in comment), f"{command}\n{output[-2000:]}"
        for fragment in [fragment for line in shown for fragment in line.split("…")]:
            assert fragment.rstrip() in output, f"{command}\n{output[-2000:]}"


@pytest.mark.parametrize("block", [block for block in blocks() if block.language == "python" and not block.file])
def test_a_snippet_runs(block, directory):
    done = execute(directory, sys.executable, "-c", block.body)
    assert not done.returncode, done.stderr
