"""Imports of MLflow's stores."""

import asyncio
import itertools
import math
import sqlite3
from collections import Counter
from contextlib import closing

import pytest
from msgspec.structs import replace

from replica.client.errors import Unavailable
from synod.console.mlflow.version_copies import switch_version
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowError, MlflowStore
from synod.metadata.mlflow.importer.pipeline import import_mlflow, read_mlflow
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.transfer import TransferFileError, import_records
from synod.metadata.transfer.records import AliasRecord, EdgeRecord, Header, ObjectRecord, PointsRecord, TypeRecord
from tests.unit.metadata.mlflow.importer.mlflow_sources import (
    CHILD,
    FIRST,
    MODEL,
    MORE,
    THIRD,
    as_dict,
    bring,
    census,
    checked_store,
    database,
    directory,
)

pytestmark = pytest.mark.heavy

store = pytest.fixture(checked_store)


@pytest.fixture(params=["database", "directory"])
def place(request, tmp_path):
    if request.param == "database":
        return database(tmp_path / "mlflow.db", "")
    return str(directory(tmp_path))


async def test_runs_are_imported_with_parameters_metrics_and_models(store, place):
    md, report = store.metadata, await bring(store, place)
    runs = await md.find("synod.run", "context = 'iris 🌸' AND params.lr > 0", order_by="params.lr")
    assert [run.name for run in runs] == ["same", "same", "first"]
    assert len(await md.find("synod.run", "tags.stage = 'baseline' AND metrics.loss.min < 0.4")) == 3
    assert Counter(run.state for run in runs) == {"COMPLETE": 1, "FAILED": 1, "CANCELED": 1}
    first = await md.by_name("synod.run", "first")
    assert await md.params(first) == {"lr": 0.1, "layers/size": 8}
    assert [(each.step, each.value) async for each in md.metric(first, "loss")] == [
        (0, 1.0), (1, 0.5), (2, 1 / 3), (3, math.inf),
    ]  # fmt: skip
    (accuracy,) = [each async for each in md.metric(first, "val/acc")]
    assert math.isnan(accuracy.value)
    model = await md.resolve("iris-model@champion")
    assert (model.name, model.uri) == ("iris-model@1", "s3://bucket/model/")
    assert [each.source for each in await md.edges(model) if each.kind == "output"] == [first.id]
    gone = await md.by_name("synod.run", "gone")
    assert (await store.runs.info(gone.external_id)).lifecycle_stage == "deleted"
    assert (report.added["executions"], report.left_out) == (4, {})
    assert not (await bring(store, place)).added


async def test_mlflows_api_shows_everything_as_it_was(store, tmp_path):
    many = "".join(
        f"INSERT INTO {table} VALUES ('k{n}', '{n}', '{CHILD}');" for n in range(300) for table in ("params", "tags")
    )
    place = database(tmp_path / "db", MORE + many)
    report = await bring(store, place)
    assert (report.left_out, report.renamed, report.conflicts) == ({}, [], [])
    assert as_dict((await store.experiments.get("1")).tags) == {"team": "vision"}
    run, child = await store.reader.get(FIRST), await store.reader.get(CHILD)
    assert (len(child.data.params), len(child.data.tags)) == (302, 302)
    assert (as_dict(run.data.params)["eps"], as_dict(run.data.tags)["empty"]) == ("1e-5", "")
    assert (await store.metadata.parent_run(await store.runs.resolve(FIRST))).external_id == THIRD
    assert as_dict(run.inputs.dataset_inputs[0].tags) == {"mlflow.data.context": "train"}
    assert [(each.model_id, each.step) for each in run.outputs.model_outputs] == [(MODEL, 7)]
    logged = await store.logged_models.get(MODEL)
    assert (logged.info.status, as_dict(logged.data.params)) == ("LOGGED_MODEL_READY", {"depth": "3"})
    assert [(each.value, each.dataset_name, each.run_id) for each in logged.data.metrics] == [(0.5, "iris", FIRST)]
    assert (await store.registry.reader.model("iris-model")).description == "about"
    version = await store.registry.reader.version_by_alias("iris-model", "next")
    assert (version.version, version.current_stage, version.description) == ("3", "Staging", "third")
    assert as_dict(version.tags) == {"ok": "yes"}
    for deleted in ("2", "4"):
        with pytest.raises(MlflowError, match="not found"):
            await store.registry.reader.version("iris-model", deleted)
    assert (await store.registry.versions.create("iris-model", "s3://next/model")).version == "5"
    assert not (await bring(store, place)).added


