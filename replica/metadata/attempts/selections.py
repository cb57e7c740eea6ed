"""Selections of a run's points: those of one attempt, and those that a fork shares with it."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from itertools import pairwise
from typing import NamedTuple

from replica.metadata.attempts.forks import read_link
from replica.metadata.attempts.history import RunHistory
from replica.metadata.attempts.records import cut_steps
from replica.metadata.backend import Backend
from replica.metadata.metrics.series import STEP_MAX


class PointSelection(NamedTuple):
    """Some points of a history."""

    history: RunHistory
    includes: Callable[[int, str, bool], bool]
    """Takes a point's step, its attempt, and whether it is hidden. It changes only at the `boundaries`."""
    end_step: int = STEP_MAX + 1
    has_late: bool = False

    def boundaries(self) -> list[int]:
        """Return the steps at which attempts begin, between the lowest step and ``end_step``."""
        starts = {step for each in self.history.attempts for step in (each.step, each.first_step) if step is not None}
        return sorted(step for step in {-STEP_MAX, *starts, self.end_step} if step <= self.end_step)

    def visible_steps(self) -> list[range]:
        """Return the steps whose visible points are included, for a metric without claims."""
        ranges: list[range] = []
        for start, stop in pairwise(self.boundaries()):
            if not self.includes(start, self.history.owners[start], False):
                continue
            if ranges and ranges[-1].stop == start:
                ranges[-1] = range(ranges[-1].start, stop)
            else:
                ranges.append(range(start, stop))
        return ranges


def select_attempt(history: RunHistory, attempt: str) -> PointSelection:
    """Select all that an attempt has logged."""
    return PointSelection(history, lambda _step, logged_by, _hidden: logged_by == attempt, has_late=True)


async def select_shared(backend: Backend, fork: int, revision: int) -> AsyncIterator[PointSelection]:
    """Yield what a fork shares with its source, then with that one's source, and so on."""
    identity, visited, end_step = fork, {fork}, STEP_MAX + 1
    while True:
        link = await read_link(backend, await backend.tags.tags(identity, at=revision), revision)
        if link is None or link.source is None or link.source.id in visited:
            return
        identity, end_step = link.source.id, min(end_step, link.step)
        visited.add(identity)
        yield _select_beginning(await RunHistory.read(backend, identity, revision), link.attempt, end_step)


def _select_beginning(history: RunHistory, last_attempt: str, end_step: int) -> PointSelection:
    """Select what was visible before a step while an attempt was the last one."""
    last = next((each for each in history.attempts if last_attempt in {each.id, each.key}), history.attempts[-1])
    ancestors = [each for each in history.attempts if each.order <= last.order]
    cuts = cut_steps(ancestors, by=ancestors)
    later_cuts = cut_steps(history.attempts, by=history.attempts[len(ancestors) :])

    def includes(step: int, attempt: str, hidden: bool) -> bool:
        return step < min(end_step, cuts.get(attempt, -math.inf)) and (not hidden or step >= later_cuts[attempt])

    return PointSelection(history, includes, end_step)
