"""Synod's top-level packages beside a project that has files and directories of the same names."""

import subprocess
import sys

import pytest


@pytest.fixture
def run_in_project(tmp_path):
    def run(files, *arguments):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False)
        return (done.stdout + done.stderr).splitlines()[-1]

    return run


def test_its_own_modules_can_be_run(run_in_project):
    assert run_in_project({"bench/speed.py": "print(__name__)"}, "-m", "bench.speed") == "__main__"


@pytest.mark.heavy
def test_its_own_modules_import_and_ours_win_a_clash(run_in_project):
    files = {
        "bench/speed.py": "from .suites_of_mine.small import SIZE",
        "bench/suites_of_mine/small.py": "SIZE = 3",
        "bench/output.py": "raise SystemExit('a current module was replaced')",
        "deploy/serve.py": "PORT = 8000",
        "main.py": "import bench.output; from bench import speed; from deploy import serve\n"
        "print(speed.SIZE, serve.PORT)",
    }
    assert run_in_project(files, "main.py") == "3 8000"


@pytest.mark.parametrize("name", ["replica.py", "replica/__init__.py"])
def test_a_module_that_hides_ours_is_named(run_in_project, tmp_path, name):
    message = run_in_project({name: "__version__ = '1'"}, "-c", "import synod")
    assert f"{tmp_path / name} hides it: rename that" in message