async def test_a_second_database_is_remapped_and_reported(store, tmp_path):
    await bring(store, database(tmp_path / "first"))
    other = [(each, each[::-1]) for each in (FIRST, CHILD, THIRD, "069f03fa8a094e74bb4583b96be15a8d")]
    other += [
        ("a" * 32, "b" * 32),
        ("iris 🌸", "roses"),
        ("100 + exp", "200 + exp"),
        ("1797990212932", "7"),
        ("'d1'", "'d2'"),
    ]
    second = database(tmp_path / "second", replace=other)
    report = await bring(store, second)
    roses = await store.experiments.get_by_name("roses")
    names = [each.name for each in (await store.registry.search.models())[0]]
    assert report.renamed == [
        "experiment 0 'Default' is merged into experiment 0 'Default' here",
        f"experiment 1 'roses' is experiment {roses.experiment_id} 'roses' here",
        f"the model 'iris-model' is {names[1]!r} here",
    ]
    info = await store.runs.info(FIRST[::-1])
    assert (info.experiment_id, info.artifact_uri) == (
        roses.experiment_id,
        f"mlflow-artifacts:/1/{FIRST[::-1]}/artifacts",
    )
    for name, run_id in zip(names, (FIRST, FIRST[::-1]), strict=True):
        assert (await store.registry.reader.version_by_alias(name, "champion")).run_id == run_id
    assert names[1] in (await store.logged_models.get("m-" + "b" * 32)).info.tags[0].value
    assert not (await bring(store, second)).added


async def test_an_import_that_is_interrupted_anywhere_resumes(store, tmp_path, monkeypatch):
    place = database(tmp_path / "db")
    whole = AsyncMetadata(store.metadata.store, prefix="whole/")
    await import_mlflow(whole, read_mlflow(place))
    execute, in_order = store.metadata.backend.db.execute, asyncio.Lock()
    for attempt in itertools.count():
        assert attempt < 200
        writes = itertools.count()

        async def fail_after_two(operation, writes=writes):
            async with in_order:  # else the third of concurrent writes cancels the others before they are sent
                if next(writes) >= 2:
                    raise Unavailable("interrupted")
                return await execute(operation)

        monkeypatch.setattr(store.metadata.backend.db, "execute", fail_after_two)
        try:
            await bring(store, place)
            break
        except Unavailable:
            continue
    assert attempt > 10
    assert await census(store.metadata) == await census(whole)


async def test_a_later_import_adds_what_is_new_and_keeps_changes_made_here(store, tmp_path):
    await bring(
        store, database(tmp_path / "before", f"{MORE} UPDATE runs SET status = 'RUNNING' WHERE run_uuid = '{CHILD}';")
    )
    await store.logger.delete_tag(FIRST, "stage")
    await store.registry.models.rename("iris-model", "iris")
    report = await bring(
        store, database(tmp_path / "after", f"{MORE} INSERT INTO metrics VALUES ('loss', 0, 9, '{CHILD}', 9, 0);")
    )
    assert report.added == {"points": 1}
    assert (await store.runs.info(CHILD)).status == "FAILED"
    await store.registry.models.delete("iris")
    assert not (await bring(store, f"sqlite:///{tmp_path}/after")).added


