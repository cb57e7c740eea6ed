"""Tests of which source tree `synod cluster image` hands to Docker. A script stands in for `docker`."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner
from packaging.requirements import Requirement

from deploy.containers import image
from synod.cli import main
from tests.support.containers import PROJECT


@pytest.fixture
def context(tmp_path, monkeypatch):
    """Return the directory into which the stand-in copies the build context."""
    program = tmp_path / "bin" / "docker"
    program.parent.mkdir()
    program.write_text(
        f'#!/bin/sh\n[ "$1" = build ] || exit 0\nfor last; do :; done\ncp -R "$last" {tmp_path}/context\n'
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}{os.pathsep}{os.defpath}")
    return tmp_path / "context"


def make_tree(root: Path, project: str) -> Path:
    for name in (*image.PACKAGES, "protos"):
        (root / name).mkdir(parents=True)
    for name in ("README.md", "LICENSE", "constraints.txt", "deploy/Dockerfile"):
        (root / name).write_text(root.name)
    (root / "pyproject.toml").write_text(f'[project]\nname = "{project}"\n')
    return root


def build(*arguments):
    return CliRunner().invoke(main, ["cluster", "image", *map(str, arguments)])


@pytest.mark.parametrize("within", [".", "replica"])
def test_the_checkout_around_the_working_directory_is_built(tmp_path, monkeypatch, context, within):
    monkeypatch.chdir(make_tree(tmp_path / "fork", "synod") / within)
    result = build()
    assert f"from {tmp_path / 'fork'}\n" in result.output
    assert (context / "deploy" / "Dockerfile").read_text() == "fork"


def test_another_project_is_not_taken_for_a_checkout(tmp_path):
    assert image.find_checkout(make_tree(tmp_path / "shop", "shop")) == PROJECT


def test_without_a_checkout_the_installed_distribution_is_built(tmp_path, monkeypatch, context):
    site = make_tree(tmp_path / "site-packages", "")
    (site / "pyproject.toml").unlink()
    monkeypatch.setattr(image, "INSTALLED", site)
    monkeypatch.chdir(tmp_path)
    result = build()
    assert result.exit_code == 0, result.output
    assert all((context / name).exists() for name in image.SOURCES)
    assert (context / "protos" / "synod" / "v1" / "client.proto").is_file()
    made, real = (tomllib.loads((root / "pyproject.toml").read_text()) for root in (context, PROJECT))
    assert made["build-system"] == real["build-system"]
    assert made["project"]["scripts"] == real["project"]["scripts"]
    assert made["project"]["entry-points"].keys() == real["project"]["entry-points"].keys()

    def requirements(project):
        lists = [project["dependencies"], project["optional-dependencies"]["load"]]
        return [set(map(Requirement, each)) for each in lists]

    assert requirements(made["project"]) == requirements(real["project"])


def test_wheels_are_added_to_a_copy_of_the_checkout(tmp_path, context):
    checkout = make_tree(tmp_path / "fork", "synod")
    assert "holds no wheels" in build("--checkout", checkout, "--wheels", tmp_path).output
    (tmp_path / "wheels").mkdir()
    (tmp_path / "wheels" / "click.whl").touch()
    assert build("--checkout", checkout, "--wheels", tmp_path / "wheels").exit_code == 0
    assert (context / "deploy" / "wheels" / "click.whl").exists()
    assert not (checkout / "deploy" / "wheels").exists()


def test_the_module_and_the_dockerfile_agree():
    lines = (PROJECT / "deploy" / "Dockerfile").read_text().splitlines()
    assert f"ARG EXTRAS={image.EXTRAS}" in lines
    allowed = {line[1:] for line in (PROJECT / ".dockerignore").read_text().splitlines() if line.startswith("!")}
    assert allowed == set(image.SOURCES)


@pytest.mark.parametrize("name", ["backups.tar", "store.backup", "certs", ".env"])
def test_backups_and_keys_beside_the_compose_file_are_not_packaged(tmp_path, context, name):
    checkout = make_tree(tmp_path / "fork", "synod")
    (checkout / "deploy" / name).touch()
    (tmp_path / "wheels").mkdir()
    (tmp_path / "wheels" / "click.whl").touch()
    assert build("--checkout", checkout, "--wheels", tmp_path / "wheels").exit_code == 0
    assert not (context / "deploy" / name).exists()
    for file in (".dockerignore", ".gitignore"):  # the wheel's builder reads .gitignore
        patterns = [line for line in (PROJECT / file).read_text().splitlines() if line.startswith("/deploy/")]
        assert any(Path("/deploy", name).match(pattern) for pattern in patterns)
