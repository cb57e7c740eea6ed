"""Temporary files and directories that a later process removes if their owner was killed.

The owner holds a ``flock`` on each, so one that can be locked has been abandoned. A shared file system may keep its
locks to one host. So the name tells the host, and what another host has left must also be `FOREIGN_AGE_S` old.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Final, TypeAlias

from replica.files.file_locks import lock, lock_if_supported

FOREIGN_AGE_S: Final = 86_400.0

_NAME: Final = re.compile(r"\.?synod-.*\.(?P<host>[0-9a-f]{8})\.scratch")

_Directory: TypeAlias = str | os.PathLike[str] | None


@contextmanager
def scratch_file(*, prefix: str = "synod-", directory: _Directory = None) -> Iterator[IO[bytes]]:
    """Yield a new private file, and remove it afterwards. Even Windows can open it by name meanwhile."""
    while True:
        with (
            ExitStack() as cleanup,
            tempfile.NamedTemporaryFile(prefix=prefix, suffix=_suffix(), dir=directory, delete=False) as file,
        ):
            cleanup.callback(Path(file.name).unlink, missing_ok=True)
            if _claim(file.fileno(), file.name):
                yield file
                return


@contextmanager
def scratch_directory(*, prefix: str = "synod-", directory: _Directory = None) -> Iterator[Path]:
    """Yield a new private directory, and remove it afterwards. First call `remove_abandoned` in its parent."""
    remove_abandoned(directory)
    while True:
        with ExitStack() as cleanup:
            path = tempfile.mkdtemp(prefix=prefix, suffix=_suffix(), dir=directory)
            cleanup.callback(shutil.rmtree, path, ignore_errors=True)
            if sys.platform != "win32":  # which opens no directory
                try:
                    descriptor = os.open(path, os.O_RDONLY)
                except FileNotFoundError:
                    continue
                cleanup.callback(os.close, descriptor)
                if not _claim(descriptor, path):
                    continue
            yield Path(path)
            return


def is_in_scratch_directory(path: str) -> bool:
    """Return True if a path lies in a `scratch_directory`, and so lasts no longer than its process."""
    return any(_NAME.fullmatch(parent.name) for parent in Path(path).parents)


def remove_abandoned(directory: _Directory = None) -> None:
    """Remove what this user's killed processes have left in a directory, by default the temporary one."""
    if sys.platform == "win32":
        return
    with suppress(OSError), os.scandir(directory or tempfile.gettempdir()) as entries:
        for entry in entries:
            if name := _NAME.fullmatch(entry.name):
                with suppress(OSError):  # it is in use, has gone, or cannot be locked
                    _remove_if_abandoned(entry, is_from_here=name["host"] == _host())


def _remove_if_abandoned(entry: os.DirEntry[str], *, is_from_here: bool) -> None:
    status = entry.stat(follow_symlinks=False)
    if status.st_uid != os.geteuid() or not (is_from_here or time.time() - status.st_mtime > FOREIGN_AGE_S):
        return
    descriptor = os.open(entry.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        lock(descriptor)
        if entry.is_dir(follow_symlinks=False):
            shutil.rmtree(entry.path)
        else:
            os.unlink(entry.path)
    finally:
        os.close(descriptor)


def _claim(descriptor: int, path: str) -> bool:
    """Lock what was just created. Return False if another process has taken it for abandoned before that."""
    try:
        lock_if_supported(descriptor)
    except BlockingIOError:
        return False
    except OSError:  # NFS locks only what is open for writing, so no other process can lock it either
        pass
    return os.path.exists(path)


def _suffix() -> str:
    return f".{_host()}.scratch"


def _host() -> str:
    return f"{zlib.crc32(socket.gethostname().encode(errors='replace')):08x}"
