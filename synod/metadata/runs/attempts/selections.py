"""Selections of a run's points: those of one attempt, and those that a fork shares with it."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Collection
from itertools import pairwise
from typing import NamedTuple

from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import PointArchive
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.model import Point
from synod.metadata.runs.attempts.beginnings import add_points, write_beginning
from synod.metadata.runs.attempts.forks import read_link
from synod.metadata.runs.attempts.history import RunHistory, sort_entries
from synod.metadata.runs.attempts.records import CREATOR, cut_steps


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
    """Yield what a fork shares with its source, then with that one's source, and so on.

    Where a source has been deleted, the copy that its fork got then stands for it and for all earlier ones.
    """
    identity, visited, end_step = fork, {fork}, STEP_MAX + 1
    while True:
        link = await read_link(backend, await backend.tags.tags(identity, at=revision), revision)
        if link is None or (link.source is not None and link.source.id in visited):
            return
        if link.source is None:
            yield _select_copy(await RunHistory.read(backend, identity, revision), min(end_step, link.step))
            return
        identity, end_step = link.source.id, min(end_step, link.step)
        visited.add(identity)
        history = await RunHistory.read(backend, identity, revision)
        if _is_on_the_way(history, link.attempt):
            return
        yield _select_beginning(history, link.attempt, end_step)


async def read_shared(
    backend: Backend, fork: int, names: Collection[str] | None, revision: int
) -> dict[str, list[Point]]:
    """Return the points of `select_shared` by metric: all, or the named ones."""
    shared: dict[str, list[Point]] = {}
    async for selection in select_shared(backend, fork, revision):
        history = selection.history
        for name in await history.names():
            if is_system_metric(name) or (names is not None and name not in names):
                continue
            entries = sort_entries(await history.entries(name), history.attempts)
            points = [point for point, attempt, hidden in entries if selection.includes(point.step, attempt, hidden)]
            shared[name] = points + shared.get(name, [])
    return {name: points for name, points in sorted(shared.items()) if points}


async def copy_beginning(backend: Backend, fork: int, source: int, revision: int) -> None:
    """Give a fork a copy of what it shares, before its source is deleted. Raises `NotFound` if either is gone."""
    beginning = PointArchive()
    for name, points in (await read_shared(backend, fork, None, revision)).items():
        add_points(beginning, name, points)
    await write_beginning(backend, fork, beginning, source=source)


def _is_on_the_way(source: RunHistory, attempt: str) -> bool:
    """Return True if the attempt that a fork continues has not arrived, so that no point is known to precede the fork.

    An import may have a run without the keys of its attempts.
    """
    known = {name for each in source.attempts for name in (each.id, each.key)}
    has_keys = not any(each.imported or each.key == CREATOR for each in source.attempts)
    return has_keys and attempt not in {"", *known}


def _select_copy(fork: RunHistory, end_step: int) -> PointSelection:
    """Select a fork's copy of its beginning, and none of its own points."""
    return PointSelection(fork.of_beginning(), lambda step, _attempt, hidden: hidden and step < end_step, end_step)


def _select_beginning(history: RunHistory, last_attempt: str, end_step: int) -> PointSelection:
    """Select what was visible before a step while an attempt was the last one.

    A point counts if it is of that attempt or an earlier one, and none of those has repeated its step. It may be hidden
    now, if a resume after the fork is what hid it: a fork from step 8 keeps step 7 when its source goes back to step 2.
    """
    last = next((each for each in history.attempts if last_attempt in {each.id, each.key}), history.attempts[-1])
    ancestors = [each for each in history.attempts if each.order <= last.order]
    cuts = cut_steps(ancestors, by=ancestors)
    later_cuts = cut_steps(history.attempts, by=history.attempts[len(ancestors) :])

    def includes(step: int, attempt: str, hidden: bool) -> bool:
        return step < min(end_step, cuts.get(attempt, -math.inf)) and (not hidden or step >= later_cuts[attempt])

    return PointSelection(history, includes, end_step)
