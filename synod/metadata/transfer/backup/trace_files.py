"""The files of traces as entries of a catalog, for a backup that keeps the keys of traces instead of exporting them."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from synod.filestore.errors import ContentError, WriteFailed
from synod.filestore.listing import RESERVED_PREFIX
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import StorageOptions, hash_file, map_in_threads
from synod.metadata.storage.file_paths import hash_path
from synod.metadata.storage.file_storage import StoredFile
from synod.metadata.traces.records import decode_record
from synod.metadata.traces.store import TraceStore
from synod.metadata.transfer.backup.owners import Gap
from synod.metadata.transfer.backup.repository import CatalogEntry, Repository, SavedFile

TRACES: Final = "traces"
"""Takes the place of an object's id in the catalog."""


def trace_part(path: str) -> str:
    """Return what a trace's record names of a file's path: a span file, or the directory of its uploads."""
    names = path.split("/")
    return "/".join(names[:5]) if names[3] == "files" else path


class TraceFileSaver:
    """Saves the span files and uploads of a store's traces. ``digests`` are those known, by `SavedFile.stamp`."""

    def __init__(
        self,
        traces: TraceStore,
        repository: Repository,
        options: StorageOptions,
        digests: Mapping[str, str],
        *,
        verify: bool,
    ) -> None:
        self._db, self._files = traces.backend.db, traces.files
        self._repository, self._options, self._digests, self._verify = repository, options, digests, verify
        self.problems: list[str] = []
        self.gaps: list[Gap] = []

    async def save(self, revision: int) -> list[CatalogEntry]:
        """Save the files that the traces at a revision need, and return an entry for each."""
        spans: defaultdict[str, dict[str, tuple[str, int, str]]] = defaultdict(dict)
        uploads: defaultdict[str, set[str]] = defaultdict(set)
        async for page in self._db.scan_prefix(self._db.keys.traces, revision):
            for record in map(decode_record, page):
                try:
                    directory, external = self._files.upload_directory(record), record.external_root
                    uploads[record.store].add(directory)
                    if external:  # no record tells whether it has uploads
                        self.gaps.append(Gap(directory, external, ""))
                    for batch in record.batches:
                        path = self._files.batch_path(batch)
                        spans[batch.store][path] = record.info.trace_id, batch.stored_size, external
                except ContentError as error:
                    self.problems.append(f"trace {record.info.trace_id}: {error}")
        wanted = []
        for store in sorted({*spans, *uploads}):
            if not (spans[store] or uploads[store]):
                continue
            found = await asyncio.to_thread(self._list, self._files.directory(store))
            for path, (trace_id, size, external) in spans[store].items():
                if path in found and found[path][1].size == size:
                    wanted.append((path, *found[path], f"trace {trace_id}"))
                else:
                    problem = f"trace {trace_id}: the span file {external}{path} is missing or has another size"
                    self._report(Gap(path, external or self._files.roots[0], problem))
            wanted += [
                (path, *file, "a file of a trace") for path, file in found.items() if trace_part(path) in uploads[store]
            ]
        return list(filter(None, await map_in_threads(lambda file: self._save(*file), sorted(wanted))))

    def _list(self, directory: str) -> dict[str, tuple[str, StoredFile]]:
        """Return the files below a directory by their paths, each with the first root that has it."""
        found: dict[str, tuple[str, StoredFile]] = {}
        errors = []
        for root, stored in zip(self._files.roots, self._files.stored(directory), strict=True):
            try:
                for name, file in stored.files().items():
                    if RESERVED_PREFIX not in name:
                        found.setdefault(f"{directory}/{name}", (root, file))
            except (ContentError, OSError) as error:
                errors.append(Gap(directory, root, f"the files of traces in {stored.location}: {error}"))
        if not found:  # the last root is only this process's default, which a service may be denied
            for gap in errors:
                self._report(gap)
        return found

    def _report(self, gap: Gap) -> None:
        self.problems.append(gap.problem)
        self.gaps.append(gap)

    def _save(self, path: str, root: str, file: StoredFile, label: str) -> CatalogEntry | None:
        source = Source(root, self._options).child(path)
        stamp = hash_path(f"{source.uri} {file.size} {file.time_ms}").decode()
        try:
            digest = self._digests.get(stamp) or hash_file(source)
            self._repository.save(source, file.size, digest, verify=self._verify)
        except WriteFailed:
            raise
        except (ContentError, OSError) as error:
            self._report(Gap(trace_part(path), root, f"{label}: {error}"))
            return None
        return CatalogEntry(TRACES, root, path, [SavedFile("", file.size, digest, stamp=stamp)])
