"""The store's records of a run's attempts, and what follows from a list of them: their order, and their steps.

An attempt *owns* the steps from its first one to the first one of a later attempt. A visible point belongs to the owner
of its step, unless another attempt has claimed it (`metrics.archive`). So a point needs no field of its own.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from synod.metadata.assets.ordering import Stamp
from synod.metadata.backend import Backend
from synod.metadata.model.clocks import ClockReading
from synod.metadata.runs.lifecycle.records import Launch

NO_FENCE: Final = 0
"""The fencing token of a run that was never resumed."""

SUPERSEDED: Final = -1
"""The fencing token of an attempt that never owned its run in this store."""

CREATOR: Final = "first"
"""The id of the attempt that created its run. Without a caller's key, it has no record until the run is resumed."""


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """What a run was called at the end of an attempt, and how that ended."""

    name: str | None
    state: str
    error: str


class StoredAttempt(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The store's record of an attempt."""

    key: str
    """The key of the spool of rank 0."""
    launch: Launch
    time_ms: int
    """When it started, adjusted so that it orders the run's attempts. It never changes."""
    step: int | None
    fence: int | None = None
    """The fencing token; None until the truncation is complete."""
    first_step: int | None = None
    """The first default step, if it is known."""
    outcome: Outcome | None = None
    """None while the run itself has it, and if the next attempt was of an earlier release."""
    hides: bool = False
    """What its step cut off was kept. Releases up to 0.5.0 deleted it."""
    floating: bool = False
    """It named no step and ended without the store, so its first step follows from the attempts before it."""
    pending: bool = False
    """It has arrived after a successor, and its step has not cut the curves yet."""
    replayed: bool = False
    """It has reached the store only after its end, from its spool."""
    imported: bool = False
    diverged_from: list[str] = []
    """The ids of the attempts that ran in another copy of the run, which had no knowledge of this one."""
    gap: int | None = None
    """How far `step` lay beyond the next step of the curves; 0 within them. None if that was far, or is unknown."""
    clock: ClockReading | None = None
    predecessors: dict[str, bool] = {}
    """As in `Attempt`. With them, `order` places the attempts that arrive later."""
    overlaps: bool = False
    """The attempt before it still held its lease. It is only recorded where launches may look alike."""

    @property
    def id(self) -> str:
        """Names the attempt in its run's archive, and in every copy of the run."""
        return CREATOR if self.fence == NO_FENCE else self.key

    @property
    def is_creator(self) -> bool:
        return self.id == CREATOR

    @property
    def order(self) -> Stamp:
        return Stamp(self.time_ms, self.key)


decode_attempt: Final = msgspec.msgpack.Decoder(StoredAttempt).decode


def in_order(attempts: Iterable[StoredAttempt]) -> list[StoredAttempt]:
    """Return attempts oldest first."""
    return sorted(attempts, key=lambda attempt: attempt.order)


async def read_attempts(backend: Backend, identity: int, revision: int) -> list[StoredAttempt]:
    """Return the attempts of a run that have a record, oldest first."""
    items = await backend.db.read_prefix(backend.keys.attempt(identity, ""), revision)
    return in_order(decode_attempt(item.value) for item in items)


def with_creator(attempts: Sequence[StoredAttempt], created_ms: int) -> list[StoredAttempt]:
    """Return a run's attempts, with the one that created it even if that has no record."""
    if any(attempt.id == CREATOR for attempt in attempts):
        return list(attempts)
    time_ms = min([created_ms, *(attempt.time_ms - 1 for attempt in attempts)])
    creator = StoredAttempt(
        key=CREATOR, launch=Launch(name=CREATOR), time_ms=time_ms, step=None, fence=NO_FENCE, first_step=0
    )
    return [creator, *attempts]


def last_owner(attempts: Sequence[StoredAttempt]) -> StoredAttempt:
    """Return the last attempt that has logged to the run itself, given a list `with_creator`."""
    return next(each for each in reversed(attempts) if each.imported or each.fence not in {None, SUPERSEDED})


def restarts_since(launch: Launch, other: Launch) -> int:
    """Return how many restarts ``launch`` is ahead of ``other``: negative if behind, 0 if unrelated."""
    differences = (count - other.restarts.get(launcher, count) for launcher, count in launch.restarts.items())
    return next(filter(None, differences), 0)


def have_diverged(first: StoredAttempt, second: StoredAttempt) -> bool:
    """Return True if neither of two attempts continues the other."""
    return first.id in second.diverged_from or second.id in first.diverged_from


def cut_steps(attempts: Sequence[StoredAttempt], by: Iterable[StoredAttempt]) -> dict[str, float]:
    """Return for each attempt the step from which those in ``by`` repeat it; infinity if none does.

    If the second of three attempts resumes at step 5 and the third at step 3, the first two are both cut at 3. An
    attempt that ran in another copy of the run cuts nothing of those that it did not know.
    """
    cutting = {attempt.id for attempt in by}
    cuts: dict[str, float] = {}
    for position, attempt in enumerate(attempts):
        later = [each for each in attempts[position + 1 :] if each.id in cutting and not have_diverged(attempt, each)]
        cuts[attempt.id] = min((each.step for each in later if each.step is not None), default=math.inf)
    return cuts


class StepOwners:
    """The owners of a run's steps. The oldest one also owns those before its first."""

    def __init__(self, attempts: Sequence[StoredAttempt]) -> None:
        self.attempts = {attempt.id for attempt in attempts}
        self._starts: list[float] = []
        self._ids: list[str] = []
        for attempt in attempts:
            start = attempt.step if attempt.first_step is None else attempt.first_step
            if attempt.fence is None or attempt.pending or (start is None and self._ids):
                continue
            while start is not None and self._starts and self._starts[-1] >= start:
                del self._starts[-1], self._ids[-1]
            self._starts.append(start if start is not None and self._ids else -math.inf)
            self._ids.append(attempt.id)

    def __getitem__(self, step: int) -> str:
        return self._ids[bisect_right(self._starts, step) - 1]
