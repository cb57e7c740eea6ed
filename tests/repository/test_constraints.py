"""The tested versions cover every dependency on every supported Python and platform, and name no package index."""

import os
import re
import runpy
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
FILES = [ROOT / "constraints.txt", *sorted((ROOT / "scripts/peer-constraints").glob("*.txt"))]

PYTHONS = ["3.11", "3.12", "3.13", "3.14", "3.15"]
PLATFORMS = {
    "x86_64-manylinux_2_28": {"sys_platform": "linux", "platform_machine": "x86_64"},
    "aarch64-manylinux_2_28": {"sys_platform": "linux", "platform_machine": "aarch64"},
    "x86_64-apple-darwin": {"sys_platform": "darwin", "platform_machine": "x86_64"},
    "aarch64-apple-darwin": {"sys_platform": "darwin", "platform_machine": "arm64"},
}
OLDEST_MACOS = dict.fromkeys(PYTHONS, "13.0") | {"3.15": "15.0"}  # google-re2 has no older wheel for Python 3.15

needs_compiler = runpy.run_path(ROOT / "scripts/check_compiler.py")["needs_compiler"]


def read_pins(path):
    return [Requirement(line) for line in path.read_text().splitlines() if not line.startswith("#")]


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.name)
def test_each_line_is_one_version_without_an_address(path):
    assert "://" not in path.read_text()
    assert {tuple(each.operator for each in pin.specifier) for pin in read_pins(path)} == {("==",)}


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS)
def test_every_dependency_has_a_tested_version_within_its_range(platform, python):
    def applies(requirement):
        environment = {"python_version": python, "python_full_version": f"{python}.9", **PLATFORMS[platform]}
        return requirement.marker is None or requirement.marker.evaluate(environment)

    pins = list(filter(applies, read_pins(FILES[0])))
    tested = {pin.name: next(iter(pin.specifier)).version for pin in pins}
    assert len(tested) == len(pins), "two versions of one package apply"
    toml = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = [toml["build-system"]["requires"], toml["project"]["dependencies"]]
    groups += toml["project"]["optional-dependencies"].values()
    requirements = filter(applies, (Requirement(line) for group in groups for line in group))
    untested = [
        str(each) for each in requirements if tested.get(canonicalize_name(each.name), "0") not in each.specifier
    ]
    assert untested == [], "run `make constraints`"


@pytest.mark.slow
@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS)
def test_the_dependencies_of_the_demo_and_the_tests_have_wheels(platform, python):
    pytest.importorskip("uv", reason="`.ci/nightly wheels` installs uv")
    demo, tests = re.findall(r"^EXTRAS_(?:demo|dev) := (.+)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    command = [sys.executable, "-m", "uv", "pip", "compile", "pyproject.toml", "--constraints=constraints.txt"]
    command += [f"--extra={extra}" for extra in f"{demo},{tests}".split(",")]
    command += [f"--python-platform={platform}", f"--python-version={python}", "--only-binary=:all:", "--quiet"]
    if needs_compiler(*PLATFORMS[platform].values(), tuple(map(int, python.split(".")))):
        command.append("--no-binary=hdrhistogram")
    environment = {**os.environ, "MACOSX_DEPLOYMENT_TARGET": OLDEST_MACOS[python]}
    resolved = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert resolved.returncode == 0, f"{resolved.stderr}See LAST_WITH_MACOS_WHEELS in scripts/constraints.py."
