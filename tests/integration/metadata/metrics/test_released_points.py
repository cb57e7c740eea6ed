"""A client of the last release and one of this version write, summarize, merge and delete the same points."""

import json
import subprocess
import sys

import pytest

from deploy import Cluster
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric
from tests.support.releases import environment_of, released_sources

NAMES = [f"train/metric_{number}" for number in range(30)]

OLD_CLIENT = f"""
import asyncio, json, os, sys
import replica
assert replica.__file__.startswith(os.getcwd())
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.check import check
from synod.metadata.mlflow import MlflowStore
from synod.metadata.mlflow.entities import Metric

async def main(url, run, run_id):
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store)
        mlflow = MlflowStore(md, "")
        while line := await asyncio.to_thread(sys.stdin.readline):
            command, steps = json.loads(line)
            for step in steps:
                if step % 2:
                    await md.log_metrics(run, {{name: [(step, -step)] for name in {NAMES}}})
                else:
                    await mlflow.logger.log_batch(run_id, [Metric(name, -step, step, step) for name in {NAMES}])
            if command == "merge":
                await md.backend.merger.merge_all()
            elif command == "delete":
                await md.delete(run)
            summary = (await md.summaries([run]))[run].get({NAMES[7]!r})
            values = [point.value async for point in md.metric(run, {NAMES[7]!r})]
            faults = (await check(store)).faults
            print(json.dumps([values, summary and [summary.last, summary.max], faults]), flush=True)

asyncio.run(main(sys.argv[1], int(sys.argv[2]), sys.argv[3]))
"""


@pytest.fixture
def url(tmp_path):
    cluster = Cluster.create(tmp_path / "cluster", replicas=1, base_port=0)
    try:
        cluster.up()
        yield cluster.endpoints[0]
    finally:
        cluster.down(timeout_s=5.0)


@pytest.fixture
def start_old_client(tmp_path):
    sources, started = released_sources(tmp_path / "old"), []

    def start(*arguments):
        command, pipes = [sys.executable, "-c", OLD_CLIENT, *map(str, arguments)], subprocess.PIPE
        process = subprocess.Popen(
            command, cwd=sources, env=environment_of(sources), stdin=pipes, stdout=pipes, text=True
        )
        started.append(process)

        def call(command, steps=()):
            print(json.dumps([command, list(steps)]), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        return call

    yield start
    for process in started:
        process.kill()
        process.communicate()


@pytest.mark.heavy
@pytest.mark.timeout(600)
async def test_both_releases_see_every_point_whichever_writes_or_merges(url, start_old_client):
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store)
        mlflow = MlflowStore(md, "")
        run_id = (await mlflow.runs.create("0")).info.run_id
        run = await mlflow.runs.identify(run_id)
        old, logged = start_old_client(url, run, run_id), []

        async def log_new(count):
            for step in range(len(logged), len(logged) + count):
                await mlflow.logger.log_batch(run_id, [Metric(name, -step, step, step) for name in NAMES])
                logged.append(-step)
            await md.backend.merger.wait()

        async def agree(command="read", count=0):
            steps = range(len(logged), len(logged) + count)
            logged.extend(-step for step in steps)
            assert old(command, steps) == [logged, [logged[-1], 0], []]
            for client in (md, AsyncMetadata(store)):
                summary = (await client.summaries([run]))[run][NAMES[7]]
                assert [point.value async for point in client.metric(run, NAMES[7])] == logged
                assert (summary.last, summary.max) == (logged[-1], 0)
            assert not (await check(store)).faults

        await log_new(35)
        assert await store.get(md.keys.tail_summary(run))
        await agree(count=4)  # rows of both releases follow the tail summary
        await agree("merge")  # it stays behind
        await agree(count=36)  # beside a new tail that is long enough to have one
        await log_new(2)
        await store.put(md.keys.sweep_mark, b"0")
        assert await md.backend.sweeper.sweep() == 1
        await agree(count=2)
        await log_new(35)
        await mlflow.runs.update(run_id, "FINISHED", None, None)
        await log_new(35)
        assert await store.get(md.keys.tail_summary(run))
        assert old("delete") == [[], None, []]
        assert not await store.range(md.keys.name_lists).all()
