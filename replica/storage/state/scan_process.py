"""Runs a scan of a large state in a child process, so that it takes neither the replica's GIL nor its memory.

An LMDB read transaction cannot be handed to another process. But nearly all of a large state is in layers, which never
change. The child (`replica.storage.state.scan_worker`) inherits their file descriptors, and that of a temporary layer
with the changes since the last snapshot. So the replica's own work is proportional to those changes. The child takes no
lock, keeps no page from being reused, and is unaffected when the replica merges or removes its files.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from multiprocessing import Pipe
from os import getpid
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeVar, cast

from replica import __version__
from replica.storage.disk.space import FREE_BYTES_MIN
from replica.storage.errors import StorageError
from replica.system.children import package_environment, python_command

from .layers import merge_parts, new_layer_name
from .stack import StackView
from .view import StoreView

T = TypeVar("T")

POLL_S: Final = 0.05
"""How often a caller that waits for the child checks for cancellation."""

COPY_SHARE_MAX: Final = 0.25
"""The temporary layer may take this share of the free disk space."""

OUT_OF_MEMORY_STATUS: Final = 75
"""The exit status of a child that has stopped for lack of memory."""


class ScanOutOfMemory(StorageError):
    """The scan was given up to stay within the memory limit. The replica must not run it in its own process instead."""


class ScanProcessUnavailable(Exception):
    """No child process could be started. The caller can still scan the state itself."""


class ScanProcess:
    """A child process with its own view of a state, for one job. Blocks, so use it on a worker thread."""

    def __init__(self, view: StackView, layers: Sequence[Path], staging: Path, pause: Callable[[], None]) -> None:
        """Start the child. It does not need ``view`` afterwards. Raises `ScanProcessUnavailable`, `StorageError`.

        Args:
            view: The state.
            layers: The files of the view's lowest parts.
            staging: A directory for the copy of its other parts.
            pause: Is called periodically, here and in `run`, and may raise to abort.
        """
        if not sys.executable or getattr(sys, "frozen", False):
            raise ScanProcessUnavailable("this program has no Python interpreter to start")
        self._pause = pause
        fresh = view.parts[: len(view.parts) - len(layers)]
        with ExitStack() as resources:
            try:
                files = [resources.enter_context(path.open("rb")) for path in layers]
                copy = resources.enter_context(_copy_to_layer(fresh, staging, pause))
                self._start([copy, *files], resources)
                release = self._receive()
            except ScanOutOfMemory:
                raise
            except (OSError, StorageError) as error:
                raise ScanProcessUnavailable(str(error)) from error
            if release != __version__:
                raise ScanProcessUnavailable(f"release {release} was installed after this replica started")
            self._resources = resources.pop_all()

    def _start(self, files: Sequence[BinaryIO], resources: ExitStack) -> None:
        self._connection, remote = Pipe()
        resources.callback(self._connection.close)
        with remote:
            descriptors = [remote.fileno(), *(file.fileno() for file in files)]
            self._child = subprocess.Popen(
                python_command("-m", "replica.storage.state.scan_worker", str(getpid()), *map(str, descriptors)),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=descriptors,
                env=package_environment(),
            )
        resources.callback(self._child.wait)
        resources.callback(self._child.kill)

    def run(self, job: Callable[[StackView, Callable[[], None]], T], consume: Callable[[Any], None] | None = None) -> T:
        """Return the result of a picklable ``job``, and end the child. If it is a generator, ``consume`` its items.

        Raises what the job raises, and `StorageError` if the child dies.
        """
        with self._resources:
            try:
                self._connection.send(job)
            except OSError:
                raise self._exit_error() from None
            while True:
                kind, value = self._receive()
                if kind == "result":
                    return cast("T", value)
                assert consume is not None, "a generator needs a consumer"
                consume(value)

    def _receive(self) -> Any:
        while not self._connection.poll(POLL_S):
            self._pause()
        try:
            message = self._connection.recv()
        except (EOFError, OSError):
            raise self._exit_error() from None
        if isinstance(message, Exception):
            raise message
        return message

    def _exit_error(self) -> StorageError:
        status = self._child.wait()
        if status == OUT_OF_MEMORY_STATUS:
            return ScanOutOfMemory(
                "the process that scans the state stopped to stay within the replica's memory limit; nothing was "
                "changed: try again, or raise the limit"
            )
        cause = f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
        return StorageError(f"the process that scans the state {cause}; check the replica's memory, and try again")


def _copy_to_layer(parts: Sequence[StoreView], staging: Path, pause: Callable[[], None]) -> BinaryIO:
    """Return an unlinked layer file with the contents of ``parts``."""
    bytes_max = (shutil.disk_usage(staging).free - FREE_BYTES_MIN) * COPY_SHARE_MAX
    if sum(part.used_bytes for part in parts) > bytes_max:
        raise ScanProcessUnavailable("the disk is too full for a copy of the latest changes")
    path = staging / new_layer_name()
    try:
        merge_parts(StackView(parts), pause, staged=path, lowest=False)
        return path.open("rb")
    finally:
        path.unlink(missing_ok=True)
