"""A run records the commit of the user's code, and never that of a repository around installed code."""

import subprocess
import sys
import sysconfig

import pytest

from synod.metadata.tracking.capture.provenance import _git, provenance


def commit(root, script):
    (root / script).parent.mkdir(parents=True)
    (root / script).touch()
    git = ["git", "-C", root, "-c", "user.name=test", "-c", "user.email=test@localhost"]
    for words in (["init", "-q"], ["commit", "-q", "--allow-empty", "-m", script]):
        subprocess.run([*git, *words], check=True)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()


@pytest.mark.parametrize("main", ["lib/site-packages/joblib/worker.py", "scripts/launcher", "stdlib/pdb.py"])
def test_an_installed_main_module_is_ignored(tmp_path, monkeypatch, main):
    monkeypatch.setattr("synod.metadata.tracking.capture.provenance._git", _git)  # the shortcuts switch it off
    other, project = tmp_path / "other", tmp_path / "project"
    commit(other, main)
    expected = commit(project, "train.py")
    installed = (str(other / "scripts"), str(other / "stdlib"))
    monkeypatch.setattr("synod.metadata.tracking.capture.provenance._INSTALLED_DIRECTORIES", installed)
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(other / main), raising=False)
    for script, directory in ((project / "train.py", tmp_path), (other / main, project)):
        monkeypatch.setattr(sys, "argv", [str(script)])
        monkeypatch.chdir(directory)
        assert provenance()["git_commit"] == expected


def test_a_run_starts_while_another_thread_fills_the_cache_of_sysconfig(tmp_path, monkeypatch):
    (tmp_path / "train.py").touch()
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "train.py")])
    monkeypatch.setattr(sysconfig, "_CONFIG_VARS", {})
    assert provenance()["host"]
