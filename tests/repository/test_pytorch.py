"""Runs the tests marked ``pytorch`` in the peer that has PyTorch, transformers and ONNX Runtime."""

import os
import subprocess
import sysconfig

import pytest

from tests.support.peers import PEERS_DIRECTORY

PYTHON = PEERS_DIRECTORY / "pytorch/bin/python"
ROOT = PEERS_DIRECTORY.parent

# The peer's own packages come first, and this environment supplies Synod's dependencies and pytest.
PROGRAM = f"import site; site.addsitedir({sysconfig.get_path('purelib')!r}); import pytest; exit(pytest.main())"


@pytest.mark.timeout(3600)
@pytest.mark.skipif(not PYTHON.exists(), reason="needs the peer pytorch: make peers")
@pytest.mark.parametrize(
    "selection",
    [
        pytest.param("not slow", marks=pytest.mark.peers, id="tiny"),
        pytest.param("slow", marks=pytest.mark.slow, id="pretrained"),
    ],
)
def test_models_and_loaders(selection, tmp_path):
    modules = [path for path in ROOT.glob("tests/unit/**/test_*.py") if b"mark.pytorch" in path.read_bytes()]
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}", "-m", f"pytorch and {selection}"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    done = subprocess.run(
        [PYTHON, "-c", PROGRAM, *options, *modules],
        cwd=ROOT,
        env=environment | {"OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "skipped" not in done.stdout.splitlines()[-1], done.stdout
