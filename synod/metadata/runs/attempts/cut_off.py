"""Which of a run's versions and checkpoint files a resume has cut off. No I/O.

An output belongs to the attempt that logged it. It is *cut off* if a later attempt has resumed below it, so that the
run's curves no longer lead to it. That follows from the list of attempts, so it is stored nowhere, and is the same in
whatever order spools arrive and whichever release has resumed the run.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.model import RESERVED, Artifact, late_attempt
from synod.metadata.runs.attempts.records import CREATOR, StoredAttempt, have_diverged

CURVE_STEP_PROPERTY: Final = RESERVED + "curve_step"
"""Where the curves were when a version was saved, if its own step counts something else, as Lightning's step counts
the updates of all optimizers."""

NEXT_STEP_PROPERTY: Final = RESERVED + "next_step"
"""The step after the highest one that a version's process had logged at the save, if that is below the version's.
It becomes the version's own step if the curves then go on at or beyond that."""

GAP_MAX: Final = 100


def lowest_near_step(resumed_at: int) -> int:
    """Return the lowest step at which curves may end for a resume to continue them.

    A job may have been killed before it logged its last epoch, or may not log every epoch.
    """
    return max(resumed_at - 2 - min(abs(resumed_at) // 10, GAP_MAX), -STEP_MAX)


def measure_gap(resumed_at: int, last_steps: Iterable[int]) -> int | None:
    """Return the `StoredAttempt.gap` of a resume, given the last steps of the curves before it."""
    highest = max(last_steps, default=None)
    return None if highest is None or highest < lowest_near_step(resumed_at) else max(resumed_at - highest - 1, 0)


def may_count_batches(step: int, next_step: int) -> bool:
    """Return True if a version's step may count batches while the curves count epochs, of at least two batches.

    A version at step 140, after a point at step 100, belongs to a job that merely logs rarely.
    """
    return step >= 2 * next_step


def stated_step(version: Artifact) -> int | None:
    """Return the recorded step, or else the property in which the framework loggers have always stated it."""
    stated = version.custom.get("step")
    return stated if version.step is None and type(stated) is int else version.step


def find_owner(output: Artifact, attempts: Sequence[StoredAttempt]) -> StoredAttempt:
    """Return the attempt that logged an output, given a list `with_creator`."""
    if output.position is not None:
        time_ms = output.position.attempt_ms
    else:  # MLflow's clients and release 0.5.0 record no position
        time_ms = late_attempt(output) or output.create_time_ms
    started = [attempt for attempt in attempts if attempt.time_ms <= time_ms]
    # The creator of a run without a key had no record, and so no time, when it logged.
    return started[-1] if started else next(attempt for attempt in attempts if attempt.id == CREATOR)


def is_cut_off(output: Artifact, attempts: Sequence[StoredAttempt], *, or_doubtful: bool = False) -> bool:
    """Return True if a later attempt has started over, or has resumed below the output's step.

    A version *at* that step stays: it is the checkpoint from which Lightning resumes. Nothing is known about an output
    without a step, such as a file, so only ``step=0`` cuts it off.

    A resume counts as the curves do, because it hides their points. Curves may count epochs while versions count
    batches, and the version of batch 300 and epoch 2 then survives a resume at step 3. It also survives one at step
    200, but is *doubtful*: a step so far beyond the curves may count batches. Only retention asks for those, to keep
    them.
    """
    owner = find_owner(output, attempts)
    later = [each for each in attempts if each.order > owner.order and not have_diverged(owner, each)]
    return any(_cuts_off(attempt, output, or_doubtful=or_doubtful) for attempt in later)


def _cuts_off(resume: StoredAttempt, output: Artifact, *, or_doubtful: bool) -> bool:
    if not resume.step:
        return resume.step == 0
    step, next_step = output.custom.get(CURVE_STEP_PROPERTY), output.custom.get(NEXT_STEP_PROPERTY)
    if type(step) is int:
        return step > resume.step
    step = stated_step(output) if output.asset else None
    if step is None:
        return False
    by_own_step = or_doubtful and resume.gap is None
    if type(next_step) is int and not by_own_step and may_count_batches(step, next_step):
        step = min(step, next_step)
    return step > resume.step


def split_cut_off(
    outputs: Iterable[Artifact], attempts: Sequence[StoredAttempt], *, or_doubtful: bool = False
) -> tuple[list[Artifact], dict[str, list[Artifact]]]:
    """Return the outputs that the run's curves lead to, and those that are cut off, by the id of their attempt."""
    if len(attempts) < 2:
        return list(outputs), {}
    current: list[Artifact] = []
    cut_off: dict[str, list[Artifact]] = {}
    for output in outputs:
        if is_cut_off(output, attempts, or_doubtful=or_doubtful):
            cut_off.setdefault(find_owner(output, attempts).id, []).append(output)
        else:
            current.append(output)
    return current, cut_off
