"""Which attempt is that of a rank's launch. No I/O.

A launch with a unique name has one attempt, or several in a row. Where launches may look alike, the rank must also
agree with the attempt on the step, and takes none if a second attempt fits as well. Its spool may also arrive before
that of its own rank 0, so it takes only an attempt that has provably started while the rank ran. That rules out a
restart only if the launcher stops every rank first. A rank of any other launcher may outlive its launch, so the user
states its attempt.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import takewhile

from synod.metadata.model.clocks import lead_ms
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.records import StoredAttempt
from synod.metadata.runs.lifecycle.records import Attempt
from synod.metadata.tracking.processes.launch import same_launch, stops_ranks_before_restart


def choose_attempt(
    own: Attempt,
    run: int,
    attempts: Sequence[StoredAttempt],
    *,
    candidates: Sequence[StoredAttempt],
    claimed: Collection[str],
    replay: bool,
    together_ms: float,
) -> StoredAttempt | None:
    """Return the candidate that a rank belongs to; None if its attempt has not arrived. Raises `AttemptUnknown`.

    ``claimed`` has the keys of the attempts that a process with this rank has joined. A spooled rank's attempt must
    have started at most ``together_ms`` after the rank's call.
    """
    free = [each for each in attempts if each.key not in claimed and _fits(own, each)]
    matches = [each for each in free if each in candidates]
    matches = [each for each in matches if each.launch.name == own.launch.name] or matches
    if not matches:
        return None
    possible = _find_nearest(own, matches) if replay else matches[-1:]
    if len(possible) == 1 and not (own.launch.unique or own.launch.group):
        possible = [each for each in _find_overlapping(possible[0], attempts) if each in free]
    if len(possible) > 1:
        raise AttemptUnknown.of(run, [attempts.index(each) + 1 for each in possible], "belongs to")
    if replay and not (own.launch.unique or own.spawner or _started_together(own, possible[0], together_ms)):
        raise AttemptUnknown(
            f"this spool may belong to attempt {attempts.index(possible[0]) + 1} of run {run}, or to one whose rank 0 "
            "is not synced yet, so nothing was uploaded",
            run,
        )
    return possible[0]


def choose_run(
    own: Attempt, attempts: Mapping[int, Sequence[StoredAttempt]], *, claimed: Collection[str], stated: int
) -> tuple[int, int] | None:
    """Return the run that a spooled rank belongs to, and the number of its attempt or 0; None if no attempt fits.

    ``attempts`` has those of each run that its rank 0 may have gone to. If the rank may belong to several runs,
    ``stated`` is a number from the list in the `AttemptUnknown` that is raised without it.
    """
    places = {each.key: (run, number) for run in sorted(attempts) for number, each in enumerate(attempts[run], 1)}
    matches = [each for listed in attempts.values() for each in listed if each.key not in claimed and _fits(own, each)]
    matches = [each for each in matches if each.launch.name == own.launch.name] or matches
    if not matches:
        return None
    possible = sorted(places[each.key] for each in _find_nearest(own, matches))
    if len({run for run, _ in possible}) == 1:
        return possible[0][0], stated
    if 0 < stated <= len(possible):
        return possible[stated - 1]
    choices = ", or ".join(f"{at} for attempt {number} of run {run}" for at, (run, number) in enumerate(possible, 1))
    raise AttemptUnknown(f"this spool may belong to several runs, so nothing was uploaded. NUMBER is {choices}")


def _fits(own: Attempt, stored: StoredAttempt) -> bool:
    if own.spawner:
        return stored.key == own.spawner
    has_other_step = own.step is not None and stored.step not in {None, own.step}
    return same_launch(own.launch, stored.launch) and (own.launch.unique or not has_other_step)


def _started_together(own: Attempt, stored: StoredAttempt, together_ms: float) -> bool:
    """Return True if an attempt has provably started after a rank's process, and within ``together_ms`` of its call.

    Returns False if the rank may have outlived its launch, since a restart could then have done so too.
    """
    if not stops_ranks_before_restart(own.launch) or (lead := lead_ms(stored.clock, own.clock)) is None:
        return False
    ahead_ms, error_ms = lead
    return ahead_ms - error_ms >= -own.process_age_ms and ahead_ms + error_ms <= together_ms


def _find_overlapping(chosen: StoredAttempt, attempts: Sequence[StoredAttempt]) -> Sequence[StoredAttempt]:
    """Return an attempt with those around it that have taken the run from each other's live lease."""
    at = attempts.index(chosen)
    before = sum(1 for _ in takewhile(lambda each: each.overlaps, reversed(attempts[1 : at + 1])))
    after = sum(1 for _ in takewhile(lambda each: each.overlaps, attempts[at + 1 :]))
    return attempts[at - before : at + 1 + after]


def _find_nearest(own: Attempt, matches: Sequence[StoredAttempt]) -> Sequence[StoredAttempt]:
    """Return the attempt that has provably started nearest to a spooled rank, or else all that may be its own."""
    leads = [lead for each in matches if (lead := lead_ms(each.clock, own.clock)) is not None]
    if len(leads) < len(matches):
        return matches
    nearest_ms, error_ms = min(leads, key=lambda lead: abs(lead[0]))
    # A rank that joins only to report its failure does so just before the restart, but its process is older than that.
    return [
        each
        for each, (ahead_ms, own_error_ms) in zip(matches, leads, strict=True)
        if abs(ahead_ms) - own_error_ms <= abs(nearest_ms) + error_ms
        or (not own.launch.unique and -own.process_age_ms < ahead_ms < 0 < nearest_ms)
    ]
