"""Reads the event files of one run with TensorBoard's package, and keeps what its ``EventAccumulator`` keeps.

A restart (``purge_step=`` in PyTorch's writer) discards what was logged at its step or later. A file is read up to its
first incomplete or damaged record.
"""

from __future__ import annotations

import hashlib
import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from replica.extras import extra
from synod.metadata.assets.media_names import MediaKind, MediaName
from synod.metadata.metrics.points import validate_metric_name, validate_step
from synod.metadata.model import Point
from synod.metadata.model.errors import InvalidValue
from synod.metadata.tracking.artifacts.media import Histogram, encode_histogram, image_extension

with extra("tensorboard"):
    import numpy as np
    from google.protobuf.message import DecodeError
    from tensorboard import data_compat
    from tensorboard.backend.event_processing.event_file_loader import RawEventFileLoader
    from tensorboard.backend.event_processing.io_wrapper import IsSummaryEventsFile
    from tensorboard.compat.proto.event_pb2 import Event, SessionLog
    from tensorboard.plugins.hparams.plugin_data_pb2 import HParamsPluginData
    from tensorboard.util.tensor_util import make_ndarray

RECORD_OVERHEAD_BYTES = 16
"""A length and two checksums."""


class MediaCopy(NamedTuple):
    """An image or a histogram: its name in the run, and a temporary file."""

    step: int
    name: str
    path: Path


def find_runs(directory: Path) -> Iterator[list[Path]]:
    """Yield the event files of each directory that has some, in the order in which TensorBoard reads them."""
    visited: set[str] = set()
    for parent, directories, names in os.walk(directory, onerror=_raise, followlinks=True):
        if (real := os.path.realpath(parent)) in visited:
            directories.clear()
            continue
        visited.add(real)
        directories.sort(key=lambda name: (Path(parent, name).is_symlink(), name))  # a link does not name the run
        if files := [Path(parent, name) for name in sorted(names) if IsSummaryEventsFile(name)]:
            yield files


def _raise(error: OSError) -> None:
    raise error


class RunEvents:
    """What the files of one run hold. Images and histograms are kept in ``scratch``, not in memory. Blocks."""

    def __init__(self, files: list[Path], scratch: Path) -> None:
        self.identity = ""
        """The same however the run continues, while its directory keeps its name. Empty if it has no event."""
        self.first_event = ""
        """The part of `identity` that follows the directory's name."""
        self.count = self.first_ms = self.last_ms = 0
        self.restarts: list[int] = []
        """The step of each."""
        self.restart_times_ms: list[int] = []
        self.merged_count = 0
        """The events of the subdirectories that were merged into this run."""
        self.params: dict[str, Any] = {}
        self.points: dict[str, list[Point]] = {}
        self.media: dict[str, list[MediaCopy]] = {}
        self.left_out: Counter[str] = Counter()
        self._scratch = scratch
        self._plugins: dict[str, str] = {}
        self._has_version, self._last_step = False, -1
        for file in files:
            self._read(file)

    def _read(self, file: Path) -> None:
        size = 0
        for record in RawEventFileLoader(str(file)).Load():
            size += len(record) + RECORD_OVERHEAD_BYTES
            try:
                event = data_compat.migrate_event(Event.FromString(record))
                time_ms = round(event.wall_time * 1000)
            except (DecodeError, ValueError, OverflowError):
                self.left_out["records that are no events"] += 1
                continue
            self.first_event = self.first_event or f"{file.name}/{event.wall_time!r}"
            self.identity = self.identity or f"{file.parent.resolve().name}/{self.first_event}"
            self.count += 1
            self.first_ms, self.last_ms = self.first_ms or time_ms, max(self.last_ms, time_ms)
            self._add_event(event, time_ms)
        if (rest := file.stat().st_size - size) > 0:
            self.left_out[f"bytes of {file} from its first incomplete or damaged record on"] += rest

    def _add_event(self, event: Any, time_ms: int) -> None:
        self._has_version |= event.HasField("file_version") and event.file_version != "brain.Event:1"
        if self._has_version and event.session_log.status == SessionLog.START:
            self.restarts.append(event.step)
            self.restart_times_ms.append(time_ms)
            self._discard({*self.points, *self.media}, event.step)
        elif not self._has_version and event.HasField("summary"):  # early writers did not record restarts
            if event.step < self._last_step:
                self._discard({value.tag for value in event.summary.value}, event.step)
            self._last_step = max(self._last_step, event.step)
        if event.WhichOneof("what") in {"graph_def", "meta_graph_def"}:
            self.left_out["graphs"] += 1
        for value in event.summary.value:
            # Writers may name the plugin only in a tag's first value.
            plugin = self._plugins[value.tag] = value.metadata.plugin_data.plugin_name or self._plugins.get(
                value.tag, "unknown"
            )
            try:
                self._add_value(plugin, value, validate_step(event.step), time_ms)
            except (InvalidValue, ValueError, TypeError, DecodeError) as error:
                self.left_out[f"values of {value.tag[:100]}: {getattr(error, 'reason', error)}"] += 1

    def _discard(self, tags: set[str], step: int) -> None:
        for tag in tags & self.points.keys():
            self.points[tag] = [point for point in self.points[tag] if point.step < step]
        for tag in tags & self.media.keys():
            self.media[tag] = [copy for copy in self.media[tag] if copy.step < step]

    def _add_value(self, plugin: str, value: Any, step: int, time_ms: int) -> None:
        if plugin == "hparams":
            session = HParamsPluginData.FromString(value.metadata.plugin_data.content).session_start_info
            self.params |= {name: _param(each) for name, each in session.hparams.items()}
        elif plugin == "scalars":
            point = Point(step, float(make_ndarray(value.tensor).item()), time_ms)
            self.points.setdefault(validate_metric_name(value.tag), []).append(point)
        elif plugin == "images":
            for position, content in enumerate(value.tensor.string_val[2:]):  # after the width and the height
                if (extension := image_extension(content)) is None:
                    raise ValueError("it is no PNG, JPEG, GIF or WebP")
                self._add_media("images", value.tag, (step, time_ms, position), extension, content)
        elif plugin == "histograms":
            self._add_media("histograms", value.tag, (step, time_ms, 0), "json", _histogram(make_ndarray(value.tensor)))
        else:
            self.left_out[f"values for the plugin {plugin[:100]}"] += 1

    def _add_media(self, kind: MediaKind, tag: str, place: tuple[int, int, int], extension: str, data: bytes) -> None:
        step, time_ms, position = place
        digest = hashlib.sha256(data).hexdigest()
        name = MediaName(kind, validate_metric_name(tag), step, time_ms, f"{position:04x}{digest[:28]}", extension).path
        (path := self._scratch / digest).write_bytes(data)
        self.media.setdefault(tag, []).append(MediaCopy(step, name, path))


def _param(value: Any) -> Any:
    """Convert a protobuf ``Value``, which holds every number as a float."""
    given = getattr(value, value.WhichOneof("kind") or "string_value")
    if isinstance(given, float) and given.is_integer() and abs(given) < 2**53:
        return int(given)
    return given if isinstance(given, bool | float | str) else None


def _histogram(buckets: Any) -> bytes:
    """Convert rows of a left edge, a right edge and a count."""
    lefts, rights, counts = (buckets if buckets.size else np.zeros((1, 3))).T
    return encode_histogram(Histogram(counts=counts, edges=np.maximum.accumulate([*lefts, rights[-1]])))
