"""Who merges the points of idle runs, and that one process at a time does."""

import asyncio
import itertools
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from replica.client.errors import PermissionDenied
from synod.console import Settings, create_app
from synod.metadata import AsyncMetadata, Point
from synod.metadata.metrics import merger, rewrite, sweeper
from tests.support.nodes import eventually
from tests.unit.metadata.metrics.columns_support import read, stored

pytestmark = pytest.mark.heavy


async def leave_tails(md, count, names=("loss",)):
    """Log to new runs, each from a client that then exits."""
    runs = [(await md.put_execution("Train")).id for _ in range(count)]
    for run in runs:
        await AsyncMetadata(md.store).log_metrics(run, {name: [(0, 1.0), (1, 2.0)] for name in names})
    return runs


async def let_time_pass(md):
    """Make everything that was written so far idle."""
    await md.store.put(md.keys.sweep_mark, b"0")


async def tails(md):
    return await md.backend.summaries.tails.owners(await md.revision())


def new_sweeper(md):
    return AsyncMetadata(md.store).backend.sweeper


async def test_a_training_merges_only_its_own_points(md, monkeypatch):
    others = await leave_tails(md, 5)
    monkeypatch.setattr(merger, "IDLE_TAILS_MAX", 1)
    await let_time_pass(md)
    client = AsyncMetadata(md.store)
    async with client.execution("Train") as run:
        run.log_metrics({"loss": 1.0})
        await run.flush()
    await client.backend.merger.wait()
    assert (await tails(md), client.backend.merger.counts.merges) == (others, 1)


async def test_a_sweep_merges_only_runs_without_a_lease_that_were_not_written_since_the_last_one(md, monkeypatch):
    clock = [10**12]
    monkeypatch.setattr(sweeper, "now_ms", lambda: clock[0])
    assert await new_sweeper(md).sweep() == 0
    assert await md.store.get(md.keys.sweep_mark) is None  # an idle store is not written to
    async with md.execution("Train") as live:
        live.log_metrics({"loss": 1.0})
        await live.flush()
        _, busy = await leave_tails(md, 2)
        assert [await new_sweeper(md).sweep() for _ in range(2)] == [0, 0]
        await md.log_metrics(busy, {"loss": [(2, 3.0)]})
        clock[0] += int(1000 * sweeper.IDLE_S)
        assert [await new_sweeper(md).sweep() for _ in range(2)] == [1, 0]
        assert await tails(md) == [live.id, busy]
        clock[0] -= 10**9  # the mark was written by a host whose clock is far ahead
        assert (await new_sweeper(md).sweep(), await tails(md)) == (1, [live.id])


async def test_of_many_processes_one_sweeps(md):
    await leave_tails(md, 3)
    await let_time_pass(md)
    backends = [AsyncMetadata(md.store).backend for _ in range(4)]
    assert sorted(await asyncio.gather(*(backend.sweeper.sweep() for backend in backends))) == [0, 0, 0, 3]
    assert sum(backend.merger.counts.merges for backend in backends) == 3
    assert (await tails(md), await md.store.get(md.keys.sweep_lock)) == ([], None)


@pytest.mark.parametrize("meanwhile", ["death", "resume", "deletion", "upload"])
async def test_a_sweep_that_hangs_in_mid_merge_loses_its_lock_and_does_no_harm(md, monkeypatch, meanwhile):
    monkeypatch.setattr(rewrite, "WRITES_MAX", 8)
    (run,), backend = await leave_tails(md, 1, "abc"), AsyncMetadata(md.store).backend
    await let_time_pass(md)
    execute, sent, hangs, continues = backend.db.execute, [], asyncio.Event(), asyncio.Event()

    async def hang(operation):
        sent.append(operation)
        if len(sent) == 3:  # after the lock and one metric
            hangs.set()
            await continues.wait()
        return await execute(operation)

    monkeypatch.setattr(backend.db, "execute", hang)
    sweep, expected = asyncio.create_task(backend.sweeper.sweep()), [Point(0, 1.0), Point(1, 2.0)]
    await hangs.wait()
    assert len(await stored(md, md.keys.columns)) == 1
    assert await new_sweeper(md).sweep() == 0
    await md.store.revoke_lease((await stored(md, md.keys.sweep_lock))[0].lease)
    if meanwhile == "death":
        assert await new_sweeper(md).sweep() == 1
    elif meanwhile == "resume":
        await md.revision()  # as a resume has, by its own write
        await md.backend.truncator.truncate(run, 1, 0)
        expected.pop()
    elif meanwhile == "deletion":
        await md.delete(run)
        expected = []
    else:
        await md.log_metrics(run, {name: [(2, 3.0)] for name in "abc"})
        expected.append(Point(2, 3.0))
    continues.set()
    await sweep
    assert [await read(md, run, name) for name in "abc"] == [expected] * 3
    assert await tails(md) == ([run] if meanwhile == "upload" else [])


