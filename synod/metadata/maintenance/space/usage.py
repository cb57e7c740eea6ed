"""`AsyncMetadata.usage`: attributes records and files to categories, runs and experiments."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.checkpoints import superseded
from synod.metadata.maintenance.space.collector import ERRORS_MAX, GROUPS_IN_FLIGHT
from synod.metadata.maintenance.space.gc import GarbageCollector
from synod.metadata.maintenance.space.reports import ObjectUsage, Size, Usage
from synod.metadata.model import (
    EXPERIMENT,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    WRITER_PROPERTY,
    Artifact,
    Execution,
)
from synod.metadata.model.arguments import as_int
from synod.metadata.objects.file_registry import MANIFEST, path_of
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.file_paths import FilePath, enclosing_paths
from synod.metadata.storage.keys import EdgeCode, Keys, leading_id, trailing_id

_FILE_CATEGORIES: Final = {FILE_TYPE: "files of runs", MODEL_TYPE: "models", LOGGED_MODEL_TYPE: "models"}


class UsageReader:
    """Measures a store."""

    def __init__(self, backend: Backend, collector: GarbageCollector) -> None:
        self._backend, self._collector = backend, collector

    async def usage(
        self,
        *,
        limit: int = 10,
        artifacts: str | os.PathLike[str] | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Usage:
        """Return where the space is, and what `gc` would free. This reads every record once.

        Args:
            limit: the number of runs and of experiments to list.
            artifacts, storage_options: as for `gc`.
        """
        limit, db = as_int(limit, "limit", least=1), self._backend.db
        garbage = await self._collector.gc(
            dry_run=True, grace_s=0, artifacts=artifacts, storage_options=storage_options
        )
        usage = Usage(store=self._backend.files.identity.id, revision=db.newest_revision, garbage=garbage)
        tally = _Tally(db.keys, usage, (await db.artifact_root.locate(artifacts, storage_options)).options)
        async for page in db.scan_prefix(db.keys.prefix, usage.revision):
            for item in page:
                tally.add_record(item)
        await tally.add_files()
        tally.rank(limit)
        return usage


class _Tally:
    """The sums of one scan."""

    def __init__(self, keys: Keys, usage: Usage, storage_options: Mapping[str, Any] | None) -> None:
        points = (keys.metrics, keys.summaries, keys.rows, keys.columns, keys.tails, keys.envelopes, keys.attempts)
        categories = {
            "points": points,
            "objects": (keys.objects, keys.types, keys.assets, keys.versions, keys.drafts, keys.aliases),
            "parameters and tags": (keys.params, keys.tags),
            "edges": (keys.edges,),
            "indexes": (keys.names, keys.externals, keys.asset_names, keys.indexes, keys.values, keys.origins),
            "file records": (keys.registrations, keys.references, keys.releases),
            "traces": (keys.traces, keys.trace_ids, keys.trace_links, keys.trace_root, keys.trace_terms),
            "audit": (keys.audit,),
            "history": (keys.past_states, keys.promotions),
            "tombstones": (keys.tombstones, keys.condemnations, keys.retirements),
        }
        self._keys, self._categories = keys, {family: name for name, some in categories.items() for family in some}
        self._owned = {*points, keys.objects, keys.params, keys.tags, keys.edges, keys.cursors, keys.past_states}
        self._owned |= {keys.traces, keys.trace_terms}
        self._usage, self._storage_options = usage, storage_options
        self._record_bytes, self._file_bytes = Counter[int](), Counter[int]()
        self._runs: dict[int, ObjectUsage] = {}
        self._experiments: dict[int, ObjectUsage] = {}
        self._producers: dict[int, int] = {}
        self._contexts: dict[int, list[int]] = {}
        self._groups: dict[bytes, list[tuple[FilePath, Artifact]]] = {}
        self._manifest_sizes: dict[int, list[int]] = {}

    def add_record(self, item: KeyValue) -> None:
        keys, key = self._keys, item.key
        family, size = keys.family(key), len(key) + len(item.value)
        self._usage.records.setdefault(self._categories.get(family, "other"), Size()).add([size])
        if family not in self._owned:
            return
        try:
            owner = leading_id(family, key)
        except ValueError:  # not a key of this store
            return
        self._record_bytes[owner] += size
        if family == keys.objects:
            self._add_object(item)
        elif family == keys.traces:
            from synod.metadata.traces.records import decode_record

            sizes = [batch.stored_size for batch in decode_record(item).batches]
            self._usage.files.setdefault("spans of traces", Size()).add(sizes)
            self._file_bytes[owner] += sum(sizes)
        elif family == keys.edges and keys.edge_code(key) == EdgeCode.PRODUCERS:
            self._producers[owner] = trailing_id(key)
        elif family == keys.edges and keys.edge_code(key) == EdgeCode.CONTEXTS:
            self._contexts.setdefault(owner, []).append(trailing_id(key))

    def _add_object(self, item: KeyValue) -> None:
        obj = decode_object(item)
        if isinstance(obj, Execution) or obj.type == EXPERIMENT:
            table = self._runs if isinstance(obj, Execution) else self._experiments
            table[obj.id] = ObjectUsage(id=obj.id, label=obj.label)
        elif isinstance(obj, Artifact) and (path := path_of(obj)):
            writer = {WRITER_PROPERTY: obj.custom[WRITER_PROPERTY]} if WRITER_PROPERTY in obj.custom else {}
            slim = msgspec.structs.replace(obj, properties={}, custom=writer)
            self._groups.setdefault(path.group, []).append((path, slim))
            if path.kind != "mlflow" and isinstance(manifest := obj.custom.get(MANIFEST), dict):
                self._manifest_sizes[obj.id] = [file["size"] for file in manifest.get("files", ())]

    async def add_files(self) -> None:
        groups = list(self._groups.values())
        outputs: dict[int, list[Artifact]] = {}
        for group in groups:
            for _, artifact in group:
                outputs.setdefault(self._producers.get(artifact.id, artifact.id), []).append(artifact)
        hidden = {identity for artifacts in outputs.values() for identity in superseded(artifacts, 1, None)}
        for begin in range(0, len(groups), GROUPS_IN_FLIGHT):
            for files in await asyncio.gather(*map(self._files_of, groups[begin : begin + GROUPS_IN_FLIGHT])):
                for artifact, size in files:
                    category = (
                        "superseded checkpoints"
                        if artifact.id in hidden
                        else _FILE_CATEGORIES.get(artifact.type, "data")
                    )
                    self._usage.files.setdefault(category, Size()).add([size])
                    self._file_bytes[artifact.id] += size

    async def _files_of(self, group: list[tuple[FilePath, Artifact]]) -> list[tuple[Artifact, int]]:
        """Return the size of each file of a group, with one artifact that needs it."""
        from synod.metadata.storage.file_storage import StoredDirectory

        group.sort(key=lambda pair: pair[1].created)
        (path, oldest), errors = group[0], self._usage.garbage.errors
        if sizes := self._manifest_sizes.get(oldest.id):
            return [(oldest, size) for size in sizes]
        directory = StoredDirectory(path.root, path.directory, self._storage_options)
        try:
            files = await asyncio.to_thread(directory.files) if len(errors) < ERRORS_MAX else {}
        except Exception as error:  # noqa: BLE001 - a file system's driver may raise anything
            errors.append(f"{directory.location}: {error}")
            return []
        owners = {path.inner: artifact for path, artifact in reversed(group)}
        return [
            (owners[nearest[-1]], file.size)
            for name, file in files.items()
            if (nearest := [above for above in enclosing_paths(name) if above in owners])
        ]

    def rank(self, limit: int) -> None:
        for identity, size in self._record_bytes.items():
            run = self._producers.get(identity, identity)
            rows = (self._runs.get(run), *map(self._experiments.get, (run, *self._contexts.get(run, ()))))
            for row in filter(None, rows):
                row.record_bytes += size
                row.file_bytes += self._file_bytes[identity]
        self._usage.runs, self._usage.experiments = (
            sorted(table.values(), key=lambda row: -row.record_bytes - row.file_bytes)[:limit]
            for table in (self._runs, self._experiments)
        )
