"""Snapshot transfer between replicas: serializes a snapshot as one byte stream, and receives one.

A flat snapshot (format 1) is sent as its file. A layered snapshot is sent with its layers if the peer can read them:

    8 bytes   magic ``SYNODLAY``
    4 bytes   length of the snapshot file, big endian
    ...       the snapshot file, then its layer files in the order in which it lists them

For a peer of another architecture it is converted to format 1. A received snapshot is
verified and synced before it gets its final name.
"""

from __future__ import annotations

import os
import uuid
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final

import msgspec

from replica.driver.manifest import SnapshotManifest
from replica.storage.disk.crc import crc32
from replica.storage.errors import CorruptSnapshot, WrongCluster
from replica.storage.state.generations import Layer
from replica.storage.state.layers import LAYOUT, READABLE
from replica.storage.state.stack import StackView
from replica.system.platforms import flush

from .format import LAYERED, SnapshotHeader, SnapshotReader, write_all, write_snapshot
from .frames import FRAME_BYTES_MAX, open_private
from .store import SnapshotStore

MAGIC: Final = b"SYNODLAY"

LAYERED_FILE_BYTES_MAX: Final = FRAME_BYTES_MAX + 4096
"""The largest valid file of a layered snapshot, without its layers."""

SYNC_BYTES: Final = 8 << 20
"""A receiver syncs after this many bytes. One sync of gigabytes would stall every log on the same disk."""

_LENGTH: Final = Struct(">I")
_HEAD_BYTES: Final = len(MAGIC) + _LENGTH.size


class SnapshotSource:
    """A snapshot's outgoing byte stream."""

    def __init__(self, head: bytes, files: Sequence[BinaryIO]) -> None:
        """The stream is ``head`` followed by ``files``, which are closed once read."""
        self._head = head
        self._files = deque(files)
        self.total_bytes = len(head) + sum(os.fstat(file.fileno()).st_size for file in files)

    def read(self, size: int, /) -> bytes:
        """Return up to ``size`` bytes; empty at the end. Raises `OSError`."""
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
    """Open a snapshot for a peer that reads layers of ``layout``, or none if that is empty.

    The stream stays readable if the snapshot is superseded. Run this on a worker thread, because it may have to convert
    the snapshot. Raises `CorruptSnapshot`, `StorageError`.
    """
    path = snapshots.path_of(name)
    header = snapshots.header(name)
    if header.version != LAYERED:
        return SnapshotSource(b"", _open_all([path]))
    if header.layout == layout or (layout == LAYOUT and header.layout in READABLE):
        files = _open_all([path, *(snapshots.layers.path_of(layer.name) for layer in header.layers)])
        return SnapshotSource(MAGIC + _LENGTH.pack(os.fstat(files[0].fileno()).st_size), files)
    return SnapshotSource(b"", [_flatten(snapshots, header)])


def _open_all(paths: Sequence[Path]) -> list[BinaryIO]:
    files: list[BinaryIO] = []
    for path in paths:
        try:
            files.append(open(path, "rb", buffering=0))  # noqa: SIM115 - closed by the source
        except OSError as error:
            for file in files:
                file.close()
            raise CorruptSnapshot(f"{path}: can't be opened ({error.strerror})") from error
    return files


def _flatten(snapshots: SnapshotStore, header: SnapshotHeader) -> BinaryIO:
    """Return an unlinked temporary file with the layers' contents in format 1."""
    path = snapshots.staging / f"{uuid.uuid4().hex}.sending"
    file = open(path, "x+b", buffering=0, opener=open_private)  # noqa: SIM115 - closed by the source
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
    """Receives a snapshot into the staging directory. May be used by one thread at a time."""

    def __init__(self, snapshots: SnapshotStore) -> None:
        self._snapshots = snapshots
        self._path = snapshots.staging / f"{uuid.uuid4().hex}.receiving"
        self._file = open(self._path, "xb", buffering=0, opener=open_private)  # noqa: SIM115 - closed by `finish`, `abandon`
        self._head: bytearray | None = bytearray()
        """The bytes received while the format is still unknown."""
        self._expected_layers: deque[Layer] = deque()
        """Incomplete layers, the current one first."""
        self._layers: list[tuple[Path, Layer]] = []
        """The staged file of each layer that has been started."""
        self._left = 0
        self._checksum = 0
        self._synced_bytes = 0
        self.received_bytes = 0

    def write(self, data: bytes, /, *, offset: int | None = None) -> None:
        """Append bytes. Raises `ValueError` for a wrong ``offset``, `CorruptSnapshot` or `OSError`."""
        if offset is not None and offset != self.received_bytes:
            raise ValueError(f"{len(data)} bytes for offset {offset}, where {self.received_bytes} is due")
        self.received_bytes += len(data)
        if self._head is not None:
            self._head += data
            data = self._parse_head(self._head)
        if self._layers or self._expected_layers:
            self._write_layers(memoryview(data))
        elif data:
            write_all(self._file, data)
        if self.received_bytes - self._synced_bytes >= SYNC_BYTES:
            flush(self._file.fileno())
            self._synced_bytes = self.received_bytes

    def _parse_head(self, head: bytearray) -> bytes:
        """Detect the format once enough bytes have arrived, and return the bytes left to process."""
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
        self._expected_layers.extend(header.layers)
        return bytes(head[_HEAD_BYTES + length :])

    def _write_layers(self, data: memoryview) -> None:
        while self._expected_layers:
            if not self._left:
                self._begin_layer()
            chunk = data[: self._left]
            if not chunk:
                return
            write_all(self._file, chunk)
            self._checksum = crc32(chunk, self._checksum)
            self._left -= len(chunk)
            data = data[len(chunk) :]
            if not self._left:
                self._end_layer()
        if data:
            raise CorruptSnapshot(f"{self._path}: something follows its end; fetch the snapshot again")

    def _begin_layer(self) -> None:
        layer = self._expected_layers[0]
        path = self._snapshots.staging / f"{uuid.uuid4().hex}.receiving"
        self._close_file()
        self._file = open(path, "xb", buffering=0, opener=open_private)  # noqa: SIM115 - closed by `finish`, `abandon`
        self._layers.append((path, layer))
        self._left, self._checksum = layer.bytes, 0

    def _end_layer(self) -> None:
        layer = self._expected_layers.popleft()
        if self._checksum != layer.checksum:
            raise CorruptSnapshot(f"{self._path}: layer {layer.name} arrived damaged; fetch the snapshot again")

    def _close_file(self) -> None:
        if not self._file.closed:
            flush(self._file.fileno())
            self._file.close()

    def finish(self, *, total_bytes: int | None = None) -> SnapshotManifest:
        """Verify, sync and publish the snapshot, and return the manifest to install. Slow: run it on a worker thread.

        Raises `CorruptSnapshot`, `WrongCluster`, `StorageError` or `OSError`, and then removes the staged files.
        """
        try:
            if self._head:
                write_all(self._file, self._head)
            self._close_file()
            if (total_bytes is not None and total_bytes != self.received_bytes) or self._expected_layers:
                raise CorruptSnapshot(
                    f"{self._path}: received {self.received_bytes} of {total_bytes} bytes; fetch the snapshot again"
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
            name = self._snapshots.new_name(manifest)
            self._snapshots.publish(self._path, name)
        except BaseException:
            self.abandon()
            raise
        return msgspec.structs.replace(manifest, snapshot=name)

    def abandon(self) -> None:
        """Remove the staged files. Does nothing after `finish`."""
        self._file.close()
        self._path.unlink(missing_ok=True)
        for path, _ in self._layers:
            path.unlink(missing_ok=True)
