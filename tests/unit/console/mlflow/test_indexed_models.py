"""Searches of logged models and of the registry in the derived index: what they see, and what they read."""

import asyncio

import pytest

from replica.client.ranges import FEW_KEYS
from synod.metadata.mlflow.api.entities import Metric, Pair
from synod.metadata.mlflow.api.models.entities import DatasetFilter, ModelOrder
from synod.metadata.model import MODEL_STAGE_TAG
from tests.support.mlflow_routes import API
from tests.unit.console.mlflow.rounds_support import site

__all__ = ["site"]


async def versions(site, source=""):
    found, _ = await site.mlflow.registry.search.versions(source, order_by=["name", "version_number"])
    return [f"{each.name}@{each.version}" for each in found]


async def models(site, source="", order_by=()):
    return [each.name for each in (await site.mlflow.registry.search.models(source, order_by=order_by))[0]]


async def log_model(site, name, accuracy):
    model_id = (await site.mlflow.logged_models.create("0", name)).info.model_id
    await site.mlflow.logged_models.log_metrics(model_id, "run", [Metric("accuracy", accuracy, 1, 0)])
    return model_id


async def test_a_search_of_logged_models_follows_their_changes(site):
    async def best(source="", **options):
        order_by = [ModelOrder("metrics.accuracy", ascending=False)]
        found, _ = await site.mlflow.registry.logged_search.search(["0"], source, order_by=order_by, **options)
        return [each.info.name for each in found]

    async def selections():
        sources = ("tags.k = 'v'", "params.p = '1'", "status = 'READY'", "metrics.accuracy > 2")
        return [*[await best(source) for source in sources], await best(datasets=[DatasetFilter("test")])]

    store, first, second = site.mlflow.logged_models, await log_model(site, "a", 1), await log_model(site, "b", 2)
    assert (await best(), await selections()) == (["b", "a"], [[]] * 5)
    await store.log_metrics(first, "run", [Metric("accuracy", 3, 1, 1, dataset_name="test", dataset_digest="1")])
    await store.set_tags(first, [Pair("k", "v")])
    await store.log_params(first, [Pair("p", "1")])
    await store.finalize(first, "LOGGED_MODEL_READY")
    assert (await best(), await selections()) == (["a", "b"], [["a"]] * 5)
    await store.delete(first)
    assert await best() == ["b"]
    await site.md.gc(grace_s=0)
    await site.md.delete(await store.resolve(second), cascade=True)
    assert await best() == []


async def test_a_native_model_is_found_by_what_it_gains_later(site):
    registry, run = site.mlflow.registry, (await site.mlflow.runs.create("0")).info.run_id
    await registry.models.create("other")
    draft = await site.md.draft("model", "native")
    assert (await versions(site), await versions(site, "name = 'native'")) == ([], [])
    version = await site.md.publish(draft)
    assert (await versions(site), await versions(site, "name = 'native'")) == (["native@1"], ["native@1"])
    assert (await models(site, "tags.k = 'v'"), await versions(site, f"run_id = '{run}'")) == ([], [])
    await registry.models.set_tag("native", "k", "v")
    run_id = await site.mlflow.runs.identify(run)
    await site.md.backend.db.transact(
        "link", lambda txn: site.md.backend.writer.link(txn, "output", run_id, version.id)
    )
    assert (await models(site, "tags.k = 'v'"), await versions(site, f"run_id = '{run}'")) == (["native"], ["native@1"])
    await registry.models.set_tag("native", "k", "changed")
    await registry.versions.delete("native", "1")
    assert (await models(site, "tags.k = 'v'"), await versions(site)) == ([], [])


@pytest.mark.heavy
@pytest.mark.parametrize("delete", [False, True])
async def test_a_rename_counts_before_it_has_reached_all_versions(site, monkeypatch, delete):
    registry, renamer = site.mlflow.registry, site.md.backend.renamer
    monkeypatch.setattr("synod.metadata.assets.renaming.VERSIONS_PER_STEP", 1)
    await registry.models.create("old")
    for _ in range(2):
        await registry.versions.create("old", "s3://bucket/model")
    assert (await models(site), await versions(site)) == (["old"], ["old@1", "old@2"])
    with monkeypatch.context() as interrupted:
        interrupted.setattr(renamer, "finish", lambda: asyncio.sleep(0))
        await (registry.models.delete("old") if delete else registry.models.rename("old", "new"))
    for _ in range(2):
        assert (await models(site), await versions(site)) == (([], []) if delete else (["new"], ["new@1", "new@2"]))
        assert await versions(site, "name LIKE 'old%'") == []
        await renamer.finish()


async def test_the_list_of_models_shows_older_versions_that_are_promoted(site):
    await site.mlflow.registry.models.create("a")
    for _ in range(4):
        await site.mlflow.registry.versions.create("a", "s3://bucket/model")
    assert ">v4<" in (await site.other.get("/models")).text
    await site.md.tag(await site.md.resolve("a@1"), {MODEL_STAGE_TAG: "Production"})
    await site.md.alias("pinned", await site.md.resolve("a@2"))
    await site.mlflow.registry.versions.delete("a", "4")
    page = (await site.other.get("/models")).text
    assert [f">v{number}<" in page for number in (1, 2, 3, 4)] == [True, True, True, False]


@pytest.mark.parametrize("few", [pytest.param(4, marks=pytest.mark.heavy), pytest.param(30, marks=pytest.mark.slow)])
async def test_ten_times_the_models_and_versions_cost_a_search_no_more(site, monkeypatch, few):
    async def add(number):
        await registry.models.create(f"m{number:03}")
        await registry.versions.create("m000", "s3://bucket/model", run_id=f"run{number}")
        await log_model(site, f"logged{number}", number)

    monkeypatch.setattr("synod.console.pages.models.PER_PAGE", 2)
    best = {"experiment_ids": ["0"], "max_results": 1, "order_by": [{"field_name": "metrics.accuracy"}]}
    calls = [
        ("POST", API + "logged-models/search", {"json": best}),
        ("GET", API + "model-versions/search", {"params": {"filter": "run_id = 'run1'"}}),
        ("GET", API + "model-versions/search", {"params": {"max_results": 2}}),
        ("GET", API + "model-versions/search", {"params": {"max_results": 2, "filter": "name = 'm000'"}}),
        ("GET", API + "registered-models/search", {"params": {"max_results": 2}}),
        ("GET", "/models", {}),
        ("GET", "/models/m000", {}),
    ]
    registry, costs = site.mlflow.registry, []
    for numbers in (range(few), range(few, 10 * few)):
        for number in numbers[:-1]:
            await add(number)
        for method, path, options in calls:
            await site.near.request(method, path, **options)
        await add(numbers[-1])
        for _ in numbers:
            await registry.versions.create(f"m{numbers[-1]:03}", "s3://bucket/model")
        for method, path, options in calls[1:3]:  # these have to read the new versions
            await site.near.request(method, path, **options)
        costs.append([])
        for method, path, options in calls:
            with site.meter.measure() as cost:
                (await site.near.request(method, path, **options)).raise_for_status()
            assert cost.rounds == 1, (path, cost.log)
            costs[-1] += [cost.records, cost.requests]
    # Tail counters are read as one range, of at most FEW_KEYS, which many models can fill.
    filled = FEW_KEYS if 10 * few > 2 * FEW_KEYS else 0
    assert all(large <= 2 * small + filled for small, large in zip(*costs, strict=True)), costs
