"""Conversion of MLflow's file store, the directory ``mlruns``, to a temporary database with MLflow's tables."""

from __future__ import annotations

import errno
import math
import os
import re
import sqlite3
import stat
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from synod.metadata.mlflow.importer.trace_rows import assessment_row, trace_row
from synod.metadata.transfer.databases import temporary_database
from synod.metadata.transfer.files import TransferFileError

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
    "trace_info": "request_id experiment_id timestamp_ms execution_time_ms status client_request_id request_preview "
    "response_preview",
    "trace_tags": "request_id key value",
    "trace_request_metadata": "request_id key value",
    "assessments": "trace_id assessment_id name assessment_type value error created_timestamp last_updated_timestamp "
    "source_type source_id span_id rationale overrides valid assessment_metadata",
    "damaged_entries": "path problem",
    "torn_lines": "path problem",
    "unknown_directories": "path",
}
"""The first column of each table is indexed."""

_STATUSES: Final = {1: "RUNNING", 2: "SCHEDULED", 3: "FINISHED", 4: "FAILED", 5: "KILLED"}

_ENTRY_NAME: Final = re.compile(r"(version-)?[0-9]+|(m-|tr-)?[0-9a-f]{32}")

_JOINED: Final = re.compile(r"\S+ \S+ -?[0-9]{13,} (?:[-+.e0-9]+|nan|-?inf) -?[0-9]+\s")
"""A line that was cut in its step, followed by the next point."""


def load_directory(directory: Path) -> sqlite3.Connection:
    """Read a file store into a database that is deleted when it is closed. Raises `TransferFileError`."""
    db = temporary_database()
    try:
        experiments = [*_entries(directory), *_entries(directory / ".trash")]
        if not experiments and not any(_entries(directory / "models")):
            raise TransferFileError(f"{directory}: not an MLflow directory: no subdirectory has a meta.yaml")
        for table, columns in _COLUMNS.items():
            db.execute(f"CREATE TABLE {table} ({columns.replace(' ', ', ')})")
            db.execute(f"CREATE INDEX by_{table} ON {table} ({columns.split()[0]})")
        db.execute("CREATE INDEX by_destination ON inputs (destination_id)")
        loader = _Loader(db)
        for place in experiments:
            loader.load(loader.load_experiment, place)
        for place in _entries(directory / "models"):
            loader.load(loader.load_registered_model, place)
    except BaseException as error:
        db.close()
        if isinstance(error, OSError | OverflowError):
            raise TransferFileError(f"{directory}: it cannot be read: {error}") from None
        raise
    return db


class _Loader:
    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def load(self, read: Callable[..., None], place: Path, *owner: str) -> None:
        """Load one entry whole, or report it. A crash or a running writer can leave any file incomplete."""
        self._db.execute("SAVEPOINT entry")
        try:
            read(place, *owner)
        except TransferFileError:
            raise
        except (OSError, ValueError, KeyError, TypeError, AttributeError, OverflowError) as error:
            self._db.execute("ROLLBACK TO entry")
            problem = f"it has no {error}" if isinstance(error, KeyError) else " ".join(str(error).split())
            self._insert("damaged_entries", path=_printable(place), problem=_printable(problem))
        self._db.execute("RELEASE entry")

    def load_experiment(self, place: Path) -> None:
        meta = _read_meta(place)
        identity = str(meta["experiment_id"])
        stage = "deleted" if place.parent.name == ".trash" else meta.get("lifecycle_stage")
        self._insert("experiments", meta, name=meta["name"], experiment_id=identity, lifecycle_stage=stage)
        self._insert_files("experiment_tags", place / "tags", identity)
        for each in _entries(place / "datasets"):
            self.load(self._load_dataset, each, identity)
        for each in _entries(place / "models"):
            self.load(self._load_logged_model, each, identity)
        for each in _entries(place / "traces", "trace_info.yaml"):
            self.load(self._load_trace, each, identity)
        for each in _entries(place):
            self.load(self._load_run, each, identity)

    def _load_dataset(self, place: Path, experiment: str) -> None:
        meta = _read_meta(place)
        dataset = {f"dataset_{name}": value for name, value in meta.items()}
        names = {"name": meta["name"], "digest": meta["digest"]}
        self._insert("datasets", dataset | names, dataset_uuid=f"{experiment}/{place.name}", experiment_id=experiment)

    def _load_trace(self, place: Path, experiment: str) -> None:
        document = _read_meta(place, "trace_info.yaml")
        self._insert("trace_info", trace_row(document), request_id=place.name, experiment_id=experiment)
        self._insert_files("trace_tags", place / "tags", place.name)
        self._insert_files("trace_request_metadata", place / "request_metadata", place.name)
        for _, path in _files(place / "assessments"):
            if path.suffix == ".yaml":
                self._insert("assessments", assessment_row(_read_meta(path.parent, path.name)), trace_id=place.name)

    def _load_run(self, place: Path, experiment: str) -> None:
        meta, run = _read_meta(place), place.name
        if not meta.keys() & {"run_id", "run_uuid", "artifact_uri"}:
            self._insert("unknown_directories", path=str(place))
            return
        if meta.get("status") is None:
            raise KeyError("status")
        status = _STATUSES.get(meta["status"], meta["status"])
        self._insert("runs", meta, run_uuid=run, name=meta.get("run_name"), status=status, experiment_id=experiment)
        self._insert_files("params", place / "params", run)
        self._insert_files("tags", place / "tags", run)
        for key, time_ms, value, step, _ in self._points(place / "metrics", 3):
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
        self._insert("logged_models", meta | times, status=meta["status"], model_id=model, experiment_id=experiment)
        self._insert_files("logged_model_params", place / "params", model)
        self._insert_files("logged_model_tags", place / "tags", model)
        for key, time_ms, value, step, rest in self._points(place / "metrics", 4):
            run, *dataset = rest or [""]
            labels = run, " ".join(dataset[:-1]), "".join(dataset[-1:])
            self._db.execute(
                "INSERT INTO logged_model_metrics VALUES (?,?,?,?,?,?,?,?)", (model, key, time_ms, step, value, *labels)
            )

    def load_registered_model(self, place: Path) -> None:
        meta = _read_meta(place)
        name = str(meta["name"])
        self._insert("registered_models", meta | _times(meta), name=name)
        self._insert_files("registered_model_tags", place / "tags", name)
        for alias, path in _files(place / "aliases"):
            self._insert("registered_model_aliases", name=name, alias=alias, version=_read_text(path).strip())
        for each in _entries(place):
            self.load(self._load_version, each, name)

    def _load_version(self, place: Path, name: str) -> None:
        meta = _read_meta(place)
        self._insert("model_versions", meta | _times(meta), name=name, version=int(meta["version"]))
        self._insert_files("model_version_tags", place / "tags", name, int(meta["version"]))

    def _points(self, directory: Path, fields: int) -> Iterator[tuple[str, int, float, int, list[str]]]:
        """Yield the points in each metric's file, and report the other lines."""
        for key, path in _files(directory):
            with path.open(encoding="utf-8", errors="backslashreplace") as lines:
                for number, line in enumerate(lines, 1):
                    if (point := _parse_point(line, fields)) is not None:
                        yield key, *point
                    elif line.strip():
                        problem = f"{line[:80]!r} is not a complete metric point"
                        self._insert("torn_lines", path=f"{_printable(path)}, line {number}", problem=problem)

    def _insert(self, table: str, meta: Mapping[str, Any] | None = None, /, **more: object) -> None:
        values = [more[name] if name in more else (meta or {}).get(name) for name in _COLUMNS[table].split()]
        plain = [each if isinstance(each, str | int | float | None) else str(each) for each in values]
        self._db.execute(f"INSERT INTO {table} VALUES ({','.join('?' * len(plain))})", plain)  # noqa: S608 - a constant

    def _insert_files(self, table: str, directory: Path, *owner: object) -> None:
        for key, path in _files(directory):
            self._insert(table, dict(zip(_COLUMNS[table].split(), (*owner, key, _read_text(path)), strict=True)))


