"""Storage errors: the reasons why a replica cannot start or continue on its data directory.

Every message is one line that names the path, what was found and what to do. A failed commit was never acknowledged,
because acknowledgement comes after the commit.
"""

from __future__ import annotations

from pathlib import Path

from replica.consensus.interface import CorruptRecord


class StorageError(Exception):
    """Base class: the replica cannot start or continue on this data directory."""


class NotFormatted(StorageError):
    """The path is not a data directory: it does not exist, is empty, or has no identity file."""


class UnfinishedDirectory(StorageError):
    """The command that creates the data directory has not finished."""


class AlreadyFormatted(StorageError):
    """Formatting would overwrite existing data."""


class WrongCluster(StorageError):
    """The data directory belongs to another cluster."""


class WrongReplica(StorageError):
    """The data directory belongs to another replica, or its parts come from different disks."""


class WrongProtocol(StorageError):
    """The data directory's current epoch uses another protocol than the configured one."""


class NewerFormat(StorageError):
    """The data directory was written by a later release."""


class DirectoryInUse(StorageError):
    """The data directory is locked by a running process."""


class CorruptStorage(StorageError):
    """A file is corrupt, truncated, or was written without syncs before a machine crash."""


class DiskRolledBack(StorageError):
    """The data directory is an older copy of itself, so the replica has lost promises that it made."""


class UnreadableRecord(CorruptStorage, CorruptRecord):
    """A log record cannot be read. It counts as *unknown*, never as absent, so the replica must stop voting."""

    def __init__(self, path: Path, table: str, key: bytes, reason: str) -> None:
        CorruptRecord.__init__(self, table, key, reason)
        message = (
            f"{path}: record {key.hex()} of table {table!r} can't be read ({reason}); what this replica promised is "
            "unknown, so it must not take part again: replace it with a new member on an empty data directory"
        )
        self.args = (message,)
        self.path = path


class CorruptSnapshot(CorruptStorage):
    """A stored or incoming snapshot fails verification."""


class ResourcesExhausted(StorageError):
    """The process ran out of file descriptors or memory. The data may be intact."""

    def __init__(self, path: Path, error: Exception) -> None:
        super().__init__(
            f"{path}: cannot be opened now ({error}), which says nothing about what it holds: allow the replica more "
            "open files (ulimit -n) or memory"
        )


class StorageFull(StorageError):
    """The file system or an LMDB map is full."""


class SyncFailed(StorageError):
    """A commit or sync failed. It is never retried: after a failed fsync the disk's contents are unknown."""
