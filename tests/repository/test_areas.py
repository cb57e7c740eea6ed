"""The Makefile's targets for areas divide `make test` and `make test-heavy` among them."""

import os
import re
import shlex
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]


def pytest_command(target):
    """Return the words of the last command that a target would run."""
    command = ["make", "--dry-run", "PYTHON=python3", "WORKERS=1", target]
    output = subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)
    return shlex.split(output.replace("\\\n", "").splitlines()[-1])


def test_every_module_is_in_one_area_which_runs_it_as_make_test_does():
    whole, paths = pytest_command("test"), []
    assert "HIDE_PEERS=1" in whole
    whole[-1] = whole[-1].removesuffix(" and not heavy")
    for area in re.search(r"^AREAS := (.+)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1].split():
        command = pytest_command(f"test-{area}")
        assert command[: len(whole)] == whole != command
        paths += [ROOT / word for word in command[len(whole) :]]
    assert [path for path in paths if not path.exists()] == []
    for module in ROOT.glob("tests/**/test_*.py"):
        areas = sum(map(paths.count, (module, *module.parents)))
        assert areas == 1, f"{module} is in {areas} areas; correct the TESTS_ variables of the Makefile"


def test_the_marker_heavy_alone_divides_the_two_suites():
    *command, markers = pytest_command("test")
    assert markers.endswith(" and not heavy")
    assert pytest_command("test-heavy") == [*command, markers.replace("not heavy", "heavy")]
