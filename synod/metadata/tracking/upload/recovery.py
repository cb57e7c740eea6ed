"""Uploads the runs left in the local spool by offline mode, a store outage or a killed process."""

from __future__ import annotations

import shlex
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Any, Literal

import msgspec

from replica.client.errors import Indefinite, SynodError, Unavailable
from replica.ownership.process import Liveness
from synod.metadata.backend import Backend
from synod.metadata.model import FAILED, LEASE_ENDED, Execution
from synod.metadata.model.errors import AttemptNotStarted, RunLost, WrongLayout
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.rollback import RestoreUnknown
from synod.metadata.runs.lifecycle.records import Attempt, End, Header
from synod.metadata.runs.lifecycle.states import end_run
from synod.metadata.storage.codec import decode_object
from synod.metadata.tracking.artifacts.files import UploadFailed
from synod.metadata.tracking.processes.independent import is_alone, replay_attempt, resumes_by_id
from synod.metadata.tracking.processes.launch import same_launch
from synod.metadata.tracking.settings import spool_root
from synod.metadata.tracking.spooling.log_liveness import recorded_writer, writer_clock
from synod.metadata.tracking.spooling.records import Cursor, LoggedFile, Points, Record
from synod.metadata.tracking.spooling.removal import HEADER_FILE, remove_remnants
from synod.metadata.tracking.spooling.spool import Log, logs_in
from synod.metadata.tracking.spooling.sync_lock import sync_lock
from synod.metadata.tracking.upload.losses import predates_restore
from synod.metadata.tracking.upload.uploader import Uploader


class SpooledRun(msgspec.Struct, kw_only=True):
    """A run's directory in the spool, and the outcome of its upload."""

    directory: Path
    header: Header | None = None
    status: Literal["waiting", "running", "unknown", "uploaded", "failed", "discarded", "deleted"] = "waiting"
    """``unknown``: a process on another host may still write to it. ``deleted``: its run was, after an upload."""
    id: int = 0
    state: str = ""
    points: int = 0
    problems: list[str] = []
    assume_dead: bool = False
    """The user vouches that the writers which this host cannot check are dead."""
    superseded: bool = False
    """A later attempt of its run is ready for upload, and needs this one to go first."""

    @property
    def uploadable(self) -> bool:
        """False if the owner runs, or may run and has not reached the store: the run would appear there as failed."""
        if self.status != "unknown":
            return self.status == "waiting"
        owners = [log for log in logs_in(self.directory) if log.kind == "owner"]
        return bool(self.id) or self.superseded or {self.liveness(log) for log in owners} == {Liveness.DEAD}

    def liveness(self, log: Log) -> Liveness:
        """Return whether one of the run's logs is still being written."""
        liveness = log.liveness()
        if liveness is Liveness.UNKNOWN and (self.assume_dead or _ended_by_earlier_release(log)):
            return Liveness.DEAD
        return liveness

    def discard(self) -> None:
        """Delete the logs that no process is writing."""
        for log in logs_in(self.directory):
            if self.liveness(log) is Liveness.DEAD:
                log.remove()
                self.status = "discarded"


def spooled_runs(
    paths: Iterable[Path] = (), *, assume_dead: bool = False, sync_flags: Sequence[str] = ()
) -> list[SpooledRun]:
    """List the runs in spools or run directories, by default in this user's spool; parents before children.

    An advised `synod md sync` repeats ``sync_flags``.
    """
    found = []
    for path in list(paths) or [spool_root()]:
        headers = (*path.glob(f"*-*/{HEADER_FILE}"), *path.glob(f"*/*-*/{HEADER_FILE}"))
        directories = sorted({header.parent.parent for header in headers})
        found += [_inspect(each, sync_flags, assume_dead=assume_dead) for each in directories]
    return _order_attempts(found)


def clean_spools(paths: Iterable[Path] = (), *, assume_dead: bool = False) -> None:
    """Delete the remnants of logs in the directories that `spooled_runs` searches."""
    for path in list(paths) or [spool_root()]:
        for directory in (*path.glob("*"), path):
            remove_remnants(directory, assume_dead=assume_dead)