def _times(meta: Mapping[str, Any]) -> dict[str, Any]:
    return {f"{each}_time": meta.get(f"{each}_timestamp") for each in ("creation", "last_updated")}


def _printable(text: object) -> str:
    return str(text).encode(errors="backslashreplace").decode()


def _mode(path: Path) -> int:
    """Return a path's mode, or 0 if it is missing. Since Python 3.14, `Path.is_dir` hides all other errors too."""
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}:
            return 0
        raise


def _entries(directory: Path, file: str = "meta.yaml") -> Iterator[Path]:
    """Yield the subdirectories that have a file, and the damaged entries that should have it."""
    if stat.S_ISDIR(_mode(directory)):
        for name in sorted(each.name for each in directory.iterdir()):
            if name != "lost+found" and _is_entry(directory / name, file):
                yield directory / name


def _is_entry(place: Path, file: str) -> bool:
    try:
        names = {each.name for each in place.iterdir()}
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError:  # loading it reports the error
        return True
    if file in names or not _ENTRY_NAME.fullmatch(place.name):
        return file in names
    # A database's artifact root has the same names, but holds only artifacts.
    has_runs = any(_ENTRY_NAME.fullmatch(name) and os.path.isfile(place / name / file) for name in names)
    return has_runs or not names.isdisjoint({"tags", "params", "metrics"})


def _files(directory: Path, prefix: str = "") -> Iterator[tuple[str, Path]]:
    """Yield the files under a directory, with their relative paths. Unlike `Path.rglob`, it raises `OSError`."""
    for path in sorted(directory.iterdir()) if stat.S_ISDIR(_mode(directory)) else ():
        key = prefix + os.fsencode(path.name).decode(errors="backslashreplace")
        if stat.S_ISREG(_mode(path)):
            yield key, path
        elif not path.is_symlink():
            yield from _files(path, f"{key}/")


def _read_text(path: Path) -> str:
    return path.read_bytes().decode(errors="backslashreplace")


def _read_meta(directory: Path, file: str = "meta.yaml") -> dict[str, Any]:
    """Parse a directory's YAML file. Raises `OSError` or `ValueError`."""
    try:
        import yaml
    except ModuleNotFoundError:
        raise TransferFileError("reading an MLflow directory needs PyYAML: pip install pyyaml") from None
    path = directory / file
    try:
        found = yaml.load(path.read_text("utf-8"), getattr(yaml, "CSafeLoader", yaml.SafeLoader))  # noqa: S506 - both are safe
    except yaml.YAMLError as error:
        raise ValueError(f"{file} cannot be parsed: {error}") from None
    if not isinstance(found, dict):
        raise ValueError(f"{file} is incomplete")
    return found


def _parse_point(line: str, fields: int) -> tuple[int, float, int, list[str]] | None:
    """Parse ``TIME VALUE STEP …``, or return None if it is torn. A data set adds two to the usual ``fields``."""
    parts = line.split()
    if not line.endswith("\n") or len(parts) == fields + 1 or (len(parts) > fields and _JOINED.match(line)):
        return None
    try:
        time_ms, value, step = int(parts[0]), float(parts[1]), int(parts[2]) if len(parts) > 2 else 0
    except (ValueError, IndexError):
        return None
    return (time_ms, value, step, parts[3:]) if max(abs(time_ms), abs(step)) < 1 << 63 else None
