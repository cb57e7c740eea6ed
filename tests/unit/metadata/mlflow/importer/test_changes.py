"""A repeated import applies what MLflow has changed, and keeps what was changed here."""

import asyncio
import itertools

import pytest

from replica.client.errors import Unavailable
from synod.metadata.mlflow.importer.source import SourceDatabase
from tests.unit.metadata.mlflow.importer.mlflow_sources import (
    CHILD,
    FIRST,
    MORE,
    THIRD,
    TRACES,
    as_dict,
    bring,
    change,
    checked_store,
    database,
    read_everything,
    read_first_import,
)

pytestmark = pytest.mark.heavy

store = pytest.fixture(checked_store)

REGISTRY = (
    "registered_models",
    "registered_model_tags",
    "registered_model_aliases",
    "model_versions",
    "model_version_tags",
)


def rename_model(old, new):
    return "".join(f"UPDATE {table} SET name = '{new}' WHERE name = '{old}';" for table in REGISTRY)


DELETE_MODEL = "".join(f"DELETE FROM {table} WHERE name = 'iris-model';" for table in REGISTRY)
EDITS = f"""
    UPDATE tags SET value = 'changed' WHERE run_uuid = '{FIRST}' AND key IN ('stage', 'mlflow.runName');
    DELETE FROM tags WHERE key IN ('empty', 'mlflow.parentRunId');
    UPDATE runs SET lifecycle_stage = 'deleted' WHERE run_uuid = '{CHILD}';
    UPDATE runs SET status = 'RUNNING', end_time = NULL, experiment_id = 0 WHERE run_uuid = '{THIRD}';
    UPDATE experiments SET name = 'new', lifecycle_stage = 'deleted', last_update_time = 2e12 WHERE experiment_id = 1;
    DELETE FROM experiment_tags;
    UPDATE logged_models SET lifecycle_stage = 'deleted', status = 3, last_updated_timestamp_ms = 7;
    UPDATE logged_model_tags SET tag_value = '[]';
    UPDATE registered_models SET description = 'changed', last_updated_time = 2e12;
    UPDATE model_versions SET current_stage = 'Archived', last_updated_time = 10 WHERE version = 3;
    UPDATE model_versions SET current_stage = 'Deleted_Internal' WHERE version = 1 AND name != 'ask';
    DELETE FROM model_version_tags WHERE name != 'ask';
    DELETE FROM registered_model_aliases WHERE alias = 'next';
    UPDATE registered_model_aliases SET version = 3;
    DELETE FROM trace_tags; UPDATE assessments SET value = '5'; DELETE FROM trace_info WHERE request_id = 'tr-2';
    {rename_model("iris-model", "iris")}
"""
SWAPS = f"""
    UPDATE experiments SET name = 'x' WHERE experiment_id = 0;
    UPDATE experiments SET name = 'Default' WHERE experiment_id = 1;
    UPDATE experiments SET name = 'iris 🌸' WHERE experiment_id = 0;
    {rename_model("ask", "x")} {rename_model("iris-model", "ask")} {rename_model("x", "iris-model")}
"""
RECREATION = f"{DELETE_MODEL} INSERT INTO registered_models (name, creation_time) VALUES ('iris-model', 77);"


@pytest.fixture
async def place(store, tmp_path):
    """A database that has been imported."""
    place = database(tmp_path / "db", MORE + TRACES)
    await bring(store, place)
    return place


async def bring_interrupted(store, place, writes):
    """Import until a number of writes are done, and return the report if that was enough."""
    execute, in_order, done = store.metadata.backend.db.execute, asyncio.Lock(), itertools.count()

    async def fail_later(operation):
        async with in_order:
            if next(done) >= writes:
                raise Unavailable("interrupted")
            return await execute(operation)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store.metadata.backend.db, "execute", fail_later)
        try:
            return await bring(store, place)
        except Unavailable:
            return None


