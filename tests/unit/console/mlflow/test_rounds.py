"""What MLflow's routes cost, and that a lagging replica or a cache changes none of their results."""

import asyncio
import random
import re
from types import SimpleNamespace

import pytest

from synod.metadata import AsyncMetadata
from synod.metadata.assets.stages import STAGES
from synod.metadata.maintenance.space import planner
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.importer.job import ImportJob
from synod.metadata.model import MODEL_STAGE_TAG
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.storage import id_scan
from synod.metadata.uploads.files import record_upload
from tests.support.mlflow_routes import (
    API,
    DIRECTORY,
    FILE,
    OLD_TAGS,
    PARAM,
    POINT,
    READS,
    SAMPLES,
    TAG,
    WRITES,
    Scenario,
    assert_budgets,
    served_routes,
)
from tests.unit.console.mlflow.rounds_support import site, twin

__all__ = ["site"]

pytestmark = pytest.mark.heavy


def test_every_route_has_a_sample_with_a_budget():
    assert sorted(served_routes()) == sorted(SAMPLES)


@pytest.mark.counts
async def test_every_route_keeps_its_budget(site):
    site.meter.stale = False
    await assert_budgets(site.near, site.meter)


async def test_large_batches_repeats_and_errors_take_one_round(site):
    scenario = await Scenario("a").create(site.near)
    empty = {"metrics": [], "params": [], "tags": []}
    for fields, status in [
        ({"metrics": [POINT | {"key": f"m{step % 10}", "step": step} for step in range(1000)]}, 200),
        ({"metrics": [POINT | {"key": f"n{number}"} for number in range(50)]}, 200),
        ({"params": [{"key": f"p{number}", "value": "1"} for number in range(100)]}, 200),
        ({"tags": [TAG | {"key": f"t{number}"} for number in range(60)]}, 200),
        ({"params": [{"key": "p0", "value": "2"}]}, 400),
        ({"run_id": "f" * 32}, 404),
    ]:
        for _ in range(2):
            with site.meter.measure() as cost:
                response = await scenario.send(site.near, "POST runs/log-batch", **empty | fields)
            assert (response.status_code, cost.rounds) == (status, 1), cost.log


async def test_concurrent_searches_share_a_round(site):
    scenario = await Scenario("a").create(site.near)
    await scenario.send(site.near, "POST runs/search")
    with site.meter.measure() as cost:
        await asyncio.gather(*(scenario.send(site.near, "POST runs/search") for _ in range(4)))
    assert cost.rounds == 1


OVERWRITES = [
    ("POST experiments/restore", {}),
    ("POST runs/restore", {}),
    ("POST experiments/update", {"new_name": "$name"}),
    ("POST experiments/set-experiment-tag", {"value": "other"}),
    ("POST runs/update", {"status": "RUNNING", "run_name": "other"}),
    ("POST runs/log-parameter", {"value": "other"}),
    ("POST runs/log-metric", {"step": 9, "value": 9}),
    ("POST runs/set-tag", {"value": "other"}),
    ("PATCH logged-models/{model_id}/tags", OLD_TAGS),
    ("POST logged-models/{model_id}/params", {"params": [PARAM | {"value": "other"}]}),
    ("POST registered-models/set-tag", {"value": "other"}),
    ("POST registered-models/alias", {"version": "2"}),
    ("POST registered-models/alias", {"alias": "other"}),
    ("POST model-versions/set-tag", {"value": "other"}),
    ("POST model-versions/transition-stage", {"version": "2"}),
]
DELETIONS = [("POST experiments/delete", {}), ("DELETE registered-models/delete", {})]
QUICK = {
    ("POST runs/create", "deletion"),
    ("POST runs/update", "creation"),
    ("POST runs/log-parameter", "overwriting"),
    ("POST runs/log-metric", "overwriting"),
    ("POST runs/log-batch", "same call"),
    ("POST runs/set-tag", "undoing"),
    ("POST registered-models/alias", "undoing"),
    ("POST model-versions/create", "same call"),
}
STATE = [route for route in READS if route.endswith(("/search", "runs/get", "get-history", "artifacts/list"))]