def _order_attempts(found: list[SpooledRun]) -> list[SpooledRun]:
    """Sort runs for upload, and mark the attempts that are superseded."""
    owners: dict[int | str, dict[str, Attempt]] = {}
    for run in found:
        if run.header is not None and (attempt := run.header.attempt) is not None and not attempt.launch.rank:
            owners.setdefault(attempt.run, {})[run.header.key] = attempt
    starts_ms = {key: time_ms for attempts in owners.values() for key, time_ms in _correct_starts(attempts).items()}
    ordered = sorted(found, key=lambda run: _upload_order(run, owners, starts_ms))
    resumed: set[int | str] = set()
    for run in reversed(ordered):
        if run.header is not None and (attempt := run.header.attempt) is not None:
            run.superseded = attempt.run in resumed
            if not attempt.launch.rank and run.uploadable:
                resumed.add(attempt.run)
    return ordered


def _ended_by_earlier_release(log: Log) -> bool:
    """Return True if a log without a writer's record ends with the run's result, after which nothing is appended."""
    if log.kind != "owner" or recorded_writer(log.path) is not None:
        return False
    return any(isinstance(last, End) for last in deque(_read_last_segment(log), maxlen=1))


def _read_last_segment(log: Log) -> Iterator[Record]:
    with suppress(OSError):
        cursor = Cursor(max(log.segments(), default=0), 0)
        while (batch := log.read(cursor)) is not None:
            yield from batch.records
            cursor = Cursor(batch.segment, batch.end)


def _measure_lifetime_ms(header: Header, directory: Path) -> int:
    """Return `Destination.lived_ms`, from the rank's end or, if it was killed, from its last points."""
    if header.id or (attempt := header.attempt) is None or not attempt.launch.rank or attempt.clock is None:
        return 0
    last_ms = attempt.end.time_ms if attempt.end else 0
    if not last_ms:
        records = (record for log in logs_in(directory) for record in _read_last_segment(log))
        last_ms = max((record.time_ms for record in records if isinstance(record, Points)), default=0)
    return max(0, last_ms - attempt.clock.time_ms)


def _inspect(directory: Path, sync_flags: Sequence[str], *, assume_dead: bool) -> SpooledRun:
    run = SpooledRun(directory=directory, assume_dead=assume_dead)
    for log in logs_in(directory):
        try:
            header = log.header()
        except FileNotFoundError:
            continue
        except (OSError, msgspec.MsgspecError, WrongLayout) as error:
            run.status = "failed"
            run.problems.append(f"{log.path / HEADER_FILE} cannot be read: {getattr(error, 'reason', error)}")
            continue
        if run.header is None or header.id:
            run.header, run.id = _with_clock(header, log), header.id
        waits_to_join = header.attempt is not None and not header.id
        liveness = run.liveness(log)
        if (log.kind == "owner" or waits_to_join) and liveness is Liveness.ALIVE:
            run.status = "running"
        elif liveness is Liveness.UNKNOWN and run.status == "waiting":
            run.status = "unknown"
            run.problems.append(
                f"{recorded_writer(log.path) or 'a process on another host'} may still write to it, so it is kept. "
                f"If that job has ended: synod md sync --assume-dead {shlex.join([*sync_flags, str(directory)])}"
            )
    return run


def _with_clock(header: Header, log: Log) -> Header:
    attempt = header.attempt
    if attempt is None or attempt.clock is not None:
        return header
    clock = writer_clock(log.path, attempt.time_ms)
    return msgspec.structs.replace(header, attempt=msgspec.structs.replace(attempt, clock=clock))


def _correct_starts(attempts: Mapping[str, Attempt]) -> dict[str, int]:
    """Return the start of each spool of a run, moved past those of its predecessors."""
    starts_ms = {key: attempt.time_ms for key, attempt in attempts.items()}
    graph = {key: attempt.predecessors.keys() & attempts.keys() for key, attempt in attempts.items()}
    with suppress(CycleError):  # only in headers that were edited
        for key in TopologicalSorter(graph).static_order():
            starts_ms[key] = max([starts_ms[key], *(starts_ms[each] + 1 for each in graph[key])])
    return starts_ms


