"""A data folder whose content a majority of the members contradicted: no replica may start on it again.

``OUTVOTED`` in the folder says who holds what else, in a line. It is written by the replica itself when it learns of it
(`replica.node.maintenance.consistency_check`).
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from .disk.files import sync_directory, write_file

NAME: Final = "OUTVOTED"


def set_aside(path: Path, reason: str) -> None:
    """No replica may start on the folder ``path`` again, for ``reason``. Durable on return. Raises `OSError`."""
    write_file(path / NAME, f"{reason}\n".encode())


def why_set_aside(path: Path) -> str:
    """The reason; empty when the folder may be used. Raises `OSError`."""
    try:
        return (path / NAME).read_text("utf-8", "replace").strip()
    except FileNotFoundError:
        return ""


def take_up_again(path: Path) -> None:
    """Undo `set_aside`, durably: there is nobody left who holds anything else. Raises `OSError`."""
    (path / NAME).unlink(missing_ok=True)
    sync_directory(path)


__all__ = ["set_aside", "take_up_again", "why_set_aside"]