async def play(site, name, route, missed, client):
    """Call a route after writes of the other console. Returns its response and the state, without ids and times."""
    scenario = await Scenario(name).create(site.other)
    if SAMPLES[route].after:
        await scenario.send(site.other, SAMPLES[route].after)
    if missed != "creation":  # fill the caches, and let the replica catch up
        await scenario.send(client, "POST runs/set-tag", value="old")
        await scenario.send(client, "POST runs/search")
    if missed == "undoing":
        await scenario.send(client, route)
    writes = {"creation": [], "same call": [(route, {})], "deletion": DELETIONS}.get(missed, OVERWRITES)
    for written, changes in writes:
        await scenario.send(site.other, written, **changes)
    responses = [await scenario.send(client, route), *[await scenario.send(site.other, read) for read in STATE]]
    assert missed != "creation" or responses[0].is_success, responses[0].text
    return [
        re.sub(rf"{name}|[0-9a-f]{{32}}|[0-9]{{13,}}|T[0-9:.]+Z|[0-9-]{{10}}(?=T)", "_", response.text)
        for response in responses
    ]


@pytest.mark.parametrize(
    ("route", "missed"),
    [
        pytest.param(route, missed, marks=() if (route, missed) in QUICK else pytest.mark.slow)
        for route in WRITES
        for missed in ("creation", "same call", "overwriting", "undoing", "deletion")
    ],
)
async def test_a_write_beside_a_lagging_replica_acts_as_beside_a_current_one(site, route, missed):
    expected = await play(site, "one-case", route, missed, site.other)
    await Scenario("warm").create(site.near)  # a console's first calls make linearizable reads
    assert await play(site, "two-case", route, missed, site.near) == expected


async def test_every_read_sees_the_writes_of_another_console_at_once(site):
    scenario = await Scenario("a").create(site.other)
    for writes in ([("POST runs/update", {})], [("POST runs/log-batch", {})], OVERWRITES, DELETIONS):
        before = site.meter.seen
        for route, changes in writes:
            await scenario.send(site.other, route, **changes)
        for route in READS:
            site.meter.seen = before
            assert (await scenario.send(site.near, route)).text == (await scenario.send(site.other, route)).text, route


async def test_a_cached_run_id_is_checked(site):
    scenario = await Scenario("a").create(site.near)
    run_id = (await scenario.send(site.near, "POST runs/create")).json()["run"]["info"]["run_id"]
    info = await site.mlflow.runs.update(run_id, "FINISHED", 1, None)
    await site.md.delete(await site.mlflow.runs.identify(run_id))
    imported = await site.mlflow.runs.insert(info, {})
    assert (await scenario.send(site.near, "POST runs/set-tag", run_id=run_id)).is_success
    assert await site.md.tags(imported) == {"k": "new"}


async def test_a_cached_run_loses_an_input_that_an_import_removes(site):
    run_id = (await site.mlflow.runs.create("0")).info.run_id
    await site.mlflow.runs.update(run_id, "FINISHED", 1, None)
    run, data = await site.mlflow.runs.identify(run_id), await site.md.draft("dataset", "data")
    job = ImportJob(site.mlflow, SimpleNamespace(tables=()), print)

    async def inputs():
        (cached,), _ = await site.mlflow.search.search(["0"])
        return len(cached.inputs.dataset_inputs)

    await job.link("input", data.id, run, "")
    assert await inputs() == 1
    await job.unlink("input", data.id, run)
    assert await inputs() == 0


async def mount(site, scenario, name):
    """Log a file as the native API does: outside the run's directory."""
    (file := site.root / "content").write_text("x")
    await record_upload(site.md, await site.mlflow.runs.identify(scenario.values["run"]), name, file.as_uri(), "")


@pytest.mark.parametrize(
    ("route", "changes"),
    [
        ("GET registered-models/get", {}),
        ("GET registered-models/get-latest-versions", {}),
        ("GET registered-models/alias", {"alias": "latest"}),
        ("GET artifacts/list", {}),
    ],
)
async def test_records_read_do_not_grow_with_versions_or_files(site, route, changes):
    scenario, records = await Scenario("a").create(site.other), []
    await scenario.send(site.other, "POST model-versions/transition-stage")
    for size in (10, 40):
        for number in range(size):
            if number == size - 1:
                await scenario.send(site.near, route, **changes)
            await site.mlflow.registry.versions.create("a", "s3://bucket/model")
            await mount(site, scenario, f"many/{size}-{number}")
        with site.meter.measure() as cost:
            assert (await scenario.send(site.near, route, **changes)).is_success
        records.append(cost.records)
    assert records[0] == records[1] < 30


