"""Tests of the advice on a missing extra: one command that fits the installation, before any work."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement

from replica import extras
from tests.support.containers import PROJECT
from tests.support.docs import DOCS, shell_blocks

OPTUNA = "optuna>=4.0"


@pytest.fixture
def prefix(tmp_path, monkeypatch):
    """Pretend that Synod was installed from a wheel into an environment without pip, and return its directory."""
    monkeypatch.setattr(extras, "_ROOT", tmp_path / "site-packages")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setitem(sys.modules, "pip", None)
    return tmp_path


def command(*names):
    return shlex.split(extras.install_command(*names))


def test_a_checkout_is_named_by_its_path():
    assert command("bench", "data")[-2:] == ["-e", f"{PROJECT}[bench,data]"]


def test_an_installed_wheel_gets_the_requirements_themselves(prefix, monkeypatch):
    assert command("optuna") == ["pip", "--python", sys.executable, "install", OPTUNA]
    monkeypatch.setattr(extras, "find_spec", lambda name: name == "pip")
    assert command("optuna") == [sys.executable, "-m", "pip", "install", OPTUNA]
    assert command("load", "inspection").count("numpy>=1.26") == 1


def test_pipx_injects(prefix):
    (prefix / "pipx_metadata.json").touch()
    assert command("optuna") == ["pipx", "inject", prefix.name, OPTUNA]


def test_uv_installs_into_this_environment(prefix):
    (prefix / "pyvenv.cfg").write_text("home = /usr/bin\nuv = 0.9.0\n")
    assert command("optuna") == ["uv", "pip", "install", "--python", sys.executable, OPTUNA]


def test_several_missing_extras_are_one_command(monkeypatch):
    for module in ("optuna", "hdrh"):
        monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(extras.MissingExtra) as raised:
        extras.require("optuna", "etcd", "load")
    assert str(raised.value).endswith(f"the extras 'optuna' and 'load': {extras.install_command('optuna', 'load')}")


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("arguments", "module", "name"),
    [
        ("bench run --seconds 0.1", "matplotlib", "bench"),
        ("bench suite quick", "scipy", "bench"),
        ("bench study", "matplotlib", "bench"),
        ("demo metadata --once", "uvicorn", "console"),
        ("console", "plotly", "console"),
    ],
)
def test_a_command_gives_the_advice_before_it_does_anything(arguments, module, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    program = [sys.executable, "-c", f"import sys; sys.modules[{module!r}] = None; import synod.cli as c; c.main()"]
    done = subprocess.run([*program, *arguments.split()], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.endswith(f"{extras.install_command(name)}\n")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.heavy
def test_nothing_asks_the_package_index_for_synod():
    files = [*PROJECT.glob("*.md"), *(PROJECT / "docs").rglob("*.md")]
    files += [path for package in ("synod", "replica", "bench", "deploy") for path in (PROJECT / package).rglob("*.py")]
    by_name = re.compile(r"""(?<!helm )install ['"]?synod(?![\w-])|(?<![\w/-])synod\[""")
    assert [str(path) for path in files if by_name.search(path.read_text())] == []


def test_the_manual_lists_every_extra_with_its_packages():
    declared = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    rows = re.findall(r"^\| `([\w-]+)` \| .+ \| (.+) \|$", (DOCS / "reference/extras.md").read_text(), re.MULTILINE)
    assert {name: set(packages.split(", ")) for name, packages in rows} == {
        name: {Requirement(line).name for line in lines} for name, lines in declared.items()
    }


def test_the_manual_agrees_with_the_extras_of_the_image():
    def names(pattern, text):
        return set(re.findall(r"\w+", re.search(pattern, text)[1])) - {"and"}

    image = names(r"ARG EXTRAS=(.+)", (PROJECT / "deploy/Dockerfile").read_text())
    assert names(r"image has ([^.]+)", (DOCS / "reference/extras.md").read_text()) == image
    assert names(r"\.\[(.+?)\]", shell_blocks("how-to/docker.md", "The image")[0]) == image
    assert names(r"\.\[(.+?)\]", shell_blocks("how-to/cluster.md", "Under systemd")[0]) >= image - {"load"}
