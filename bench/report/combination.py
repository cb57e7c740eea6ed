"""Merges several results directories, so that one figure can show them all. Their runs are never pooled."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from bench.report.pdf_export import figure_directories
from bench.report.target_names import SIMULATED, with_display_names
from bench.results import ResultsError, ResultSet


def combine_results(result_sets: Sequence[ResultSet]) -> ResultSet:
    """Return one result set, in which a target that several directories have is named with its directory.

    Raises `ResultsError` if a directory is given twice, or experiments of one name sweep different parameters.
    """
    names = [str(path) for path in figure_directories([each.path for each in result_sets], Path())]
    if len(set(names)) < len(names):
        raise ResultsError("a directory is given twice; nothing was written")
    result_sets = [with_display_names(each) for each in result_sets]
    axes: dict[str, str] = {}
    for run in (run for each in result_sets for run in each.runs):
        if (axis := axes.setdefault(run.experiment, run.point.axis)) != run.point.axis:
            raise ResultsError(
                f"experiment {run.experiment} varies {axis or 'nothing'} in one directory and "
                f"{run.point.axis or 'nothing'} in another, so no figure can show both; nothing was written"
            )
    uses = Counter(label for each in result_sets for label in {run.deployment.label for run in each.runs})
    runs = [
        replace(run, deployment=replace(run.deployment, label=_with_directory(run.deployment.label, name)))
        if uses[run.deployment.label] > 1
        else run
        for each, name in zip(result_sets, names, strict=True)
        for run in each.runs
    ]
    experiments = [table for each in reversed(result_sets) for table in each.manifest.suite.get("experiments", ())]
    first = result_sets[0]
    return replace(first, runs=runs, manifest=replace(first.manifest, suite={"experiments": experiments}))


def _with_directory(label: str, directory: str) -> str:
    """Add a directory to a label. `SIMULATED` stays last, where reports look for it."""
    name = label.removesuffix(SIMULATED)
    return f"{name} [{directory}]{label.removeprefix(name)}"
