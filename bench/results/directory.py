"""Reads and writes the files of a results directory, tolerating partial results."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from bench.results.records import FORMAT, Manifest, PlannedRun, ResultsError, RunResult
from bench.results.weighting import reweigh_pooled
from replica.files.atomic_files import write_atomically

MANIFEST: Final = "manifest.json"
RUNS: Final = "runs"
HISTORIES: Final = "histories"
LOGS: Final = "logs"
PLOTS: Final = "plots"
REPORT: Final = "report.html"


class ResultSet(msgspec.Struct, kw_only=True):
    """A loaded results directory. ``missing`` lists planned runs without a file, ``problems`` unreadable files."""

    path: Path
    manifest: Manifest
    runs: list[RunResult]
    missing: list[PlannedRun]
    problems: list[str]

    @property
    def complete(self) -> bool:
        """True if the suite finished and every planned run is readable."""
        return bool(self.manifest.finished) and not self.missing and not self.problems


def read_results(path: str | Path) -> ResultSet:
    """Load a results directory, with the runs in their planned order.

    Raises `ResultsError` if the manifest is unreadable. Other missing or unreadable files are listed in the result.
    """
    directory = Path(path)
    manifest = read_manifest(directory)
    problems: list[str] = []
    result: dict[str, RunResult] = {}
    for file in sorted((directory / RUNS).glob("*.json")):
        try:
            run = msgspec.json.decode(file.read_bytes(), type=RunResult)
            if run.format == 1:
                reweigh_pooled(run)
        except (OSError, msgspec.DecodeError, ResultsError) as error:
            problems.append(f"{file.relative_to(directory)} cannot be read: {error}")
            continue
        if run.format > FORMAT:
            problems.append(f"{file.relative_to(directory)} was written by a newer release (format {run.format})")
            continue
        result[run.id] = run
    order = {planned.id: position for position, planned in enumerate(manifest.planned)}
    runs = sorted(result.values(), key=lambda run: (order.get(run.id, len(order)), run.id))
    missing = [planned for planned in manifest.planned if planned.id not in result]
    return ResultSet(path=directory, manifest=manifest, runs=runs, missing=missing, problems=problems)


def read_manifest(folder: Path) -> Manifest:
    """Read the manifest of a results directory. Raises `ResultsError`."""
    path = folder / MANIFEST
    try:
        manifest = msgspec.json.decode(path.read_bytes(), type=Manifest)
    except FileNotFoundError:
        raise ResultsError(f"{folder} holds no results (no {MANIFEST})") from None
    except (OSError, msgspec.DecodeError) as error:
        raise ResultsError(f"{path} cannot be read: {error}") from None
    if manifest.format > FORMAT:
        raise ResultsError(f"{path} was written by a newer release (format {manifest.format}, known: {FORMAT})")
    return manifest


def write_manifest(folder: Path, manifest: Manifest) -> None:
    """Replace the manifest atomically."""
    write_result_file(folder / MANIFEST, msgspec.json.format(msgspec.json.encode(manifest), indent=2) + b"\n")


def write_run(folder: Path, run: RunResult) -> Path:
    """Write a run's file atomically, and return its path."""
    path = folder / RUNS / f"{run.id}.json"
    write_result_file(path, msgspec.json.encode(run) + b"\n")
    return path


def history_path(folder: Path, run_id: str) -> Path:
    """Return the path of a run's history file."""
    return folder / HISTORIES / f"{run_id}.jsonl"


def write_result_file(path: Path, data: bytes) -> None:
    """Write a file atomically, and create its directory if need be."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(path, data)
