"""What an upload records and reports about its attempt, besides the points themselves."""

from __future__ import annotations

import logging
import math
import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final

from replica.client import Put
from replica.kv.operations import DeleteRange, Simple
from synod.metadata.metrics.archive import encode_block
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.metrics.rows import Series
from synod.metadata.model import Point
from synod.metadata.runs.attempts.records import CREATOR, NO_FENCE
from synod.metadata.runs.attempts.starter import Predecessor
from synod.metadata.runs.lifecycle.records import Header

COMBINED_BLOCKS: Final = 64
COMBINED_POINTS_MAX: Final = 10_000
CHANGES_SHOWN: Final = 5

_logger: Final = logging.getLogger("synod.tracking")


def identify_attempt(header: Header) -> tuple[str, float]:
    """Return the id of a process's attempt, and the step before which it has to claim what it logs."""
    attempt = header.attempt or header.resume
    if attempt is None or attempt.first_step is None:
        return CREATOR, -math.inf
    return CREATOR if header.turn == NO_FENCE else attempt.owner or header.key, attempt.first_step


def points_before(step: float, series: Sequence[Series]) -> list[Series]:
    """Return the points of a training that precede a step."""
    return [
        (name, [point for point in points if point.step < step])
        for name, points in series
        if points and points[0].step < step and not is_system_metric(name)
    ]


class ClaimWriter:
    """Writes the claims of one log. It combines small blocks, so that a long training leaves few keys."""

    def __init__(self) -> None:
        self._recent: dict[bytes, Sequence[Series]] = {}
        """The last blocks of the log. One that was sent again has replaced its first copy."""

    def writes(self, key: bytes, attempt: str, series: Sequence[Series]) -> list[Simple]:
        """Return the writes of the next block. Drop this object if another uploader has moved the cursor."""
        recent = self._recent
        recent[key] = series
        if sum(len(points) for block in recent.values() for _, points in block) > COMBINED_POINTS_MAX:
            self._recent = {}
        if len(self._recent) < COMBINED_BLOCKS:
            return [Put(key, encode_block(attempt, series))]
        combined: dict[str, list[Point]] = {}
        for block in recent.values():
            for name, points in block:
                combined.setdefault(name, []).extend(points)
        self._recent = {}
        return [DeleteRange(min(recent), key), Put(key, encode_block(attempt, combined.items()))]


class ChangeWarning:
    """Warns once if an attempt looks like another training: it has another name, or starts over with other values."""

    def __init__(
        self, run: int, predecessor: Predecessor, name: str | None, step: int | None, store_flags: Sequence[str]
    ) -> None:
        self._run, self._predecessor, self._step, self._store_flags = run, predecessor, step, store_flags
        self._changes: dict[str, str] = {}
        if name is not None and name != predecessor.name:
            self._changes[""] = f"the name was {predecessor.name!r} and is given as {name!r}"
        self._is_due = step == 0 or bool(self._changes)
        self._has_warned = False

    def note_params(self, params: Mapping[str, Any]) -> None:
        for name, value in params.items():
            before = self._predecessor.params.get(name, value)
            if before != value and repr(before) != repr(value):  # NaN equals nothing
                self._changes[name] = f"{name} was {before!r:.40} and is {value!r:.40}"

    def note_earlier_steps(self) -> None:
        """Note that the attempt has logged a step before its first one."""
        self._is_due |= self._step is None

    def flush(self) -> None:
        if self._has_warned or not (self._is_due and self._changes):
            return
        self._has_warned = True
        changes = list(self._changes.values())
        more = f"; and {len(changes) - CHANGES_SHOWN} more" if len(changes) > CHANGES_SHOWN else ""
        run, number = self._run, self._predecessor.number
        detach = shlex.join(["synod", "md", "attempts", str(run), "--detach", str(number), *self._store_flags])
        _logger.warning(
            "%s",
            f"this job continues run {run}, but {'; '.join(changes[:CHANGES_SHOWN])}{more}. The earlier training stays "
            f"as attempt {number}, and `{detach}` makes it a run of its own. "
            f"For a separate run, give each training its own key, or fork: start_run(fork_from={run}, step=...)",
        )
