"""Merging races with uploads, resuming, deletion, the upgrade and crashes, and every point is stored once."""

import asyncio
import random
from contextlib import suppress

import pytest

from replica.client import MaybeCommitted, SynodError, Unavailable
from synod.metadata import AsyncMetadata, NotFound, Point
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric
from synod.metadata.runs.attempts.resume import resume_run
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.spooling.records import Points
from synod.metadata.tracking.spooling.spool import LogWriter
from synod.metadata.tracking.upload.uploader import Uploader
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.legacy.old_layout import to_layout_2, write_chunks

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("small")]

NAMES = ("a", "b", "c")


class Crashing:
    """A connection that delays writes, and at a random one loses the response, and then perhaps its process."""

    def __init__(self, store, rng):
        self._store, self._rng, self._dead = store, rng, False

    def __getattr__(self, name):
        return getattr(self._store, name)

    async def execute(self, operation):
        for _ in range(self._rng.choice([0, 0, 1, 8])):
            await self._store.get("delay")
        if self._dead:
            raise Unavailable("killed")
        result = await self._store.execute(operation)
        if self._rng.random() < 0.12:
            self._dead = self._rng.random() < 0.6
            raise MaybeCommitted("the response was lost")
        return result


async def values(md, run, name):
    return [point.value async for point in md.metric(run, name)]


@pytest.mark.parametrize("layout", [2, 3])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 20))])
async def test_every_point_is_stored_once(md, seed, tmp_path, layout):
    rng, clients = random.Random(seed), []
    run, doomed = [await md.put_execution("Train", state="FAILED") for _ in range(2)]
    shared_id = (await MlflowStore(md, "").runs.create("0")).info.run_id
    shared = await md.by_external_id(shared_id)
    if layout == 2:  # all the writers below then race to migrate the store
        await to_layout_2(md.store, md.keys)
        for step in range(20):
            await write_chunks(md, shared.id, "old", [Point(step, float(step))])

    async def restarting(work):
        while True:
            clients.append(AsyncMetadata(Crashing(md.store, rng)))
            with suppress(MaybeCommitted, Unavailable):
                return await work(clients[-1])

    async def train():
        expected, fence = [], 0
        for life in range(3):
            header = Header(
                key="k", url="", prefix="md/", actor="a", id=run.id, created_ms=run.create_time_ms, turn=fence
            )
            log = LogWriter(tmp_path / str(life), "owner", header)
            for _ in range(10):
                for _ in range(rng.randrange(1, 4)):
                    expected.append(rng.random())
                    log.append(Points((len(expected) - 1) // 2, 1, dict.fromkeys(NAMES, expected[-1])))
                await restarting(lambda client, log=log, of=header: Uploader(client.backend, of).upload(log.reader))
                assert await values(md, run, rng.choice(NAMES)) == expected
            log.close()
            step = len(expected) // 2 - rng.randrange(4)
            fence = (await restarting(lambda client, step=step: resume_run(client.backend, run.id, 0, step))).turn
            del expected[2 * step :]
        return expected

    async def serve(name):
        for step in range(20):
            batch = [Metric(name, float(step), 1, step), Metric("both", float(step), 1, step)]
            await restarting(lambda client, batch=batch: MlflowStore(client, "").logger.log_batch(shared_id, batch))

    async def delete():
        for step in range(15):
            await md.log_metrics(doomed, {name: [(step, 1.0)] for name in NAMES})
        await md.delete(doomed)
        with pytest.raises(NotFound):
            await md.log_metrics(doomed, {"a": [(0, 1.0)]})

    async def log():
        for step in range(20):
            await md.log_metrics(shared, {"native": [(0, float(step))]})

    async def merge():
        while not writers.done():
            await restarting(lambda client: client.backend.merger.merge_all())

    writers = asyncio.gather(train(), serve("a"), serve("b"), delete(), log())
    (expected, *_), *_ = await asyncio.gather(writers, merge(), merge())
    for client in clients:
        await client.backend.merger.wait()
    await md.backend.merger.merge_all()
    assert [await values(md, run, name) for name in NAMES] == [expected] * 3
    assert [await values(md, shared, name) for name in ("a", "b", "both", "native")] == [list(range(20))] * 4
    assert await values(md, shared, "old") == list(range(20 if layout == 2 else 0))
    assert await md.backend.point_space.size(doomed.id, await md.revision()) == 0
    assert not await md.store.range(md.keys.rows).all() + await md.store.range(md.keys.metrics).all()


async def test_a_merge_may_stop_after_any_request(md):
    for stop in range(1, 99):
        run = await md.put_execution("Train")
        await md.log_metrics(run, {name: [(0, 1.0), (0, 2.0)] for name in NAMES})
        flaky = Flaky(md.store, stop, before=False)
        with suppress(SynodError):
            await AsyncMetadata(flaky).backend.merger.merge_all()
        await md.log_metrics(run, {name: [(0, 3.0)] for name in NAMES})
        for _ in range(2):
            assert [await values(md, run, name) for name in NAMES] == [[1, 2, 3]] * 3
            await md.backend.merger.merge_all()
        if flaky.steps < stop:
            break
    assert 8 < stop < 98


async def test_a_row_that_is_resent_after_it_was_merged_is_not_stored_again(md, monkeypatch):
    run, execute = await md.put_execution("Train"), md.store.execute

    async def lose_response(operation):
        monkeypatch.setattr(md.store, "execute", execute)
        await execute(operation)
        assert await md.backend.merger.merge_all() == 1
        raise MaybeCommitted("the response was lost")

    monkeypatch.setattr(md.store, "execute", lose_response)
    await md.log_metrics(run, {"a": [(0, 1.0)]})
    assert await values(md, run, "a") == [1.0]


async def test_a_resume_survives_the_loss_of_any_one_response(md):
    run = await md.put_execution("Train", state="FAILED")
    for stop in range(1, 99):
        await md.log_metrics(run, {"a": [(5, 1.0)]})
        flaky = Flaky(md.store, stop, before=False, once=True)
        with suppress(Unavailable):  # of a read
            resumed = await resume_run(AsyncMetadata(flaky).backend, run.id, 0, 5)
            assert await values(md, run, "a") == []
            await md.backend.points.append_points(run.id, {"a": [(6, 1.0)]}, resumed.turn)
        if flaky.steps < stop:
            break
    assert 8 < stop < 98
