"""Saved measurements from made-up runs."""

from pathlib import Path

from bench.figures.saved import Record, Saved
from bench.results import ResultSet
from tests.unit.bench.result_fixtures import manifest_of

RECORD = Record(command="measure", commit="abc", platform="CPython", versions={}, started="", seconds=1, trial=False)


def saved_runs(runs):
    return Saved(RECORD, {}, ResultSet(path=Path(), manifest=manifest_of(runs), runs=runs, missing=[], problems=[]))
