"""The derived index: what it costs, and that no fault of it changes a result."""

import asyncio
import itertools
import os
import stat
import threading
from functools import partial
from types import SimpleNamespace

import pytest

from replica.client import connect_async
from replica.client.errors import Unavailable
from synod.metadata import AsyncMetadata
from synod.metadata.index import cells, engine, feed
from synod.metadata.index.definitions import Partition
from synod.metadata.index.feed import Feed
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.query.indexed_runs import RunPartitions
from synod.metadata.query.pages import PageScanner
from synod.metadata.query.syntax import Field
from tests.support.rounds import Meter
from tests.unit.console.mlflow.rounds_support import twin
from tests.unit.metadata.index.engine_support import names, until

pytestmark = pytest.mark.heavy


async def test_ten_times_the_unrelated_runs_and_writes_cost_a_search_nothing(site):
    meter, costs = Meter(), []
    console, theirs = site.console(meter.attach(twin(site.store))), await site.writer.experiments.create("theirs")
    live = await site.add_run(site.ours, "live")
    await site.add_run(site.ours, "ended", 0.5)
    in_ours = f"context_id = {site.ours}"

    async def search():
        first, _ = await console.metadata.find_beside(None, in_ours, kind="execution", order_by="metrics.loss", limit=1)
        await names(console, site.ours, "params.name = 'live'")
        return first

    await search()
    for step, count in enumerate((2, 20), 1):
        await site.writer.metadata.log_metrics(live, {"loss": [(step, 2.0)]})
        first = await search()
        for number in range(count):
            await site.writer.metadata.log_metrics(await site.add_run(theirs, str(number)), {"loss": [(1, 0.1)]})
        await site.writer.metadata.log_metrics(live, {"loss": [(step, 3.0)]})
        with meter.measure() as cost:
            await search()
            (second,) = await console.metadata.find(
                None, in_ours, kind="execution", order_by="metrics.loss", limit=1, page=first.next
            )
        assert second.id == live
        assert cost.rounds == 2
        costs.append(cost)
    assert costs[1].requests <= 2 * costs[0].requests
    assert costs[1].records <= costs[0].records + 10


async def test_a_selective_search_loads_only_what_has_changed_and_its_page(site):
    console = site.console()
    runs = [await site.add_run(site.ours, str(number), number) for number in range(12)]
    assert await names(console, site.ours, "metrics.loss < 1") == ["0"]
    before = console.index.statistics.search_loads
    await site.writer.metadata.log_metrics(runs[5], {"loss": [(1, 7.0)]})
    assert await names(console, site.ours, "metrics.loss < 1") == ["0"]
    assert console.index.statistics.search_loads == before + 1


async def test_upkeep_is_constant_for_each_write_and_leaves_a_search_nothing_to_load(site, monkeypatch):
    monkeypatch.setattr(engine, "UPKEEP_INTERVAL_S", 0.005)
    console, work = site.console(), []
    done = console.index.statistics
    reload_recent, between_reloads = console.index._reload_recent, asyncio.Event()

    async def reload_and_notify(generation):
        await reload_recent(generation)
        between_reloads.set()

    monkeypatch.setattr(console.index, "_reload_recent", reload_and_notify)
    for count in (1, 10):
        runs = [await site.add_run(site.ours, "run") for _ in range(count)]
        assert await names(console, site.ours, "metrics.loss < 0") == []
        # A reload for the new runs that overlapped the write would load at an earlier revision, and not count for it.
        for _ in range(2):  # the one in progress, and the next
            between_reloads.clear()
            await between_reloads.wait()
        before = done.events, done.changes, done.upkeep_loads, done.search_loads
        await site.writer.metadata.log_metrics(runs[0], {"loss": [(1, 2.0)]})
        await until(lambda before=before: done.upkeep_loads > before[2])
        assert await names(console, site.ours, "metrics.loss < 0") == []
        after = done.events, done.changes, done.upkeep_loads, done.search_loads
        work.append([new - old for new, old in zip(after, before, strict=True)])
    assert work[0] == work[1]
    assert work[0][1:] == [1, 1, 0]


