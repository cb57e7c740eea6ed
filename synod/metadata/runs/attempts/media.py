"""A run's media in the store: the tags by which MLflow's UI finds them, and how a resume hides them.

A hidden file is no object any more. Its record moves under its attempt, and its bytes stay until `gc` frees them.

A resume hides the media after the points, and before it clears its step from the fence key.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from replica.client import KeyValue
from synod.metadata.assets.media_names import STEP_PROPERTY, parse_media_name, step_of
from synod.metadata.backend import Backend
from synod.metadata.model import FILE_TYPE, RESERVED, Artifact
from synod.metadata.objects.file_registry import path_of
from synod.metadata.objects.reader import decode_edge
from synod.metadata.objects.tags import TAG_BYTES_MAX, decode_tag
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.attempts.records import StepOwners
from synod.metadata.runs.lifecycle.states import require_fence
from synod.metadata.storage import archive_keys
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.codec import decode_object, encode_object
from synod.metadata.storage.keys import ArchiveSection, EdgeCode, trailing_id, type_range
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

IMAGES_TAG: Final = "mlflow.loggedImages"
TABLES_TAG: Final = "mlflow.loggedArtifacts"
"""A JSON list of the files that MLflow's UI shows as tables."""

ATTEMPT_PROPERTY: Final = RESERVED + "attempt"
"""The id of a file's attempt, if that may not own its step."""

DEFAULT_STEP_PROPERTY: Final = RESERVED + "default_step"
"""A step that was logged before the attempt knew its first one, counted from that."""

DELETION_OPERATIONS: Final = 17
"""Conditions and writes that hide one file, without its edges to experiments."""


def listed_tables(tag: str | None) -> list[str]:
    """Return the paths in a value of `TABLES_TAG`, which any client may have written."""
    return [entry["path"] for entry in _entries(tag) if entry.get("type") == "table"]


def _entries(tag: str | None) -> list[dict[str, Any]]:
    with suppress(ValueError, TypeError, RecursionError):
        return [each for each in json.loads(tag or "") if isinstance(each, dict) and isinstance(each.get("path"), str)]
    return []


async def write_media(backend: Backend, txn: TransactionBuilder, run: int, path: str, step: int, **fields: Any) -> None:
    """Register an uploaded file at a step, and announce it in the tags. In a full tag, the oldest tables give way."""
    fields["properties"] = fields["properties"] | {STEP_PROPERTY: step}
    await backend.models.write_output(txn, run, path, None, **fields)
    name = parse_media_name(path)
    if name is not None and name.kind == "images":
        await backend.tags.write_tags(txn, run, {IMAGES_TAG: "True"})
    elif name is not None and name.kind == "tables":
        entries = _entries(decode_tag(await txn.get(backend.keys.tag(run, TABLES_TAG))))
        entries.append({"path": path, "type": "table"})
        while len(text := json.dumps(entries)) > TAG_BYTES_MAX:
            entries.remove(next((each for each in entries if parse_media_name(each["path"])), entries[0]))
        await backend.tags.write_tags(txn, run, {TABLES_TAG: text})


async def read_media(backend: Backend, run: int, revision: int) -> list[tuple[int, Artifact]]:
    """Return the files of a run that have a step, with their steps."""
    if (typedef := await backend.types.find_type("artifact", FILE_TYPE, revision)) is None:
        return []
    bounds = type_range(backend.keys.edges_of(run, EdgeCode.OUTPUTS), typedef.number)
    edges = await backend.db.read_range(*bounds, revision, keys_only=True)
    files = await backend.reader.read_stored([trailing_id(edge.key) for edge in edges], revision)
    steps = ((step_of(file.name, file.custom), file) for file in files if isinstance(file, Artifact))
    return [(step, file) for step, file in steps if step is not None]


def attempt_of(step: int, custom: Mapping[str, Any], owners: StepOwners) -> str:
    """Return the id of the attempt that has logged a file, given its step and its custom properties."""
    recorded = str(custom.get(ATTEMPT_PROPERTY))
    return recorded if recorded in owners.attempts else owners[step]


def list_hidden_media(history: RunHistory) -> defaultdict[str, list[Artifact]]:
    """Return the hidden media by attempt, including those that `gc` has freed."""
    hidden = defaultdict(list)
    for key, value in history.section(ArchiveSection.MEDIA).items():
        file = decode_object(KeyValue(key, value, 0, 0, 0))
        assert isinstance(file, Artifact)
        hidden[archive_keys.attempt_of_hidden_file(key)].append(file)
    return hidden


async def read_hidden_media(backend: Backend, history: RunHistory) -> defaultdict[str, list[Artifact]]:
    """Return the hidden media that `gc` has not freed, by attempt and in step order."""
    hidden, keys = list_hidden_media(history), backend.keys
    for files in hidden.values():
        wanted = [keys.unwritten if path is None else keys.release(path) for path in map(path_of, files)]
        releases = await backend.db.fetch_all(wanted, history.revision)
        files[:] = [file for file, release in zip(files, releases, strict=True) if release is not None]
        files.sort(key=lambda file: step_of(file.name, file.custom) or 0)
    return hidden


