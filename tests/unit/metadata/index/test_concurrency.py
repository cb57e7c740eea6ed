"""A search that reads much from the store delays no other, and both still show one revision."""

import asyncio
import random
import re
from contextlib import asynccontextmanager, suppress

import pytest

from synod.metadata import NotFound
from synod.metadata.index import view
from synod.metadata.index.view import View
from synod.metadata.query.indexed_related import IndexedRelatedReader
from synod.metadata.query.indexed_runs import RunPartitions
from synod.metadata.query.syntax import Field
from tests.support.index_faults import stalled
from tests.unit.metadata.index.engine_support import names


@asynccontextmanager
async def loading(name, search):
    """Stall a search when it first loads a projection whose name matches a pattern."""
    async with stalled(search, View, "_reload", lambda _, projection, __: re.match(name, projection.name)) as task:
        yield task


async def delete(site, run):
    await site.writer.runs.update((await site.writer.metadata.get(run)).mlflow_id, "FINISHED", 2, None)
    await site.writer.metadata.delete(run)


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["runs", "table", "columns", "logged models", "models", "versions"])
async def test_a_small_search_waits_for_no_page(site, kind):
    console, runs = site.console(), []
    for name in "abc":
        runs.append(await site.add_run(site.ours, name))
        await site.writer.logged_models.create(site.ours, name)
        await site.writer.metadata.publish(await site.writer.metadata.draft("model", name))
    md, registry = console.metadata, console.registry

    async def columns(count):
        revision = (await md.find(kind="execution")).revision
        return [await IndexedRelatedReader(md.backend).read(0, runs[:count], revision, [Field("params", "name")])]

    page, search = {
        "runs": ("mlflow run metrics", lambda count: console.search.search([site.ours], max_results=count)),
        "table": ("related", lambda count: md.find_beside(kind="execution", limit=count)),
        "columns": ("related", columns),
        "logged models": ("logged model$", lambda count: registry.logged_search.search([site.ours], max_results=count)),
        "models": ("model asset", lambda count: registry.search.models(max_results=count)),
        "versions": ("version {}", lambda count: registry.search.versions(max_results=count)),
    }[kind]
    async with loading(page, search(1000)) as large:
        assert len((await search(1))[0]) == 1
    assert len(large.result()[0]) == 3


async def test_a_search_waits_for_no_list_of_data_sets(site):
    console = site.console()
    await site.add_run(site.ours, "a")
    async with stalled(console.search.datasets([site.ours]), View, "values"):
        assert await names(console, site.ours) == ["a"]


async def test_a_page_keeps_its_revision_and_replaces_no_newer_value(site):
    console = site.console()
    changed, deleted = await site.add_run(site.ours, "changed", 1.0), await site.add_run(site.ours, "deleted", 2.0)

    async def losses():
        runs, _ = await console.search.search([site.ours], order_by=["metrics.loss"])
        return {run.info.run_name: run.data.metrics[0].value for run in runs}

    async with stalled(losses(), View, "_reload", lambda _, projection, __: projection.name == "mlflow run") as early:
        await site.writer.metadata.log_metrics(changed, {"loss": [(1, 3.0)]})
        await delete(site, deleted)
        await losses()
        await site.add_run(site.ours, "new", 4.0)
        assert await losses() == {"changed": 3.0, "new": 4.0}
    assert early.result() == {"changed": 1.0, "deleted": 2.0}
    loads = console.index.statistics.search_loads
    assert await losses() == {"changed": 3.0, "new": 4.0}
    assert console.index.statistics.search_loads == loads


async def test_a_search_waits_for_no_field_that_only_another_needs(site, monkeypatch):
    monkeypatch.setattr(view, "LOCKED_LOADS_MAX", 1)
    console, run = site.console(), await site.add_run(site.ours, "a")
    await site.add_run(site.ours, "b", 2.0)
    async with loading("mlflow run metric loss", names(console, site.ours)) as cold:
        await site.writer.metadata.log_metrics(run, {"loss": [(1, 3.0)]})
        await site.add_run(site.ours, "c", 0.0)
        assert len((await console.search.search([site.ours]))[0]) == 3
    assert cold.result() == ["c", "b", "a"]


async def test_simultaneous_searches_load_a_field_once(site, monkeypatch):
    monkeypatch.setattr(view, "LOCKED_LOADS_MAX", 0)
    console = site.console()
    for name in "abc":
        await site.add_run(site.ours, name)
    assert await asyncio.gather(*(names(console, site.ours, "metrics.loss < 0") for _ in range(4))) == [[]] * 4
    assert console.index.statistics.search_loads == 3


@pytest.mark.heavy
async def test_interleaved_views_each_agree_with_the_store_at_their_revision(site, monkeypatch):
    monkeypatch.setattr(view, "LOCKED_LOADS_MAX", 0)
    monkeypatch.setattr(view, "LOADED_KEYS", 2)
    console, rng = site.console(), random.Random(1)
    backend, runs = console.metadata.backend, [await site.add_run(site.ours, "run") for _ in range(5)]
    partition = RunPartitions(backend).of_context(int(site.ours))
    loss, page = console.search._projections.of(Field("metric", "loss")), console.search._projections.metrics

    async def verify(view):
        entries = [each async for batch in view.scan(loss, count=2) for each in batch]
        keys = [each.key for each in entries]
        assert sorted(keys) == sorted(await partition.list(view.revision))
        for projection in (page, loss):
            assert await view.values(projection, entries) == await projection.load(keys, view.revision)

    async def write_and_search(first_step):
        for step in range(first_step, 33, 4):  # of points with one step and time, either may count as the latest
            runs.append(await site.add_run(site.ours, "run", rng.random()))
            await delete(site, runs.pop(rng.randrange(len(runs))))
            with suppress(NotFound):
                await site.writer.metadata.log_metrics(rng.choice(runs), {"loss": [(step, rng.random())]})
            await console.index.read(backend.db, [partition], await backend.db.revision(), verify)

    await asyncio.gather(*(write_and_search(first) for first in range(1, 5)))
