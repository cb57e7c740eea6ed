"""MLflow's stores to import. `WRITTEN` holds a directory and the dump of a database that MLflow 3.18 wrote."""

import sqlite3
import tarfile
from collections import Counter
from contextlib import closing
from pathlib import Path

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.importer.pipeline import import_mlflow, read_mlflow
from synod.metadata.traces.store import open_traces
from synod.metadata.transfer import export
from tests.support.traces import read_traces as read_whole_traces

WRITTEN = Path(__file__).parents[2] / "transfer/written"
FIRST, CHILD, THIRD = (
    "7214109b81e04f5bab2528f649f2f9f8",
    "5acabc0355e24adb8b047c7b43f828b1",
    "bf9a33229e1b498bb3b22f0e12bb7f27",
)
MODEL = "m-" + "a" * 32

MORE = f"""
UPDATE experiments SET artifact_location = 'mlflow-artifacts:/' || experiment_id, creation_time = 100 + experiment_id;
UPDATE runs SET artifact_uri = 'mlflow-artifacts:/1/' || run_uuid || '/artifacts';
UPDATE registered_models SET description = 'about';
INSERT INTO experiment_tags VALUES ('team', 'vision', 1);
INSERT INTO tags VALUES ('mlflow.parentRunId', '{THIRD}', '{FIRST}'), ('empty', '', '{FIRST}');
INSERT INTO params VALUES ('eps', '1e-5', '{FIRST}');
INSERT INTO metrics VALUES ('loss', 9, 5, '{FIRST}', -1, 0);
INSERT INTO datasets VALUES ('d1', 1, 'iris', 'abc', 'local', 'iris.csv', NULL, NULL);
INSERT INTO inputs VALUES ('i1', 'DATASET', 'd1', 'RUN', '{FIRST}', 0),
    ('i2', 'RUN_OUTPUT', '{FIRST}', 'MODEL_OUTPUT', '{MODEL}', 7);
INSERT INTO input_tags VALUES ('i1', 'mlflow.data.context', 'train');
INSERT INTO logged_models VALUES
    ('{MODEL}', 1, 'net', 'mlflow-artifacts:/1/models/{MODEL}/artifacts', 5, 6, 2, 'active', NULL, '{FIRST}', NULL);
INSERT INTO logged_model_params VALUES ('{MODEL}', 1, 'depth', '3');
INSERT INTO logged_model_tags VALUES ('{MODEL}', 1, 'mlflow.modelVersions', '[{{"name": "iris-model", "version": 3}}]');
INSERT INTO logged_model_metrics VALUES ('{MODEL}', 'acc', 5, 0, 0.5, 1, '{FIRST}', NULL, 'iris', 'abc');
INSERT INTO model_versions
    (name, version, creation_time, last_updated_time, current_stage, source, storage_location, description) VALUES
    ('iris-model', 3, 8, 9, 'Staging', 'models:/{MODEL}', 'mlflow-artifacts:/1/models/{MODEL}/artifacts', 'third'),
    ('iris-model', 4, 8, 9, 'Deleted_Internal', 'REDACTED-SOURCE-PATH', 's3://gone', NULL);
INSERT INTO model_version_tags (key, value, name, version) VALUES ('ok', 'yes', 'iris-model', 3);
INSERT INTO registered_model_aliases (alias, version, name) VALUES ('next', 3, 'iris-model');
"""

