"""Builds, installs and simulates the package of ``docs/how-to/wrap-a-protocol.md``."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from replica.consensus.registry import available, find_protocol
from tests.support.docs import DOCS
from tests.support.packages import install

GUIDE = DOCS / "how-to/wrap-a-protocol.md"
ROOT = GUIDE.parents[2]

FENCE = re.compile(r"^```(\w+) ?([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)

OWN_TAGS = 1000
"""Tags from this value on are reserved for third-party protocols."""


PRINT_CHECKER = """
from replica.consensus.registry import find_protocol
from replica.simulation.invariants.registry import create_checker, default_checker_name

print(type(create_checker(default_checker_name(find_protocol("zipped")))).__name__)
"""


def blocks(language):
    return [(file, body) for kind, file, body in FENCE.findall(GUIDE.read_text()) if kind == language]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A directory for the module path, with the guide's package installed in it."""
    source = tmp_path_factory.mktemp("source") / "zipped"
    for file, body in [*blocks("toml"), *blocks("python")]:
        path = source / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(body)
    return install("zipped", tmp_path_factory.mktemp("site"), source=source)


def execute(site, command):
    words = shlex.split(command)
    assert words.pop(0) == "synod"
    return subprocess.run(
        [sys.executable, "-m", "synod.cli", *words],
        env={**os.environ, "PYTHONPATH": f"{site}:{ROOT}"},
        cwd=site,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.heavy
def test_the_commands_print_what_the_guide_shows(site):
    shown: list[tuple[str, list[str]]] = []
    for line in "".join(body for _, body in blocks("console")).splitlines():
        if line.startswith("$ "):
            shown.append((line[2:], []))
        else:
            shown[-1][1].append(line)
    assert len(shown) == 3
    for command, lines in shown:
        done = execute(site, command)
        assert done.returncode == 0, done.stderr
        for fragment in (part for line in lines for part in line.split("…")):
            assert fragment in done.stdout, f"{command}\n{done.stdout}"


@pytest.mark.heavy
def test_its_own_invariant_checker_is_selected(site):
    done = execute(site, "synod simulate --protocol zipped --bug 'vote counted before its sync' --seeds 0:2")
    assert done.returncode == 2, "a protocol of another package has no bugs planted"
    watched = subprocess.run(
        [
            sys.executable,
            "-c",
            PRINT_CHECKER,
        ],
        env={**os.environ, "PYTHONPATH": f"{site}:{ROOT}"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert watched.stdout.strip() == "ZippedChecker"


@pytest.mark.parametrize("name", available())
def test_built_in_protocols_use_no_reserved_tags(name):
    spec = find_protocol(name)
    records = [each for table in spec.tables.values() for each in (table if isinstance(table, tuple) else (table,))]
    for each in (*spec.messages, *records):
        assert each.__struct_config__.tag < OWN_TAGS, each
