"""The tested versions cover every dependency on every supported Python, and name no package index."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
FILES = [ROOT / "constraints.txt", *sorted((ROOT / "scripts/peer-constraints").glob("*.txt"))]


def read_pins(path):
    return [Requirement(line) for line in path.read_text().splitlines() if not line.startswith("#")]


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.name)
def test_each_line_is_one_version_without_an_address(path):
    assert "://" not in path.read_text()
    assert {tuple(each.operator for each in pin.specifier) for pin in read_pins(path)} == {("==",)}


@pytest.mark.parametrize("python", ["3.11", "3.12", "3.13", "3.14"])
def test_every_dependency_has_a_tested_version_within_its_range(python):
    def applies(requirement):
        environment = {"python_version": python, "python_full_version": f"{python}.9", "sys_platform": "linux"}
        return requirement.marker is None or requirement.marker.evaluate(environment)

    tested = {pin.name: next(iter(pin.specifier)).version for pin in filter(applies, read_pins(FILES[0]))}
    toml = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = [toml["build-system"]["requires"], toml["project"]["dependencies"]]
    groups += toml["project"]["optional-dependencies"].values()
    requirements = filter(applies, (Requirement(line) for group in groups for line in group))
    untested = [
        str(each) for each in requirements if tested.get(canonicalize_name(each.name), "0") not in each.specifier
    ]
    assert untested == [], "run `make constraints`"