def _upload_order(
    run: SpooledRun, owners: Mapping[int | str, Mapping[str, Attempt]], starts_ms: Mapping[str, int]
) -> tuple[int, int]:
    """Sort by start time, with each rank right after the rank 0 of its launch. No attempt's place depends on this."""
    if run.header is None or (attempt := run.header.attempt) is None:
        return _started_ms(run), 0
    if not attempt.launch.rank:
        return starts_ms[run.header.key], 0
    distances = [
        (abs(each.time_ms - attempt.time_ms), starts_ms[key])
        for key, each in owners.get(attempt.run, {}).items()
        if same_launch(attempt.launch, each.launch)
    ]
    return min(distances, default=(0, attempt.time_ms))[1], attempt.launch.rank


def _started_ms(run: SpooledRun) -> int:
    header = run.header
    return 0 if header is None else header.begin.time_ms if header.begin else header.created_ms


async def upload_run(
    backend: Backend,
    run: SpooledRun,
    *,
    storage_options: Mapping[str, Any] | None = None,
    on_transfer: Callable[[], None] = lambda: None,
    independent: bool = False,
    attempt_number: int = 0,
) -> None:
    """Upload a waiting run and delete what is committed. Problems are recorded in ``run``, and its logs stay.

    With ``independent``, a rank that `is_alone` starts its own attempt, as one that `resumes_by_id` always does.
    ``attempt_number`` states which attempt of its run the spool is, or as a rank belongs to.

    Raises:
        Unavailable, Indefinite: the store does not answer.
    """
    if not run.uploadable or run.header is None:
        return
    uploader = Uploader(
        backend,
        run.header,
        report=run.problems.append,
        storage_options=storage_options,
        replay=True,
        on_transfer=on_transfer,
    )
    uploader.run.attempt_number = attempt_number
    uploader.run.lived_ms = _measure_lifetime_ms(run.header, run.directory)
    on_success: Literal["unknown", "uploaded"] = "unknown" if run.status == "unknown" else "uploaded"
    run.status, alone = "failed", False
    try:
        if deleted := await _find_deleted_run(backend, run.header):
            run.status = "deleted"
            run.problems.append(
                f"it was uploaded before, to run {deleted}, which has been permanently deleted. Nothing was added. "
                f"To remove the spool too: {_discard_command(run)}"
            )
            return
        attempt = run.header.attempt
        async with nullcontext() if attempt is None else sync_lock(backend.db, attempt.run, on_transfer):
            may_start = independent or resumes_by_id(run.header)
            with nullcontext() if may_start else suppress(AttemptUnknown):  # it then only chooses the advice
                alone = on_success == "uploaded" and await is_alone(backend, run.header, attempt_number)
            if alone and may_start:
                await replay_attempt(backend, run.header, attempt_number)
            complete = [await _upload_log(uploader, log, run) for log in logs_in(run.directory)]
        found = await backend.reader.get(uploader.header.id)
        run.state = found.state if isinstance(found, Execution) else ""
        run.status = on_success if all(complete) else "failed"
    except AttemptUnknown as error:
        run.problems.append(_ask_for_attempt(backend, run, error, independent=independent))
    except RestoreUnknown as error:
        run.problems.append(error.reason)
    except (Unavailable, Indefinite):
        run.status = "waiting"
        raise
    except AttemptNotStarted:
        remedy = f"delete this one: {_discard_command(run)}"
        if alone and not (independent or run.superseded):
            remedy = f"and this process trained on its own: {_sync_command(backend, run, '--independent')}"
        run.problems.append(
            "rank 0 has not started the attempt of this rank. If it has left a spool on another node, upload that "
            f"first. If it never ran, {remedy}"
        )
    except RunLost as error:
        if on_success == "uploaded" and (stored := await _release_spool(backend, uploader.header, run)):
            run.status, run.state = "uploaded", stored.state
        else:
            run.problems.append(
                f"{error.reason}. Its spool is kept; if you do not need what is left in it: {_discard_command(run)}"
            )
    except SynodError as error:
        run.problems.append(error.reason)
    finally:
        run.id, run.points = uploader.header.id, uploader.points.count


