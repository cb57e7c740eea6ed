"""Generates finished runs, and loads the same ones into Synod and into MLflow's tables in PostgreSQL."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from bench.micro.micro_metadata.scale import log
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import ACTIVE, RunInfo
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, run_fields
from synod.metadata.model import RUN_TYPE, SERIAL_BITS, Execution, Point
from synod.metadata.model.identifiers import default_artifact_uri
from synod.metadata.objects.params import write_params
from synod.metadata.objects.spellings import parse_param
from synod.metadata.storage.transaction import TransactionBuilder

START_MS: Final = 1_700_000_000_000

WRITERS: Final = 64
SMALL_RUNS_IN_TRANSACTION: Final = 9

WIDE_PARAMS: Final = 200
WIDE_METRICS: Final = tuple(f"metric_{number}" for number in range(30))

_COPIED_RUNS: Final = 1000
"""Runs whose rows are in memory at once."""


class StoredRun(NamedTuple):
    """A run with one point of each metric."""

    info: RunInfo
    metrics: dict[str, float]
    params: dict[str, str]


def run_id_of(number: int) -> str:
    """Return MLflow's id of a generated run."""
    return f"f{random.Random(number).getrandbits(124):031x}"


def _run_info(number: int, experiment_id: str) -> RunInfo:
    return RunInfo(
        run_id=run_id_of(number),
        run_name=f"run-{number}",
        experiment_id=experiment_id,
        user_id="bench",
        status="FINISHED",
        start_time=START_MS + number,
        end_time=START_MS + number + 1000,
        artifact_uri=default_artifact_uri(experiment_id, run_id_of(number)),
        lifecycle_stage=ACTIVE,
    )


def small_runs(count: int, *, seed: int = 1, experiment_id: str = "0") -> Iterator[StoredRun]:
    """Yield runs of one experiment, with three parameters and three metrics."""
    rng = random.Random(seed)
    for number in range(count):
        params = {"lr": str(rng.choice((0.1, 0.01))), "opt": rng.choice(("adam", "sgd", "lion")), "seed": str(number)}
        metrics = {name: rng.random() for name in ("loss", "acc", "f1")}
        yield StoredRun(_run_info(number, experiment_id), metrics, params)


def wide_runs(experiment_ids: Sequence[str]) -> Iterator[StoredRun]:
    """Yield a run for each item, as wide as those of Hugging Face's Trainer. Most parameters never change."""
    rng, settings = random.Random(1), ("0", "1.0", "True", "False", "None", "linear", "./output", "5e-05")
    constant = {f"argument_{number}": rng.choice(settings) for number in range(WIDE_PARAMS - 2)}
    for number, experiment_id in enumerate(experiment_ids):
        params = constant | {"seed": str(number), "opt": rng.choice(("adam", "sgd", "lion"))}
        yield StoredRun(_run_info(number, experiment_id), {name: rng.random() for name in WIDE_METRICS}, params)


async def fill_synod(
    endpoints: str, runs: Iterator[StoredRun], runs_in_transaction: int = SMALL_RUNS_IN_TRANSACTION
) -> None:
    """Store runs as a console would, but faster. Their experiments must exist, except the default one."""
    async with connect_async(endpoints, timeout_s=300.0) as connection:
        store = MlflowStore(AsyncMetadata(connection), "")
        backend = store.metadata.backend
        await backend.types.define_built_in(RUN_TYPE)
        experiments = {"0": (await store.experiments.ensure("0")).id}

        async def build(batch: list[StoredRun], txn: TransactionBuilder) -> None:
            typedef = await backend.types.type_in(txn, "execution", RUN_TYPE)
            for info, metrics, params in batch:
                if info.experiment_id not in experiments:
                    experiments[info.experiment_id] = (await store.experiments.resolve(info.experiment_id)).id
                identity = typedef.number << SERIAL_BITS | await backend.db.serial()
                await backend.writer.create(txn, typedef, Execution(id=identity, type=RUN_TYPE, **run_fields(info)))
                await backend.writer.link(txn, "member", identity, experiments[info.experiment_id])
                write_params(backend.db, txn, identity, {name: parse_param(text) for name, text in params.items()})
                await backend.appender.write_distinct(
                    txn, identity, {name: [Point(0, value, START_MS)] for name, value in metrics.items()}
                )

        async def write() -> None:
            while batch := list(islice(runs, runs_in_transaction)):
                await backend.db.transact("import", partial(build, batch))

        await asyncio.gather(*(write() for _ in range(WRITERS)))
        await backend.merger.merge_all()
        log("the runs are in Synod")


def fill_postgresql(database: str, runs: Iterator[StoredRun]) -> None:
    """Copy runs into MLflow's tables, and refresh the statistics. Their experiments must exist."""
    import psycopg  # an extra

    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("SET session_replication_role = replica")  # checks of foreign keys take most of the time
        while batch := list(islice(runs, _COPIED_RUNS)):
            for table, rows in _rows(batch).items():
                with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
                    for row in rows:
                        copy.write_row(row)
        connection.execute("VACUUM ANALYZE")
    log("the runs are in PostgreSQL")


def _rows(runs: Iterable[StoredRun]) -> dict[str, list[tuple[Any, ...]]]:
    attributes = "run_uuid, name, experiment_id, user_id, status, start_time, end_time, artifact_uri, lifecycle_stage"
    point = "run_uuid, key, value, timestamp, step, is_nan"
    tables: dict[str, list[tuple[Any, ...]]] = {f"runs ({attributes})": [], "params (run_uuid, key, value)": []}
    tables |= {"tags (run_uuid, key, value)": [], f"metrics ({point})": []}
    run_rows, param_rows, tags, points = tables.values()
    tables[f"latest_metrics ({point})"] = points
    for info, metrics, params in runs:
        run_rows.append((info.run_id, *msgspec.structs.astuple(info)[2:]))
        param_rows += [(info.run_id, *each) for each in params.items()]
        tags.append((info.run_id, RUN_NAME_TAG, info.run_name))
        points += [(info.run_id, *each, START_MS, 0, False) for each in metrics.items()]
    return tables
