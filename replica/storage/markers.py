"""Marker files that keep a replica from starting on a data directory that is not fit to serve."""

from __future__ import annotations

from enum import Enum
from pathlib import Path

from .disk.files import sync_directory, write_file


class Marker(Enum):
    """A file in the data directory, written by its own replica, with a one-line reason. Methods raise `OSError`."""

    ROLLED_BACK = "WENT-BACK"
    """A peer detected that the directory is an older copy of itself (`replica.storage.rollback`), or a new one."""
    DIVERGED = "OUTVOTED"
    """The state differs from that of a majority of the members (`replica.kv.fingerprints`)."""
    FOUNDING = "FOUNDING"
    """The directory is a new founder's, which may not serve without its marker (`replica.node.bootstrap_marker`)."""

    def write(self, directory: Path, reason: str) -> None:
        """Set the marker durably."""
        write_file(directory / self.value, f"{reason}\n".encode())

    def read(self, directory: Path) -> str:
        """Return the reason, or an empty string if the marker is not set."""
        try:
            return (directory / self.value).read_text("utf-8", "replace").strip()
        except FileNotFoundError:
            return ""

    def clear(self, directory: Path) -> None:
        """Remove the marker durably."""
        (directory / self.value).unlink(missing_ok=True)
        sync_directory(directory)
