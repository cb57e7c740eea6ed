"""Plans the runs that extend a finished results directory by repetitions or targets (`bench.results.sittings`).

Further repetitions are new blocks of all targets. An added target also makes up for the earlier repetitions, in blocks
that it shares with the baseline, so that it has a ratio within its own sitting.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

import msgspec
from msgspec.structs import replace

from bench.results import MANIFEST, ResultsError, read_manifest
from bench.results.sittings import choose_baseline
from bench.runs.planning import Plan, SuitePlan, plan_suite
from bench.runs.resumption import extends
from bench.suites.config import Suite
from bench.targets import find_target


def plan_sittings(suite: Suite, directory: Path) -> SuitePlan:
    """Return the runs of all sittings of ``directory``, with a new one if ``suite`` extends its finished results."""
    suites = [*_earlier_suites(suite, directory), suite]
    planned = plan_suite(suites[0])
    for sitting, (earlier, later) in enumerate(pairwise(suites), 1):
        added = _plan_addition(earlier, later, planned.plans)
        plans = [*planned.plans, *(replace(plan, sitting=sitting) for plan in added.plans)]
        planned = SuitePlan(plans=plans, skipped=added.skipped)
    return planned


def describe_sitting(plans: Sequence[Plan], now: str) -> str:
    """Return the report's note on the latest sitting of these plans."""
    added = sum(plan.sitting == plans[-1].sitting for plan in plans)
    return (
        f"On {now}, {added} runs were added to finished results. Their number was not fixed beforehand, so a lead "
        "is less certain than its interval says. A mean covers all runs of its target, and a ratio only the "
        "repetitions that have both targets."
    )


def _earlier_suites(suite: Suite, directory: Path) -> list[Suite]:
    if not (directory / MANIFEST).exists():
        return []
    manifest = read_manifest(directory)
    grows = bool(manifest.finished) and extends(suite, manifest.suite)
    try:
        suites = msgspec.convert(manifest.earlier_suites + [manifest.suite] * grows, list[Suite])
    except msgspec.ValidationError as error:
        raise ResultsError(f"{directory / MANIFEST} cannot be read: {error}") from None
    # Any other suite is refused later, with its differences.
    return suites if suites and extends(suite, msgspec.to_builtins(suites[-1])) else []


def _plan_addition(earlier: Suite, later: Suite, before: Sequence[Plan]) -> SuitePlan:
    """Return what ``later`` adds to the runs ``before`` it. Its repetitions are numbered after theirs."""
    blocks: dict[str, tuple[range, range]] = {}  # by experiment: the repetitions of all targets, and of the added ones
    for old, new in zip(earlier.experiments, later.experiments, strict=True):
        first = 1 + max((plan.repetition for plan in before if plan.experiment.name == new.name), default=-1)
        end = first + later.repetitions_of(new)
        blocks[new.name] = range(first, end - earlier.repetitions_of(old)), range(first, end)
    experiments = [replace(each, repetitions=blocks[each.name][1].stop) for each in later.experiments]
    planned = plan_suite(replace(later, experiments=experiments))
    extended = {plan.experiment.name for plan in planned.plans if plan.entry not in earlier.targets}
    baselines = {name: _baseline(name, before, later.baseline) for name in extended}

    def is_wanted(plan: Plan) -> bool:
        of_all, of_added = blocks[plan.experiment.name]
        is_chosen = plan.entry not in earlier.targets or plan.label == baselines.get(plan.experiment.name)
        return plan.repetition in (of_added if is_chosen else of_all)

    return replace(planned, plans=[*filter(is_wanted, planned.plans)])


def _baseline(experiment: str, plans: Sequence[Plan], prefix: str) -> str:
    own = [plan for plan in plans if plan.experiment.name == experiment]
    first = [plan for plan in own if plan.repetition == own[0].repetition]
    deployments = [find_target(plan.entry.target)(plan.entry, plan.shape).describe() for plan in first]
    return choose_baseline(deployments, prefix) if deployments else ""
