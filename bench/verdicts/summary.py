"""Summarizes the verdicts of all runs as the final output line and the exit status of ``synod bench``."""

from __future__ import annotations

from typing import Final

from bench.results import ResultSet, RunVerdict
from replica.text.plurals import counted

WRONG: Final = 1
"""Exit status: a run failed or violated consistency."""

UNCHECKED: Final = 3
"""Exit status: a run could not be checked. The same as for `synod check`."""

_ANSWERS: Final = {
    "ok": "linearizable",
    "violation": "not linearizable",
    "unknown": "undecided",
    "not applicable": "not applicable",
}


def summarize(result_set: ResultSet) -> tuple[str, int]:
    """Return a one-sentence summary of all runs, and the exit status."""
    wrong = [run for run in result_set.runs if run.verdict.bad]
    failed = [run for run in result_set.runs if run.failure is not None]
    if wrong:
        return (
            (
                f"VERDICT: VIOLATION in {len(wrong)} of {counted(len(result_set.runs), 'run')}: "
                f"{wrong[0].id}: {wrong[0].verdict.said}"
            ),
            WRONG,
        )
    if failed:
        reason = failed[0].failure.reason if failed[0].failure is not None else ""
        return (
            f"VERDICT: {len(failed)} of {counted(len(result_set.runs), 'run')} failed: {failed[0].id}: {reason}",
            WRONG,
        )
    counts = {answer: sum(run.verdict.answer == answer for run in result_set.runs) for answer in _ANSWERS}
    passed = [run.verdict for run in result_set.runs if run.verdict.answer == "ok"]
    checked = [verdict.checked for verdict in passed if verdict.metadata is None]
    counts["ok"] = len(checked)
    least = f", at least {min(checked)} in each run" if len(checked) > 1 else ""
    names = {**_ANSWERS, "ok": f"linearizable ({sum(checked)} operations checked{least})"}
    message = ", ".join(f"{count} {names[answer]}" for answer, count in counts.items() if count)
    if points := [verdict.metadata.points for verdict in passed if verdict.metadata is not None]:
        aliases = sum(verdict.checked for verdict in passed) - sum(checked)
        metadata = f"{len(points)} with consistent metadata ({sum(points)} metric points, {aliases} alias calls)"
        message = f"{metadata}, {message}" if message else metadata
    compared = sum(run.verdict.digests != "not compared" for run in result_set.runs)
    agreed = f"; at the end the replicas agreed in all {compared} that could be compared" if compared else ""
    sentence = f"VERDICT: of {counted(len(result_set.runs), 'run')} {message or 'none was checked'}{agreed}"
    open_runs = [run for run in result_set.runs if not is_conclusive(run.verdict)]
    if open_runs:
        first = open_runs[0]
        sentence += f". {len(open_runs)} could not be checked: {first.id}: {first.verdict.reason}"
    return sentence + _describe_caveats(result_set), UNCHECKED if open_runs else 0


def _describe_caveats(result_set: ResultSet) -> str:
    if runs := [run for run in result_set.runs if run.verdict.answer == "ok" and run.verdict.caveat]:
        return (
            f". In {len(runs)}, a lost write or stale read could go unnoticed: {runs[0].id}: {runs[0].verdict.caveat}"
        )
    return ""


def is_conclusive(verdict: RunVerdict) -> bool:
    """Return True if the run was checked, or if the check does not apply.

    If nothing was recorded, matching replica states count as a check. If a recorded sample could not be decided, they
    do not.
    """
    return verdict.answer != "unknown" or (verdict.digests == "agree" and not verdict.operations)
