"""The upload of what a run's earlier processes have left in the spool, before a resume fences them out."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from replica.client.errors import Indefinite, SynodError, Unavailable
from replica.metadata.backend import Backend
from replica.metadata.lifecycle.attempts import find_run
from replica.metadata.lifecycle.records import Header
from replica.metadata.model import AnyObject
from replica.metadata.tracking.files import UploadFailed
from replica.metadata.tracking.recovery import SpooledRun, spooled_runs, upload_run
from replica.metadata.tracking.settings import logger
from replica.metadata.tracking.spool import logs_in
from replica.metadata.tracking.uploader import Uploader


async def recover_attempts(
    backend: Backend,
    own: Header,
    storage_options: Mapping[str, Any] | None,
    progress: Callable[[], None] = lambda: None,
) -> None:
    """Upload the spools of the attempts before ``own``. Raises `Unavailable` or `Indefinite`; other problems warn."""
    assert own.attempt is not None
    others: list[SpooledRun] = []
    with suppress(OSError):
        others = [spooled for spooled in spooled_runs() if spooled.header and spooled.header.key != own.key]
    if not others:
        return
    run, _ = await find_run(backend, own.attempt.run)
    for spooled in others:
        progress()
        if _is_earlier_attempt(spooled, own, run):
            await _upload(backend, spooled, storage_options, progress)
            for problem in spooled.problems:
                logger.warning("%s: %s", spooled.directory, problem)


def _is_earlier_attempt(spooled: SpooledRun, own: Header, run: AnyObject | None) -> bool:
    header = spooled.header
    if header is None or own.attempt is None or header.prefix != own.prefix:
        return False
    if header.id:
        return run is not None and (header.id, header.created_ms) == (run.id, run.create_time_ms)
    attempt = header.attempt
    if attempt is None or (header.url, attempt.run) != (own.url, own.attempt.run):
        return False
    waits_for_own = attempt.launch.name == own.attempt.launch.name and spooled.status in {"running", "unknown"}
    return not (attempt.launch.rank and waits_for_own) and attempt.time_ms < own.attempt.time_ms


async def _upload(
    backend: Backend, spooled: SpooledRun, storage_options: Mapping[str, Any] | None, progress: Callable[[], None]
) -> None:
    assert spooled.header is not None
    if spooled.status not in {"running", "unknown"}:
        await upload_run(backend, spooled, storage_options=storage_options, on_transfer=progress)
        return
    # Its process is a straggler, or died on another host, which looks the same. So the logs stay.
    spooled.problems.clear()  # that is normal for a requeued job, and no reason for a warning per rank
    uploader = Uploader(backend, spooled.header, storage_options=storage_options, replay=True, on_transfer=progress)
    try:
        for log in logs_in(spooled.directory):
            await uploader.upload(log)
    except (Unavailable, Indefinite):
        raise
    except (SynodError, UploadFailed, OSError) as error:
        spooled.problems.append(getattr(error, "reason", str(error)))
