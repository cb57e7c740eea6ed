"""The child process of `replica.storage.state.scan_process`.

Its arguments are the parent's process id, and the descriptors of a connection and of the layers, newest first. It sends
its release, receives a job, and sends the job's items and its result. An exception replaces any of these messages.

Under a cgroup's memory limit the child fails before the group runs out, because the kernel's OOM killer may take the
replica with it. A resource limit stops its own allocations, and it exits if the others in the group need the memory.
"""

from __future__ import annotations

import gc
import os
import resource
import sys
import threading
import time
from collections.abc import Generator
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

import lmdb

from replica import __version__
from replica.storage.disk.environment import TABLES_MAX, open_tables
from replica.storage.errors import StorageError
from replica.system import cgroups

from .scan_process import OUT_OF_MEMORY_STATUS
from .stack import StackView
from .view import StoreView

NICENESS: Final = 5
"""Leaves the child a quarter of a CPU that it shares with the replica. A busy host must still finish its backups."""

POLL_S: Final = 0.05
"""How often the child checks on its parent and on the group's memory."""

FREE_BYTES_MIN: Final = 24 << 20
"""What the child leaves of the group's limit, for the replica's next allocations and for pages of files."""

COLLECTION_THRESHOLD: Final = 50_000
"""Exceeds the tuples of a page, which have no cycles. With Python's default, collections take a seventh of a scan."""


def _lower_priority() -> None:
    """Yield to the replica when CPU time or memory is short."""
    with suppress(OSError):
        os.nice(NICENESS)
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000", encoding="ascii")


def _limit_allocations(limit: cgroups.MemoryLimit) -> None:
    """Make an allocation raise `MemoryError` if it would leave the group less than `FREE_BYTES_MIN`."""
    with suppress(OSError, ValueError):  # a lower limit is in force
        data_pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[5])
        bytes_max = data_pages * resource.getpagesize() + max(0, limit.free_bytes() - FREE_BYTES_MIN)
        resource.setrlimit(resource.RLIMIT_DATA, (bytes_max, bytes_max))  # the mapped layers do not count


def _watch(parent: int, limit: cgroups.MemoryLimit | None) -> None:
    """Exit when the parent has, or when the group's memory runs short."""
    # The connection would not tell: an application that embeds the replica may have forked, and shared it.
    while os.getppid() == parent:
        with suppress(MemoryError):  # the job meets it too
            if limit is not None and limit.free_bytes() < FREE_BYTES_MIN:
                os._exit(OUT_OF_MEMORY_STATUS)
        time.sleep(POLL_S)
    os._exit(1)


def _open_layer(descriptor: int) -> StoreView:
    try:
        environment = lmdb.open(f"/dev/fd/{descriptor}", subdir=False, readonly=True, lock=False, max_dbs=TABLES_MAX)
        return StoreView(environment, open_tables(environment))
    except lmdb.Error as error:
        raise StorageError(f"a child process cannot open a layer: {error}") from error


def main(parent: int, descriptor: int, *layers: int) -> None:
    """Run one job."""
    limit = cgroups.memory_limit()
    threading.Thread(target=_watch, args=(parent, limit), daemon=True).start()
    if limit is not None:
        _limit_allocations(limit)
    _lower_priority()
    gc.set_threshold(COLLECTION_THRESHOLD)
    connection = Connection(descriptor)
    try:
        view = StackView([_open_layer(layer) for layer in layers])
        connection.send(__version__)
        job = connection.recv()
        result = job(view, lambda: None)
        if isinstance(result, Generator):
            for item in result:
                connection.send(("item", item))
            result = None
        connection.send(("result", result))
    except MemoryError:
        os._exit(OUT_OF_MEMORY_STATUS)
    except Exception as error:  # noqa: BLE001 - the parent raises it
        connection.send(error)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
