"""A job without a key that ``torchrun`` restarts before its lease has expired."""

import json
import subprocess

import pytest

from tests.integration.integrations.trainers_support import HERE, LAUNCHER, PYTHON, VARIABLES, cluster, node  # noqa: F401 - fixtures

# ruff: noqa: F811


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(not PYTHON.exists(), reason="needs the peer pytorch: make peers")
@pytest.mark.parametrize("framework", ["lightning", "transformers"])
def test_an_immediate_restart_continues_the_run(node, framework):
    plan = {"options": {"ttl_s": 90}, "kill_at": 5}
    torchrun = [PYTHON, "-m", "torch.distributed.run", "--nproc-per-node=2", "--max-restarts=1", "--no-python"]
    on_loopback = ["--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0", "--local-addr=127.0.0.1"]
    done = subprocess.run(
        [*torchrun, *on_loopback, PYTHON, "-c", LAUNCHER, HERE / "jobs.py", framework, json.dumps(plan)],
        cwd=node.directory,
        # With a shared store, Gloo may read the addresses of the killed ranks.
        env=node.environment | VARIABLES | {"TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-6000:]
    (run,) = node.md.find("synod.run")
    assert (run.state, [point.value for point in node.md.metric(run, "attempt")]) == ("COMPLETE", [0] * 3 + [1] * 9)
