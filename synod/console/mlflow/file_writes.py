"""Writes to the artifact root that also compute what a manifest says of the file. Everything here blocks."""

from __future__ import annotations

from synod.console.artifacts.root import ArtifactRoot, PendingFile
from synod.console.mlflow.hashing import BlockHasher
from synod.filestore.sources import STREAM_BYTES
from synod.metadata.objects.file_registry import Content


class HashedFile:
    """A `PendingFile` that also computes its block digests."""

    def __init__(self, file: PendingFile, size: int | None) -> None:
        self._file, self._blocks = file, BlockHasher(size)
        self.discard = file.discard

    def write(self, chunk: bytes | bytearray) -> None:
        """Append to the file."""
        self._file.write(chunk)
        self._blocks.update(chunk)

    def commit(self) -> Content:
        """Make the file durable and visible, and return its content."""
        return self._blocks.content(self._file.commit())


def write_file(root: ArtifactRoot, content: bytearray, path: str) -> Content:
    """Write or replace a file."""
    return _commit_content(root.create(path, len(content)), content)


def create_file(root: ArtifactRoot, content: bytearray, path: str) -> Content | None:
    """Write a file, or return None if the path is taken."""
    try:
        return _commit_content(root.create_exclusive(path), content)
    except FileExistsError:
        return None


def _commit_content(pending: PendingFile, content: bytearray) -> Content:
    file = HashedFile(pending, len(content))
    try:
        file.write(content)
        return file.commit()
    finally:
        file.discard()


def copy_file(root: ArtifactRoot, origin: str, target: str) -> Content:
    """Copy a file within the root, and return the content of the copy. Blocks."""
    source, size = root.open(origin)
    with source:
        source.seek(0)
        file = HashedFile(root.create(target, size), size)
        try:
            while chunk := source.read(STREAM_BYTES):
                file.write(chunk)
            return file.commit()
        finally:
            file.discard()
