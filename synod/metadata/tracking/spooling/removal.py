"""Deletes logs from the spool, and the remnants of those whose creation or deletion a kill has interrupted.

A log exists while it has its header. The header is written last, and a deletion first renames it to `REMOVED_FILE`.
A directory without a header is deleted only if it has that mark, or has never held a record.
"""

from __future__ import annotations

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from replica.ownership.process import Liveness
from synod.metadata.tracking.spooling.log_liveness import NEW_WRITER_FILE, WRITER_FILE, recorded_writer

HEADER_FILE: Final = "header.json"
NEW_HEADER_FILE: Final = "header"
REMOVED_FILE: Final = "removed"

_FILES_BEFORE_HEADER: Final = frozenset({NEW_WRITER_FILE, WRITER_FILE, NEW_HEADER_FILE})
_LOG_NAME: Final = re.compile(r"(owner|worker|files)-[0-9a-f]{16}")


def remove_log(directory: Path) -> None:
    """Delete a log. If it was its run's last, delete the remnants beside it and the run's directory too."""
    with suppress(OSError):
        (directory / HEADER_FILE).replace(directory / REMOVED_FILE)
    _delete_marked(directory)
    with suppress(OSError):
        if not any(directory.parent.glob(f"*-*/{HEADER_FILE}")):
            remove_remnants(directory.parent)
            directory.parent.rmdir()


def remove_remnants(run_directory: Path, *, assume_dead: bool = False) -> None:
    """Delete the remnants in a run's directory, and that directory if nothing else was in it.

    ``assume_dead`` includes those whose writer cannot be checked from this host.
    """
    with suppress(OSError):
        for name in filter(_LOG_NAME.fullmatch, os.listdir(run_directory)):
            with suppress(OSError):
                _remove_if_remnant(run_directory / name, assume_dead=assume_dead)
                run_directory.rmdir()


def _remove_if_remnant(directory: Path, *, assume_dead: bool) -> None:
    if directory.is_symlink():
        return
    names = set(os.listdir(directory))
    if REMOVED_FILE in names and HEADER_FILE not in names:
        _delete_marked(directory)
    elif names <= _FILES_BEFORE_HEADER and (WRITER_FILE not in names or _has_died(directory, assume_dead=assume_dead)):
        # A writer that has not recorded itself yet may be alive. It then misses what is deleted here, and begins again.
        for name in names:
            (directory / name).unlink()
        directory.rmdir()


def _has_died(directory: Path, *, assume_dead: bool) -> bool:
    writer = recorded_writer(directory)
    liveness = writer.liveness(directory, lock_is_free=False) if writer and writer.pid else Liveness.UNKNOWN
    return liveness is Liveness.DEAD or (assume_dead and liveness is Liveness.UNKNOWN)


def _delete_marked(directory: Path) -> None:
    """Delete the mark last, so that another process can finish the deletion."""
    with suppress(OSError):
        for entry in [] if directory.is_symlink() else list(directory.iterdir()):
            if entry.is_dir():
                shutil.rmtree(entry, ignore_errors=True)
            elif entry.name != REMOVED_FILE:
                entry.unlink(missing_ok=True)
    shutil.rmtree(directory, ignore_errors=True)
