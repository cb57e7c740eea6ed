"""Tells an offline job that has branched from a checkpoint from one that has resumed the checkpoint's run.

A connected job sees whether that run is alive. A spool arrives later, and continues the run only if every point that it
would hide was provably logged before the job started. A fork is the safe choice, because it hides no step of any run.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import filterfalse, pairwise
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import Point
from synod.metadata.model.clocks import is_later
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.attempts.records import StoredAttempt
from synod.metadata.runs.lifecycle.records import Fork

MAY_HAVE_GONE_ON: Final = "may have gone on after this job had started, so a fork of it starts"


def may_be_branch(fork: Fork) -> bool:
    """Return False if the job was told to continue its run in any case, or has only evaluated the run of its key."""
    return not fork.reopen and bool(fork.spool or fork.step)


async def describe_branch(
    backend: Backend, fork: Fork, run: int, own: StoredAttempt, attempts: Sequence[StoredAttempt], *, position: int
) -> str:
    """Return why a spool must not continue a run, as the end of a warning; empty if it may.

    ``position`` is the spool's place among the run's ``attempts``.
    """
    if fork.spool and all(each.key != fork.spool for each in attempts):
        return "lacks the attempt that wrote the checkpoint, so a fork starts"
    if any(each.step is not None for each in attempts[position:]):  # an evaluation hides nothing
        return MAY_HAVE_GONE_ON
    history = await RunHistory.read(backend, run, await backend.db.revision())
    step, later = fork.step if own.step is None else own.step, {each.id for each in attempts[position:]}
    for name in filterfalse(is_system_metric, await history.names()):
        curves: dict[str, list[Point]] = defaultdict(list)
        for point, attempt, hidden in await history.entries(name) + history.late.entries(name):
            if not hidden and attempt not in later:
                curves[attempt].append(point)
        for each in history.attempts:
            if any(point.step >= step for point in curves[each.id]) and not _precedes(each, curves[each.id], own):
                return MAY_HAVE_GONE_ON
    return ""


def _precedes(attempt: StoredAttempt, curve: Sequence[Point], own: StoredAttempt) -> bool:
    """Return True if an attempt had provably logged the whole of a curve when another started."""
    if own.predecessors.get(attempt.key):
        return True
    if attempt.clock is None:
        return False
    times_ms = [attempt.clock.time_ms, *(point.time_ms for point in curve)]
    was_set_back = any(earlier > later for earlier, later in pairwise(times_ms))
    return not was_set_back and is_later(own.clock, attempt.clock.at(times_ms[-1]))
