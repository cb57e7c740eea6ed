"""Saves an emulated topology's link shaping in the data directory, so that it survives a restart."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Literal

import msgspec

from replica.consensus.interface import ReplicaId
from replica.files.atomic_files import write_atomically
from replica.transport import LinkFault

FILE_NAME: Final = "LINK-SHAPES"


class _ShapesFile(msgspec.Struct):
    format: Literal[1]
    shapes: dict[int, LinkFault]


def save_shapes(directory: str, shapes: dict[ReplicaId, LinkFault]) -> None:
    """Replace the saved shaping, unless it is unchanged. Raises `OSError`."""
    path, content = Path(directory, FILE_NAME), msgspec.json.encode(_ShapesFile(1, shapes))
    if not path.exists() or path.read_bytes() != content:
        write_atomically(path, content, mode=0o600)


def load_shapes(directory: str) -> dict[ReplicaId, LinkFault]:
    """Return the saved shaping by peer. Raises `OSError` or `msgspec.DecodeError`."""
    try:
        return msgspec.json.decode(Path(directory, FILE_NAME).read_bytes(), type=_ShapesFile).shapes
    except FileNotFoundError:
        return {}
