"""Snapshots on their way from replica to replica, as one stream of bytes.

A snapshot of format 1 travels as the file that it is. One that names layers travels with them, to a peer that can take
them as they are:

    8 bytes   magic ``SYNODLAY``
    4 bytes   length of the snapshot's file, big endian
    ...       the snapshot's file, and behind it the files of its layers, in the order in which it names them

To any other peer (one of an earlier release, or on another kind of machine) the content of the layers is sent in format
1. Whatever comes is complete, checked and synced before it has a name.
"""

from __future__ import annotations

import os
import uuid
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final
from zlib import crc32

import msgspec

from replica.driver.manifest import SnapshotManifest
from replica.platforms import flush
from replica.storage.errors import CorruptSnapshot, WrongCluster
from replica.storage.state.generations import Layer
from replica.storage.state.layers import LAYOUT, READABLE
from replica.storage.state.stack import StackView

from .format import LAYERED, SnapshotHeader, SnapshotReader, write_all, write_snapshot
from .frames import FRAME_BYTES_MAX, private
from .store import SnapshotStore

MAGIC: Final = b"SYNODLAY"

LAYERED_FILE_BYTES_MAX: Final = FRAME_BYTES_MAX + 4096
"""No snapshot that names layers is longer; what says that it is has been damaged."""

_LENGTH: Final = Struct(">I")
_HEAD_BYTES: Final = len(MAGIC) + _LENGTH.size


class SnapshotSource:
    """A snapshot's bytes, front to back."""

    def __init__(self, head: bytes, files: Sequence[BinaryIO]) -> None:
        """``files`` follow the ``head``, are read to their ends, and closed."""
        self._head = head
        self._files = deque(files)
        self._total_bytes = len(head) + sum(os.fstat(file.fileno()).st_size for file in files)

    @property
    def total_bytes(self) -> int:
        """The size of it all."""
        return self._total_bytes

    def read(self, size: int, /) -> bytes:
        """The next at most ``size`` bytes; empty at the end. Raises `OSError`."""
        if self._head:
            data, self._head = self._head[:size], self._head[size:]
            return data
        while self._files:
            data = self._files[0].read(size) or b""
            if data:
                return data
            self._files.popleft().close()
        return b""

    def close(self) -> None:
        """Close the files."""
        for file in self._files:
            file.close()
        self._files.clear()


def send(snapshots: SnapshotStore, name: str, *, layout: str = "") -> SnapshotSource:
    """The bytes of a snapshot for a peer that takes layers of that ``layout``, or none. They stay readable even if the
    snapshot is superseded meanwhile.

    For a worker thread: where layers cannot be sent, their content is written anew. Raises `CorruptSnapshot`,
    `StorageError`.
    """
    path = snapshots.path_of(name)
    header = snapshots.header(name)
    if header.version != LAYERED:
        return SnapshotSource(b"", _opened([path]))
    if header.layout == layout or (layout == LAYOUT and header.layout in READABLE):
        files = _opened([path, *(snapshots.layers.path_of(layer.name) for layer in header.layers)])
        return SnapshotSource(MAGIC + _LENGTH.pack(os.fstat(files[0].fileno()).st_size), files)
    return SnapshotSource(b"", [_flattened(snapshots, header)])


def _opened(paths: Sequence[Path]) -> list[BinaryIO]:
    files: list[BinaryIO] = []
    for path in paths:
        try:
            files.append(open(path, "rb", buffering=0))  # noqa: SIM115 - closed by the source
        except OSError as error:
            for file in files:
                file.close()
            raise CorruptSnapshot(f"{path}: can't be opened ({error.strerror})") from error
    return files


def _flattened(snapshots: SnapshotStore, header: SnapshotHeader) -> BinaryIO:
    """A file in format 1 with the content of the layers; it has no name any more and goes when it is closed."""
    path = snapshots.staging / f"{uuid.uuid4().hex}.sending"
    file = open(path, "x+b", buffering=0, opener=private)  # noqa: SIM115 - closed by the source
    try:
        view = StackView([snapshots.layers.view(layer) for layer in header.layers])
        try:
            write_snapshot(file, view, cluster=header.cluster, manifest=header.manifest)
        finally:
            view.close()
        file.seek(0)
    except BaseException:
        file.close()
        raise
    finally:
        path.unlink(missing_ok=True)
    return file


