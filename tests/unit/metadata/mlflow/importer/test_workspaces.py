"""A database with several of MLflow's workspaces."""

import os

import pytest

from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.transfer import TransferFileError
from tests.unit.metadata.mlflow.importer.mlflow_sources import (
    MORE,
    TRACES,
    bring,
    census,
    change,
    checked_store,
    database,
    directory,
)

store = pytest.fixture(checked_store)

REGISTRY = ("registered_models", "registered_model_tags", "registered_model_aliases")
MOVE_TO_ACME = "UPDATE experiments SET workspace = 'acme' WHERE name != 'Default';" + "".join(
    f"UPDATE {table} SET workspace = 'acme';" for table in (*REGISTRY, "model_versions", "model_version_tags")
)
SAME_NAMES = f"""
INSERT INTO experiments VALUES (9, 'iris 🌸', 'mlflow-artifacts:/9', 'active', 900, 900, 'default');
INSERT INTO runs (run_uuid, experiment_id, start_time) VALUES ('{"9" * 32}', 9, 900);
INSERT INTO metrics VALUES ('loss', 9, 5, '{"9" * 32}', 0, 0);
INSERT INTO registered_models (name, creation_time, workspace) VALUES ('iris-model', 901, 'default');
INSERT INTO model_versions (name, version, creation_time, source, workspace)
    VALUES ('iris-model', 1, 902, 's3://bucket/theirs', 'default');
INSERT INTO registered_model_aliases VALUES ('champion', 1, 'iris-model', 'default');
"""


def beside(store, prefix):
    return MlflowStore(AsyncMetadata(store.metadata.store, prefix=prefix), os.environ["SYNOD_ARTIFACTS"])


@pytest.mark.heavy
async def test_each_workspace_is_imported_as_if_it_were_alone(store, tmp_path):
    place = database(tmp_path / "both.db", MORE + TRACES + MOVE_TO_ACME + SAME_NAMES)
    before = await store.metadata.revision()
    for workspace, message in [(None, "the workspaces 'acme', 'default'"), ("typo", "choose from 'acme', 'default'")]:
        with pytest.raises(TransferFileError, match=message):
            await bring(store, place, workspace=workspace)
    assert await store.metadata.revision() == before

    ours = await bring(store, place, workspace="acme")
    theirs = await bring(default := beside(store, "default/"), place, workspace="default")
    whole = await bring(alone := beside(store, "alone/"), database(tmp_path / "one.db", MORE + TRACES + MOVE_TO_ACME))
    assert await census(alone.metadata) - await census(store.metadata) == {"synod.experiment": 1}  # `Default`
    assert not await census(store.metadata) - await census(alone.metadata)
    assert (await store.metadata.resolve("iris-model@champion")).uri == "s3://bucket/model/"
    assert (await default.metadata.resolve("iris-model@champion")).uri == "s3://bucket/theirs/"
    assert ours.left_out - whole.left_out == {"rows of other workspaces": 7}
    assert list(theirs.left_out) == ["rows of other workspaces"]
    assert theirs.tables["metrics"].imported == ours.tables["metrics"].left == 1


async def test_a_workspace_deletes_only_what_was_deleted_in_it(store, tmp_path):
    await bring(store, place := database(tmp_path / "db", MORE + TRACES))
    change(place, MOVE_TO_ACME)  # what an earlier release left: one import of all workspaces
    report = await bring(store, place, workspace="default")
    assert not report.removed
    assert any("'iris-model' is not in the source, and stays" in each for each in report.conflicts)
    assert not (await bring(store, place, workspace="acme")).removed
    change(place, "DELETE FROM trace_info WHERE request_id = 'tr-2'")
    assert not (await bring(store, place, workspace="default")).removed
    assert (await bring(store, place, workspace="acme")).removed == {"traces": 1}


async def test_a_directory_has_only_the_default_workspace(store, tmp_path):
    place = str(directory(tmp_path))
    with pytest.raises(TransferFileError, match=r"choose from 'default'$"):
        await bring(store, place, workspace="acme")
    runs = (await bring(store, place, workspace="default")).tables["runs"]
    assert (runs.imported, runs.left) == (4, 0)
