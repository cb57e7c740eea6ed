"""One sentence over all runs of a folder, for the last line of a terminal, and what it means to a script."""

from __future__ import annotations

from typing import Final

from bench.results import ResultSet, RunVerdict

WRONG: Final = 1
"""Exit status: a run failed, or was shown to be wrong."""

UNCHECKED: Final = 3
"""Exit status: of some run nothing could be judged. `synod check` has the same."""

_ANSWERS: Final = {
    "ok": "linearizable",
    "violation": "not linearizable",
    "unknown": "undecided",
    "not applicable": "not applicable",
}


def summarize(result_set: ResultSet) -> tuple[str, int]:
    """One sentence over all runs, and the exit status that goes with it."""
    wrong = [run for run in result_set.runs if run.verdict.bad]
    failed = [run for run in result_set.runs if run.failure is not None]
    if wrong:
        return (
            f"VERDICT: WRONG in {len(wrong)} of {len(result_set.runs)} runs: {wrong[0].id}: {wrong[0].verdict.said}",
            WRONG,
        )
    if failed:
        reason = failed[0].failure.reason if failed[0].failure is not None else ""
        return f"VERDICT: {len(failed)} of {len(result_set.runs)} runs failed: {failed[0].id}: {reason}", WRONG
    counts = {answer: sum(run.verdict.answer == answer for run in result_set.runs) for answer in _ANSWERS}
    message = ", ".join(f"{count} {_ANSWERS[answer]}" for answer, count in counts.items() if count)
    compared = sum(run.verdict.digests != "not compared" for run in result_set.runs)
    agreed = f"; at the end the replicas agreed in all {compared} that could be compared" if compared else ""
    sentence = f"VERDICT: of {len(result_set.runs)} runs {message or 'none was judged'}{agreed}"
    open_runs = [run for run in result_set.runs if not is_conclusive(run.verdict)]
    if open_runs:
        first = open_runs[0]
        sentence += f". Nothing is known of {len(open_runs)}: {first.id}: {first.verdict.reason}"
    return sentence, UNCHECKED if open_runs else 0


def is_conclusive(verdict: RunVerdict) -> bool:
    """Was anything shown of the run, or does the question not apply?

    Where no operation was recorded, replicas that agree are something. A sample that was recorded and could not be
    decided leaves open what clients saw, whatever the replicas hold.
    """
    return verdict.answer != "unknown" or (verdict.digests == "agree" and not verdict.operations)
