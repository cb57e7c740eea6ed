"""Import reader for an MLflow file store or SQLite database. It needs no MLflow, and does not modify the source.

An experiment becomes a context, a run an execution of type `RUN`, a registered model version an artifact of type
`MODEL`, and an input data set an artifact of type `DATASET`. Parameters become custom properties, and tags stay tags.
MLflow's run names are not unique: the first run keeps a name, and all have it as the tag ``mlflow.runName``. Deleted
runs are left out and counted.
"""

from __future__ import annotations

import math
import sqlite3
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import msgspec

from replica.extras import install_packages_command
from replica.metadata.model import CANCELED, COMPLETE, EXPERIMENT, FAILED, RUNNING
from replica.metadata.transfer.files import TransferFileError
from replica.metadata.transfer.records import (
    AliasRecord,
    EdgeRecord,
    Header,
    LeftOut,
    ObjectRecord,
    PointsRecord,
    Record,
    TypeRecord,
    escape_floats,
)

RUN: Final = "MLflowRun"
MODEL: Final = "MLflowModel"
DATASET: Final = "MLflowDataset"

STATES: Final = {"RUNNING": RUNNING, "SCHEDULED": RUNNING, "FINISHED": COMPLETE, "FAILED": FAILED, "KILLED": CANCELED}
STATE_NAMES: Final = ("", "RUNNING", "SCHEDULED", "FINISHED", "FAILED", "KILLED")
"""The states by their number in a file store."""

POINTS_PER_RECORD: Final = 1000


class Run(msgspec.Struct, kw_only=True):
    """An MLflow run, from either kind of store."""

    id: str
    experiment: str
    name: str = ""
    state: str = "FINISHED"
    started: int = 0
    ended: int = 0
    params: dict[str, str] = {}
    tags: dict[str, str] = {}


def read_mlflow(place: str) -> Iterator[Record]:
    """Yield the records of ``sqlite:///FILE``, a directory, or ``file:PATH``. Raises `TransferFileError`."""
    if place.startswith("sqlite:///"):
        path = Path(place.removeprefix("sqlite:///"))
        if not path.is_file():
            raise TransferFileError(f"{path}: there is no such file")
        yield from _read_database(path)
        return
    directory = Path(place.removeprefix("file://").removeprefix("file:"))
    if "://" in place and not place.startswith("file://"):
        raise TransferFileError(f"{place}: expected an MLflow directory or sqlite:///FILE; copy the data there first")
    if not directory.is_dir():
        raise TransferFileError(f"{directory}: there is no such directory")
    yield from _read_directory(directory)


def _types() -> Iterator[Record]:
    yield TypeRecord(kind="execution", name=RUN, description="a run of MLflow")
    yield TypeRecord(kind="artifact", name=MODEL, description="a registered version of a model of MLflow")
    yield TypeRecord(kind="artifact", name=DATASET, description="a data set that a run of MLflow was given")


class _UniqueNames:
    """Gives each name to the first object that claims it."""

    def __init__(self) -> None:
        self._taken: set[str] = set()

    def first(self, name: str) -> str | None:
        """Return the name if it is still free, otherwise None."""
        if not name or name in self._taken:
            return None
        self._taken.add(name)
        return name


def _run(run: Run, names: _UniqueNames) -> Iterator[Record]:
    tags = {**run.tags, "mlflow.runName": run.name} if run.name else run.tags
    yield ObjectRecord(
        id=run.id,
        kind="execution",
        type=RUN,
        name=names.first(run.name),
        external_id=f"mlflow:{run.id}",
        custom=run.params,
        tags={name: value for name, value in tags.items() if value},
        create_time_ms=run.started,
        update_time_ms=run.ended or run.started,
        state=STATES.get(run.state, COMPLETE),
    )
    yield EdgeRecord(kind="member", source=run.id, target=f"experiment {run.experiment}")


def _experiment(identity: str, name: str, created: int) -> Record:
    return ObjectRecord(
        id=f"experiment {identity}",
        kind="context",
        type=EXPERIMENT,
        name=name,
        external_id=f"mlflow:experiment:{identity}",
        create_time_ms=created,
        update_time_ms=created,
    )


def _points(run: str, metric: str, points: list[tuple[int, float, int]]) -> Iterator[Record]:
    for at in range(0, len(points), POINTS_PER_RECORD):
        batch = [(step, escape_floats(value), time_ms) for step, value, time_ms in points[at : at + POINTS_PER_RECORD]]
        yield PointsRecord(object=run, metric=metric, points=batch)


