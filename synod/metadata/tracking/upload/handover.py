"""The upload of what a run's earlier processes have left in the spool, before a resume fences them out."""

from __future__ import annotations

import multiprocessing
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from replica.client.errors import Indefinite, Unavailable
from replica.ownership.process import Liveness, current_kernel
from synod.metadata.backend import Backend
from synod.metadata.runs.attempts.key_lookup import find_target
from synod.metadata.runs.lifecycle.records import Fork, Header
from synod.metadata.tracking.processes.independent import resumes_by_id
from synod.metadata.tracking.processes.launch import same_launch
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.log_liveness import recorded_writer
from synod.metadata.tracking.spooling.spool import logs_in
from synod.metadata.tracking.upload.recovery import SpooledRun, spooled_runs, upload_run

STARTING_MS: Final = 60_000
"""How long a process on another host, whose attempt has not reached the store, is presumed to be alive."""

PREDECESSORS_MAX: Final = 64
"""How many of the spools that an attempt finds are recorded with it."""


async def recover_attempts(
    backend: Backend,
    own: Header,
    storage_options: Mapping[str, Any] | None,
    progress: Callable[[], None] = lambda: None,
    *,
    connected: bool = True,
) -> None:
    """Upload the spools of the processes before ``own``. Raises `Unavailable` or `Indefinite`; other problems warn.

    ``connected`` says that ``own`` is starting now, so that every process which has ended precedes it.
    """
    earlier = [
        (spooled, header) for spooled, header in _spools(own) if _may_precede(spooled, header, own, connected=connected)
    ]
    if not earlier:
        return
    run = (await find_target(backend, own)).run
    for spooled, header in earlier:
        progress()
        if header.id and (run is None or (header.id, header.created_ms) != (run.id, run.create_time_ms)):
            continue
        if spooled.status in {"running", "unknown"}:
            # A straggler, or a process that died on another host: normal for a requeued job. Its logs stay.
            spooled.status, spooled.superseded, spooled.problems = "unknown", True, []
        await upload_run(backend, spooled, storage_options=storage_options, on_transfer=progress)
        for problem in spooled.problems:
            logger.warning("%s: %s", spooled.directory, problem)


def _may_precede(spooled: SpooledRun, header: Header, own: Header, *, connected: bool) -> bool:
    if header.key == own.key:
        return False
    if header.id:
        return isinstance(own.ref, str) or header.id == own.ref
    attempt = header.attempt
    if attempt is None or own.attempt is None or (header.url, header.ref) != (own.url, own.ref):
        return False
    if connected and spooled.status == "waiting":
        return True
    is_recent = own.attempt.time_ms - attempt.time_ms < STARTING_MS
    is_starting = spooled.status == "running" or (spooled.status == "unknown" and is_recent)
    if is_starting and header.begin is not None and header.begin.fork is not None and header.begin.fork.fallback_key:
        return False  # another job from the same run's checkpoint: uploaded without its lease, it would look dead
    waits_for_own = same_launch(attempt.launch, own.attempt.launch) and spooled.status in {"running", "unknown"}
    return not (attempt.launch.rank and waits_for_own) and attempt.time_ms < own.attempt.time_ms


async def upload_own_attempts(backend: Backend, own: Header, storage_options: Mapping[str, Any] | None) -> int:
    """Upload the spools of an independent task, oldest first. Returns the run's id, or 0 if its own spool stays."""
    identity = 0
    with suppress(Unavailable, Indefinite, OSError):  # the worker has warned that its spool stays
        if by_id := resumes_by_id(own):
            await recover_attempts(backend, own, storage_options, connected=False)
        for spooled, header in _spools(own):
            if header.key == own.key or (not by_id and (header.url, header.ref) == (own.url, own.ref)):
                if header.attempt is None or not header.attempt.launch.rank:
                    return 0
                await upload_run(backend, spooled, storage_options=storage_options, independent=True)
                if header.key == own.key and spooled.status == "uploaded":
                    identity = spooled.id
    if identity:
        logger.warning("no rank 0 came, so the spool was uploaded to run %s. Pass rank=0 to log it live", identity)
    return identity


def find_predecessors(own: Header, fork: Fork | None) -> dict[str, bool]:
    """Return `Attempt.predecessors` for a process that has no spool yet: every spool that it finds is older."""
    found = [
        (header.key, spooled.status == "waiting")
        for spooled, header in _spools(own)
        if header.attempt is not None and header.attempt.run == own.ref and not header.attempt.launch.rank
    ]
    checkpoint = {fork.spool: False} if fork is not None and fork.spool else {}
    return checkpoint | dict(found[-PREDECESSORS_MAX:])


def find_live_spool(own: Header) -> tuple[Header, Path] | None:
    """Return the header and the directory of a live process on this host that has the run and the rank of ``own``."""
    for spooled, header in _spools(own):
        refs = header.id, header.attempt and header.attempt.run
        # A script may choose its rendezvous after it has started the run.
        launches = [replace(each.launch, group={}) for each in (header.attempt, own.attempt) if each is not None]
        same_rank = len(launches) < 2 or launches[0] == launches[1]
        is_alive = any(log.liveness() is Liveness.ALIVE for log in logs_in(spooled.directory))
        if header.url == own.url and own.ref in refs and same_rank and is_alive:
            return header, spooled.directory
    return None


def find_spawner(own: Header) -> str:
    """Return the key of the spool with which this process's parent owns the run of ``own``, or an empty string."""
    parent, found = multiprocessing.parent_process(), []
    pids = {os.getppid(), parent and parent.pid}  # they differ under a fork server
    for spooled, header in _spools(own):
        if header.attempt is not None and header.url == own.url and own.ref in {header.id, header.attempt.run}:
            logs = [log for log in logs_in(spooled.directory) if log.kind == "owner"]
            writers = filter(None, (recorded_writer(log.path) for log in logs if log.liveness() is Liveness.ALIVE))
            found += [header.key for writer in writers if writer.pid in pids and writer.kernel == current_kernel()]
    return found[0] if len(found) == 1 else ""


def _spools(own: Header) -> list[tuple[SpooledRun, Header]]:
    """Return this user's spools with the prefix of ``own``, in upload order."""
    with suppress(OSError):
        return [(each, each.header) for each in spooled_runs() if each.header and each.header.prefix == own.prefix]
    return []
