"""How reports write a target that has settings: ``vpaxos (f_z=0)`` for the label ``vpaxos, f_z 0``.

The stored label identifies a run when a suite resumes and in exports, so it stays as it is. Its commas would be taken
for those of a sentence.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from bench.results import Deployment, ResultSet
from bench.suites.config import ClusterShape

SIMULATED: Final = ", simulated"

SYMBOLS: Final = {
    "f_z": "the number of regions that may fail",
    "f_n": "the number of replicas that may fail in each region",
    "q1": "the number of replicas that elect a leader",
    "q2": "the number of replicas that commit a write",
}
"""The options that are named after a paper's symbols."""


def display_name(deployment: Deployment) -> str:
    """Return the label with its settings in parentheses. A label that lists anything else is the user's, and stays."""
    label = deployment.label.removesuffix(SIMULATED)
    name, *parts = label.split(", ")
    settings = [re.split(" = | ", part, maxsplit=1) for part in parts]
    known = {*deployment.options, *ClusterShape.__struct_fields__}
    if not settings or not all(len(setting) == 2 and setting[0] in known for setting in settings):
        return deployment.label
    return f"{name} ({', '.join(map('='.join, settings))}){deployment.label.removeprefix(label)}"


def with_display_names(result_set: ResultSet) -> ResultSet:
    """Return a copy in which each target, also the suite's baseline, is labelled with its `display_name`."""
    runs = [
        replace(run, deployment=replace(run.deployment, label=display_name(run.deployment))) for run in result_set.runs
    ]
    suite = result_set.manifest.suite
    prefix = str(suite.get("baseline") or "")
    baselines = (display_name(run.deployment) for run in result_set.runs if run.deployment.label.startswith(prefix))
    if not (baseline := next(baselines, prefix)).startswith(prefix):
        suite = {**suite, "baseline": baseline}
    return replace(result_set, runs=runs, manifest=replace(result_set.manifest, suite=suite))


def explain_symbols(names: Sequence[str]) -> str:
    """Return a sentence for each of the `SYMBOLS` in these display names; "" if there is none."""
    used = [symbol for symbol in SYMBOLS if any(f"({symbol}=" in name or f" {symbol}=" in name for name in names)]
    return " ".join(f"{symbol} is {SYMBOLS[symbol]}." for symbol in used)
