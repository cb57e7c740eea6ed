"""A temporary embedded store with the keys of a backup, from which its metadata is read as of that backup."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from operator import attrgetter
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.access.teams import protected_keys
from replica.backup.restore import restore_embedded
from replica.client import Store, connect
from replica.files import scratch_files
from replica.kv.operations import KeyValue, prefix_end
from replica.storage.snapshots.backup import BackupReader, write_pages
from synod.metadata.model.errors import WrongLayout
from synod.metadata.storage.discovery import MARKER_SUFFIXES, PrefixDetector
from synod.metadata.storage.holds import hold_revisions
from synod.metadata.storage.keys import Keys

TIMEOUT_S: Final = 600.0
"""The store shares its process with the work on it, and cannot be unavailable."""

UNREADABLE: Final = (WrongLayout, ValueError, msgspec.MsgspecError)
"""What reading a metadata store raises if it is of a later release, or if any writer has put nonsense into its keys."""


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yield a private temporary directory."""
    with scratch_files.scratch_directory(prefix="synod-backup-") as directory:
        yield directory


@contextmanager
def scratch_store(file: Path) -> Iterator[tuple[Store, int]]:
    """Yield a store that was restored from a backup file, and the revision at which it equals the backup."""
    with scratch_directory() as directory:
        url = f"file:{directory / 'data'}"
        restore_embedded(file, url, revision_gap=0)
        with connect(url, timeout_s=TIMEOUT_S, token="") as store:
            hold = AsyncExitStack()  # leases expire, which the backup's retention policy would compact in time
            store.call(lambda inner: hold.enter_async_context(hold_revisions(inner)))
            try:
                yield store, store.status(timeout_s=TIMEOUT_S)[0].compacted
            finally:
                store.call(lambda _: hold.aclose())


def find_stores(file: Path) -> list[str]:
    """Verify a backup file, and return the key prefixes of its metadata stores."""
    detector = PrefixDetector()
    with BackupReader(file) as reader:
        for item in reader.items():
            if item.key.endswith(MARKER_SUFFIXES):
                detector.add(item.key, item.value)
    return [] if reader.header.per_key else detector.prefixes


@contextmanager
def file_index(file: Path, prefixes: Sequence[str]) -> Iterator[tuple[Store, int]]:
    """Like `scratch_store`, with only the keys from which the files of these metadata stores are listed."""
    ranges = sorted(each for prefix in prefixes for each in _file_ranges(Keys(prefix)))
    with scratch_directory() as directory, BackupReader(file) as reader:
        needed = (_select(page, ranges) for page in reader.pages())
        write_pages(directory / "index", replace(reader.header, records=(), system_keys=()), needed)
        with scratch_store(directory / "index") as opened:
            yield opened


def _file_ranges(keys: Keys) -> Iterator[tuple[bytes, bytes]]:
    """Yield the protected keys of a store, and the ranges that lie between its fileless families."""
    protected = protected_keys(keys.prefix.decode()).encode()
    yield protected, prefix_end(protected)
    first = keys.prefix
    for family in sorted(keys.fileless_families()):
        yield first, family
        first = prefix_end(family)
    yield first, prefix_end(keys.prefix)


def _select(page: list[KeyValue], ranges: Sequence[tuple[bytes, bytes]]) -> list[KeyValue]:
    """Return the items in any of the sorted ranges. Those of nested stores overlap."""
    selected, end, key = [], 0, attrgetter("key")
    for first, last in ranges:
        begin = bisect_left(page, first, end, key=key)
        end = bisect_left(page, last, begin, key=key)
        selected += page[begin:end]
    return selected
