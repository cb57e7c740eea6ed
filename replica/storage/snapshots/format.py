"""What the file of a snapshot holds: written, and read again.

It is a file of frames (`replica.storage.snapshots.frames`) with the magic ``SYNODSNP``:

    kind 1    the header, once and first: `SnapshotHeader` as MessagePack
    kind 2    items: MessagePack array of the table's index in the header and an array of [key, value]
    kind 3    the footer, once and last: `SnapshotFooter`, whose checksum covers the checksums of all frames before it

There are two formats. A snapshot of format 2 has no items of its own: its header names *layers*, which hold them and
which the state stands on as well (`replica.storage.state.layers`). One of format 1 carries the tables of the state
machine, item by item, in key order. It depends on neither protocol nor LMDB, and is what a peer is sent that cannot
take layers as they are; what comes in this format is made a layer before it is used.

A file without a footer was cut short. A reader checks every frame, and the counts and the footer's checksum at the end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from struct import Struct
from typing import Any, BinaryIO, Final, Protocol
from zlib import crc32

import msgspec

from replica.driver.manifest import SnapshotManifest
from replica.platforms import flush
from replica.storage.errors import CorruptSnapshot, StorageError
from replica.storage.state.generations import Layer
from replica.storage.state.layers import (
    LAYOUT,
)

from .frames import FrameReader, frame, private

FLAT: Final = 1
"""The format that carries items."""

LAYERED: Final = 2
"""The format that names layers."""

CHUNK_BYTES: Final = 64 << 10
"""Keys and values in one frame, more or less."""

MAGIC: Final = b"SYNODSNP"

_CHECKSUM: Final = Struct(">I")

_HEADER_KIND: Final = 1

_ITEMS_KIND: Final = 2

_FOOTER_KIND: Final = 3


class SnapshotHeader(msgspec.Struct, frozen=True, array_like=True):
    """What a snapshot is of. Fields are only ever appended."""

    version: int
    cluster: str
    manifest: SnapshotManifest
    """Where a replica stands that installs it; the name of the snapshot is the holder's affair, and empty here."""
    tables: tuple[str, ...]
    layers: tuple[Layer, ...] = ()
    """In format 2: what holds the items, the uppermost first."""
    layout: str = ""
    """What the files of the layers are like (`replica.storage.state.layers.LAYOUT`)."""


class SnapshotFooter(msgspec.Struct, frozen=True, array_like=True):
    """What must have come before."""

    frames: int
    """Of items."""
    items: int
    checksum: int


_encode = msgspec.msgpack.Encoder().encode

_decode_header = msgspec.msgpack.Decoder(SnapshotHeader).decode

_decode_items = msgspec.msgpack.Decoder(tuple[int, list[tuple[bytes, bytes]]]).decode

_decode_footer = msgspec.msgpack.Decoder(SnapshotFooter).decode


class View(Protocol):
    """A state that stands still while it is written: `replica.storage.state.view.StoreView`, or one in memory."""

    def tables(self) -> list[str]:
        """The names of the tables."""

    def items(self, table: str) -> Iterator[tuple[bytes, bytes]]:
        """All items of a table, ascending."""

    def close(self) -> None:
        """No more is read."""


def write_layered_snapshot(path: Path, cluster: str, manifest: SnapshotManifest, layers: tuple[Layer, ...]) -> None:
    """Write a snapshot that names ``layers``, and sync it. Raises `OSError`."""
    header = SnapshotHeader(LAYERED, cluster, msgspec.structs.replace(manifest, snapshot=""), (), layers, LAYOUT)
    framed, checksum = frame(_HEADER_KIND, _encode(header))
    footer = SnapshotFooter(0, 0, crc32(_CHECKSUM.pack(checksum)))
    with open(path, "wb", buffering=0, opener=private) as file:
        write_all(file, MAGIC + framed + frame(_FOOTER_KIND, _encode(footer))[0])
        flush(file.fileno())


