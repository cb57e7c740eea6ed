"""A PyTorch training with two processes under torchrun is killed and requeued twice."""

import importlib.util
import os
import signal
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import Workstation, stop_local_replica, wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(importlib.util.find_spec("torch") is None, reason="PyTorch is not installed"),
]

STEPS = 30
KILLED_AT = (13, 27)

TRAINING = f"""
import os, pathlib, signal, sys
import synod, torch
import torch.distributed as dist

def build():
    torch.manual_seed(0)
    model = torch.nn.Linear(4, 1)
    return model, torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)

def loss_of(model, step, rank):
    batch = torch.randn(16, 4, generator=torch.Generator().manual_seed(2 * step + rank))
    return (model(batch) - batch.sum(1, keepdim=True)).square().mean()

model, optimizer = build()
if sys.argv[1:] == ["verify"]:  # against a training that was never interrupted
    for step in range({STEPS}):
        optimizer.zero_grad()
        ((loss_of(model, step, 0) + loss_of(model, step, 1)) / 2).backward()
        optimizer.step()
    torch.testing.assert_close(torch.load(synod.download("net"))["model"], model.state_dict())
    sys.exit()

rank, first = int(os.environ["RANK"]), torch.tensor(0.0)
if os.path.exists("checkpoint.pt"):
    saved = torch.load("checkpoint.pt")
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    first = saved["step"]
dist.init_process_group("gloo", f"file://{{os.getcwd()}}/group-{{int(first)}}", rank=rank, world_size=2)
parallel = torch.nn.parallel.DistributedDataParallel(model)

with synod.start_run("ddp", key="job-7", step=first) as run:
    for step in range(int(first), {STEPS}):
        loss = loss_of(parallel, step, rank)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        run.log_metrics({{f"rank{{rank}}": {{"loss": loss.detach(), "first": first}}}})
        if step % 10 == 9 and run.is_owner:
            state = {{"model": model.state_dict(), "optimizer": optimizer.state_dict()}}
            torch.save(state | {{"step": torch.tensor(step + 1.0)}}, "checkpoint.pt")
            run.log_model("checkpoint.pt", "net")
        marker = pathlib.Path(f"at-{{step}}-{{rank}}")
        if step in {KILLED_AT} and not marker.exists():
            if rank == 0:  # its steps after the checkpoint are in the store; those of rank 1 may be only in the spool
                run.flush()
            marker.touch()
            signal.pause()
del parallel
dist.barrier()
dist.destroy_process_group()
"""


@pytest.fixture
def node(tmp_path):
    (tmp_path / "train.py").write_text(TRAINING)
    node = Workstation(tmp_path, f"local:{tmp_path / 'home/store'}")
    node.md.revision()
    yield node
    node.close()
    stop_local_replica(tmp_path / "home/store")


def kill(agent):
    """Kill torchrun and its ranks, which have process groups of their own."""
    if agent.poll() is None:
        for pid in [agent.pid, *(rank.pid for rank in psutil.Process(agent.pid).children())]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        agent.wait()


@pytest.mark.parametrize("restart", ["requeue", "offline", "elastic"])
def test_a_training_that_is_killed_twice_ends_as_one_run(node, tmp_path, restart):
    command = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2", "--rdzv-backend=c10d"]
    command += ["--rdzv-endpoint=127.0.0.1:0", "--local-addr=127.0.0.1", f"--log-dir={tmp_path / 'logs'}"]
    command += [f"--max-restarts={2 if restart == 'elastic' else 0}", "train.py"]
    environment = node.environment | {"GLOO_SOCKET_IFNAME": "lo", "SYNOD_OFFLINE": str(restart == "offline")}
    agent = subprocess.Popen(command, cwd=tmp_path, env=environment)
    try:
        for victim, step in enumerate(KILLED_AT):
            for rank in (0, 1):
                wait_until((tmp_path / f"at-{step}-{rank}").exists, f"rank {rank} reaches step {step}")
            if restart == "elastic":  # torchrun terminates the other rank, and restarts both
                psutil.Process(agent.pid).children()[victim].kill()
            else:
                kill(agent)
                agent = subprocess.Popen(command, cwd=tmp_path, env=environment)
        assert agent.wait() == 0
    finally:
        kill(agent)
    if restart == "offline":
        node.command("md", "sync")
    (run,) = node.md.find("synod.run")
    assert (run.state, len(node.md.versions("net")), node.spooled()) == ("COMPLETE", 3, [])
    for rank in (0, 1):
        assert node.steps(run, f"rank{rank}.loss") == list(range(STEPS))
        assert [point.value for point in node.md.metric(run, f"rank{rank}.first")] == [0] * 10 + [10] * 10 + [20] * 10
    subprocess.run([sys.executable, "train.py", "verify"], cwd=tmp_path, env=node.environment, check=True)
    node.check()