async def test_every_row_is_accounted_for(store, tmp_path):
    changes = f"""
        CREATE TABLE "a future table" (x); INSERT INTO "a future table" VALUES (1), (2);
        INSERT INTO tags VALUES ('huge', hex(zeroblob(20000)), '{FIRST}'), ('orphan', '', 'no run');
        INSERT INTO metrics VALUES ('loss', 1, 1, '{FIRST}', {1 << 60}, 0);
        INSERT INTO registered_models (name) VALUES ('prompt');
        INSERT INTO registered_model_tags (key, value, name) VALUES ('mlflow.prompt.is_prompt', 'true', 'prompt');
        INSERT INTO registered_model_aliases (alias, version, name) VALUES ('7', 1, 'iris-model');
        INSERT INTO runs (run_uuid, experiment_id, status) VALUES ('odd', 1, 'FINISHED');
    """
    place = database(tmp_path / "db", MORE + changes)
    for _ in range(2):
        report = await bring(store, place)
        with closing(sqlite3.connect(tmp_path / "db")) as db:
            tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
            counts = {name: db.execute(f'SELECT count(*) FROM "{name}"').fetchone()[0] for name in tables}
        assert {name: each.imported + each.left for name, each in report.tables.items()} == counts
        left = {name: each.left for name, each in report.tables.items() if each.left}
        assert left == {"a future table": 2, "tags": 2, "metrics": 1, "registered_model_aliases": 1}
        assert sum(report.left_out.values()) == sum(left.values())


async def test_artifacts_are_copied_on_request(store, tmp_path):
    local = tmp_path / "mlruns" / CHILD / "artifacts"
    files = {
        tmp_path / f"mlartifacts/1/models/{MODEL}/artifacts/MLmodel": "proxied",
        local / "model/weights": "local",
        tmp_path / f"mlartifacts/1/{THIRD}/artifacts/kept": "",
    }
    for path, text in files.items():
        path.parent.mkdir(parents=True)
        path.write_text(text)
    (tmp_path / f"mlartifacts/1/{THIRD}/artifacts/secret").symlink_to(tmp_path / "db")
    changes = f"""
        UPDATE runs SET artifact_uri = '{local}' WHERE run_uuid = '{CHILD}';
        UPDATE model_versions SET run_id = '{CHILD}', storage_location = '{local.as_uri()}/model' WHERE version = 1;
    """
    place = database(tmp_path / "db", MORE + changes)
    await bring(store, place)
    assert (await store.runs.info(CHILD)).artifact_uri == str(local)
    report = await bring(store, place, copy_artifacts=True)
    assert report.added["files"] == 2
    assert "symbolic link" in report.conflicts[0]
    assert not list((tmp_path / "root").rglob("secret"))
    for path in files:
        path.unlink()
    await bring(store, place)
    assert (await store.runs.info(CHILD)).artifact_uri == f"mlflow-artifacts:/1/{CHILD}/artifacts"
    assert await store.registry.reader.download_uri("iris-model", "1") == f"mlflow-artifacts:/1/{CHILD}/artifacts/model"
    for alias, name, text in (("champion", "weights", "local"), ("next", "MLmodel", "proxied")):
        version = await store.metadata.resolve(f"iris-model@{alias}")
        assert (fetch_files(version, tmp_path / alias, None) / name).read_text() == text
    assert list(await store.metadata.files(await store.runs.resolve(CHILD))) == ["model/weights"]


async def test_a_source_in_a_run_that_names_a_logged_model_has_that_models_files(store, tmp_path):
    source = f"UPDATE model_versions SET source = 'runs:/{FIRST}/net', storage_location = NULL WHERE version = 3;"
    await bring(store, database(tmp_path / "db", MORE + source))
    assert (await store.metadata.resolve("iris-model@3")).uri.endswith(f"/1/models/{MODEL}/artifacts/")


async def test_a_version_that_has_moved_here_keeps_its_directory_when_the_import_is_repeated(store, tmp_path):
    source = f"UPDATE model_versions SET source = 'runs:/{FIRST}/net', storage_location = NULL WHERE version = 3;"
    place = database(tmp_path / "db", MORE + source)
    await bring(store, place)
    version, moved = await store.metadata.resolve("iris-model@3"), f"mlflow-artifacts:/stores/s/1/m-{'0' * 32}/model/"

    async def move(txn):
        before = await store.metadata.backend.assets.read_artifact(txn, version.id)
        await switch_version(store, txn, before, replace(before, uri=moved))

    await store.metadata.backend.db.transact("move", move, reading=True)
    await bring(store, place)
    assert (await store.metadata.resolve("iris-model@3")).uri == moved


