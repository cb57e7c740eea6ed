"""The parts of a training: the subdirectories that ``add_hparams`` and ``add_scalars`` create for their event files.

No file says who created its directory, so a part is recognized by its content and its name.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from synod.metadata.metrics.points import validate_metric_name
from synod.metadata.model import Point
from synod.metadata.model.errors import InvalidValue
from synod.metadata.transfer.tensorboard.events import RunEvents


def read_parts(directory: Path, children: Mapping[Path, list[Path]], scratch: Path) -> dict[Path, RunEvents]:
    """Return the parts among a run's subdirectories, with their metrics named as in the merged run. Blocks."""
    curves: dict[Path, RunEvents] = {}
    results: dict[Path, RunEvents] = {}
    for child, files in children.items():
        events = RunEvents(files, scratch)
        if events.media:
            continue
        if events.params:
            if all(len(points) <= len(files) for points in events.points.values()):  # each call writes a file
                results[child] = events
        elif len(events.points) == 1:
            ((tag, points),) = events.points.items()
            if name := _curve_name(child.relative_to(directory).as_posix(), tag):
                with suppress(InvalidValue):  # it stays a run of its own
                    events.points, curves[child] = {validate_metric_name(name): points}, events
    settings = {(name, repr(value)) for events in results.values() for name, value in events.params.items()}
    is_sweep = len(settings) > len({name for name, _ in settings})  # one writer has served several trainings
    return curves if is_sweep else curves | results


def _curve_name(path: str, tag: str) -> str | None:
    """Return ``TAG/KEY``, if ``add_scalars(TAG, {KEY: ...})`` of PyTorch or tensorboardX writes to this path."""
    for prefix in (tag.replace("/", "_") + "_", tag + "/"):
        if path.startswith(prefix):
            return f"{tag}/{path.removeprefix(prefix)}"
    return None


def merge_parts(run: RunEvents, parts: list[RunEvents]) -> None:
    """Add parts to their training. A part's metric whose name is taken gets the prefix ``hparam/`` or ``scalars/``."""
    taken = set(run.points)
    for part in sorted(parts, key=lambda part: bool(part.params)):
        prefix = "hparam/" if part.params else "scalars/"
        for tag, points in part.points.items():
            name = prefix + tag if tag in taken else tag
            run.points.setdefault(name, []).extend(point for point in points if not _is_repeated(run, point))
            if not part.params:
                taken.add(name)
        run.params |= part.params
        run.left_out += part.left_out
        run.merged_count += part.count
        run.last_ms = max(run.last_ms, part.last_ms)


def _is_repeated(run: RunEvents, point: Point) -> bool:
    """Return True if a later restart has repeated a point's step. Writers record restarts only in the main file."""
    restarts = zip(run.restarts, run.restart_times_ms, strict=True)
    return any(point.step >= step and point.time_ms < time_ms for step, time_ms in restarts)
