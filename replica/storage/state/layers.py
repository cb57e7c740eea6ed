"""Layers: immutable parts of the state in files, which snapshots are made of and which the state itself stands on.

Theory of operation
-------------------
A snapshot that copied the whole state would cost as much as the state is large, each time, and the disk would hold
everything twice. Instead the state is a stack (`replica.storage.state.stack`). For a snapshot its top is frozen, and a
new one begun; what was frozen is written to a file, as a *layer*. The snapshot names this layer and those that were
there before, and the state goes on from the same files: what nobody changes lies on the disk once, and a snapshot costs
as much as has changed since the last.

So that layers stay few, a new one takes in those next beneath it once several are of about its size. A record is
written again when the data around it has grown fourfold, which is seldom, and the pages of a layer are full, for its
records are written in order. A layer that hides a good part of what lies beneath takes that in as well: this is what
gives the space back after a compaction.

A layer is an LMDB environment in one file, complete and synced before any snapshot names it. The snapshot carries its
size and checksum, so that it can be sent as it is, and checked before LMDB sees it: LMDB trusts its own pages. `LAYOUT`
says which machines can use each other's.
"""

from __future__ import annotations

import os
import sys
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import takewhile
from mmap import PAGESIZE
from pathlib import Path
from struct import calcsize
from threading import Lock, Thread
from typing import Final
from weakref import WeakValueDictionary
from zlib import crc32

import lmdb

from replica.kv.layout import CorruptState
from replica.storage.disk.environment import PAGE_BYTES, TABLES_MAX, explain, is_exhausted, open_tables
from replica.storage.disk.files import DIRECTORY_MODE, FILE_MODE, sync_directory
from replica.storage.errors import CorruptSnapshot, ResourcesExhausted

from .checksums import CHECKSUM_MARKER, add_checksums, first_corrupt
from .cursors import HIDDEN
from .generations import Layer
from .stack import Item, StackView, merged
from .store import STATE_MAP_BYTES, LmdbStore
from .view import StoreView

_MACHINE: Final = f"{sys.byteorder}/{8 * calcsize('P')}/{PAGESIZE}"

LAYOUT: Final = f"lmdb-2/{_MACHINE}"
"""What the files of layers are like on this machine: LMDB writes them as the processor has its words and pages. Their
records may be sealed (`replica.storage.state.checksums`), which releases that know of ``lmdb-1`` alone would misread.
"""

READABLE: Final = frozenset({LAYOUT, f"lmdb-1/{_MACHINE}"})
"""The layouts of layers that can be used here."""

ALIKE_RATIO: Final = 2.0
"""A layer that is at most so many times as large as another counts as alike."""

ALIKE_MAX: Final = 3
"""With so many layers alike beneath it, a new one takes them in. With more allowed, a record would be written again
less often, and a key that has not been used lately be looked for in more places."""

HIDDEN_MIN: Final = 1000
"""Fewer records that are hidden are no reason to write others again."""

HIDDEN_SHARE_MAX: Final = 0.25
"""A new layer that hides a larger share of the records beneath it takes them in."""

COMMIT_BYTES: Final = 2 << 20
"""Keys and values that are committed and synced together while a layer is written. They are few, so that the same
memory serves them all, and so that no flush of the log waits long for the disk."""

RECORD_BYTES: Final = 16
"""What a record takes in a page beside key and value. One that fills half a page has pages of its own."""

PAUSE_BYTES: Final = 64 << 10
"""After so much the writer sleeps, however briefly."""

READ_BYTES: Final = 1 << 20


class OpenLayer:
    """The environment of a layer, open for as long as somebody holds this."""

    def __init__(self, path: Path, layer: Layer) -> None:
        """Raises `CorruptSnapshot`, `ResourcesExhausted`."""
        self.layer = layer
        try:
            if path.stat().st_size != layer.bytes:
                raise CorruptSnapshot(f"{path}: has not the {layer.bytes} bytes that were written; replace the replica")
            self._environment = lmdb.open(str(path), subdir=False, readonly=True, lock=False, max_dbs=TABLES_MAX)
            self._tables = open_tables(self._environment)
        except (OSError, lmdb.Error) as error:
            if is_exhausted(error):
                raise ResourcesExhausted(path, error) from error
            raise CorruptSnapshot(f"{path}: the layer cannot be opened ({error}); replace the replica") from error

    def view(self) -> StoreView:
        """Its content, for any one thread."""
        return StoreView(self._environment, self._tables, holder=self)