def _ask_for_attempt(backend: Backend, run: SpooledRun, error: AttemptUnknown, *, independent: bool) -> str:
    """Return a refusal with what the user needs to choose the attempt, and the command that states it."""
    assert run.header is not None
    assert run.header.attempt is not None
    started = datetime.fromtimestamp(run.header.attempt.time_ms / 1000, UTC)
    listing = [str(error.run or "RUN"), *backend.store_flags]
    options = [*["--independent"] * independent, "--attempt", "NUMBER"]
    return (
        f"{error.reason}. By its own clock it started at {started:%Y-%m-%d %H:%M:%S} UTC, and "
        f"`synod md attempts {shlex.join(listing)}` lists the stored attempts, from 1 for the oldest. "
        f"Then state which: {_sync_command(backend, run, *options)}"
    )


def _sync_command(backend: Backend, run: SpooledRun, *options: str) -> str:
    """Return the command that repeats an upload with more options. The spool itself may name another store."""
    repeated = [*["--assume-dead"] * run.assume_dead, "--endpoints", backend.db.store.url, *backend.connection_flags]
    return shlex.join(["synod", "md", "sync", *repeated, *options, str(run.directory)])


def _discard_command(run: SpooledRun) -> str:
    """Return the command that deletes a spool, which contacts no store."""
    return shlex.join(["synod", "md", "sync", *["--assume-dead"] * run.assume_dead, "--discard", str(run.directory)])


async def _find_deleted_run(backend: Backend, header: Header) -> int:
    """Return the id of the deleted run to which a spool without an id, or a copy of it, was uploaded; or 0."""
    if header.id:
        return 0
    (item,), revision = await backend.db.snapshot([backend.keys.spool(header.key)])
    if item is None or await backend.db.get_key(backend.keys.object(int(item.value)), revision):
        return 0
    return int(item.value)


async def _release_spool(backend: Backend, header: Header, run: SpooledRun) -> Execution | None:
    """Delete the spool of a run that continues elsewhere, and return the run, if the store has all of its records."""
    logs = logs_in(run.directory)
    if not header.id or any(run.liveness(log) is not Liveness.DEAD for log in logs):
        return None
    keys = [backend.keys.object(header.id), *(backend.keys.cursor(header.id, log.writer) for log in logs)]
    (item, *cursors), _ = await backend.db.snapshot(keys)
    stored = None if item is None else decode_object(item)
    if not isinstance(stored, Execution) or stored.create_time_ms != header.created_ms:
        return None
    for log, committed in zip(logs, cursors, strict=True):
        cursor = Cursor() if committed is None else msgspec.msgpack.decode(committed.value, type=Cursor)
        while (batch := log.read(cursor)) is not None:
            first, cursor = batch.records[0], Cursor(batch.segment, batch.end)
            if not isinstance(first, LoggedFile) or not first.registered or predates_restore(first, header):
                return None
        if log.damage:
            return None
    run.discard()
    return stored


async def _upload_log(uploader: Uploader, log: Log, run: SpooledRun) -> bool:
    finished = run.liveness(log) is Liveness.DEAD
    await uploader.register()
    try:
        await uploader.upload(log)
    except (Unavailable, Indefinite):
        raise
    except (SynodError, UploadFailed, OSError) as error:
        run.problems.append(getattr(error, "reason", str(error)))
        return False
    if log.kind == "owner" and finished and uploader.run.backfill is None:
        # Without an `End` record the process was killed. Its lease may outlive it by some seconds.
        await end_run(uploader.backend, uploader.header.id, FAILED, LEASE_ENDED, fence=uploader.header.turn)
    run.problems += sorted(log.damage)
    if finished and not log.damage:
        log.remove()
    return not log.damage