async def paused_console(site, monkeypatch, connection):
    """Return a console whose watch is paused, and its upkeep, which the test calls in place of a timer."""
    monkeypatch.setattr(engine, "UPKEEP_INTERVAL_S", 0)
    monkeypatch.setattr(engine.DerivedIndex, "_repeat", lambda *_: asyncio.Event().wait())
    console = site.console(connection)
    assert await names(console, site.ours) == []
    generation = console.index._generation
    await write_many(site)
    revision = site.writer.metadata.backend.db.newest_revision
    await until(lambda: generation.feed.position >= revision)
    await console.index._flush(generation)
    return console, partial(console.index._flush, generation)


async def write_many(site):
    for _ in range(engine.PAUSING_REVISIONS.start):
        await site.add_run("0", "other")


async def test_a_stream_of_writes_reaches_the_index_once_an_interval_until_it_ends(site, monkeypatch):
    console, upkeep = await paused_console(site, monkeypatch, site.store)
    done = console.index.statistics
    for _ in range(2):
        before = done.events
        console.index.lend(console.metadata.backend.db)  # as every request does
        await write_many(site)
        assert done.events == before
        await upkeep()
        assert done.events > before
    await upkeep()
    before = done.events
    await site.add_run(site.ours, "a")
    await until(lambda: done.events > before)


async def test_a_search_sees_what_was_written_while_the_watch_was_paused(site, monkeypatch):
    console, _ = await paused_console(site, monkeypatch, site.store)
    await site.add_run(site.ours, "a")
    assert await names(console, site.ours) == ["a"]
    assert (console.index.statistics.bypasses, console.index.statistics.rebuilds) == (0, 0)


async def test_a_watch_whose_connection_ends_during_a_pause_borrows_another(site, monkeypatch):
    visitor = twin(site.store)
    console, upkeep = await paused_console(site, monkeypatch, visitor)

    def closed(*_, **__):
        raise Unavailable("the connection is closed")

    monkeypatch.setattr(visitor, "watch", lambda **_: SimpleNamespace(next=closed, close=lambda: None))
    await site.add_run(site.ours, "a")
    before = console.index.statistics.events
    with pytest.raises(Unavailable):
        await upkeep()
    console.index.lend(site.writer.metadata.backend.db)
    await until(lambda: console.index.statistics.events > before)


async def test_a_search_does_not_wait_for_revisions_that_wrote_other_keys(site):
    for console in (site.console(), MlflowStore(AsyncMetadata(site.store), "")):
        await names(console, site.ours)
        name = str(id(console))
        await site.add_run(site.ours, name)
        await site.store.put("elsewhere", b"")
        assert name in await names(console, site.ours)
        await site.store.put("elsewhere", b"")
        await names(console, site.ours)
        assert console.index.statistics.bypasses == 0


async def test_it_survives_a_restart_in_private_files(site):
    first, run = site.console(), await site.add_run(site.ours, "a")
    await site.add_run(site.ours, "b", 2.0)
    assert await names(first, site.ours) == ["a", "b"]
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in [site.directory, *site.directory.iterdir()]}
    assert modes == {"index": 0o700, "store.0.sqlite": 0o600, "store.0.sqlite-wal": 0o600}
    await first.index.close()
    await site.writer.metadata.log_metrics(run, {"loss": [(1, 3.0)]})
    second = site.console()
    assert await names(second, site.ours) == ["b", "a"]
    assert (second.index.statistics.rebuilds, second.index.statistics.search_loads) == (0, 2)


