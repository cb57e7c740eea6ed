"""The saved result of one measurement.

NAME/record.json    its `Record`, written when the command has ended
NAME/stdout, stderr the command's output
NAME/results/       the results directory of a ``synod bench`` command
"""

from __future__ import annotations

import json
from functools import cached_property
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.report.views import ExperimentView, experiments_of
from bench.results import MANIFEST, read_manifest, read_results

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


class Saved:
    """Reads the directory of one measurement."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.record = msgspec.json.decode((directory / RECORD).read_bytes(), type=Record)
        self.results = directory / RESULTS

    @property
    def usable(self) -> bool:
        """True after success, and for a suite that ran to its end: its verdicts show the runs that failed."""
        return not self.record.error or (
            (self.results / MANIFEST).exists() and bool(read_manifest(self.results).finished)
        )

    @cached_property
    def output(self) -> Any:
        """The JSON that the command printed."""
        return json.loads((self._directory / "stdout").read_bytes())

    @cached_property
    def experiments(self) -> list[ExperimentView]:
        """The experiments of a ``synod bench`` command."""
        return experiments_of(read_results(self.results))


def read_saved(directory: Path) -> dict[str, Saved]:
    """Return the measurements that have ended, by name."""
    return {path.parent.name: Saved(path.parent) for path in sorted(directory.glob(f"*/{RECORD}"))}
