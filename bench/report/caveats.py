"""All that a report says against taking a run's figures at face value, as text for an export."""

from __future__ import annotations

from bench.report.formatting import fault_lines
from bench.report.views import deviations_of, experiments_of
from bench.results import ResultSet, RunResult


def caveats_by_run(result_set: ResultSet) -> dict[str, list[str]]:
    """Return the caveats of each run, by its id. They are those of its point, and so cover all its repetitions."""
    caveats = {}
    for view in experiments_of(result_set):
        unsaturated = view.unsaturated
        for point in view.points:
            flags = point.flags()
            if point.label in unsaturated:
                flags.append("throughput still rising at the highest load")
            if not result_set.complete:
                flags.append("partial result")
            caveats |= {run.id: flags for run in point.runs}
    return caveats


def explanations(run: RunResult) -> list[str]:
    """Return the sentences that a report has about one run: on its check, its network, its faults and its protocol."""
    network = [*run.network.warnings, *run.network.problems] if run.network else []
    lines = [run.verdict.said, run.verdict.caveat, *network, *fault_lines(run), *run.notes, *deviations_of([run])]
    return [line for line in lines if line]
