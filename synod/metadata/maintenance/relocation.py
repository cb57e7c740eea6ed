"""Relocation: rewrites the addresses of files that have moved. It changes no file, digest or update time."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from replica.client import KeyValue
from synod.datasets.content.manifest import MANIFEST
from synod.filestore.errors import NoData
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import StorageOptions, map_in_threads, stat, uri_in, verify_files
from synod.metadata.backend import Backend
from synod.metadata.model import ARTIFACT_URI, DETAILS_PROPERTY, OBJECT_BYTES_MAX, RESERVED, AnyObject, Artifact
from synod.metadata.model.arguments import as_text, as_uri, path_to_text
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.file_registry import Registration, Release, path_of
from synod.metadata.objects.properties import DETAILS_LOCATIONS
from synod.metadata.storage.addresses import root_uri, split_address, to_address
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import decode_address, decode_object, encode
from synod.metadata.storage.file_access import path_in
from synod.metadata.storage.file_paths import pinned_root, to_location
from synod.metadata.storage.transaction import TransactionBuilder

BATCH_OBJECTS: Final = 16

_NESTED_URIS: Final = {MANIFEST: ("external_uri",), DETAILS_PROPERTY: DETAILS_LOCATIONS}


class RelocationReport(msgspec.Struct, kw_only=True):
    """The result of `Metadata.relocate`."""

    relocated: int = 0
    """The number of objects."""
    problems: list[str] = []
    """One for each artifact that keeps its address, because its files are not at the new one."""


def map_custom_uris(custom: Mapping[str, Any], move: Callable[[str], str]) -> dict[str, Any]:
    """Return custom properties with ``move`` applied to each location that Synod keeps in them."""
    moved = dict(custom)
    if isinstance(uri := custom.get(ARTIFACT_URI), str):
        moved[ARTIFACT_URI] = move(uri)
    for name, fields in _NESTED_URIS.items():
        if isinstance(inner := custom.get(name), dict):
            moved[name] = inner | {field: move(inner[field]) for field in fields if isinstance(inner.get(field), str)}
    return moved


class Relocation:
    """The move of one directory or URL prefix."""

    def __init__(self, backend: Backend, old: str | os.PathLike[str], new: str | os.PathLike[str]) -> None:
        old, new = (as_text("a location", path_to_text(location)) for location in (old, new))
        if not old or not new or "\0" in old + new:
            raise InvalidValue("relocation needs the old and the new location, each a directory or a URL")
        self._backend, self._db = backend, backend.db
        self._new = root_uri(as_uri(new))
        # The old path may be a symbolic link by now, or may have been one all along.
        as_given = old if "://" in old or old.startswith("file:") else os.path.abspath(os.path.expanduser(old))
        self._old = (as_given.removesuffix("/") + "/", root_uri(old))

    async def run(self, *, dry_run: bool, force: bool, options: StorageOptions) -> RelocationReport:
        """Rewrite the objects, a batch in each transaction."""
        if not force:
            try:
                await asyncio.to_thread(stat, Source(self._new, options))
            except NoData:
                raise InvalidValue(f"there is nothing at {self._new}: move or copy the files first") from None

        def verify(obj: AnyObject) -> list[str]:
            if force or not isinstance(obj, Artifact) or path_in(self._new, obj.uri) is None:
                return []
            return verify_files(obj, options, digests=False)[1]

        report, db, unmoved = RelocationReport(), self._db, set[bytes]()
        revision = await db.revision()
        async for page in db.scan_prefix(db.keys.objects, revision):
            changes = [(item, change[1]) for item in page if (change := self._change(item))]
            results = await map_in_threads(verify, [after for _, after in changes])
            report.problems += [faults[0] for faults in results if faults]
            ready = [item for (item, _), faults in zip(changes, results, strict=True) if not faults]
            report.relocated += len(ready) if dry_run or not ready else await self._write(ready)
            failed = (path_of(after) for (_, after), faults in zip(changes, results, strict=True) if faults)
            unmoved.update(path.group for path in failed if path)
        report.problems += await self._move_pinned(verify, dry_run=dry_run)
        if not dry_run:
            await self._move_records(db.keys.registrations, Registration, unmoved)
            await self._move_records(db.keys.releases, Release, unmoved)
            if await db.get_key(db.keys.trace_root, db.newest_revision):
                await db.transact(None, self._move_trace_root)
        return report

    async def _move_pinned(self, verify: Callable[[AnyObject], list[str]], *, dry_run: bool) -> list[str]:
        """Rewrite the addresses of pinned copies, and return the problems."""
        pins, problems = self._db.pins, []
        for record in await pins.all_records(self._db.newest_revision):
            recorded = "".join(split_address(msgspec.msgpack.decode(record.stored, type=Artifact).uri))
            moved = replace(record.artifact, uri=self._move(recorded))
            if moved.uri == recorded:
                continue
            if not await pins.is_maintainer():
                problems.append(f"{moved.label}: only a maintainer may relocate its pinned copy")
            elif not moved.uri.endswith(recorded.removeprefix(pinned_root(recorded))):
                problems.append(f"{moved.label}: its pinned copy must keep its path in the artifact root")
            elif faults := await asyncio.to_thread(verify, moved):
                problems.append(faults[0])
            elif not dry_run:
                await self._db.transact("relocate", partial(self._write_pinned, moved, record.copy), reading=True)
        return problems

    async def _write_pinned(self, moved: Artifact, copy: str, txn: TransactionBuilder) -> None:
        editor = await self._backend.pin_guard.editor(txn)
        if (record := await editor.record(moved.id)) and record.copy == copy:
            editor.rewrite(moved.id, record.with_fields(uri=to_address(moved.uri, [pinned_root(moved.uri)])))

    async def _move_trace_root(self, txn: TransactionBuilder) -> None:
        """Rewrite the one address of traces. Their records hold only paths inside it."""
        if item := await txn.get(self._db.keys.trace_root):
            txn.put(item.key, self._move(item.value.decode()).encode())

    async def _move_records(self, prefix: bytes, kind: type[Registration | Release], unmoved: set[bytes]) -> None:
        """Rewrite the records by which garbage collection finds files, except those of the ``unmoved`` groups."""

        def moved(item: KeyValue) -> bytes:
            record = msgspec.msgpack.decode(item.value, type=kind)
            return b"" if (uri := self._move(record.uri)) == record.uri else encode(replace(record, uri=uri))

        async def build(keys: list[bytes], txn: TransactionBuilder) -> None:
            for key in keys:
                if (item := await txn.get(key)) and (value := moved(item)):
                    txn.put(key, value)

        async for page in self._db.scan_prefix(prefix, self._db.newest_revision):
            keys = [item.key for item in page if self._db.keys.file_group(item.key) not in unmoved and moved(item)]
            for batch in batched(keys, BATCH_OBJECTS):
                await self._db.transact(None, partial(build, batch), prefetch=batch)

    async def _write(self, items: Sequence[KeyValue]) -> int:
        half = len(items) // 2
        if half and (len(items) > BATCH_OBJECTS or sum(len(item.value) for item in items) > OBJECT_BYTES_MAX):
            return await self._write(items[:half]) + await self._write(items[half:])
        backend, keys = self._backend, [item.key for item in items]
        backend.writer.add_root(self._new)

        async def build(txn: TransactionBuilder) -> int:
            changes = [change for key in keys if (item := await txn.get(key)) and (change := self._change(item))]
            for before, after in changes:
                backend.writer.write(txn, await backend.types.type_in(txn, before.kind, before.type), before, after)
            return len(changes)

        return await self._db.transact("relocate", build, prefetch=keys)

    def _change(self, item: KeyValue) -> tuple[AnyObject, AnyObject] | None:
        """Return an object as it is recorded and as it should be, or None if it needs no write."""
        before, becomes_relative = decode_object(item), False
        after = replace(before, custom=map_custom_uris(before.custom, self._move))
        if isinstance(before, Artifact):
            if before.type.startswith(RESERVED):
                root, path = split_address(decode_address(item))
                before = replace(before, uri=root + path)  # whichever root this process has
                becomes_relative = not root and path[:-1].startswith(self._new)
            after = replace(after, uri=self._move(before.uri))
        return (before, after) if becomes_relative or after != before else None

    def _move(self, uri: str) -> str:
        moved_path = path_in(self._new, uri)
        for old in self._old:
            # If the new location is inside the old one, a repeated relocation must not move an address again.
            if uri and (path := path_in(old, uri)) is not None and (moved_path is None or len(moved_path) > len(path)):
                moved = uri_in(self._new, path).removesuffix("/") + "/" * uri.endswith("/")
                return to_location(moved) if uri.startswith("/") else moved
        return uri