async def test_a_damaged_run_does_not_hold_up_the_others(md, caplog):
    damaged, _ = await leave_tails(md, 2)
    (row,) = await stored(md, md.keys.rows_of(damaged))
    await md.store.put(row.key, b"damaged")
    await let_time_pass(md)
    await new_sweeper(md).sweep()
    assert (await tails(md), await new_sweeper(md).sweep()) == ([damaged], 0)
    assert f"object {damaged} are damaged" in caplog.text
    await md.store.put(row.key, row.value)


@pytest.mark.parametrize("call", ["search", "log_metrics"])
async def test_without_a_console_a_client_that_finds_many_tails_sweeps(md, monkeypatch, call):
    idle = await leave_tails(md, 4)
    monkeypatch.setattr(merger, "IDLE_TAILS_MAX", 3)
    await let_time_pass(md)
    client = AsyncMetadata(md.store)
    if call == "search":
        assert len(await client.find("Train", "metrics.loss = 2")) == 4
        await client.backend.merger.wait()
    else:  # its process may exit at once
        await client.log_metrics(await md.put_execution("Train"), {"loss": [(0, 1.0)]})
    assert not set(idle) & set(await tails(md))


async def test_a_sweep_in_the_background_pauses_between_few_merges_and_holds_up_no_upload(md, monkeypatch):
    idle, client = await leave_tails(md, 5), AsyncMetadata(md.store)
    await let_time_pass(md)
    monkeypatch.setattr(merger, "IDLE_TAILS_MAX", 1)
    monkeypatch.setattr(sweeper, "CHECK_EVERY_S", 0)
    seconds, pauses, resumed = itertools.count(), [], asyncio.Event()

    async def pause(duration_s):
        if duration_s:
            pauses.append((duration_s, client.backend.merger.counts.swept))
            await resumed.wait()

    monkeypatch.setattr(sweeper, "now", lambda: next(seconds))
    monkeypatch.setattr(sweeper, "asyncio", SimpleNamespace(sleep=pause))
    client.backend.sweeper.start()
    await eventually(lambda: pauses, "the first pause")
    await client.log_metrics(await md.put_execution("Train"), {"loss": [(0, 1.0)]})
    resumed.set()
    await client.backend.merger.wait()
    assert pauses == [(3, 2), (3, 4)]
    assert not set(idle) & set(await tails(md))


async def test_a_client_that_may_not_write_searches_and_stops_trying_to_sweep(md, monkeypatch):
    await leave_tails(md, 2)
    monkeypatch.setattr(merger, "IDLE_TAILS_MAX", 1)
    monkeypatch.setattr(sweeper, "CHECK_EVERY_S", 0)
    client = AsyncMetadata(md.store)
    client.backend.db.execute = denied = AsyncMock(side_effect=PermissionDenied("read only"))
    for _ in range(3):
        assert len(await client.find("Train", "metrics.loss = 2")) == 2
        await client.backend.merger.wait()
    assert denied.call_count == 1


async def test_a_client_leaves_few_tails_of_the_objects_that_it_passes_and_merges_a_live_one_once(md, monkeypatch):
    monkeypatch.setattr(merger, "IDLE_TAILS_MAX", 3)
    runs = [(await md.put_execution("Train")).id for _ in range(8)]
    for step in range(3):
        for run in runs:
            await md.log_metrics(run, {"loss": [(step, 1.0)]})
        await md.backend.merger.wait()
        assert (await tails(md), md.backend.merger.counts.merges) == (runs if step else runs[-3:], 5)


async def test_a_console_sweeps_without_a_request_and_reports_it(md, monkeypatch, tmp_path):
    monkeypatch.setattr(sweeper, "CHECK_EVERY_S", 0.001)
    await leave_tails(md, 2)
    await let_time_pass(md)
    app = create_app(Settings(endpoints="memory:", artifacts=str(tmp_path)), connect=lambda *_, **__: md.store)
    with monkeypatch.context() as patch:
        patch.setattr(md.store, "close", AsyncMock())
        async with app.router.lifespan_context(app):
            await app.state.visitors._callers.anonymous.metadata.revision()  # as the first page does
            sample = app.state.metrics.registry.get_sample_value
            while sample("synod_console_point_upkeep_total", {"work": "swept"}) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
    assert await tails(md) == []
