"""Forks: runs that start from a step of another run, which stays untouched.

The link is three tags of the fork. So MLflow's clients see it, backups carry it, and it keeps no source from deletion.
A fork reads its beginning from its source, and gets a copy only when that is deleted (`beginnings`).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.model import RUN_TYPE, Execution
from synod.metadata.model.errors import NotFound, logger
from synod.metadata.model.identifiers import padded_native_id
from synod.metadata.runs.attempts.records import CREATOR, read_attempts, with_creator
from synod.metadata.runs.lifecycle.records import Begin, Fork
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.index_keys import entry_owner
from synod.metadata.storage.transaction import TransactionBuilder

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


async def link_to_source(backend: Backend, fork: Fork) -> tuple[dict[str, str | None], Execution | None]:
    """Return the tags of a new fork, and its source. Raises `NotFound` for a missing source that is required."""
    (uploaded,), revision = await backend.db.snapshot([backend.keys.spool(fork.spool)])
    source = await _find_source(backend, fork.source if uploaded is None else int(uploaded.value), revision)
    if source is not None:
        attempts = with_creator(await read_attempts(backend, source.id, revision), source.create_time_ms)
        named = [attempt for attempt in attempts if attempt.key == fork.spool]
        is_on_the_way = fork.spool not in {"", fork.source} and not (fork.required or uploaded or named)
        return link_tags(source, fork.step, fork.spool if is_on_the_way else (named or attempts)[-1].id), source
    if fork.required:
        raise NotFound(f"there is no run {fork.source} to fork from, so no run was started")
    if isinstance(fork.source, str):  # its spool may still be on the way
        logger.warning(
            "run %s is not in this store, so its fork does not join that run's experiment, and lacks its beginning "
            "until that run is synced. Sync a source before its forks, or give them experiment=",
            fork.source,
        )
        attempt = CREATOR if fork.spool == fork.source else fork.spool  # a run without a key is named by its spool
        tags = {SOURCE_TAG: fork.source, STEP_TAG: str(fork.step), ATTEMPT_TAG: f"/{attempt}" if attempt else None}
        return tags, None
    logger.warning("there is no run %s, so its fork is not linked to it", fork.source)
    return {}, None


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


async def read_sources(backend: Backend, runs: Sequence[int], revision: int) -> dict[int, int]:
    """Return the id of the source of those of the runs that are forks of a run in this store."""
    items = await backend.db.fetch_all([backend.keys.tag(run, SOURCE_TAG) for run in runs], revision)
    tags = await backend.tags.tags_at([run for run, item in zip(runs, items, strict=True) if item], revision)
    links = await map_concurrently(lambda own: read_link(backend, own, revision), list(tags.values()))
    return {run: link.source.id for run, link in zip(tags, links, strict=True) if link and link.source}


async def read_forks(backend: Backend, sources: Iterable[Execution], revision: int) -> dict[int, int]:
    """Return the ids of the forks of some runs, in order, each with the id of its source."""
    by_id = {source.id: source for source in sources}
    if not by_id:
        return {}
    types = await backend.types.types_at(revision, "execution")
    prefixes = [
        backend.keys.tagged_with(each.number, SOURCE_TAG, source.mlflow_id)
        for source in by_id.values()
        for each in types
    ]
    entries = await backend.db.fetch_prefixes(prefixes, revision)
    # The tag may be left from a deleted run whose key, and so whose id in MLflow's API, one of these has now.
    linked = await read_sources(backend, sorted(entry_owner(item.key) for own in entries for item in own), revision)
    return {fork: source for fork, source in linked.items() if source in by_id}


async def relink_forks(backend: Backend, sources: Collection[str], spool: str, run: int) -> None:
    """Link the forks of ``sources`` that wait for a spool to the run that it has gone to instead. Idempotent.

    Say that job 3 starts from a checkpoint of job 2, which was to continue the run of job 1. If job 3 is synced first,
    it is linked to that run. If job 2 then has to fork too, the beginning of job 3 is in that fork.
    """
    revision = await backend.db.revision()
    typedef = await backend.types.find_type("execution", RUN_TYPE, revision)
    assert typedef is not None
    prefixes = [backend.keys.tagged_with(typedef.number, SOURCE_TAG, source) for source in sources]
    forks = {entry_owner(item.key) for own in await backend.db.fetch_prefixes(prefixes, revision) for item in own}
    for fork, tags in (await backend.tags.tags_at(sorted(forks - {run}), revision)).items():
        link = await read_link(backend, tags, revision)
        if link is not None and link.attempt == spool and (source := await _find_source(backend, run, revision)):
            with suppress(NotFound):  # the fork has just been deleted
                await backend.tags.tag(fork, link_tags(source, link.step, spool))


async def has_new_forks(backend: Backend, txn: TransactionBuilder, source: Execution, revision: int) -> bool:
    """Return True if a run was forked after a revision. Otherwise require that it is not forked before the commit."""
    typedef = await backend.types.find_type("execution", RUN_TYPE, revision)
    if typedef is None:
        return False
    prefix = backend.keys.tagged_with(typedef.number, SOURCE_TAG, source.mlflow_id)
    if txn.stale:  # a first attempt spends no request on what its commit checks
        txn.require_prefix_unchanged(prefix, since=revision)
        return False
    return any(item.mod_revision > revision for item in await txn.get_prefix(prefix))


async def _find_source(backend: Backend, ref: int | str, revision: int) -> Execution | None:
    identity = ref if isinstance(ref, int) else padded_native_id(ref)
    if identity is None:
        item = await backend.db.get_key(backend.keys.external(str(ref)), revision)
        identity = 0 if item is None else int(item.value)
    (found,) = await backend.reader.objects_at([identity], revision)
    return found if isinstance(found, Execution) else None
