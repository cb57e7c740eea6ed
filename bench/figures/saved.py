"""The saved result of one measurement.

NAME/record.json    its `Record`, written when the command has ended
NAME/stdout, stderr the command's output
NAME/results/       the results directory of a ``synod bench`` command
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.model.calibration_files import CALIBRATION
from bench.report.views import ExperimentView, experiments_of
from bench.results import MANIFEST, ResultSet, read_results

RECORD: Final = "record.json"
RESULTS: Final = "results"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """What ran, where, and how it ended."""

    command: str
    commit: str
    platform: str
    versions: dict[str, str]
    started: str
    seconds: float
    trial: bool
    error: str = ""

    @property
    def origin(self) -> str:
        """The code and the machine."""
        return f"commit `{self.commit}` with {self.platform}"


@dataclass(frozen=True)
class Saved:
    """What one measurement has produced."""

    record: Record
    output: Any
    """The JSON that the command printed, or the calibration that it wrote; empty if there is neither."""
    results: ResultSet | None = None
    """The runs of a ``synod bench`` command."""

    @property
    def usable(self) -> bool:
        """True after success, and for a suite that ran to its end: its verdicts show the runs that failed."""
        return not self.record.error or bool(self.results and self.results.manifest.finished)

    @cached_property
    def experiments(self) -> list[ExperimentView]:
        """The runs, grouped into experiments."""
        return experiments_of(self.results) if self.results else []


def read_saved(directory: Path) -> dict[str, Saved]:
    """Return the measurements that have ended, by name."""
    return {path.parent.name: _read(path.parent) for path in sorted(directory.glob(f"*/{RECORD}"))}


def _read(directory: Path) -> Saved:
    record, results = msgspec.json.decode((directory / RECORD).read_bytes(), type=Record), directory / RESULTS
    written = results / CALIBRATION if CALIBRATION in record.command else directory / "stdout"
    try:
        output = json.loads(written.read_bytes())
    except (FileNotFoundError, ValueError):  # a suite prints tables, and a command that failed may print nothing
        output = {}
    return Saved(record, output, read_results(results) if (results / MANIFEST).exists() else None)
