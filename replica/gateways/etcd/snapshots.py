"""Export of the store as an etcd snapshot, for `etcdctl snapshot save` and `etcdutl snapshot restore`.

A snapshot holds the live keys of one revision with their revisions, versions and leases, as if the store had just been
compacted there. Its SHA-256 follows the database. etcd orders keys by revision and the store by name, so they pass
through an external sort in temporary files of the data directory. A background scan writes the database.
"""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, cast

from replica.client.errors import StorageFull
from replica.gateways.store import Store
from replica.kv import ranges
from replica.kv.export import pages_at
from replica.kv.history import History
from replica.kv.machine import StateMachine
from replica.kv.operations import SYSTEM_PREFIX, KeyValue
from replica.kv.restore import ENDED_TTL_MS
from replica.kv.steps import Steps
from replica.kv.store import Reader
from replica.kv.store import Store as Tables
from replica.system.threads import run_to_completion
from replica.wire.etcd import kv_pb2, lease_pb2

from . import bolt, database
from .ranges import to_etcd_kv, to_etcd_revision
from .sorting import RevisionSorter

CHUNK_BYTES: Final = 32 * 1024
"""Size of one message of the download."""

STEP_ITEMS: Final = 256
STEP_BYTES: Final = 512 * 1024
"""One step of the worker thread ends after so many items or bytes."""


class _Builder:
    """Builds the database from keys in any order. Its methods block on I/O."""

    def __init__(self, scratch: BinaryIO, file: BinaryIO, revision: int, changed: list[bytes]) -> None:
        """``changed``: the keys that were written or deleted at ``revision``."""
        self._sorter = RevisionSorter(scratch)
        self._writer = bolt.Writer(file)
        self._revision = revision
        self._changed = changed
        self._written_last: set[bytes] = set()
        self.leases: dict[int, int] = {}
        """Time to live in milliseconds, by id."""
        self.size = 0

    def add(self, items: list[KeyValue]) -> None:
        """Add live keys."""
        for each in items:
            self._sorter.add(each.mod_revision, to_etcd_kv(each).SerializeToString())
            if each.lease:
                # A lease that ended since the revision must end in etcd too, or its keys would stay for ever.
                self.leases.setdefault(each.lease, ENDED_TTL_MS)
            if each.mod_revision == self._revision:
                self._written_last.add(each.key)

    def build(self) -> Iterator[int]:
        """Write the database, yielding the size of each item."""
        writer = self._writer
        writer.begin(database.KEYS)
        previous = index = 0
        for revision, value, tombstone in self._records():
            index = index + 1 if revision == previous else 0
            previous = revision
            writer.add(database.encode_revision(to_etcd_revision(revision), index, tombstone=tombstone), value)
            yield len(value)
        writer.begin(database.LEASES)
        for lease in sorted(self.leases):
            record = lease_pb2.Lease(ID=lease, TTL=-(-self.leases[lease] // 1000))
            writer.add(database.encode_lease_id(lease), record.SerializeToString())
            yield 0
        writer.begin(database.META)
        writer.add(b"consistent_index", (1).to_bytes(8, "big"))
        for key in database.COMPACTION_KEYS:
            writer.add(key, database.encode_revision(to_etcd_revision(self._revision) or 1))
        self.size = writer.finish()

    def _records(self) -> Iterator[tuple[int, bytes, bool]]:
        for revision, value in self._sorter.sorted():
            yield revision, value, False
        # etcd lets a watch start at the compaction revision, and that watch must see the deletions there.
        for key in self._changed:
            if key not in self._written_last and not key.startswith(SYSTEM_PREFIX):
                yield self._revision, kv_pb2.KeyValue(key=key).SerializeToString(), True


async def stream_snapshot(store: Store) -> AsyncIterator[tuple[int, bytes]]:
    """Yield a snapshot of the current revision in chunks, each with the number of bytes that follow it.

    Raises `StorageFull`, and `Unavailable` if the replica stops or its state is replaced during the scan.
    """
    history = store.history
    revision = history.revision
    try:
        with tempfile.NamedTemporaryFile(dir=store.storage.scratch_directory()) as file:
            with history.pinned(revision):
                changed = await store.run(history, _changed_at(history, revision), lambda: "etcd snapshot")
                write = partial(_write_database, path=Path(file.name), revision=revision, changed=changed)
                size = await store.scan(history, revision, write)
            digest = hashlib.sha256()
            remaining = size + digest.digest_size
            while data := await run_to_completion(file.read, STEP_BYTES):
                digest.update(data)
                for start in range(0, len(data), CHUNK_BYTES):
                    chunk = data[start : start + CHUNK_BYTES]
                    remaining -= len(chunk)
                    yield remaining, chunk
            await run_to_completion(file.close)
            yield 0, digest.digest()
    except OSError as error:
        raise StorageFull(f"the snapshot cannot be written to the data directory: {error.strerror}") from None


def _write_database(
    reader: Reader, pause: Callable[[], None], *, path: Path, revision: int, changed: list[bytes]
) -> int:
    """Write the database of ``revision`` to an existing file, and return its size."""
    leases = StateMachine(cast("Tables", reader)).leases  # loading writes nothing
    with tempfile.TemporaryFile(dir=path.parent) as scratch, path.open("r+b") as file:
        builder = _Builder(scratch, file, revision, changed)
        for items in pages_at(reader, revision):
            builder.add(items)
            pause()
        for lease in leases.ids():
            builder.leases[lease] = leases.require(lease).ttl_ms
        build = builder.build()
        while _advance(build):
            pause()
    return builder.size


def _changed_at(history: History, revision: int) -> Steps[list[bytes]]:
    """Return the keys that ``revision`` wrote or deleted."""
    keys: list[bytes] = []
    after, skipped = revision - 1, 0
    while 0 <= after < revision and history.has_changes_after(after):
        writes, after, skipped = history.changes_page(after, skipped, revision, ranges.CHANGES_PER_STEP)
        keys += [key for _, key in writes]
        yield history.meter.take()
    return keys


def _advance(sizes: Iterator[int]) -> bool:
    """Run one step of `_Builder.build`; False at its end."""
    total = 0
    for count, size in enumerate(sizes, 1):
        total += size
        if count == STEP_ITEMS or total >= STEP_BYTES:
            return True
    return False
