"""Forks: runs that start from a step of another run, which stays untouched.

The link is three tags of the fork. So MLflow's clients see it, backups carry it, and it keeps no source from deletion.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from replica.metadata.attempts.records import CREATOR, read_attempts, with_creator
from replica.metadata.backend import Backend
from replica.metadata.errors import NotFound, logger
from replica.metadata.identifiers import padded_native_id
from replica.metadata.lifecycle.records import Begin, Fork
from replica.metadata.model import Execution

SOURCE_TAG: Final = "synod.fork.source"
"""MLflow's id of the source."""

STEP_TAG: Final = "synod.fork.step"

ATTEMPT_TAG: Final = "synod.fork.attempt"
"""``CREATED/ATTEMPT``. The source's creation time tells it from a later run with its key, and its last attempt at the
time of the fork keeps a later resume from changing the shared beginning."""


class ForkLink(NamedTuple):
    """What the tags of a fork say."""

    source: Execution | None
    step: int
    attempt: str


def link_tags(source: Execution, step: int, attempt: str) -> dict[str, str | None]:
    """Return the tags of a fork that continues an attempt of a run."""
    return {SOURCE_TAG: source.mlflow_id, STEP_TAG: str(step), ATTEMPT_TAG: f"{source.create_time_ms}/{attempt}"}


async def resolve_fork(backend: Backend, fork: Fork) -> dict[str, str | None]:
    """Return the tags of a new fork. Raises `NotFound` for a missing source that is required."""
    (uploaded,), revision = await backend.db.snapshot([backend.keys.spool(fork.spool)])
    source = await _find_source(backend, fork.source if uploaded is None else int(uploaded.value), revision)
    if source is not None:
        attempts = with_creator(await read_attempts(backend, source.id, revision), source.create_time_ms)
        named = [attempt for attempt in attempts if attempt.key == fork.spool]
        is_on_the_way = fork.spool not in {"", fork.source} and not (fork.required or uploaded or named)
        return link_tags(source, fork.step, fork.spool if is_on_the_way else (named or attempts)[-1].id)
    if fork.required:
        raise NotFound(f"there is no run {fork.source} to fork from, so no run was started")
    if isinstance(fork.source, str):  # its spool may still be on the way
        attempt = CREATOR if fork.spool == fork.source else fork.spool  # a run without a key is named by its spool
        return {SOURCE_TAG: fork.source, STEP_TAG: str(fork.step), ATTEMPT_TAG: f"/{attempt}" if attempt else None}
    logger.warning("there is no run %s, so its fork is not linked to it", fork.source)
    return {}


def without_required_source(begin: Begin) -> Begin:
    """Return the description of a run that has trained already, and so is created even if its source is gone."""
    return begin if begin.fork is None else replace(begin, fork=replace(begin.fork, required=False))


async def read_link(backend: Backend, tags: Mapping[str, str], revision: int) -> ForkLink | None:
    """Return the link in a run's tags, which any client may have changed; None if it is no fork."""
    if SOURCE_TAG not in tags or not re.fullmatch("-?[0-9]{1,15}", tags.get(STEP_TAG, "")):
        return None
    source = await _find_source(backend, tags[SOURCE_TAG], revision)
    created_ms, _, attempt = tags.get(ATTEMPT_TAG, "").partition("/")
    if source is not None and created_ms not in {"", str(source.create_time_ms)}:
        source = None
    return ForkLink(source, int(tags[STEP_TAG]), attempt)


async def _find_source(backend: Backend, ref: int | str, revision: int) -> Execution | None:
    identity = ref if isinstance(ref, int) else padded_native_id(ref)
    if identity is None:
        item = await backend.db.get_key(backend.keys.external(str(ref)), revision)
        identity = 0 if item is None else int(item.value)
    (found,) = await backend.reader.objects_at([identity], revision)
    return found if isinstance(found, Execution) else None