class Layers:
    """The layers of one data folder. Any thread may use it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        # LMDB does not bear an environment that a process has open twice.
        self._open: WeakValueDictionary[str, OpenLayer] = WeakValueDictionary()
        self._lock = Lock()

    def path_of(self, name: str) -> Path:
        """Where the layer of that name lies. Raises `CorruptSnapshot` for what can't be a name."""
        if not name or "/" in name or name.startswith("."):
            raise CorruptSnapshot(f"{self.path}: {name!r} is not the name of a layer")
        return self.path / name

    def view(self, layer: Layer) -> StoreView:
        """The content of a layer. Raises `CorruptSnapshot`, `ResourcesExhausted`."""
        with self._lock:
            opened = self._open.get(layer.name)
            if opened is None:
                opened = self._open[layer.name] = OpenLayer(self.path_of(layer.name), layer)
            return opened.view()

    def verify(self, layer: Layer) -> None:
        """Read the file to its end. Raises `CorruptSnapshot`, `ResourcesExhausted`."""
        path = self.path_of(layer.name)
        try:
            found = checksum_of(path)
        except OSError as error:
            if is_exhausted(error):
                raise ResourcesExhausted(path, error) from error
            raise CorruptSnapshot(
                f"{path}: the layer cannot be read ({error.strerror}); replace the replica"
            ) from error
        if found != (layer.bytes, layer.checksum):
            raise CorruptSnapshot(f"{path}: is not what was written; replace the replica")

    def publish(self, staged: Path, name: str) -> None:
        """Put a staged file that has been synced in its place, durably."""
        self.path.mkdir(DIRECTORY_MODE, exist_ok=True)
        staged.rename(self.path_of(name))
        sync_directory(self.path)
        sync_directory(self.path.parent)

    def names(self) -> list[str]:
        """The layers that are there."""
        return [entry.name for entry in self.path.iterdir()] if self.path.is_dir() else []

    def remove(self, name: str) -> None:
        """Remove a layer. Who has it open can go on with it.

        Its name is gone on return. The system gives the room back when the last descriptor is closed, which takes a
        while for a large file, and is done beside the caller: a replica's loop.
        """
        path = self.path_of(name)
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return
        path.unlink(missing_ok=True)
        Thread(target=os.close, args=(descriptor,), name="synod-layer-gone", daemon=True).start()


def mint_name() -> str:
    """A name that no layer has had."""
    return f"{uuid.uuid4().hex}.layer"


def checksum_of(path: Path) -> tuple[int, int]:
    """Size and CRC-32 of a file. Raises `OSError`."""
    size = checksum = 0
    with open(path, "rb", buffering=0) as file:
        while data := file.read(READ_BYTES):
            size += len(data)
            checksum = crc32(data, checksum)
    return size, checksum


# ---------------------------------------------------------------------------------------------------------- writing


def hidden_in(part: LmdbStore | StoreView) -> int:
    """How many records beneath it a part hides."""
    return sum([part.count(HIDDEN + table) for table in part.hides])


def chosen(fresh: Sequence[StoreView], below: Sequence[Layer], hiding: Sequence[int] = ()) -> int:
    """How many of the layers ``below`` (the uppermost first) a new one of the parts ``fresh`` should take in.

    ``hiding`` says of each layer how many records it hides in those beneath it (none, by default).
    """
    size = sum(part.used_bytes for part in fresh)
    count = 0
    while True:
        bound = size * ALIKE_RATIO
        alike = list(takewhile(bound.__ge__, (layer.bytes for layer in below[count:])))
        if len(alike) < ALIKE_MAX:
            break
        count += len(alike)
        size += sum(alike)
    hidden = sum(map(hidden_in, fresh))
    for index, (layer, hides) in enumerate(zip(below, hiding or [0] * len(below), strict=True)):
        if hidden >= HIDDEN_MIN and hidden > layer.items * HIDDEN_SHARE_MAX:
            count = max(count, index + 1)
        hidden += hides
    return count


