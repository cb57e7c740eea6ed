"""The marker of a directory that a command has begun to create or delete, and has not finished.

The marker is the first thing that the command writes and the last that it removes, so its removal is the commit point.
Whatever would use a marked directory refuses it. So nothing has ever run on one, and a repeat may start over.

The file holds one line: the ``synod`` command to repeat. A file of that name with any other content is the user's, and
marks nothing. A kill may leave a new marker *blank*, which is empty or filled with zeros, but only before the command
has changed anything. So a blank one marks only a directory that holds nothing else.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from replica.files.atomic_files import flush_directory
from replica.files.file_locks import lock_if_supported
from replica.system.platforms import flush

MARKER: Final = "UNFINISHED"

_LINE_BYTES_MAX: Final = 8192


def is_unfinished(directory: Path) -> bool:
    """Return True if a directory is marked."""
    return _read_command(directory) is not None


def has_blank_marker(directory: Path) -> bool:
    """Return True if a directory has a file of the marker's name without content."""
    with suppress(OSError):
        return _read_line(directory) == ""
    return False


def _read_line(directory: Path) -> str | None:
    if not os.path.isfile(directory / MARKER):
        return None
    with (directory / MARKER).open("rb") as file:
        return file.readline(_LINE_BYTES_MAX).decode(errors="replace").strip("\0")


def _read_command(directory: Path) -> str | None:
    """Return the command that has marked a directory; an empty string if it is unknown, None without a marker."""
    try:
        line = _read_line(directory)
        if line == "" and os.listdir(directory) == [MARKER]:
            return ""
    except OSError:
        return ""
    return line.strip() if line and line.startswith("synod ") else None


def describe_unfinished(directory: Path) -> str:
    """Return why a marked directory cannot be used, and what to do; an empty string if it is not marked."""
    if (command := _read_command(directory)) is None:
        return ""
    return (
        f"{directory}: {f'`{command}`' if command else 'the command that writes it'} has not finished: if it was "
        "interrupted, run it again; to give it up, empty the directory"
    )


@contextmanager
def marked_unfinished(directory: Path, command: str, *, moved_to: Path | None = None) -> Iterator[None]:
    """Mark an existing directory durably until the block has succeeded. The caller makes its own writes durable.

    ``command`` begins with ``synod``. ``moved_to`` is where the block moves the directory.
    Raises `OSError`, with ``EBUSY`` if a running process has marked it.
    """
    descriptor = os.open(directory / MARKER, os.O_WRONLY | os.O_CREAT, 0o644)
    try:
        try:
            lock_if_supported(descriptor)
            is_busy = not os.fstat(descriptor).st_nlink  # its owner has just finished
        except BlockingIOError:
            is_busy = True
        if is_busy:
            raise OSError(errno.EBUSY, "another command is writing it", str(directory))
        # Truncating first would leave an earlier command's marker blank, and its directory unmarked, after a kill.
        os.ftruncate(descriptor, os.write(descriptor, f"{' '.join(command.splitlines())}\n".encode(errors="replace")))
        flush(descriptor)
        flush_directory(directory)
        yield
        directory = moved_to or directory
        flush_directory(directory)
        (directory / MARKER).unlink()
        flush_directory(directory)
    finally:
        os.close(descriptor)
