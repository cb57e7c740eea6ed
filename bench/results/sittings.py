"""Which runs may be compared in a directory that has grown.

A *sitting* is what one command planned: the suite at first, and later the repetitions or targets that were added. The
machine may have changed in between, so a ratio uses only the blocks in which both of its targets ran.
"""

from __future__ import annotations

from collections.abc import Sequence

from bench.results.records import Deployment, RunResult


def shared_blocks(one: Sequence[RunResult], other: Sequence[RunResult]) -> tuple[list[RunResult], list[RunResult]]:
    """Return the runs of two points that their ratio may use; none if they never ran side by side."""
    if len({run.sitting for run in (*one, *other)}) < 2:
        return [*one], [*other]
    common = {run.repetition for run in one} & {run.repetition for run in other}
    return [run for run in one if run.repetition in common], [run for run in other if run.repetition in common]


def choose_baseline(deployments: Sequence[Deployment], prefix: str) -> str:
    """Return the label that ratios refer to: the first with ``prefix``, else another system's, else the first."""
    wanted = [each for each in deployments if prefix and each.label.startswith(prefix)]
    others = [each for each in deployments if each.target != "synod"]
    return (wanted or others or deployments)[0].label
