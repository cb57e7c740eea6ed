"""Reads one replica's data as the header and the pages of a backup, whatever its protocol's kind of state."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from heapq import merge
from itertools import islice
from typing import Any, Final, cast

import msgspec

from replica import __version__
from replica.consensus.interface import PLAIN_KEY_BYTES_MAX, ProtocolSpec, Stable, bounded_key
from replica.kv.export import (
    Entry,
    changed_entries,
    object_entries,
    pages_at,
    system_keys,
    tombstone,
)
from replica.kv.features import LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_10
from replica.kv.machine import StateMachine
from replica.kv.objects import AtomicRegisters, PlainRegisters
from replica.kv.settings import StateRecord, setting_records, settings_level
from replica.kv.store import Reader, Store
from replica.storage.snapshots.backup import FRAME_BYTES, BackupError, BackupHeader

PAGE_KEYS_MAX: Final = 256

SCANNED_PAGE_KEYS_MAX: Final = 2048
"""The limit in a background scan. Relaying a million keys takes the replica 2.7 s of CPU time, and 3.2 s at 256."""

_LAST_KEY: Final = b"\xff" * 512

Pages = Generator[list[Entry], None, None]

Chunks = Generator[dict[str, Any], None, None]
"""The fields of each `BackupChunk`."""


def new_header(cluster: str, protocol: str) -> BackupHeader:
    """Return the header of a backup that is taken now, without revision, leases and settings."""
    created = dt.datetime.now(dt.UTC).isoformat(timespec="seconds")
    return BackupHeader(1, cluster, 0, protocol, __version__, created)


def export_state(cluster: str, spec: ProtocolSpec, reader: Reader) -> tuple[BackupHeader, Pages]:
    """Export a committed state. Raises `BackupError`, `CorruptState`."""
    header = new_header(cluster, spec.name)
    if not spec.capabilities.total_order:
        return _export_objects(header, reader)
    machine = StateMachine(cast("Store", reader))  # loading writes nothing
    return _complete_header(header, machine), _ordered_pages(machine, PAGE_KEYS_MAX)


def object_chunks(reader: Reader, _pause: Callable[[], None], *, header: BackupHeader) -> Chunks:
    """Export and encode a state that is ordered per key, as a background scan."""
    return encode_chunks(*_export_objects(header, reader))


def ordered_chunks(
    reader: Reader, pause: Callable[[], None], *, header: BackupHeader, source: str, base: int | None
) -> Chunks:
    """Likewise for a total order: only the changes after revision ``base``, if they can be listed."""
    machine = StateMachine(cast("Store", reader))
    header = _complete_header(header, machine)
    changes = None if base is None else changed_entries(machine, base, pause)
    if changes is None:
        return encode_chunks(header, _ordered_pages(machine, SCANNED_PAGE_KEYS_MAX), source=source)
    return encode_chunks(header, paginate(changes, SCANNED_PAGE_KEYS_MAX), source=source, incremental=True)


def encode_chunks(header: BackupHeader, pages: Pages, *, source: str = "", incremental: bool = False) -> Chunks:
    """Encode the messages of `Admin.Backup`."""
    with closing(pages):
        encoded = msgspec.msgpack.encode(header)
        for start in range(0, len(encoded), FRAME_BYTES):
            yield {"header": encoded[start : start + FRAME_BYTES], "source": source, "incremental": incremental}
        for page in pages:
            yield {"entries": msgspec.msgpack.encode(page)}


def _ordered_pages(machine: StateMachine, keys_max: int) -> Pages:
    for items in filter(None, pages_at(machine.store, machine.revision, keys_max)):
        entries: list[Entry] = [(item, ()) for item in items]
        if sum([len(item.key) + len(item.value) for item in items]) <= FRAME_BYTES:
            yield entries
        else:
            yield from paginate(entries, keys_max)


def _export_objects(header: BackupHeader, reader: Reader) -> tuple[BackupHeader, Pages]:
    return msgspec.structs.replace(header, version=2, per_key=True), paginate(object_entries(reader))


def _complete_header(header: BackupHeader, machine: StateMachine) -> BackupHeader:
    if machine.importer.open:
        raise BackupError("the store is being filled by an import: back it up when `synod migrate` has finished")
    records = setting_records(machine.store)
    return msgspec.structs.replace(
        header,
        version=_version_for(records),
        revision=machine.revision,
        leases=tuple((lease, machine.leases.require(lease).ttl_ms) for lease in machine.leases.ids()),
        records=records,
        key_bound_leases=tuple(lease for lease in machine.leases.ids() if machine.leases.require(lease).key_bound),
        system_keys=system_keys(machine),
    )


def _version_for(records: tuple[StateRecord, ...]) -> int:
    """Return the earliest backup format whose readers understand these settings."""
    level = settings_level(records)
    if level >= LEVEL_10:
        return 6
    if level >= LEVEL_7:
        return 5
    if level >= LEVEL_6:
        return 4
    if level >= LEVEL_5:
        return 3
    return 2 if records else 1


def export_registers(cluster: str, spec: ProtocolSpec, log: Stable) -> tuple[BackupHeader, Pages]:
    """Export a register protocol's records, which are in its log. Pages may be empty. Raises `StorageError`."""
    codec = spec.register_codec
    if codec is None:
        raise BackupError(f"protocol {spec.name!r} declares no register_codec, so its keys cannot be read")
    atomic = spec.capabilities.compare_and_set
    registers = AtomicRegisters() if atomic else PlainRegisters()

    def entry_of(key: bytes, record: object) -> Entry:
        stamp, content = codec.split(record)
        return (registers.item_of(key, content) if content else None) or tombstone(key), stamp

    def pages() -> Pages:
        # A long key is stored under its digest, so out of order. Only an atomic register records the key itself.
        long_keys: list[bytes] = []
        names = log.scan(codec.table, b"", _LAST_KEY) if atomic else iter(())
        while some := [entry_of(*row)[0].key for row in islice(names, PAGE_KEYS_MAX)]:
            long_keys += [key for key in some if len(key) > PLAIN_KEY_BYTES_MAX]
            yield []
        rows = log.scan(codec.table, b"", _LAST_KEY)
        in_order = (entry_of(key, record) for key, record in rows if not atomic or len(key) <= PLAIN_KEY_BYTES_MAX)
        looked_up = ((key, log.get(codec.table, bounded_key(key))) for key in sorted(long_keys))
        long_entries = (entry_of(key, record) for key, record in looked_up if record is not None)
        yield from paginate(merge(in_order, long_entries, key=lambda entry: entry[0].key))

    header = new_header(cluster, spec.name)
    return msgspec.structs.replace(header, version=2, per_key=True, hashed_keys=not atomic), pages()


def paginate(entries: Iterable[Entry], keys_max: int = PAGE_KEYS_MAX) -> Pages:
    """Group entries into pages of bounded length and size."""
    page: list[Entry] = []
    size = 0
    for entry in entries:
        page.append(entry)
        size += len(entry[0].key) + len(entry[0].value)
        if size >= FRAME_BYTES or len(page) == keys_max:
            yield page
            page, size = [], 0
    if page:
        yield page
