"""`make test-peers`: which tests it selects, that none may skip, and what its installer changes."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from scripts import install_peers

ROOT = Path(__file__).parents[2]
MARK = f"pytest.mark.{'peers'}"  # spelled out, it would make --peers import this file


def run_pytest(directory, modules, *options):
    """Run modules with only the plug-in under test, and return the output."""
    (directory / "pytest.ini").write_text("[pytest]\nmarkers = peers\n")
    for name, source in modules.items():
        (directory / f"test_{name}.py").write_text(f"import pytest\n{source}\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.peers", "--continue-on-collection-errors"]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    command += ["-rN", *options]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.heavy
def test_every_kind_of_skip_fails_and_other_tests_are_left_out(tmp_path):
    modules = {
        "passes": f"@{MARK}\ndef test(): pass\ndef test_unmarked(): 1 / 0",
        "call": f"@{MARK}\ndef test(): pytest.skip('missing')",
        "condition": f"@{MARK}\n@pytest.mark.skipif(True, reason='missing')\ndef test(): pass",
        "collection": f"pytest.importorskip('missing')\npytestmark = {MARK}",
        "unrelated": "pytest.importorskip('missing')",
    }
    output = run_pytest(tmp_path, modules, "--peers")
    assert "1 failed, 1 passed, 1 deselected, 2 errors in" in output
    assert output.count("must not skip") == 3


@pytest.mark.heavy
def test_without_the_option_a_skip_is_allowed_but_a_hidden_marker_is_not(tmp_path):
    modules = {
        "call": f"@{MARK}\ndef test(): pytest.skip('missing')",
        "hidden": "pytestmark = getattr(pytest.mark, 'peers')\ndef test(): pass",
    }
    output = run_pytest(tmp_path, modules)
    assert "1 skipped, 1 error in" in output
    assert "so that --peers finds it" in output


@pytest.mark.heavy
def test_hidden_peers_are_not_on_the_path(tmp_path, monkeypatch):
    monkeypatch.setenv("HIDE_PEERS", "1")
    monkeypatch.setenv("PATH", os.defpath)
    assert "1 passed" in run_pytest(
        tmp_path, {"path": "import os\ndef test(): assert '/.peers' not in os.getenv('PATH')"}
    )


@pytest.mark.parametrize(
    ("ci", "answer", "installs"),
    [("true", None, True), ("", "y", True), ("", "", False), ("", None, False), ("false", None, False)],
)
def test_system_packages_are_installed_only_in_ci_or_with_consent(monkeypatch, ci, answer, installs):
    commands = []
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(install_peers, "run", lambda *command: commands.append(command))
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: answer is not None))
    monkeypatch.setattr("builtins.input", lambda _: answer)
    if installs:
        install_peers.install_system_packages(["chromium"])
        assert "update" in commands[0]
        assert "chromium" in commands[1]
    else:
        with pytest.raises(install_peers.InstallError, match=r"none was installed\. Run: .*chromium"):
            install_peers.install_system_packages(["chromium"])
        assert not commands


def test_a_peer_is_installed_again_only_for_another_version(tmp_path):
    installed = []

    def installer(directory, packages):
        installed.extend(packages)
        install_peers.link(directory, "program", sys.executable)

    for package, latest in [("a==1", False), ("a==1", False), ("a==2", False), ("a==2", True), ("a==2", False)]:
        install_peers.install("a", install_peers.Peer(installer, (package,), ("program",)), tmp_path, latest=latest)
    assert installed == ["a==1", "a==2", "a>=2", "a==2"]
    assert (tmp_path / "bin/program").samefile(sys.executable)


@pytest.mark.parametrize(
    ("name", "remedy"),
    [("s3", "micromamba, mamba or conda"), ("etcd", "etcdutl of release 3.5"), ("browser", "Chromium or Chrome")],
)
def test_a_peer_without_a_source_names_the_remedy(tmp_path, monkeypatch, name, remedy):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(install_peers, "read_os_release", dict)
    with pytest.raises(install_peers.InstallError, match=remedy):
        install_peers.install(name, install_peers.PEERS[name], tmp_path)
