"""Decides whether a suite may continue in a results directory: only with the same definition, inputs and code."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from bench.results import ResultsError, ResultSet, read_results
from bench.runs.inputs import changed_inputs, describe_changed_modules, describe_inputs, input_digests_by_run
from bench.runs.planning import Plan, plan_suite
from bench.suites.config import Suite, SuiteError
from replica.text.plurals import counted

DIFFERENCES_SHOWN: Final = 3


def find_unfinished(suite: Suite, directories: Iterable[Path], say: Callable[[str], None]) -> Path | None:
    """Return the last of the directories that hold this suite, if it has runs left that today's code can add."""
    for directory in sorted(directories, reverse=True):
        try:
            stored = read_results(directory)
            _require_same_suite(stored, suite)
        except (ResultsError, SuiteError):
            continue
        if stored.complete:
            if failed := sum(run.failure is not None for run in stored.runs):
                say(f"{directory} is finished: starting again. --into retries its {counted(failed, 'failed run')}")
            return None
        plans = plan_suite(suite).plans
        try:
            require_resumable(stored, suite, plans, input_digests_by_run(plans))
        except SuiteError:
            say(f"{directory} is unfinished, but its code or inputs have changed since: starting again")
            return None
        say(f"resuming {directory}")
        return directory
    return None


def require_resumable(
    stored: ResultSet, suite: Suite, plans: Sequence[Plan], inputs: Mapping[str, Mapping[str, str]]
) -> None:
    """Raise `SuiteError` unless the plans continue the stored results. ``inputs`` has the digests of each plan."""
    _require_same_suite(stored, suite)
    by_id = {plan.id: plan for plan in plans}
    for run in stored.runs:
        if run.failure is not None or run.id not in by_id:
            continue
        if changed := changed_inputs(run, by_id[run.id], inputs[run.id]):
            modules = describe_changed_modules(changed, stored.manifest.modules, plans)
            raise SuiteError(
                f"{describe_inputs(changed)} changed since {run.id} was stored in {stored.path}{modules}. "
                "Nothing was run: use another directory, or undo the change to resume"
            )


def extends(suite: Suite, stored: Mapping[str, Any]) -> bool:
    """Return True if ``suite`` has more repetitions or more targets than a stored one, and is otherwise the same."""
    try:
        earlier = msgspec.convert(stored, Suite)
    except msgspec.ValidationError:
        return False

    def rest(each: Suite) -> object:
        experiments = [replace(experiment, repetitions=0) for experiment in each.experiments]
        return _comparable(msgspec.to_builtins(replace(each, targets=[], repetitions=1, experiments=experiments)))

    if rest(earlier) != rest(suite) or not all(entry in suite.targets for entry in earlier.targets):
        return False
    more = [
        suite.repetitions_of(new) - earlier.repetitions_of(old)
        for new, old in zip(suite.experiments, earlier.experiments, strict=True)
    ]
    return min(more) >= 0 and (any(more) or len(suite.targets) > len(earlier.targets))


def _require_same_suite(stored: ResultSet, suite: Suite) -> None:
    wanted = _comparable(msgspec.to_builtins(suite))
    differences = list(_differences(_comparable(stored.manifest.suite), wanted, "suite"))
    if not differences:
        return
    is_larger = extends(suite, stored.manifest.suite)
    if is_larger and not stored.manifest.finished:
        raise SuiteError(
            f"{stored.path} is unfinished, so nothing can be added to it ({differences[0]}). "
            "Nothing was run: first resume it with its own options"
        )
    if all(".repetitions was " in each for each in differences):
        raise SuiteError(
            f"the number of repetitions cannot be {'changed' if is_larger else 'lowered'} "
            f"in {stored.path} ({differences[0]}). "
            "Nothing was run: use another directory, or the same number to resume"
        )
    hint = ""
    if all(each.startswith("suite.targets") for each in differences):
        hint = (
            ". To add a target, name the earlier ones too. "
            "`synod bench compare DIRECTORY:TARGET DIRECTORY:TARGET` compares targets of two directories"
        )
    raise SuiteError(
        f"{stored.path} holds the results of another suite or of other targets "
        f"({'; '.join(differences[:DIFFERENCES_SHOWN])}). "
        f"Nothing was run: use another directory, or the same suite and options to resume{hint}"
    )


def _comparable(configuration: dict[str, Any]) -> object:
    """Normalize a suite for the check on resuming.

    Fields that were added since it was stored get their defaults. Titles are dropped: releases may word them
    differently. So is the setting that the gateway target of 0.3.0 added to the stored suite, and
    ``history.explicit`` and ``load.explicit_rate``, which earlier releases did not record.
    """
    try:
        suite = msgspec.convert(configuration, Suite)
    except msgspec.ValidationError:
        return configuration
    experiments = [
        replace(
            e,
            title="",
            cluster=replace(
                e.cluster, node=dict(item for item in e.cluster.node.items() if item != ("etcd", {"enabled": True}))
            ),
            history=replace(e.history, explicit=False),
            load=replace(e.load, explicit_rate=False),
            sweep=e.sweep and replace(e.sweep, title=""),
            faults=[{name: value for name, value in fault.items() if value} for fault in e.faults],
        )
        for e in suite.experiments
    ]
    return msgspec.to_builtins(replace(suite, summary="", experiments=experiments))


def _differences(stored: object, wanted: object, path: str) -> Iterator[str]:
    """Describe each field in which two suites differ."""
    if isinstance(stored, dict) and isinstance(wanted, dict):
        for name in stored | wanted:
            yield from _differences(stored.get(name), wanted.get(name), f"{path}.{name}")
    elif isinstance(stored, list | tuple) and isinstance(wanted, list | tuple):
        if len(stored) != len(wanted):
            yield f"{path} had a length of {len(stored)}, not {len(wanted)}"
            return
        for index, (one, other) in enumerate(zip(stored, wanted, strict=True)):
            yield from _differences(one, other, f"{path}[{index}]")
    elif stored != wanted:
        yield f"{path} was {stored!r}, not {wanted!r}"
