"""Adds the runs in a TensorBoard log directory to a store.

An import starts or resumes each run like a training, adds the points and media that it lacks, and completes it with a
count of the events and restarts that it has seen. So a repeated import skips a run that has no new event, applies each
restart once, finishes an interrupted import, and fences a concurrent one.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import uuid
from collections import Counter
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.journal import missing_points
from synod.metadata.metrics.rows import Series
from synod.metadata.model import (
    COMPLETE,
    FILE_TYPE,
    RESERVED,
    RUN_TYPE,
    RUNNING,
    AnyObject,
    Point,
    is_deleted,
    now_ms,
)
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.params import put_params
from synod.metadata.objects.properties import validate_name
from synod.metadata.runs.attempts.creation import create_run, prepare_run
from synod.metadata.runs.attempts.key_lookup import external_id_for, find_run
from synod.metadata.runs.attempts.media import read_media, write_media
from synod.metadata.runs.attempts.records import NO_FENCE
from synod.metadata.runs.attempts.resume import resume_run
from synod.metadata.runs.attempts.starter import AttemptStarter, bind_run
from synod.metadata.runs.lifecycle.records import Attempt, Begin, End, Header, Launch
from synod.metadata.runs.lifecycle.states import require_owned_run, run_keys, write_result
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.tracking.artifacts.files import UploadFailed, root_of_upload, store_files
from synod.metadata.tracking.recorder import validate_params
from synod.metadata.tracking.spooling.records import LoggedFile
from synod.metadata.transfer.report import ImportReport

if TYPE_CHECKING:
    from synod.metadata.transfer.tensorboard.events import MediaCopy, RunEvents

EVENTS_PROPERTY: Final = RESERVED + "tensorboard_events"
MERGED_PROPERTY: Final = RESERVED + "tensorboard_merged_events"
RESTARTS_PROPERTY: Final = RESERVED + "tensorboard_restarts"

UPLOADS_IN_FLIGHT: Final = 8


async def import_tensorboard(
    metadata: AsyncMetadata,
    directory: str | os.PathLike[str],
    *,
    experiment: str | None = None,
    artifacts: str | None = None,
    dry_run: bool = False,
    merge: bool = False,
) -> ImportReport:
    """Import scalars, hyperparameters, images and histograms. Each directory with event files becomes a run.

    A repeated import adds what is new, also if a run's directory has moved; under another name it is another run, and
    is reported as a conflict. It leaves runs alone that are deleted or running here. A restart with ``purge_step=``
    discards the steps that it repeats; without it both values stay. A file is read up to its first incomplete or
    damaged record. The report counts all that is left out.

    Args:
        experiment: of new runs; by default the directory's name.
        artifacts: the artifact root; by default the store's.
        merge: add the subdirectories of ``add_hparams`` and ``add_scalars`` to their training's run, also in later
            imports. Calls of ``add_hparams`` that disagree on a parameter remain separate runs.

    Raises:
        InvalidValue: the directory has no event files.
        OSError: it cannot be read, or the artifact root cannot be written.
    """
    from synod.metadata.transfer.tensorboard.events import RunEvents, find_runs
    from synod.metadata.transfer.tensorboard.parts import merge_parts, read_parts

    root, report = Path(os.path.abspath(directory)), ImportReport(dry_run=dry_run)  # noqa: ASYNC240 - no I/O
    if not (runs := await asyncio.to_thread(list, find_runs(root))):
        raise InvalidValue(f"there are no event files (events.out.tfevents.*) in or below {root}")
    experiment = validate_name("the name of an experiment", root.name if experiment is None else experiment)
    earlier, children = _EarlierImports(metadata), _group_by_parent(runs)
    merged: set[Path] = set()
    separate_parts = 0
    for files in runs:
        path = files[0].parent
        if path in merged:
            continue
        name = root.name if path == root else path.relative_to(root).as_posix()
        with tempfile.TemporaryDirectory(prefix="synod-") as scratch:
            events = await asyncio.to_thread(RunEvents, files, Path(scratch))
            if events.identity:
                parts = await asyncio.to_thread(read_parts, path, children[path], Path(scratch))
                if parts and (merge or await earlier.was_merged(events)):
                    merge_parts(events, [*parts.values()])
                    merged.update(parts)
                    report.conflicts += await earlier.describe_duplicates([*parts.values()], name)
                else:
                    separate_parts += len(parts)
                await _RunImport(metadata, events, report, artifacts).run(name, experiment, earlier)
            report.left_out += events.left_out
    if separate_parts:
        report.notes.append(
            f"add_hparams and add_scalars wrote {separate_parts} of these runs. "
            "With --merge, each training is one run with its parameters and curves"
        )
    return report


def _group_by_parent(runs: list[list[Path]]) -> dict[Path, dict[Path, list[Path]]]:
    """Return, for each directory with event files, the nearest such directories below it and their files."""
    children: dict[Path, dict[Path, list[Path]]] = {files[0].parent: {} for files in runs}
    for files in runs:
        path = files[0].parent
        parent = next((each for each in path.parents if each in children), None)
        if parent is not None:
            children[parent][path] = files
    return children


class _EarlierImports:
    """The runs of earlier imports. They are listed once, and only if a directory is new."""

    def __init__(self, metadata: AsyncMetadata) -> None:
        self._metadata = metadata
        self._by_start: dict[int, list[AnyObject]] | None = None

    async def was_merged(self, events: RunEvents) -> bool:
        run, _ = await find_run(self._metadata.backend, _external_id(events.identity))
        return run is not None and MERGED_PROPERTY in run.custom

    async def describe_duplicates(self, parts: list[RunEvents], name: str) -> list[str]:
        """Return a conflict for each part of a training that an earlier import has made a run of its own."""
        runs = [(await find_run(self._metadata.backend, _external_id(part.identity)))[0] for part in parts]
        return [
            f"{run.label} (#{run.id}) is now a part of {name!r}. It also stays a separate run until you delete it"
            for run in runs
            if run is not None and not is_deleted(run)
        ]

    async def find_renamed(self, events: RunEvents) -> AnyObject | None:
        """Return a run that had the same first event in a directory of another name."""
        if self._by_start is None:
            self._by_start, token = {}, None
            imported = f"custom.`{EVENTS_PROPERTY}` IS NOT NULL"
            while page := await self._metadata.find(
                filter=imported, kind="execution", limit=1000, page=token, deleted=True
            ):
                for run in page:
                    self._by_start.setdefault(run.create_time_ms, []).append(run)
                if not (token := page.next):
                    break
        for run in self._by_start.get(events.first_ms, ()):
            directory = (run.name or "").rpartition("/")[2]
            if run.external_id == _external_id(f"{directory}/{events.first_event}") and not is_deleted(run):
                return run
        return None


class _RunImport:
    def __init__(self, metadata: AsyncMetadata, events: RunEvents, report: ImportReport, artifacts: str | None) -> None:
        self._metadata, self._backend = metadata, metadata.backend
        self._events, self._report, self._artifacts = events, report, artifacts

    async def run(self, name: str, experiment: str, earlier: _EarlierImports) -> None:
        events, report = self._events, self._report
        external_id = _external_id(events.identity)
        run, _ = await find_run(self._backend, external_id)
        (report.added if run is None else report.there)["runs"] += 1
        if run is None and (original := await earlier.find_renamed(events)):
            report.conflicts.append(
                f"{name!r} begins with the same event file as {original.label} (#{original.id}), and becomes another "
                "run. If the directory was renamed, delete the earlier run"
            )
        seen = {} if run is None else run.custom
        has_same_parts = events.merged_count in {0, seen.get(MERGED_PROPERTY)}
        if seen.get(EVENTS_PROPERTY, 0) >= events.count and has_same_parts:
            return
        if run is not None and (is_deleted(run) or getattr(run, "state", "") == RUNNING):
            report.conflicts.append(f"{run.label} is deleted or running here, so its new events are not imported")
            return
        restart = min(events.restarts[seen.get(RESTARTS_PROPERTY, 0) :], default=None)
        if report.dry_run:
            report.planned += [f"{RUN_TYPE}:{name}"] * (run is None)
            await self._missing(run, restart)
            return
        begin = Begin(
            type=RUN_TYPE,
            name=name.encode(errors="replace").decode(),
            external_id=external_id,
            contexts=[experiment],
            time_ms=events.first_ms,
        )
        header = await self._start(run, begin, restart)
        await self._write(header, *await self._missing(run, None))

    async def _start(self, run: AnyObject | None, begin: Begin, restart: int | None) -> Header:
        backend, fence = self._backend, NO_FENCE
        header = Header(key=uuid.uuid4().hex, url="", prefix=backend.keys.prefix.decode(), actor=backend.db.actor)
        await prepare_run(backend, None)
        if run is None:
            run = await create_run(backend, begin, 0)
        elif restart is None:
            run, fence, _ = await resume_run(backend, run.id, 0, None, reopen=True)
        else:
            attempt = Attempt(run=run.id, launch=Launch(name=header.key), time_ms=now_ms(), step=restart, reopen=True)
            (run, fence, _), _ = await AttemptStarter(backend, replace(header, attempt=attempt), 0).resume(run.id)
        return bind_run(backend, header, run, turn=fence)

    async def _missing(self, run: AnyObject | None, end: int | None) -> tuple[list[Series], list[MediaCopy]]:
        """Return and count what a run lacks, if it has nothing from the step ``end`` on."""
        events, report, revision = self._events, self._report, await self._metadata.revision()
        series: list[Series] = []
        for metric, points in events.points.items():
            stored: list[Point] = []
            if run is not None:
                read = self._metadata.metric(run.id, metric, at=revision)
                stored = [point async for point in read if end is None or point.step < end]
            missing = missing_points(points, stored)
            series += [(metric, sorted(missing, key=by_step))] * bool(missing)
            report.added += Counter(points=len(missing))
            report.there += Counter(points=len(points) - len(missing))
        files = [] if run is None else await read_media(self._backend, run.id, revision)
        names = {file.name for step, file in files if end is None or step < end}
        media = {copy.name: copy for copies in events.media.values() for copy in copies}
        for name in media:
            (report.there if name in names else report.added)[name.partition("/")[0]] += 1
        return series, [copy for name, copy in media.items() if name not in names]

    async def _write(self, header: Header, series: list[Series], media: list[MediaCopy]) -> None:
        backend, events = self._backend, self._events
        await put_params(backend.db, "log parameters", header.id, validate_params(events.params))
        await backend.appender.append(header.id, series, header.turn)
        if media:
            await backend.types.define_built_in(FILE_TYPE)
            await map_concurrently(partial(self._upload, header), media, UPLOADS_IN_FLIGHT)
        seen = {EVENTS_PROPERTY: events.count, RESTARTS_PROPERTY: len(events.restarts)}
        if events.merged_count:
            seen[MERGED_PROPERTY] = events.merged_count
        end = End(
            COMPLETE,
            time_ms=events.last_ms,
            properties={"duration_s": (events.last_ms - events.first_ms) / 1000},
            custom=seen,
        )
        await backend.db.transact(
            "complete execution", lambda txn: write_result(backend, txn, header, end, needs_lease=False)
        )
        await backend.merger.merge(header.id)

    async def _upload(self, header: Header, copy: MediaCopy) -> None:
        backend, record = self._backend, LoggedFile(copy.name, f"f-{uuid.uuid4().hex}")
        target = await backend.db.artifact_root.upload_target(self._artifacts or "", None)
        try:
            stored = await asyncio.to_thread(store_files, record, copy.path, header, target, quiet=True)
        except UploadFailed as error:
            raise OSError(f"{error}. Repeat the import to continue it") from error
        backend.writer.add_root(root_of_upload(stored.uri))

        async def build(txn: TransactionBuilder) -> None:
            await require_owned_run(backend, txn, header)
            fields = {name: getattr(stored, name) for name in ("uri", "digest", "external_id", "properties")}
            await write_media(backend, txn, header.id, copy.name, copy.step, **fields)

        await backend.db.transact("log artifact", build, prefetch=run_keys(backend, header.id))


def _external_id(identity: str) -> str:
    return external_id_for("\0tensorboard", identity.encode(errors="replace").decode())
