"""Conversion of MLflow's file store, the directory ``mlruns``, to a temporary database with MLflow's tables."""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from replica.metadata.transfer.files import TransferFileError

_COLUMNS: Final = {
    "experiments": "experiment_id name artifact_location lifecycle_stage creation_time last_update_time",
    "experiment_tags": "experiment_id key value",
    "runs": "run_uuid name user_id status start_time end_time lifecycle_stage artifact_uri experiment_id deleted_time",
    "params": "run_uuid key value",
    "tags": "run_uuid key value",
    "metrics": "run_uuid key value timestamp step is_nan",
    "datasets": "dataset_uuid experiment_id name digest dataset_source_type dataset_source dataset_schema "
    "dataset_profile",
    "inputs": "source_id destination_id input_uuid source_type destination_type step",
    "input_tags": "input_uuid name value",
    "logged_models": "model_id experiment_id name artifact_location creation_timestamp_ms last_updated_timestamp_ms "
    "status lifecycle_stage model_type source_run_id status_message",
    "logged_model_params": "model_id param_key param_value",
    "logged_model_tags": "model_id tag_key tag_value",
    "logged_model_metrics": "model_id metric_name metric_timestamp_ms metric_step metric_value run_id dataset_name "
    "dataset_digest",
    "registered_models": "name creation_time last_updated_time description",
    "registered_model_tags": "name key value",
    "registered_model_aliases": "name alias version",
    "model_versions": "name version creation_time last_updated_time description user_id current_stage source run_id "
    "status status_message run_link storage_location",
    "model_version_tags": "name version key value",
    "trace_info": "request_id",
    "unknown_directories": "path",
}
"""The first column of each table is indexed."""

_STATUSES: Final = {1: "RUNNING", 2: "SCHEDULED", 3: "FINISHED", 4: "FAILED", 5: "KILLED"}


def load_directory(directory: Path) -> sqlite3.Connection:
    """Read a file store into a database that is deleted when it is closed. Raises `TransferFileError`."""
    experiments = [*_entries(directory), *_entries(directory / ".trash")]
    if not experiments and not any(_entries(directory / "models")):
        raise TransferFileError(f"{directory}: not an MLflow directory: no subdirectory has a meta.yaml")
    db = sqlite3.connect("")
    db.row_factory = sqlite3.Row
    try:
        for table, columns in _COLUMNS.items():
            db.execute(f"CREATE TABLE {table} ({columns.replace(' ', ', ')})")
            db.execute(f"CREATE INDEX by_{table} ON {table} ({columns.split()[0]})")
        db.execute("CREATE INDEX by_destination ON inputs (destination_id)")
        loader = _Loader(db)
        for place in experiments:
            loader.load_experiment(place)
        for place in _entries(directory / "models"):
            loader.load_registered_model(place)
    except BaseException as error:
        db.close()
        if isinstance(error, OSError | OverflowError):
            raise TransferFileError(f"{directory}: it cannot be read: {error}") from None
        raise
    return db