async def test_a_read_that_a_later_one_overtakes_does_not_reload_a_listing(site):
    await Scenario("a").create(site.other)
    for _ in range(20):
        await site.mlflow.registry.versions.create("a", "s3://bucket/model")
    reader = MlflowStore(AsyncMetadata(site.meter.attach(twin(site.md.store))), str(site.root)).registry.reader
    await reader.latest_versions("a")
    version = await site.md.resolve("a@5")
    await site.md.tag(version, {MODEL_STAGE_TAG: "Staging"})
    overtaken = await site.md.revision()
    await site.md.tag(version, {MODEL_STAGE_TAG: None})
    assert await reader.latest_versions("a", ["Staging"]) == []
    with site.meter.measure() as cost:
        (staged,) = await reader.latest_versions("a", ["Staging"], at=overtaken)
    assert staged.version == "5"
    assert cost.records < 20
    assert await reader.latest_versions("a", ["Staging"]) == []


async def test_cached_stages_follow_both_apis_and_compaction(site):
    scenario, rng = await Scenario("a").create(site.other), random.Random(1)
    registry = site.mlflow.registry
    for _ in range(8):
        await registry.versions.create("a", "s3://bucket/model")
    for step in range(60):
        versions = await site.md.versions("a")
        version = rng.choice([version for version in versions if version.state != "PURGED"][-3:])
        if step % 15 == 14:
            await registry.versions.delete("a", version.version)
        elif step % 15 == 7:
            await registry.versions.create("a", "s3://bucket/model")
        elif step % 4:
            await site.md.tag(version, {MODEL_STAGE_TAG: rng.choice([None, "Staging", "Production"])})
        else:
            await registry.versions.transition("a", version.version, rng.choice(STAGES))
        if step % 20 == 14:
            await site.md.store.compact(await site.md.revision())
        listed, _ = await registry.search.versions(order_by=["version_number"])
        latest = (await scenario.send(site.near, "GET registered-models/get-latest-versions")).json()["model_versions"]
        assert {version["current_stage"]: version["version"] for version in latest} == {
            version.current_stage: version.version for version in listed
        }, step


async def test_a_transition_compares_cached_stages(site):
    scenario = await Scenario("a").create(site.near)
    for _ in range(8):
        await site.mlflow.registry.versions.create("a", "s3://bucket/model")
    await scenario.send(site.near, "GET registered-models/get")
    await site.md.tag(await site.md.resolve("a@5"), {MODEL_STAGE_TAG: "Staging"})
    await scenario.send(site.near, "POST model-versions/transition-stage")
    assert (await site.md.resolve("a@5")).state == "ARCHIVED"


async def test_cached_files_follow_additions_renames_and_deletions(site):
    scenario = await Scenario("a").create(site.other)

    async def listed():
        files = (await scenario.send(site.near, "GET artifacts/list", path="d")).json()["files"]
        return "".join(file["path"].removeprefix("d/") for file in files)

    for name in "abcdefghij":
        await mount(site, scenario, f"d/{name}")
    assert await listed() == "abcdefghij"
    files = await site.md.files(await site.mlflow.runs.identify(scenario.values["run"]))
    await site.md.update(files["d/a"], name="d/z")
    assert await listed() == "bcdefghijz"
    await site.md.delete(files["d/b"])
    await mount(site, scenario, "d/k")
    assert await listed() == "cdefghijkz"


async def test_a_small_upload_takes_one_commit_after_another(site):
    scenario = await Scenario("a").create(site.near)
    for name in ("first", "warm", "measured"):
        with site.meter.measure() as cost:
            response = await scenario.send(site.near, f"PUT {FILE}", path=f"{DIRECTORY}/{name}.txt")
    assert (response.status_code, cost.writes, cost.trips) == (200, 1, 2), cost.log
    await site.md.store.put("another key", "")
    with site.meter.measure() as cost:
        response = await scenario.send(site.near, f"PUT {FILE}", path=f"{DIRECTORY}/beside a writer.txt")
    assert (response.status_code, cost.writes, cost.trips) == (200, 1, 3), cost.log
    for name in ("first", "warm"):
        with site.meter.measure() as cost:
            response = await scenario.send(site.near, f"PUT {FILE}", path=f"{DIRECTORY}/{name}.txt")
        assert (response.status_code, cost.writes) == (200, 2), cost.log


