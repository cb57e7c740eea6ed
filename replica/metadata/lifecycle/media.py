"""A run's media in the store: the tags by which MLflow's UI finds them, and their removal by a resume."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from replica.metadata.assets.media_names import STEP_PROPERTY, parse_media_name, step_of
from replica.metadata.backend import Backend
from replica.metadata.batching import batched, map_concurrently
from replica.metadata.lifecycle.states import require_fence
from replica.metadata.model import FILE_TYPE, Artifact
from replica.metadata.objects.reader import decode_edge
from replica.metadata.objects.tags import TAG_BYTES_MAX, decode_tag
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.keys import EdgeCode, trailing_id, type_range
from replica.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

IMAGES_TAG: Final = "mlflow.loggedImages"
TABLES_TAG: Final = "mlflow.loggedArtifacts"
"""A JSON list of the files that MLflow's UI shows as tables."""

DELETION_OPERATIONS: Final = 16
"""Conditions and writes that delete one file, without its edges to experiments."""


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


async def discard_media(backend: Backend, run: int, step: int, fence: int, progress: Callable[[], None]) -> None:
    """Delete a run's media from ``step`` on, and leave their bytes to `gc`. Raises `RunLost`.

    A file that has an alias, or that another run has used, stays. An interrupted call can be repeated.
    """
    db, revision = backend.db, backend.db.newest_revision
    files = [file for logged_at, file in await read_media(backend, run, revision) if logged_at >= step]
    if not files:
        return
    progress()
    await db.transact("tag", partial(_unlist_tables, backend, run, fence, {file.name for file in files}))
    contexts = await db.read_ids(backend.keys.edges_of(run, EdgeCode.CONTEXTS), revision)

    async def delete(ids: Sequence[int]) -> None:
        build, inputs = partial(_write_deletions, backend, run, fence, ids), list(map(backend.keys.object, ids))
        await backend.deleter.finish(await db.transact("delete", build, prefetch=inputs))
        progress()

    per_transaction = max(1, (OPERATIONS_MAX - 8) // (DELETION_OPERATIONS + 2 * len(contexts)))
    await map_concurrently(delete, list(batched([file.id for file in files], per_transaction)))


async def _unlist_tables(
    backend: Backend, run: int, fence: int, paths: Collection[str | None], txn: TransactionBuilder
) -> None:
    entries = _entries(decode_tag(await txn.get(backend.keys.tag(run, TABLES_TAG))))
    await require_fence(backend, txn, run, fence)
    if len(kept := [entry for entry in entries if entry["path"] not in paths]) < len(entries):
        await backend.tags.write_tags(txn, run, {TABLES_TAG: json.dumps(kept) if kept else None})


async def _write_deletions(
    backend: Backend, run: int, fence: int, ids: Sequence[int], txn: TransactionBuilder
) -> list[int]:
    keys, deleted = backend.keys, []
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
        await backend.deleter.write_deletion(txn, decode_object(stored))
        deleted.append(identity)
    return deleted