def _model(name: str, version: int, *, run: str, uri: str, created: int, meta: dict[str, Any]) -> Iterator[Record]:
    identity = f"model {name}/{version}"
    yield ObjectRecord(
        id=identity,
        kind="artifact",
        type=MODEL,
        name=f"{name}/{version}",
        external_id=f"mlflow:model:{name}/{version}",
        custom={key: value for key, value in meta.items() if value},
        create_time_ms=created,
        update_time_ms=created,
        uri=uri,
    )
    if run:
        yield EdgeRecord(kind="output", source=run, target=identity)


# -------------------------------------------------------------------------------------------------------- the database


def _read_database(path: Path) -> Iterator[Record]:
    try:
        with closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)) as db:
            db.row_factory = sqlite3.Row
            yield from _rows(db, path)
    except sqlite3.Error as error:
        raise TransferFileError(f"{path}: it cannot be read as MLflow's database: {error}") from None


def _rows(db: sqlite3.Connection, path: Path) -> Iterator[Record]:
    tables = {row[0] for row in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
    missing = {"experiments", "runs", "params", "metrics", "tags"} - tables
    if missing:
        raise TransferFileError(f"{path}: not an MLflow database: there is no table {min(missing)!r}")
    first = db.execute("SELECT min(artifact_location) FROM experiments").fetchone()[0]
    yield Header(origin=f"mlflow:{first}")
    yield from _types()
    live = "lifecycle_stage = 'active'"
    for row in db.execute(f"SELECT * FROM experiments WHERE {live} ORDER BY experiment_id"):  # noqa: S608 - built from constants
        yield _experiment(str(row["experiment_id"]), row["name"], _ms(row, "creation_time"))
    names, runs = _UniqueNames(), set[str]()
    active_runs = f"FROM runs JOIN experiments e USING (experiment_id) WHERE runs.{live} AND e.{live}"
    for row in db.execute(f"SELECT runs.* {active_runs} ORDER BY start_time, run_uuid").fetchall():
        identity = row["run_uuid"]
        runs.add(identity)
        pairs = "SELECT key, value FROM {} WHERE run_uuid = ?"
        tags = dict(db.execute(pairs.format("tags"), (identity,)).fetchall())
        run = Run(
            id=identity,
            experiment=str(row["experiment_id"]),
            name=tags.pop("mlflow.runName", "") or row["name"] or "",
            state=row["status"],
            started=_ms(row, "start_time"),
            ended=_ms(row, "end_time"),
            params=dict(db.execute(pairs.format("params"), (identity,)).fetchall()),
            tags=tags,
        )
        yield from _run(run, names)
        points: dict[str, list[tuple[int, float, int]]] = defaultdict(list)
        query = (
            "SELECT key, value, timestamp, step, is_nan FROM metrics WHERE run_uuid = ? ORDER BY key, step, timestamp"
        )
        for key, value, time_ms, step, is_nan in db.execute(query, (identity,)):
            points[key].append((step, math.nan if is_nan else _restore_infinity(value), time_ms))
        for key, batch in points.items():
            yield from _points(identity, key, batch)
    if "model_versions" in tables:
        for row in db.execute("SELECT * FROM model_versions ORDER BY name, version"):
            meta = {"stage": row["current_stage"], "description": row["description"]}
            yield from _model(
                row["name"],
                row["version"],
                run=row["run_id"] if row["run_id"] in runs else "",
                uri=row["source"] or "",
                created=_ms(row, "creation_time"),
                meta=meta,
            )
    if "registered_model_aliases" in tables:
        for row in db.execute("SELECT name, alias, version FROM registered_model_aliases ORDER BY name, alias"):
            yield AliasRecord(alias=f"{row['name']}@{row['alias']}", target=f"model {row['name']}/{row['version']}")
    if {"datasets", "inputs"} <= tables:
        yield from _inputs(db, runs)
    total = db.execute("SELECT count(*) FROM runs").fetchone()[0]
    if total > len(runs):
        yield LeftOut(what="deleted runs", count=total - len(runs))


def _inputs(db: sqlite3.Connection, runs: set[str]) -> Iterator[Record]:
    names = _UniqueNames()
    for row in db.execute("SELECT * FROM datasets ORDER BY dataset_uuid").fetchall():
        identity = f"dataset {row['dataset_uuid']}"
        yield ObjectRecord(
            id=identity,
            kind="artifact",
            type=DATASET,
            name=names.first(row["name"]),
            external_id=f"mlflow:dataset:{row['dataset_uuid']}",
            custom={"source": row["dataset_source"] or "", "name": row["name"]},
            digest=row["digest"] or "",
        )
        used = "SELECT DISTINCT destination_id FROM inputs WHERE source_type = 'DATASET' AND source_id = ?"
        for (run,) in db.execute(used, (row["dataset_uuid"],)):
            if run in runs:
                yield EdgeRecord(kind="input", source=identity, target=run)


def _ms(row: sqlite3.Row, name: str) -> int:
    """Return a timestamp column, or 0 if an older schema lacks it."""
    return int(row[name] or 0) if name in row.keys() else 0  # noqa: SIM118 - `in` on a row tests its values


def _restore_infinity(value: float) -> float:
    """Convert the largest finite float, which MLflow stores for infinity, back to infinity."""
    return math.copysign(math.inf, value) if abs(value) >= 1.7976931348623157e308 else value


# -------------------------------------------------------------------------------------------------------- the directory


def _read_directory(directory: Path) -> Iterator[Record]:
    experiments = [each for each in sorted(directory.iterdir()) if (each / "meta.yaml").is_file()]
    if not experiments:
        raise TransferFileError(f"{directory}: not an MLflow directory: no subdirectory has a meta.yaml")
    first = _read_meta(experiments[0])
    yield Header(origin=f"mlflow:{first.get('artifact_location')}")
    yield from _types()
    names, deleted, runs = _UniqueNames(), 0, set[str]()
    for place in experiments:
        meta = _read_meta(place)
        if "experiment_id" not in meta or meta.get("lifecycle_stage") == "deleted":
            continue
        yield _experiment(str(meta["experiment_id"]), str(meta["name"]), int(meta.get("creation_time") or 0))
        for each in sorted(place.iterdir()):
            if not (each / "meta.yaml").is_file():
                continue
            run_meta = _read_meta(each)
            if "run_id" not in run_meta:
                continue
            if run_meta.get("lifecycle_stage") == "deleted":
                deleted += 1
                continue
            runs.add(each.name)
            tags = _read_files(each / "tags")
            run = Run(
                id=each.name,
                experiment=str(meta["experiment_id"]),
                name=tags.pop("mlflow.runName", "") or str(run_meta.get("run_name") or ""),
                state=STATE_NAMES[int(run_meta.get("status") or 0)],
                started=int(run_meta.get("start_time") or 0),
                ended=int(run_meta.get("end_time") or 0),
                params=_read_files(each / "params"),
                tags=tags,
            )
            yield from _run(run, names)
            for metric, text in _read_files(each / "metrics").items():
                yield from _points(each.name, metric, _parse_points(each / "metrics" / metric, text))
    yield from _registered_models(directory / "models", runs)
    if deleted:
        yield LeftOut(what="deleted runs", count=deleted)


def _registered_models(directory: Path, runs: set[str]) -> Iterator[Record]:
    for place in sorted(directory.glob("*/version-*/meta.yaml")):
        meta = _read_meta(place.parent)
        run = str(meta.get("run_id") or "")
        yield from _model(
            str(meta["name"]),
            int(meta["version"]),
            run=run if run in runs else "",
            uri=str(meta.get("source") or ""),
            created=int(meta.get("creation_timestamp") or 0),
            meta={"stage": meta.get("current_stage"), "description": meta.get("description")},
        )
    for place in sorted(directory.glob("*/aliases/*")):
        name = str(_read_meta(place.parent.parent)["name"])
        yield AliasRecord(alias=f"{name}@{place.name}", target=f"model {name}/{place.read_text('utf-8').strip()}")


def _read_meta(directory: Path) -> dict[str, Any]:
    """Parse a directory's ``meta.yaml``."""
    try:
        import yaml
    except ModuleNotFoundError:
        raise TransferFileError(
            f"reading an MLflow directory needs PyYAML: {install_packages_command(['pyyaml'])}"
        ) from None
    path = directory / "meta.yaml"
    try:
        found = yaml.safe_load(path.read_text("utf-8"))
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise TransferFileError(f"{path}: it cannot be read: {error}") from None
    return found if isinstance(found, dict) else {}


def _read_files(directory: Path) -> dict[str, str]:
    """Read the files under a directory, by relative path."""
    return {
        path.relative_to(directory).as_posix(): path.read_text("utf-8")
        for path in sorted(directory.rglob("*"))
        if path.is_file()
    }


def _parse_points(path: Path, text: str) -> list[tuple[int, float, int]]:
    """Parse lines of ``time value step``."""
    points = []
    for number, line in enumerate(text.splitlines(), 1):
        parts = line.split()
        try:
            points.append((int(parts[2]) if len(parts) > 2 else 0, float(parts[1]), int(parts[0])))
        except (ValueError, IndexError):
            raise TransferFileError(f"{path}, line {number}: {line[:80]!r} is not a metric point") from None
    return sorted(points, key=lambda point: (point[0], point[2]))