class SnapshotReceiver:
    """Takes the bytes of a snapshot into staging. Any one thread at a time may call it."""

    def __init__(self, snapshots: SnapshotStore) -> None:
        self._snapshots = snapshots
        self._path = snapshots.staging / f"{uuid.uuid4().hex}.receiving"
        self._file = open(self._path, "xb", buffering=0, opener=private)  # noqa: SIM115 - closed by `finish`, `abandon`
        self._head: bytearray | None = bytearray()
        """What came while it was not clear yet what it is."""
        self._coming: deque[Layer] = deque()
        """Layers that are not complete, the one that is being received first."""
        self._layers: list[tuple[Path, Layer]] = []
        """Where the layers are staged that have begun to come."""
        self._left = 0
        self._checksum = 0
        self.received_bytes = 0

    def write(self, data: bytes, /, *, offset: int | None = None) -> None:
        """Take the next bytes. Raises `ValueError` when ``offset`` isn't where they belong, `CorruptSnapshot`,
        `OSError`."""
        if offset is not None and offset != self.received_bytes:
            raise ValueError(f"{len(data)} bytes for offset {offset}, where {self.received_bytes} is due")
        self.received_bytes += len(data)
        if self._head is not None:
            self._head += data
            data = self._judge(self._head)
        if self._layers or self._coming:
            self._take_layers(memoryview(data))
        elif data:
            write_all(self._file, data)

    def _judge(self, head: bytearray) -> bytes:
        """Find out what is coming; returns what is not dealt with yet."""
        if len(head) < _HEAD_BYTES and MAGIC.startswith(head[: len(MAGIC)]):
            return b""
        if not head.startswith(MAGIC):
            self._head = None
            return bytes(head)
        (length,) = _LENGTH.unpack_from(head, len(MAGIC))
        if length > LAYERED_FILE_BYTES_MAX:
            raise CorruptSnapshot(f"{self._path}: it is damaged (a snapshot of {length} bytes before its layers)")
        if len(head) < _HEAD_BYTES + length:
            return b""
        self._head = None
        write_all(self._file, head[_HEAD_BYTES : _HEAD_BYTES + length])
        with SnapshotReader(self._path) as reader:
            reader.verify()
            header = reader.header
        if header.version != LAYERED or header.layout not in READABLE:
            raise CorruptSnapshot(f"{self._path}: its layers are of another kind of machine; fetch the snapshot again")
        self._coming.extend(header.layers)
        return bytes(head[_HEAD_BYTES + length :])

    def _take_layers(self, data: memoryview) -> None:
        while self._coming:
            if not self._left:
                self._begin_layer()
            piece = data[: self._left]
            if not piece:
                return
            write_all(self._file, piece)
            self._checksum = crc32(piece, self._checksum)
            self._left -= len(piece)
            data = data[len(piece) :]
            if not self._left:
                self._end_layer()
        if data:
            raise CorruptSnapshot(f"{self._path}: something follows its end; fetch the snapshot again")

    def _begin_layer(self) -> None:
        layer = self._coming[0]
        path = self._snapshots.staging / f"{uuid.uuid4().hex}.receiving"
        self._close_file()
        self._file = open(path, "xb", buffering=0, opener=private)  # noqa: SIM115 - closed by `finish`, `abandon`
        self._layers.append((path, layer))
        self._left, self._checksum = layer.bytes, 0

    def _end_layer(self) -> None:
        layer = self._coming.popleft()
        if self._checksum != layer.checksum:
            raise CorruptSnapshot(f"{self._path}: layer {layer.name} came damaged; fetch the snapshot again")

    def _close_file(self) -> None:
        if not self._file.closed:
            flush(self._file.fileno())
            self._file.close()

    def finish(self, *, total_bytes: int | None = None) -> SnapshotManifest:
        """Check what has come, make it durable and put it in its place. Takes long; for a worker thread.

        Returns the anchor to be installed, which names the snapshot. Raises `CorruptSnapshot`, `WrongCluster`,
        `StorageError`, `OSError`; then nothing is left of it.
        """
        try:
            if self._head:
                write_all(self._file, self._head)
            self._close_file()
            if (total_bytes is not None and total_bytes != self.received_bytes) or self._coming:
                raise CorruptSnapshot(
                    f"{self._path}: {self.received_bytes} bytes came of {total_bytes}; fetch the snapshot again"
                )
            with SnapshotReader(self._path) as reader:
                if reader.header.cluster != self._snapshots.cluster:
                    raise WrongCluster(
                        f"{self._path}: is a snapshot of cluster {reader.header.cluster!r}, not "
                        f"{self._snapshots.cluster!r}; check the addresses of the members"
                    )
                reader.verify()
                manifest = reader.header.manifest
            for path, layer in self._layers:
                self._snapshots.publish_layer(path, layer)
            name = self._snapshots.mint_name(manifest)
            self._snapshots.publish(self._path, name)
        except BaseException:
            self.abandon()
            raise
        return msgspec.structs.replace(manifest, snapshot=name)

    def abandon(self) -> None:
        """Give up; nothing is left. After `finish` it does nothing."""
        self._file.close()
        self._path.unlink(missing_ok=True)
        for path, _ in self._layers:
            path.unlink(missing_ok=True)