@pytest.mark.parametrize("writes", [1000, pytest.param(2, marks=pytest.mark.heavy)], ids=["whole", "interrupted"])
@pytest.mark.parametrize("script", [EDITS, SWAPS, RECREATION], ids=["edits", "swaps", "recreation"])
async def test_a_repeated_import_ends_like_a_first_one(store, place, script, writes):
    change(place, script)
    for _ in range(100):
        if report := await bring_interrupted(store, place, writes):
            break
    assert (report.conflicts, report.renamed) == ([], [])
    assert await read_everything(store) == await read_first_import(store, place)
    assert await bring_interrupted(store, place, 0)


async def test_only_the_points_and_spans_of_what_changed_are_read(store, place, monkeypatch):
    change(place, f"INSERT INTO metrics VALUES ('loss', 0, 9, '{CHILD}', 9, 0); DELETE FROM experiment_tags;")
    read, batches = [], SourceDatabase.batches
    monkeypatch.setattr(SourceDatabase, "batches", lambda self, *key: read.append(key) or batches(self, *key))
    report = await bring(store, place)
    assert (read, report.added, report.updated, report.removed) == (
        [("metrics", CHILD)],
        {"points": 1},
        {},
        {"tags": 1},
    )


async def test_changes_made_here_win_and_are_reported(store, place):
    await store.metadata.tag(await store.runs.resolve(FIRST), {"stage": "ours", "own": "1"})
    await store.registry.versions.transition("iris-model", "3", "Production")
    await store.registry.models.set_alias("iris-model", "next", "1")
    change(place, EDITS)
    assert set((await bring(store, place)).conflicts) == {
        f"the run {FIRST} keeps its own values of: tags.stage",
        "the model version iris@3 keeps its own values of: current_stage",
        "the model 'iris' keeps its own values of: aliases.next",
        "the model version iris@1 is deleted in the source, and stays because it differs here",
    }
    assert as_dict((await store.reader.get(FIRST)).data.tags) == {
        "stage": "ours",
        "own": "1",
        "mlflow.runName": "changed",
    }
    assert await store.metadata.parent_run(await store.runs.resolve(FIRST)) is None
    assert (await store.registry.reader.version_by_alias("iris", "next")).version == "1"


async def test_a_model_with_a_new_version_here_is_not_deleted(store, place):
    await store.registry.versions.create("iris-model", "s3://next/model")
    change(place, DELETE_MODEL)
    report = await bring(store, place)
    assert report.conflicts == ["the model 'iris-model' is not in the source, and stays because it was changed here"]
    assert await store.registry.reader.version("iris-model", "5")


async def test_a_partial_copy_of_the_source_deletes_nothing(store, place, tmp_path):
    before = await read_everything(store)
    report = await bring(store, database(tmp_path / "copy", f"{MORE} {DELETE_MODEL} DELETE FROM runs;"))
    assert {each.partition("because ")[2] for each in report.conflicts} == {
        "it was imported from another copy of the source"
    }
    assert await read_everything(store) == before


async def test_what_mlflow_gc_removed_is_soft_deleted_until_it_reappears(store, place, tmp_path):
    before, saved = await read_everything(store), (tmp_path / "db").read_bytes()
    change(place, "DELETE FROM runs; DELETE FROM logged_models; DELETE FROM experiments WHERE experiment_id = 1;")
    assert (await bring(store, place)).removed == {"contexts": 1, "executions": 3, "artifacts": 1}
    assert (await store.runs.info(FIRST)).lifecycle_stage == "deleted"
    (tmp_path / "db").write_bytes(saved)
    await bring(store, place)
    assert await read_everything(store) == before


async def test_a_value_from_an_interrupted_import_is_not_a_change_made_here(store, place):
    change(place, "UPDATE experiment_tags SET value = 'second';")
    assert not await bring_interrupted(store, place, 2)
    assert as_dict((await store.experiments.get("1")).tags) == {"team": "second"}
    change(place, "UPDATE experiment_tags SET value = 'third';")
    await bring(store, place)
    assert as_dict((await store.experiments.get("1")).tags) == {"team": "third"}