class NoRoom(Exception):
    """A layer would take more room than there is."""


def bounded(content: Iterable[tuple[str, list[Item]]], room: float) -> Iterator[tuple[str, list[Item]]]:
    """The same content, as long as it takes no more than ``room`` bytes in a layer. Raises `NoRoom`."""
    taken = 0
    for table, items in content:
        sizes = [len(key) + len(value) + RECORD_BYTES for key, value in items]
        taken += sum(sizes)
        if max(sizes) > PAGE_BYTES // 2:
            taken += sum([-size % PAGE_BYTES for size in sizes if size > PAGE_BYTES // 2])
        if taken > room:
            raise NoRoom
        yield table, items


def contents(parts: Sequence[StoreView], *, lowest: bool, stored: bool = False) -> Iterator[tuple[str, list[Item]]]:
    """What ``parts`` hold together, the uppermost first, as `write_layer` takes it.

    ``lowest``: nothing will lie beneath, so that what they hide need not be told. ``stored``: as it is stored, for
    parts that are all sealed.
    """
    tables = StackView(parts).tables()
    if not lowest:
        tables += sorted({HIDDEN + table for part in parts for table in part.hides})
    for table in tables:
        for items in merged(parts, table, b"", b"", stored=stored):
            yield table, items


def write_layer(
    staged: Path,
    content: Iterable[tuple[str, list[Item]]],
    *,
    sealed: bool = False,
    between: Callable[[], object] = lambda: None,
) -> Layer:
    """Write tables, one after the other and each in order, as a layer to the file ``staged``, and sync it.

    ``sealed``: the content comes as it was stored elsewhere, with the seals that were written with it, and is checked.

    ``between`` is called before each table and every `PAUSE_BYTES`; what it raises ends the writing. Raises
    `StorageFull`, `StorageError`, `CorruptState`, and what ``content`` raises.
    """
    total = 0
    try:
        environment = lmdb.open(
            str(staged),
            subdir=False,
            map_size=STATE_MAP_BYTES,
            max_dbs=TABLES_MAX,
            mode=FILE_MODE,
            sync=False,
            metasync=False,
            lock=False,
        )
        try:
            environment.open_db(CHECKSUM_MARKER.encode())
            transaction = cursor = None
            table = ""
            size = unpaused = 0
            for name, items in content:
                if transaction is not None and size >= COMMIT_BYTES:
                    transaction.commit()
                    environment.sync(True)
                    transaction = cursor = None
                if transaction is None:
                    transaction = environment.begin(write=True)
                    size = 0
                if name != table or unpaused >= PAUSE_BYTES:
                    unpaused = 0
                    between()
                if cursor is None or name != table:
                    cursor = transaction.cursor(environment.open_db(name.encode(), transaction))
                    table = name
                if sealed and (key := first_corrupt(items)) is not None:
                    raise CorruptState(name, key, "it is not what was written")
                _, added = cursor.putmulti(items if sealed else add_checksums(items), append=True)
                if added != len(items):
                    raise CorruptSnapshot(f"{staged}: the keys of table {name!r} do not ascend; take another snapshot")
                total += added
                written = sum([len(key) + len(value) for key, value in items])
                size += written
                unpaused += written
            if transaction is not None:
                transaction.commit()
            environment.sync(True)
        finally:
            environment.close()
        size, checksum = checksum_of(staged)
    except (OSError, lmdb.Error) as error:
        raise explain(staged, error, "write a layer") from error
    return Layer(mint_name(), size, checksum, total)


__all__ = [
    "LAYOUT",
    "Layer",
    "Layers",
    "NoRoom",
    "READABLE",
    "bounded",
    "checksum_of",
    "chosen",
    "contents",
    "hidden_in",
    "mint_name",
    "write_layer",
]