SPAN = '{"trace_id": "AAAAAAAAAAAAAAAAAAAAAQ==", "span_id": "AAAAAAAAAAE=", "name": "answer"}'
TRACES = f"""
INSERT INTO trace_info (request_id, experiment_id, timestamp_ms, status, trace_name, input_tokens) VALUES
    ('tr-1', 1, 5, 'OK', 'answer', 3), ('tr-2', 1, 6, 'ERROR', NULL, NULL);
INSERT INTO trace_tags VALUES ('topic', 'cats', 'tr-1');
INSERT INTO spans (trace_id, experiment_id, span_id, status, start_time_unix_nano, content) VALUES
    ('tr-1', 1, '1', 'OK', 0, '{SPAN}'), ('tr-2', 1, '1', 'OK', 0, '{SPAN}');
INSERT INTO assessments (assessment_id, trace_id, name, assessment_type, value,
    created_timestamp, last_updated_timestamp, source_type, valid)
    VALUES ('a-1', 'tr-1', 'good', 'feedback', '4', 1, 2, 'CODE', 0);
INSERT INTO entity_associations VALUES ('1', 'trace', 'tr-1', 'run', '{FIRST}', 0),
    ('2', 'trace', 'tr-1', 'prompt_version', 'ask/1', 0);
INSERT INTO registered_models (name, creation_time) VALUES ('ask', 3);
INSERT INTO registered_model_tags (key, value, name) VALUES ('mlflow.prompt.is_prompt', 'true', 'ask');
INSERT INTO model_versions (name, version, creation_time, source) VALUES ('ask', 1, 4, 'dummy-source');
INSERT INTO model_version_tags (key, value, name, version) VALUES ('mlflow.prompt.is_prompt', 'true', 'ask', 1),
    ('mlflow.prompt.text', hex(zeroblob(20000)), 'ask', 1);
"""


async def checked_store(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    async with connect_async("memory:") as connected:
        yield MlflowStore(AsyncMetadata(connected), str(tmp_path / "root"))
        assert not (await check(connected)).faults


def database(path, changes=MORE, replace=()):
    script = (WRITTEN / "mlflow.sql").read_text("utf-8") + changes
    if sqlite3.sqlite_version_info < (3, 31):
        script = script.replace("GENERATED ALWAYS AS (end_time_unix_nano - start_time_unix_nano) STORED", "")
    for old, new in replace:
        script = script.replace(old, new)
    with closing(sqlite3.connect(path)) as db:
        db.executescript("PRAGMA synchronous = OFF;" + script)
    return f"sqlite:///{path}"


async def bring(store, place, **options):
    return await import_mlflow(store.metadata, read_mlflow(place, **options))


def as_dict(pairs):
    return {each.key: each.value for each in pairs}


async def census(metadata):
    """Count the records of a store by kind, and its tags, parameters and points."""
    found = Counter()
    async for record in export(metadata):
        found[getattr(record, "type", type(record).__name__)] += 1
        found.update({name: len(getattr(record, name, ())) for name in ("tags", "params", "points")})
    return found


def change(place, script):
    with closing(sqlite3.connect(place.removeprefix("sqlite:///"), timeout=0)) as db:
        db.executescript("PRAGMA synchronous = OFF;" + script)


def directory(parent):
    with tarfile.open(WRITTEN / "mlruns.tar.xz") as archive:
        archive.extractall(parent, filter="data")
    return parent / "mlruns"


async def read_traces(metadata):
    traces = await open_traces(metadata.backend)
    return {trace.info.trace_id: trace async for _, trace in read_whole_traces(traces, await metadata.revision())}


async def read_everything(store):
    """Return what MLflow's API shows of the entities in `MORE` and `TRACES`."""
    return {
        "experiments": await store.experiments.search("", [], "ALL", 100, None),
        "runs": [repr(await store.reader.get(each)) for each in (FIRST, CHILD, THIRD)],  # they have NaNs
        "logged": await store.logged_models.get(MODEL, allow_deleted=True),
        "models": await store.registry.search.models(),
        "versions": await store.registry.search.versions(),
        "traces": await read_traces(store.metadata),
    }


async def read_first_import(store, place):
    """Return what a store shows that has imported only the present state of a source."""
    fresh = MlflowStore(AsyncMetadata(store.metadata.store, prefix="fresh/"), store.artifacts)
    await bring(fresh, place)
    return await read_everything(fresh)
