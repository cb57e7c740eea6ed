"""The recipes of the porting guide, with the real Hydra and Accelerate."""

import os
import re
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import synod
from tests.support.docs import DOCS
from tests.unit.metadata.runs.attempts.requeue_support import local_store  # noqa: F401 - a fixture

from .trainers_support import LAUNCHER, PYTHON, VARIABLES

pytestmark = [
    pytest.mark.peers,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not PYTHON.exists(), reason="needs the peer pytorch: make peers"),
]

HYDRA, ACCELERATE = re.findall(r"```python\n(.*?)```", (DOCS / "how-to/porting.md").read_text(), re.DOTALL)


@pytest.fixture(autouse=True)
def store(local_store, monkeypatch):  # noqa: F811
    monkeypatch.setenv("SYNOD_ENDPOINTS", local_store.url)


def run_script(script, *arguments, **variables):
    command, environment = [PYTHON, "-c", LAUNCHER, script, *arguments], os.environ | VARIABLES | variables
    return subprocess.run(command, cwd=script.parent, env=environment, capture_output=True, text=True, check=False)


def test_each_trial_of_a_multirun_has_its_parameters_and_its_own_end(tmp_path):
    pytest.importorskip("hydra")
    (tmp_path / "config.yaml").write_text("optimizer: {lr: 1}\nrate: ${optimizer.lr}")
    (script := tmp_path / "train.py").write_text(f"train = lambda config: 1 / config.rate\n{HYDRA}")
    done = run_script(script, "--multirun", "optimizer.lr=1,0,2")
    assert "ZeroDivisionError" in done.stderr
    runs = synod.runs("sweep", order_by="created")[["params.optimizer.lr", "params.rate", "state"]]
    assert runs.to_numpy().tolist() == [[1, 1, "COMPLETE"], [0, 0, "FAILED"], [2, 2, "COMPLETE"]]


def test_two_processes_of_accelerate_log_their_mean_to_one_run(tmp_path):
    training = "import torch\nconfig = {'lr': 1}\ntrain = lambda own: [torch.tensor(1.0 + own.process_index)] * 2\n"
    (script := tmp_path / "train.py").write_text(training + ACCELERATE)
    with socket.create_server(("127.0.0.1", 0)) as server:
        job = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(server.getsockname()[1]), "ACCELERATE_USE_CPU": "1"}
    job |= {"WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "2"}
    with ThreadPoolExecutor(2) as pool:
        for done in pool.map(lambda rank: run_script(script, RANK=rank, LOCAL_RANK=rank, **job), "01"):
            assert done.returncode == 0, done.stderr
    run = synod.get_run("tuning")
    assert (run.state, run.params, run.metrics) == ("COMPLETE", {"lr": 1}, {"loss": 1.5})
