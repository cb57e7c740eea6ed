"""Crash-safe file operations: atomic replacement, directory syncs and preallocation."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from replica.files.atomic_files import AtomicFile, flush_path
from replica.system.platforms import flush

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600

_PREALLOCATED_AT_ONCE = 1 << 20

_HEADROOM_FACTOR = 16
"""Preallocate only if the free space is this many times the amount needed."""


def sync_directory(path: Path) -> None:
    """Make the directory's entries durable. Syncing a file does not sync its name."""
    flush_path(path)


def make_directory(path: Path) -> None:
    """Durably create the directory and any missing parents."""
    if path.is_dir():
        return
    make_directory(path.parent)
    path.mkdir(DIRECTORY_MODE, exist_ok=True)
    sync_directory(path.parent)


def write_file(path: Path, content: bytes, *, sync: bool = True) -> None:
    """Replace the file atomically and durably: after a crash it holds either the old or the new content.

    Without ``sync`` the call does not wait for the disk, and the guarantee covers only process crashes: a power cut may
    also leave an empty file.
    """
    with AtomicFile(path, mode=FILE_MODE, durable=sync, strict=True, temporary_name=f"{path.name}.new") as file:
        file.write(content)


def preallocate(path: Path, size: int) -> None:
    """Durably extend the file to ``size`` by writing zeros. The file must have no other writer.

    This is only an optimization: a sync that need not grow the file is a third faster. It is skipped if space is short.
    """
    descriptor = os.open(path, os.O_WRONLY)
    try:
        before = os.fstat(descriptor).st_size
        status = os.fstatvfs(descriptor)
        if before >= size or status.f_bavail * status.f_frsize < _HEADROOM_FACTOR * (size - before):
            return
        zeros = bytes(_PREALLOCATED_AT_ONCE)
        try:
            for offset in range(before, size, len(zeros)):
                os.pwrite(descriptor, zeros[: size - offset], offset)
            flush(descriptor)
        except OSError:
            os.ftruncate(descriptor, before)
    finally:
        os.close(descriptor)


def occupied_bytes(path: Path) -> int:
    """Return the disk space used by a directory tree. Files may be removed concurrently."""
    total = 0
    for directory, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(directory, name)).st_blocks * 512
    return total


def remove_tree(path: Path) -> None:
    """Remove a directory tree if it exists. The removal is not synced."""
    if not path.is_dir() or path.is_symlink():
        return
    for entry in path.iterdir():
        if entry.is_dir() and not entry.is_symlink():
            remove_tree(entry)
        else:
            entry.unlink()
    path.rmdir()
