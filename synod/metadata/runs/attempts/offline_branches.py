"""Tells an offline job that has branched from a checkpoint from one that has resumed the checkpoint's run.

A connected job sees whether that run is alive. A spool arrives later, and continues the run only if the store shows
that the training had stopped. A fork is the safe choice, because it hides no step of any run.
"""

from __future__ import annotations

from collections.abc import Sequence

from synod.metadata.backend import Backend
from synod.metadata.runs.attempts.records import StoredAttempt
from synod.metadata.runs.lifecycle.records import Fork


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
    if position < len(attempts):
        went_on = any(each.step is not None for each in attempts[position:])  # an evaluation hides nothing
    else:
        revision = await backend.summaries.with_summaries(await backend.db.revision(), None)
        (summaries,) = await backend.summaries.read([run], None, revision)
        went_on = any(each.time_ms > own.time_ms for each in summaries)
    return "went on after this job had started, so a fork of it starts" if went_on else ""
