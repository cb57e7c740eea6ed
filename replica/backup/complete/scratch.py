"""A temporary embedded store with the keys of a backup, from which its metadata is read as of that backup."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.backup.restore import restore_embedded
from replica.client import Store, connect
from replica.metadata.errors import WrongLayout
from replica.metadata.storage.discovery import PrefixDetector
from replica.metadata.storage.holds import hold_revisions
from replica.metadata.storage.keys import Keys
from replica.storage.snapshots.backup import BackupReader, write_backup

TIMEOUT_S: Final = 600.0
"""The store shares its process with the work on it, and cannot be unavailable."""

UNREADABLE: Final = (WrongLayout, ValueError, msgspec.MsgspecError)
"""What reading a metadata store raises if it is of a later release, or if any writer has put nonsense into its keys."""


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yield a private temporary directory."""
    with tempfile.TemporaryDirectory(prefix="synod-backup-") as directory:
        yield Path(directory)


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
            detector.add(item.key, item.value)
    return [] if reader.header.per_key else detector.prefixes


@contextmanager
def file_index(file: Path, prefixes: Sequence[str]) -> Iterator[tuple[Store, int]]:
    """Like `scratch_store`, with only the keys from which the files of these metadata stores are listed."""
    stores = [(keys.prefix, keys.fileless_families()) for keys in map(Keys, prefixes)]
    with scratch_directory() as directory, BackupReader(file) as reader:
        needed = (
            item
            for item in reader.items()
            if any(item.key.startswith(prefix) and not item.key.startswith(bulk) for prefix, bulk in stores)
        )
        write_backup(directory / "index", replace(reader.header, records=(), system_keys=()), needed)
        with scratch_store(directory / "index") as opened:
            yield opened