def backup_id(run: int, attempt: str, file: Artifact) -> int:
    """Return the number of a hidden file in a backup's catalog. It is above all ids, which are below 2**53."""
    digest = hashlib.sha256(f"{run}/{attempt}/{file.name}".encode()).digest()
    return 1 << 60 | int.from_bytes(digest[:7])


async def read_hidden_files(backend: Backend, runs: Sequence[int], revision: int) -> list[Artifact]:
    """Return the hidden media of some runs that `gc` has not freed, each with its `backup_id`."""
    prefixes = [backend.keys.archive(run, ArchiveSection.MEDIA) for run in runs]
    files = []
    for run, items in zip(runs, await backend.db.fetch_prefixes(prefixes, revision), strict=True):
        if items:
            hidden = await read_hidden_media(backend, await RunHistory.read(backend, run, revision))
            files += [replace(file, id=backup_id(run, each, file)) for each, own in hidden.items() for file in own]
    return files


async def write_hidden_media(backend: Backend, txn: TransactionBuilder, run: int, attempt: str, file: Artifact) -> None:
    """Record an uploaded file of a step that a later attempt has repeated already."""
    await backend.files.register(txn, file.uri, file.custom)
    backend.files.track(txn, file, None)
    txn.put(_hidden_key(backend, run, attempt, file), encode_object(file))


def _hidden_key(backend: Backend, run: int, attempt: str, file: Artifact) -> bytes:
    return backend.keys.archive(run, archive_keys.hidden_file(attempt, file.name or ""))


async def move_media(backend: Backend, run: int, file: Artifact, step: int) -> Artifact:
    """Give a file another step, which is part of its name."""
    name = parse_media_name(file.name or "")
    path = file.name if name is None else name._replace(step=step).path

    async def build(txn: TransactionBuilder) -> Artifact:
        before = await backend.writer.read_for_update(txn, file.id)
        assert isinstance(before, Artifact)
        entries = _entries(decode_tag(await txn.get(backend.keys.tag(run, TABLES_TAG))))
        moved = [entry | {"path": path} if entry["path"] == before.name else entry for entry in entries]
        if moved != entries:
            await backend.tags.write_tags(txn, run, {TABLES_TAG: json.dumps(moved)})
        after = replace(before, name=path, custom=before.custom | {STEP_PROPERTY: step})
        return await backend.writer.replace(txn, before, after)

    return await backend.db.transact("update", build, reading=True)


async def hide_media(
    backend: Backend,
    run: int,
    files: Sequence[Artifact],
    owners: StepOwners,
    *,
    fence: int | None = None,
    progress: Callable[[], None] = lambda: None,
) -> None:
    """Hide media of a run. Raises `RunLost` if ``fence`` is stale.

    A file that has an alias, or that another run has used, stays visible. An interrupted call can be repeated.
    """
    db, revision = backend.db, backend.db.newest_revision
    if not files:
        return
    progress()
    await db.transact("tag", partial(_unlist_tables, backend, run, fence, {file.name for file in files}))
    contexts = await db.read_ids(backend.keys.edges_of(run, EdgeCode.CONTEXTS), revision)

    async def delete(ids: Sequence[int]) -> None:
        build, inputs = (
            partial(_write_deletions, backend, run, fence, ids, owners=owners),
            list(map(backend.keys.object, ids)),
        )
        await backend.deleter.finish(await db.transact("delete", build, prefetch=inputs))
        progress()

    per_transaction = max(1, (OPERATIONS_MAX - 8) // (DELETION_OPERATIONS + 2 * len(contexts)))
    await map_concurrently(delete, list(batched([file.id for file in files], per_transaction)))


async def _unlist_tables(
    backend: Backend, run: int, fence: int | None, paths: Collection[str | None], txn: TransactionBuilder
) -> None:
    entries = _entries(decode_tag(await txn.get(backend.keys.tag(run, TABLES_TAG))))
    if fence is not None:
        await require_fence(backend, txn, run, fence)
    if len(kept := [entry for entry in entries if entry["path"] not in paths]) < len(entries):
        await backend.tags.write_tags(txn, run, {TABLES_TAG: json.dumps(kept) if kept else None})


async def _write_deletions(
    backend: Backend, run: int, fence: int | None, ids: Sequence[int], txn: TransactionBuilder, *, owners: StepOwners
) -> list[int]:
    keys, deleted = backend.keys, []
    if fence is not None:
        await require_fence(backend, txn, run, fence)
    edges = await asyncio.gather(*(txn.get_prefix(keys.edges_of(identity)) for identity in ids))
    for identity, items in zip(ids, edges, strict=True):
        is_used = any(keys.edge_code(item.key) not in {EdgeCode.PRODUCERS, EdgeCode.CONTEXTS} for item in items)
        if is_used or (stored := await txn.get(keys.object(identity))) is None:
            continue
        for item in items:
            if edge := decode_edge(identity, keys.edge_code(item.key), trailing_id(item.key), b""):
                for key in keys.edge(edge.kind, edge.source, edge.target):
                    txn.delete(key)
        file = decode_object(stored)
        assert isinstance(file, Artifact)
        attempt = attempt_of(step_of(file.name, file.custom) or 0, file.custom, owners)
        txn.put(_hidden_key(backend, run, attempt, file), stored.value)
        await backend.deleter.write_deletion(txn, file)
        deleted.append(identity)
    return deleted