class _Loader:
    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def load_experiment(self, place: Path) -> None:
        meta = _read_meta(place)
        if "experiment_id" not in meta:
            self._insert("unknown_directories", path=str(place))
            return
        identity = str(meta["experiment_id"])
        stage = "deleted" if place.parent.name == ".trash" else meta.get("lifecycle_stage")
        self._insert("experiments", meta, experiment_id=identity, lifecycle_stage=stage)
        self._insert_files("experiment_tags", place / "tags", identity)
        for each in _entries(place / "datasets"):
            dataset = {f"dataset_{name}": value for name, value in _read_meta(each).items()}
            names = {"name": dataset.get("dataset_name"), "digest": dataset.get("dataset_digest")}
            self._insert("datasets", dataset | names, dataset_uuid=f"{identity}/{each.name}", experiment_id=identity)
        for each in _entries(place / "models"):
            self._load_logged_model(each, identity)
        for each in (place / "traces").glob("*"):
            self._insert("trace_info", request_id=each.name)
        for each in _entries(place):
            self._load_run(each, identity)

    def _load_run(self, place: Path, experiment: str) -> None:
        meta, run = _read_meta(place), place.name
        if "run_id" not in meta and "run_uuid" not in meta:
            self._insert("unknown_directories", path=str(place))
            return
        status = _STATUSES.get(meta.get("status", 0))
        self._insert("runs", meta, run_uuid=run, name=meta.get("run_name"), status=status, experiment_id=experiment)
        self._insert_files("params", place / "params", run)
        self._insert_files("tags", place / "tags", run)
        for key, time_ms, value, step, _ in _points(place / "metrics"):
            self._db.execute(
                "INSERT INTO metrics VALUES (?,?,?,?,?,?)", (run, key, value, time_ms, step, math.isnan(value))
            )
        for each in (*_entries(place / "inputs"), *_entries(place / "outputs")):
            meta = _read_meta(each)
            other, identity = str(meta.get("source_id")), f"{run}/{each.name}"
            if meta.get("source_type") == "DATASET":
                ends = f"{experiment}/{other}", run, identity, "DATASET", "RUN"
            else:
                way = "OUTPUT" if each.parent.name == "outputs" else "INPUT"
                ends = run, other, identity, f"RUN_{way}", f"MODEL_{way}"
            self._insert("inputs", dict(zip(_COLUMNS["inputs"].split(), (*ends, meta.get("step")), strict=True)))
            for name, value in tags.items() if isinstance(tags := meta.get("tags"), dict) else ():
                self._insert("input_tags", input_uuid=identity, name=name, value=value)

    def _load_logged_model(self, place: Path, experiment: str) -> None:
        meta, model = _read_meta(place), place.name
        times = {f"{each}_timestamp_ms": meta.get(f"{each}_timestamp") for each in ("creation", "last_updated")}
        self._insert("logged_models", meta | times, model_id=model, experiment_id=experiment)
        self._insert_files("logged_model_params", place / "params", model)
        self._insert_files("logged_model_tags", place / "tags", model)
        for key, time_ms, value, step, rest in _points(place / "metrics"):
            run, *dataset = rest or [""]
            labels = run, " ".join(dataset[:-1]), "".join(dataset[-1:])
            self._db.execute(
                "INSERT INTO logged_model_metrics VALUES (?,?,?,?,?,?,?,?)", (model, key, time_ms, step, value, *labels)
            )

    def load_registered_model(self, place: Path) -> None:
        meta = _read_meta(place)
        name = str(meta.get("name", place.name))
        self._insert("registered_models", meta | _times(meta), name=name)
        self._insert_files("registered_model_tags", place / "tags", name)
        for alias, path in _files(place / "aliases"):
            self._insert("registered_model_aliases", name=name, alias=alias, version=_read_text(path).strip())
        for each in _entries(place):
            meta = _read_meta(each)
            if not str(meta.get("version")).isdecimal():
                self._insert("unknown_directories", path=str(each))
                continue
            self._insert("model_versions", meta | _times(meta), name=name, version=int(meta["version"]))
            self._insert_files("model_version_tags", each / "tags", name, int(meta["version"]))

    def _insert(self, table: str, meta: Mapping[str, Any] | None = None, /, **more: object) -> None:
        values = [more[name] if name in more else (meta or {}).get(name) for name in _COLUMNS[table].split()]
        plain = [each if isinstance(each, str | int | float | None) else str(each) for each in values]
        self._db.execute(f"INSERT INTO {table} VALUES ({','.join('?' * len(plain))})", plain)  # noqa: S608 - a constant

    def _insert_files(self, table: str, directory: Path, *owner: object) -> None:
        for key, path in _files(directory):
            self._insert(table, dict(zip(_COLUMNS[table].split(), (*owner, key, _read_text(path)), strict=True)))


def _times(meta: Mapping[str, Any]) -> dict[str, Any]:
    return {f"{each}_time": meta.get(f"{each}_timestamp") for each in ("creation", "last_updated")}


def _entries(directory: Path) -> Iterator[Path]:
    """Yield the subdirectories that have a ``meta.yaml``."""
    if directory.is_dir():
        for name in sorted(each.name for each in directory.iterdir()):
            if (directory / name / "meta.yaml").is_file():
                yield directory / name


def _files(directory: Path) -> Iterator[tuple[str, Path]]:
    """Yield the files under a directory, with their relative paths."""
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            yield bytes(path.relative_to(directory)).decode(errors="backslashreplace"), path


def _read_text(path: Path) -> str:
    return path.read_bytes().decode(errors="backslashreplace")


def _read_meta(directory: Path) -> dict[str, Any]:
    """Parse a directory's ``meta.yaml``."""
    try:
        import yaml
    except ModuleNotFoundError:
        raise TransferFileError("reading an MLflow directory needs PyYAML: pip install pyyaml") from None
    path = directory / "meta.yaml"
    try:
        found = yaml.load(path.read_text("utf-8"), getattr(yaml, "CSafeLoader", yaml.SafeLoader))  # noqa: S506 - both are safe
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise TransferFileError(f"{path}: it cannot be read: {error}") from None
    return found if isinstance(found, dict) else {}


def _points(directory: Path) -> Iterator[tuple[str, int, float, int, list[str]]]:
    """Parse the lines ``TIME VALUE STEP …`` of each metric's file."""
    for key, path in _files(directory):
        with path.open(encoding="utf-8", errors="backslashreplace") as lines:
            for number, line in enumerate(lines, 1):
                parts = line.split()
                try:
                    point = int(parts[0]), float(parts[1]), int(parts[2]) if len(parts) > 2 else 0
                except (ValueError, IndexError):
                    raise TransferFileError(f"{path}, line {number}: {line[:80]!r} is not a metric point") from None
                yield key, *point, parts[3:]