async def test_two_consoles_of_one_user_have_a_file_each(site):
    consoles = site.console(), site.console()
    for name in "ab":
        await site.add_run(site.ours, name, ord(name))
        found = await asyncio.gather(*(names(each, site.ours) for each in consoles))
    assert found == [["a", "b"]] * 2
    assert sorted(path.name for path in site.directory.glob("*.sqlite")) == ["store.0.sqlite", "store.1.sqlite"]


@pytest.mark.parametrize("fault", ["header", "pages", "compacted", "no directory"])
async def test_a_file_that_cannot_be_used_is_replaced(site, fault):
    first, path = site.console(), site.directory / "store.0.sqlite"
    await site.add_run(site.ours, "a")
    await names(first, site.ours)
    await first.index.close()
    await site.add_run(site.ours, "b", 2.0)
    content = path.read_bytes()
    if fault == "compacted":
        await site.store.compact(await site.writer.metadata.revision())
    elif fault == "no directory":
        path.unlink()
        site.directory.rmdir()
        site.directory.touch()
    else:
        kept = 0 if fault == "header" else 6 * 4096
        path.write_bytes(content[:kept].ljust(len(content), b"?"))
    assert await names(site.console(), site.ours) == ["a", "b"]


@pytest.mark.parametrize("later_runs", [0, 1, 3])
async def test_another_history_of_the_same_cluster_is_not_trusted(site, later_runs):
    first = site.console()
    await site.add_run(site.ours, "lost")
    await names(first, site.ours)
    await first.index.close()
    async with connect_async("memory:") as store:
        writer = MlflowStore(AsyncMetadata(store), "")
        assert (await writer.experiments.create("ours"), store.cluster) == (site.ours, site.store.cluster)
        for _ in range(later_runs):
            await writer.metadata.tag(
                (await writer.runs.identify((await writer.runs.create(site.ours, name="new")).info.run_id)), {"t": ""}
            )
        second = site.console(store)
        assert await names(second, site.ours) == ["new"] * later_runs
        assert second.index.statistics.rebuilds == 1
        await second.index.close()


@pytest.mark.parametrize("setting", ["BEHIND_REVISIONS", "STALL_S"])
async def test_a_small_search_does_not_wait_for_an_index_that_is_behind(site, monkeypatch, setting):
    monkeypatch.setattr(Feed, "_receive", lambda *_: None)
    monkeypatch.setattr(engine, setting, 0)
    console = site.console()
    assert await names(console, site.ours) == []
    run = await site.add_run(site.ours, "a")
    assert await names(console, site.ours) == ["a"]
    assert [each.id for each in await console.metadata.find(kind="execution")] == [run]
    assert console.index.statistics.bypasses


async def test_what_is_written_while_a_partition_is_listed_is_not_lost(site):
    console, run = site.console(), await site.add_run(site.ours, "a")
    await site.add_run(site.ours, "b", 2.0)
    backend = console.metadata.backend
    partition = RunPartitions(backend).of_context(int(site.ours))

    async def list_slowly(revision):
        await site.writer.metadata.log_metrics(run, {"loss": [(1, 3.0)]})
        await site.add_run(site.ours, "c", 4.0)
        await names(console, "0")  # records those writes
        return await partition.list(revision)

    async def load_loss(view):
        await view.load(console.search._projections.of(Field("metric", "loss")))

    await console.index.read(backend.db, [partition._replace(list=list_slowly)], await backend.db.revision(), load_loss)
    assert await names(console, site.ours) == ["b", "a", "c"]


async def test_cancellation_interrupts_a_query(site):
    console, began = site.console(), threading.Event()
    db = console.metadata.backend.db

    def count_forever(connection):
        connection.create_function("began", 0, began.set)
        connection.execute("WITH RECURSIVE n(x) AS (SELECT began() UNION ALL SELECT x FROM n) SELECT count(*) FROM n")

    search = asyncio.create_task(console.index.read(db, [], await db.revision(), lambda view: view.run(count_forever)))
    await until(began.is_set)
    search.cancel()
    assert await names(console, site.ours) == []
    assert search.cancelled()


