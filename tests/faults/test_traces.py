"""Traces are logged through two consoles while the leader and a console are killed; none is lost or doubled."""

import asyncio
import contextlib
import itertools
import random

import httpx
import pytest

from deploy import Cluster
from replica.client import connect_async
from synod.metadata.maintenance.check import check
from tests.support.mlflow import console_process
from tests.support.nodes import eventually
from tests.support.traces import V3, TraceClient, export_request, feedback, span, summary, trace_id

WRITERS, KILLS = 8, 2


async def log_traces(clients, numbers, logged, stop):
    """Send each request to any console, and resend it after the failures that exporters retry. Returns their number."""
    failures = 0
    while not stop.is_set():
        identity = trace_id(next(numbers))
        rng = random.Random(identity)
        parts = [("/v1/traces", export_request(span(identity, number))) for number in (1, 2, 3)]
        parts = rng.sample([*parts, (V3 + "traces", summary(identity, "0", tags={"k": "v"}))], 4)
        for path, body in [*parts, (f"{V3}traces/{identity}/assessments", {"assessment": feedback()})]:
            while True:
                with contextlib.suppress(httpx.TransportError):
                    response = await rng.choice(clients).post(path, json=body, headers={"x-mlflow-experiment-id": "0"})
                    if response.status_code not in {429, 503}:
                        break
                failures += 1
            assert response.is_success, response.text
        logged.append(identity)
    return failures


@pytest.mark.slow
@pytest.mark.timeout(1200)
async def test_every_trace_is_stored_once(tmp_path):
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(cluster.down, timeout_s=5.0)
        await asyncio.to_thread(cluster.up)
        endpoints, consoles, clients = ",".join(cluster.endpoints), [], []

        async def start_console():
            consoles.append(stack.enter_context(console_process(endpoints, tmp_path / "artifacts")))
            client = httpx.AsyncClient(base_url=consoles[-1].url, timeout=120, trust_env=False)
            clients.append(await stack.enter_async_context(client))

        async def make_progress():
            goal = len(logged) + 3 * WRITERS
            await eventually(lambda: len(logged) >= goal, "traces are logged", 600)

        numbers, logged, stop = itertools.count(1), [], asyncio.Event()
        await start_console()
        async with asyncio.TaskGroup() as tasks:
            writers = [tasks.create_task(log_traces(clients, numbers, logged, stop)) for _ in range(WRITERS)]
            for _ in range(KILLS):
                await start_console()
                await make_progress()
                leader = await asyncio.to_thread(lambda: cluster.leader() or 1)
                consoles.pop(0).kill()
                cluster.kill(leader)
                await make_progress()
                del clients[0]
                await asyncio.to_thread(cluster.restart, leader)
            stop.set()
        assert sum(writer.result() for writer in writers), "no request failed"
        reader = TraceClient(clients[0])
        assert await reader.search() == await reader.search("tag.k = 'v'") == sorted(logged)
        for identity in logged:
            trace = await reader.get(identity)
            assert (len(trace["spans"]), len(trace["trace_info"]["assessments"])) == (3, 1)
        store = connect_async(endpoints, timeout_s=60)
        stack.push_async_callback(store.close)
        assert not (await check(store)).faults
