"""MLflow's clients log through two consoles while the leader and a console are killed; no value is lost or doubled."""

import asyncio
import contextlib
from pathlib import Path

import httpx
import pytest

from deploy import Cluster
from replica.client import connect_async
from synod.metadata.maintenance.check import check
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.nodes import eventually
from tests.support.proxies import load_balancer, needs_nginx

PROGRAMS = Path(__file__).parents[1] / "integration/console/mlflow/programs"
CLIENTS, KILLS = 16, 4
ENVIRONMENT = {"MLFLOW_ENABLE_ASYNC_TRACE_LOGGING": "false"}  # feedback needs its trace


@needs_nginx
@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("program", ["log_until_stopped.py", "trace_until_stopped.py"])
async def test_every_acknowledged_value_is_stored_once(tmp_path, program):
    python = mlflow_python()
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    progress = tmp_path / "progress"
    progress.touch()
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(cluster.down, timeout_s=5.0)
        await asyncio.to_thread(cluster.up)
        endpoints = ",".join(cluster.endpoints)

        def start_console(*options):
            return stack.enter_context(console_process(endpoints, tmp_path / "artifacts", *options))

        consoles = [start_console(), start_console()]
        addresses = [console.url.removeprefix("http://") for console in consoles]
        url = f"http://{await stack.enter_async_context(load_balancer(tmp_path, addresses))}"
        http = await stack.enter_async_context(httpx.AsyncClient(base_url=url, timeout=120))
        shared = (await http.post("/api/2.0/mlflow/runs/create", json={"experiment_id": "0"})).json()["run"]["info"]
        clients = asyncio.create_task(
            asyncio.to_thread(
                run_script, python, PROGRAMS / program, url, CLIENTS, shared["run_id"], cwd=tmp_path, **ENVIRONMENT
            )
        )
        stack.callback((tmp_path / "stop").touch)

        async def make_progress():
            goal = progress.stat().st_size + 4 * CLIENTS
            await eventually(lambda: clients.done() or progress.stat().st_size >= goal, "the clients log", 600)
            assert not clients.done(), clients.result()

        for number in range(KILLS):
            await make_progress()
            leader = await asyncio.to_thread(lambda: cluster.leader() or 1)
            victim = number % 2
            consoles[victim].kill()
            cluster.kill(leader)
            await make_progress()
            await asyncio.to_thread(cluster.restart, leader)
            consoles[victim] = start_console("--port", addresses[victim].rpartition(":")[2])
        (tmp_path / "stop").touch()
        assert "each once" in await clients
        assert "upstream prematurely closed" in (tmp_path / "nginx.log").read_text(), "no request was interrupted"
        store = connect_async(endpoints, timeout_s=60)
        stack.push_async_callback(store.close)
        report = await check(store)
        assert not report.count, report.faults