async def test_an_upload_sees_what_has_changed_since_the_previous_one(site):
    scenario = await Scenario("a").create(site.near)
    run = scenario.values["run"]
    uri = (await site.mlflow.runs.info(run, await site.md.revision())).artifact_uri

    async def upload(console, name, content):
        path = f"/api/2.0/mlflow-artifacts/artifacts/{uri.partition(':')[2].strip('/')}/m/{name}"
        (await console.put(path, content=content)).raise_for_status()

    await upload(site.near, "a", b"1")
    await upload(site.other, "b", b"2")
    await upload(site.near, "b", b"33")
    version = {"name": "a", "source": f"{uri}/m", "run_id": run}
    created = await site.other.post(API + "model-versions/create", json=version)
    await upload(site.near, "c", b"444")
    stored = await site.md.resolve(f"a@{created.json()['model_version']['version']}")
    assert {file["name"]: file["size"] for file in stored.custom[MANIFEST]["files"]} == {"a": 1, "b": 2, "c": 3}


async def test_listing_versions_takes_no_range_for_each_of_them(site, monkeypatch):
    monkeypatch.setattr(id_scan, "FEW_GROUPS", 2)
    metadata, costs = AsyncMetadata(site.meter.attach(twin(site.md.backend.db.store))), []
    await site.mlflow.registry.models.create("net")

    async def post(path, **body):
        return (await site.other.post(API + path, json=body)).raise_for_status().json()

    for count in (4, 8):
        for number in range(count - 4, count):
            run = (await post("runs/create", experiment_id="0"))["run"]["info"]["run_id"]
            model = (await post("logged-models", experiment_id="0", source_run_id=run))["model"]["info"]["model_id"]
            await post("runs/outputs", run_id=run, models=[{"model_id": model, "step": 7}])
            await post("runs/log-batch", run_id=run, metrics=[POINT | {"value": number, "model_id": model}])
            await post("model-versions/create", name="net", source=f"models:/{model}", run_id=run, model_id=model)
        await metadata.model_versions("net")
        with site.meter.measure() as cost:
            versions = await metadata.model_versions("net")
        assert [(each.step, each.metrics) for each in versions] == [(7, {"m": number}) for number in range(count)]
        costs.append(cost.requests)
    assert costs[1] - costs[0] == 4 * 4  # the keys of the version, its run, its logged model and that one's edge


async def test_the_first_search_of_versions_reads_each_once_and_in_ranges(site, monkeypatch):
    monkeypatch.setattr(id_scan, "FEW_GROUPS", 2)
    monkeypatch.setattr(id_scan, "DENSE_KEYS_MIN", 2)
    costs = []
    for name, count in (("warm", 3), ("few", 10), ("many", 30)):
        await site.mlflow.registry.models.create(name)
        for _ in range(count):
            await site.mlflow.registry.versions.create(name, "s3://bucket/model")
    for name in ("warm", "few", "many"):
        with site.meter.measure() as cost:
            response = await site.near.get(API + "model-versions/search", params={"filter": f"name = '{name}'"})
        costs.append(cost)
    assert len(response.json()["model_versions"]) == 30
    assert costs[2].requests == costs[1].requests
    assert costs[2].records - costs[1].records == 4 * 20  # a version's number, its object, and its tag in two scans


async def test_gc_examines_a_bounded_number_of_runs_at_once(site, monkeypatch):
    for _ in range(5):
        await site.mlflow.runs.delete(await site.mlflow.runs.identify((await site.mlflow.runs.create("0")).info.run_id))
    reading, counts, read = set(), [], planner.read_attempts

    async def count_reads(backend, run, revision):
        reading.add(run)
        counts.append(len(reading))
        await asyncio.sleep(0)
        reading.remove(run)
        return await read(backend, run, revision)

    monkeypatch.setattr(planner, "RUNS_IN_FLIGHT", 2)
    monkeypatch.setattr(planner, "read_attempts", count_reads)
    await site.md.gc(grace_s=0)
    assert max(counts) == 2