def write_snapshot(
    file: BinaryIO | Any,
    view: View,
    *,
    cluster: str,
    manifest: SnapshotManifest,
    between: Callable[[], object] = lambda: None,
) -> int:
    """Write all of ``view`` as a snapshot to ``file`` and return the number of items.

    ``between`` is called before each frame of items; what it raises ends the writing.
    """
    tables = tuple(view.tables())
    chain = 0
    frames = 0
    total = 0

    def put(kind: int, payload: bytes) -> None:
        nonlocal chain
        framed, checksum = frame(kind, payload)
        chain = crc32(_CHECKSUM.pack(checksum), chain)
        write_all(file, framed)

    write_all(file, MAGIC)
    header = SnapshotHeader(FLAT, cluster, msgspec.structs.replace(manifest, snapshot=""), tables)
    put(_HEADER_KIND, _encode(header))
    for index, table in enumerate(tables):
        for items in _chunks(view.items(table)):
            between()
            put(_ITEMS_KIND, _encode((index, items)))
            frames += 1
            total += len(items)
    put(_FOOTER_KIND, _encode(SnapshotFooter(frames, total, chain)))
    return total


def _chunks(items: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    chunk: list[tuple[bytes, bytes]] = []
    size = 0
    for item in items:
        chunk.append(item)
        size += len(item[0]) + len(item[1])
        if size >= CHUNK_BYTES:
            yield chunk
            chunk = []
            size = 0
    if chunk:
        yield chunk


def write_all(file: Any, data: bytes | bytearray | memoryview) -> None:
    """Write it to an unbuffered file, however often that takes. Raises `OSError`."""
    view = memoryview(data)
    while view:
        view = view[file.write(view) :]


class SnapshotReader(FrameReader):
    """Reads a snapshot file."""

    error = CorruptSnapshot
    remedy = "take or fetch another snapshot"

    def __init__(self, path: Path) -> None:
        """Open the file and read its header. Raises `CorruptSnapshot`, `StorageError`."""
        super().__init__(path, MAGIC, "snapshot")
        self._chain = 0
        try:
            kind, payload = self._next()
            if kind != _HEADER_KIND:
                raise self.damage("its header is missing")
            self.header = self.decode(_decode_header, payload)
            if self.header.version > LAYERED:
                raise StorageError(
                    f"{path}: has format {self.header.version}, this release reads up to {LAYERED}; use a later release"
                )
        except BaseException:
            self.close()
            raise

    def frames(self) -> Iterator[bytes]:
        """The payloads of the frames of items, checked; complete when it ends without `CorruptSnapshot`."""
        frames = 0
        while True:
            before = self._chain
            kind, payload = self._next()
            if kind == _ITEMS_KIND:
                frames += 1
                yield payload
                continue
            if kind != _FOOTER_KIND:
                raise self.damage(f"a frame of unknown kind {kind}")
            self.footer = self.decode(_decode_footer, payload)
            if (self.footer.frames, self.footer.checksum) != (frames, before):
                raise self.damage("its frames are not those that were written")
            self.end()
            return

    def items(self) -> Iterator[tuple[str, list[tuple[bytes, bytes]]]]:
        """Tables with items in key order, chunk by chunk; complete when it ends without `CorruptSnapshot`."""
        total = 0
        for payload in self.frames():
            index, items = self.decode(_decode_items, payload)
            if index >= len(self.header.tables):
                raise self.damage(f"items of table {index}, of which the header doesn't know")
            total += len(items)
            yield self.header.tables[index], items
        if total != self.footer.items:
            raise self.damage(f"{total} items where {self.footer.items} were written")

    def verify(self) -> None:
        """Read it to the end, which says nothing of its layers. Raises `CorruptSnapshot`."""
        for _ in self.frames():
            pass

    def verify_if_layered(self) -> None:
        """The same where it costs nothing."""
        if self.header.version == LAYERED:
            self.verify()

    def _next(self) -> tuple[int, bytes]:
        kind, payload, checksum = self.frame()
        self._chain = crc32(_CHECKSUM.pack(checksum), self._chain)
        return kind, payload