async def test_artifacts_that_are_not_found_keep_their_uri_and_are_reported(store, tmp_path):
    (tmp_path / "mlartifacts").mkdir()  # not the directory that the server used
    elsewhere = f"{tmp_path}/another machine/{CHILD}/artifacts"
    place = database(
        tmp_path / "db", f"{MORE} UPDATE runs SET artifact_uri = '{elsewhere}' WHERE run_uuid = '{CHILD}';"
    )
    report = await bring(store, place, copy_artifacts=True)
    assert (await store.runs.info(CHILD)).artifact_uri == elsewhere
    assert sorted(report.left_out.values()) == [1, 4]


async def test_what_an_earlier_release_imported_is_completed_in_place(store, tmp_path):
    def former(kind, type_name, identity, **fields):
        return ObjectRecord(id=identity, kind=kind, type=type_name, external_id=f"mlflow:{identity}", **fields)

    records = [
        Header(origin="mlflow:mlflow-artifacts:/0"),
        TypeRecord(kind="execution", name="MLflowRun"),
        TypeRecord(kind="artifact", name="MLflowModel"),
        TypeRecord(kind="artifact", name="MLflowDataset"),
        former("context", "synod.experiment", "experiment:1", name="iris 🌸", create_time_ms=101),
        former("execution", "MLflowRun", FIRST, name="first", custom={"lr": "0.1"}, create_time_ms=1797990211783),
        former("execution", "MLflowRun", CHILD, tags={"mlflow.runName": "same"}),
        former("artifact", "MLflowModel", "model:iris-model/1", name="iris-model/1", create_time_ms=1797990212987),
        former("artifact", "MLflowModel", "model:iris-model/4", name="iris-model/4", create_time_ms=8),
        former("artifact", "MLflowDataset", "dataset:d1", name="iris"),
        EdgeRecord(kind="member", source=FIRST, target="experiment:1"),
        EdgeRecord(kind="output", source=FIRST, target="model:iris-model/1"),
        EdgeRecord(kind="input", source="dataset:d1", target=FIRST),
        PointsRecord(object=FIRST, metric="loss", points=[(-1, 9.0, 5), (0, 1.0, 1700000000000)]),
        AliasRecord(alias="iris-model@champion", target="model:iris-model/1"),
    ]
    await import_records(store.metadata, records)
    before = await store.metadata.by_name("MLflowRun", "first")
    place = database(tmp_path / "db")
    assert not (await bring(store, place)).conflicts
    assert not (await bring(store, place)).added
    fresh = MlflowStore(AsyncMetadata(store.metadata.store, prefix="fresh/"), store.artifacts)
    await bring(fresh, place)
    assert await store.reader.get(FIRST) == await fresh.reader.get(FIRST)
    assert (await store.runs.info(CHILD)).run_name == "same"
    assert await store.registry.search.models() == await fresh.registry.search.models()
    after = await store.runs.resolve(FIRST)
    assert (after.id, after.custom["lr"]) == (before.id, "0.1")
    ours, theirs = await census(store.metadata), await census(fresh.metadata)
    assert ours - theirs == {"MLflowRun": 2, "TypeRecord": 3, "tags": 1}


@pytest.mark.parametrize("content", [None, b"", b"no database at all" * 100])
async def test_a_file_that_is_not_its_database_is_rejected_by_name(store, tmp_path, content):
    path = tmp_path / "odd.db"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(TransferFileError, match=r"odd\.db"):
        await bring(store, f"sqlite:///{path}")


async def test_an_unrelated_directory_is_rejected(store, tmp_path):
    with pytest.raises(TransferFileError, match=r"meta\.yaml"):
        await bring(store, str(tmp_path))