async def test_a_full_file_drops_the_least_recently_used_partitions(site, monkeypatch):
    monkeypatch.setattr(engine, "UPKEEP_INTERVAL_S", 0.005)
    console = site.console()
    await site.add_run(site.ours, "a")
    await names(console, site.ours)
    backend = console.metadata.backend
    partitions = [RunPartitions(backend).of_context(int(site.ours))]
    assert await console.index.holds(backend.db, partitions)
    monkeypatch.setattr(engine, "FILE_BYTES_MAX", 0)
    while await console.index.holds(backend.db, partitions):  # noqa: ASYNC110 - the background work has no event
        await asyncio.sleep(0.005)
    assert await names(console, site.ours) == ["a"]


async def test_sqlite_does_no_more_work_for_ten_times_the_other_entries(site):
    console, work = site.console(), []
    db = console.metadata.backend.db
    run = await site.add_run(site.ours, "a")

    async def everything(keys, _revision):
        return keys

    async def search(step):
        await site.writer.metadata.log_metrics(run, {"loss": [(step, 2.0)]})
        await site.add_run(site.ours, "b")
        await names(console, site.ours, "params.name = 'a'")
        await names(console, site.ours)

    await search(1)
    for step, count in enumerate((100, 1000), 2):
        theirs = Partition(str(count), ["topic"], partial(everything, range(count)), everything)

        async def fill(view):
            for field in (Field("metric", "loss"), Field("param", "name")):
                await view.load(console.search._projections.of(field)._replace(load=everything))
            steps = []
            await view.run(lambda connection: connection.set_progress_handler(lambda: steps.append(1), 10))
            return steps

        steps = await console.index.read(db, [theirs], await db.revision(), fill)
        await search(step)
        work.append(len(steps))
    assert 0 < work[1] < 1.3 * work[0]


async def test_the_file_of_another_release_is_emptied(site):
    await site.add_run(site.ours, "a")
    loads = []
    for release in "112":
        index = engine.DerivedIndex(site.directory / "store", release=release)
        assert await names(site.console(index=index), site.ours) == ["a"]
        await index.close()
        loads.append(bool(index.statistics.search_loads))
    assert loads == [True, False, True]


async def test_a_search_keeps_its_projections_although_the_clock_steps_backwards(site, monkeypatch):
    monkeypatch.setattr(cells, "PROJECTIONS_MAX", 2)
    monkeypatch.setattr(cells, "time", SimpleNamespace(time=itertools.count(0, -1).__next__))
    console = site.console()
    await site.add_run(site.ours, "a")
    await console.search.search([site.ours])
    assert await names(console, site.ours) == ["a"]


async def test_writes_to_other_stores_do_not_put_an_idle_index_behind(site, monkeypatch):
    monkeypatch.setattr(engine, "BEHIND_REVISIONS", 2)
    monkeypatch.setattr(feed, "IDLE_AFTER_S", -1)
    monkeypatch.setattr(engine, "PROGRESS_TIMEOUT_S", 60)
    monkeypatch.delattr(PageScanner, "first_objects")
    console = site.console()
    await site.add_run(site.ours, "a")
    for search in (partial(names, console, site.ours), partial(console.metadata.find, kind="execution")) * 2:
        for _ in range(3):
            await site.store.put("elsewhere", b"")
        assert len(await search()) == 1
    assert console.index.statistics.bypasses == 0


async def test_files_that_no_console_has_used_for_long_are_deleted(site):
    for name in ("abandoned", "recent", "open"):
        index = engine.DerivedIndex(site.directory / name)
        await names(site.console(index=index), site.ours)
        if name != "open":
            await index.close()
    for path in site.directory.glob("[ao]*"):
        os.utime(path, (0, 0))
    await names(site.console(), site.ours)
    assert {path.name.partition(".")[0] for path in site.directory.iterdir()} == {"recent", "open", "store"}
