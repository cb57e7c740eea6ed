"""One metadata store of a complete backup, as the snapshot that `synod md backup` would have written at that time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from replica.client import AsyncStore
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.database import Database
from synod.metadata.store import AsyncMetadata
from synod.metadata.sync import Metadata
from synod.metadata.traces.store import TraceStore
from synod.metadata.transfer.backup.creation import describe_foreign
from synod.metadata.transfer.backup.owners import PINNED_OWNER
from synod.metadata.transfer.backup.repository import BackupError, CatalogEntry, Repository, Snapshot
from synod.metadata.transfer.backup.saved_views import read_views
from synod.metadata.transfer.backup.trace_files import TRACES
from synod.metadata.transfer.exporter import export_revision, origin_of
from synod.metadata.transfer.files import write_lines

from .files import copy_files, place_files
from .scratch import scratch_directory, scratch_store
from .snapshots import CompleteBackups


@contextmanager
def extract_store(backups: CompleteBackups, name: str, prefix: str) -> Iterator[Repository]:
    """Yield a temporary repository with one snapshot, also called ``name``. Its files stay in ``backups``.

    Raises `ContentError`, and the errors of a restore.
    """
    complete = backups.read(name)
    if (files := next((store for store in complete.stores if store.prefix == prefix), None)) is None:
        prefixes = ", ".join(repr(store.prefix) for store in complete.stores) or "none"
        raise BackupError(f"{name} has no metadata store under {prefix!r}; name one with --from-prefix: {prefixes}")
    entries, problems = list(backups.catalog(files.catalog)), files.unsaved
    with scratch_directory() as directory:
        trace_root = root_uri(directory / "traces")
        copy_files(backups.repository, place_files((each for each in entries if each.object == TRACES), trace_root))
        backups.write_keys(complete, directory / "keys")
        with scratch_store(directory / "keys") as (store, revision):
            origin, left_out = store.call(partial(_export, prefix, revision, trace_root, directory / "records"))
            protects_versions = Metadata(store, prefix=prefix).freeze_versions(None) or msgspec.UNSET
            protected = Metadata(store, prefix=prefix).protection().rules or msgspec.UNSET
            views = store.call(lambda inner: read_views(Database(inner, prefix=prefix), revision))
        problems += left_out
        repository = Repository(directory / "repository", base=backups.repository)
        with (directory / "records").open("rb") as lines:
            records = list(repository.save_lines(lines, verify=False))
        own = _without_foreign(
            [entry for entry in entries if entry.object not in {TRACES, str(PINNED_OWNER)}], problems
        )
        catalog = list(repository.save_lines((msgspec.json.encode(entry) + b"\n" for entry in own), verify=False))
        snapshot = Snapshot(
            origin=origin,
            revision=revision,
            root=files.root,
            records=records,
            catalog=catalog,
            problems=problems,
            protects_versions=protects_versions,
            protected=protected,
            views=views,
        )
        repository.write_file(f"snapshots/{name}.json", msgspec.json.encode(snapshot))
        yield repository


async def _export(prefix: str, revision: int, trace_root: str, path: Path, store: AsyncStore) -> tuple[str, list[str]]:
    """Export a store to a file, and return its origin and what could not be read."""
    metadata, problems = AsyncMetadata(store, prefix=prefix), list[str]()
    traces = TraceStore(metadata.backend, [trace_root])
    with path.open("wb") as file:
        await write_lines(export_revision(metadata, revision, traces=traces, on_problem=problems.append), file)
    return await origin_of(metadata, revision), problems


def _without_foreign(entries: list[CatalogEntry], problems: list[str]) -> list[CatalogEntry]:
    kept, omitted = [], defaultdict[tuple[str, str], int](int)
    for entry in entries:
        own = [file for file in entry.files if not file.is_foreign]
        omitted[entry.object, entry.root + entry.path] += len(entry.files) - len(own)
        if own or not entry.files:
            kept.append(replace(entry, files=own))
    problems += [
        f"object {identity}: {describe_foreign(count, uri)}" for (identity, uri), count in omitted.items() if count
    ]
    return kept
