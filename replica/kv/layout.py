"""The state machine's table layout: key encodings and record formats.

``history`` holds every uncompacted write, newest first within a key. A record holds versions that were flushed
together::

    escaped key · 00 01 · inverted revision of the first one (8 bytes)  ->  `Version`, `Version`, …, ascending

A zero byte in a key is escaped to ``00 FF``. With the terminator ``00 01``, records sort as their keys do and each
key's records are adjacent. The revision is inverted so that a seek to (key, r) finds the record with the newest version
visible at revision r. Version number 0 is a tombstone.

``changes`` lists the written keys in revision order, one batch per record::

    first revision (8 bytes)  ->  `Changes`

``sessions`` has a record per session and ``leases`` one per lease. ``leased`` lists each lease's keys::

    lease (8 bytes) · key  ->  nothing

``meta`` holds store-wide records. The ``index_*`` tables are derived from ``history`` (`replica.kv.range_index`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from struct import Struct, unpack
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

import msgspec

if TYPE_CHECKING:
    from .operations import KeyValue

T = TypeVar("T")

HISTORY: Final = "history"
CHANGES: Final = "changes"
SESSIONS: Final = "sessions"
LEASES: Final = "leases"
LEASED: Final = "leased"
META: Final = "meta"
INDEX_BLOCKS: Final = "index_blocks"
INDEX_DIRECTORY: Final = "index_directory"
DELETED_BLOCKS: Final = "index_deleted_blocks"
DELETED_DIRECTORY: Final = "index_deleted_directory"
INDEX_LOG: Final = "index_log"
"""Left by release 0.4.0 or earlier, and emptied when the index is rebuilt."""

TABLES: Final = (HISTORY, CHANGES, SESSIONS, LEASES, LEASED, META)
"""The tables that a snapshot must contain."""

TERMINATOR: Final = b"\x00\x01"
AFTER_KEY: Final = b"\x00\x02"
"""In place of the terminator, sorts after all records of the key and before those of any later key."""

NEWEST: Final = (1 << 64) - 1
"""Revisions are inverted by subtracting them from this."""

REVISION: Final = Struct(">Q")
REVISION_BYTES: Final = REVISION.size

_SUFFIX_BYTES: Final = len(TERMINATOR) + REVISION_BYTES
"""The bytes after the escaped key in a history record's key."""

pack_revision = REVISION.pack

_pack_suffix = Struct(">2sq").pack
"""As a signed number, ``~revision`` has the bytes of ``NEWEST - revision``, and needs no long arithmetic."""

_encode = msgspec.msgpack.Encoder().encode

Version: TypeAlias = tuple[int, int, int, int, bytes]
"""One write of a key: revision, create revision, version number (0: it is deleted), lease, value."""


class CorruptState(Exception):
    """A state record is unreadable. The state must be rebuilt from the snapshot and the log."""

    def __init__(self, table: str, key: bytes, reason: str) -> None:
        super().__init__(f"record {key.hex()} of table {table!r} cannot be read: {reason}")
        self._arguments = table, key, reason

    def __reduce__(self) -> tuple[type[CorruptState], tuple[str, bytes, str]]:
        return CorruptState, self._arguments


def decode_record(decoder: msgspec.msgpack.Decoder[T], table: str, key: bytes, data: bytes) -> T:
    """Decode a record of ``table``. Raises `CorruptState`."""
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptState(table, key, str(error)) from None


class Changes(msgspec.Struct, array_like=True):
    """The keys written from one revision on.

    The i-th key was written at first revision + i; or all of them at the first, when ``shared``.
    """

    keys: list[bytes]
    shared: bool = False


def escape(key: bytes) -> bytes:
    """Return the key with its zero bytes escaped, without the terminator."""
    return key.replace(b"\x00", b"\x00\xff")


def prefix_of(key: bytes) -> bytes:
    """Return the prefix of all history records of this key, and of no others."""
    # Inlines `escape`: a call for each flushed key is 1 % of the bytecodes of a plain put.
    return key.replace(b"\x00", b"\x00\xff") + TERMINATOR


def record_keys(keys: Iterable[bytes], revision: int) -> list[bytes]:
    """Return the history record key of each key's version at ``revision``."""
    suffix = TERMINATOR + pack_revision(NEWEST - revision)
    return [key.replace(b"\x00", b"\x00\xff") + suffix for key in keys]


def history_records(items: Iterable[KeyValue]) -> list[tuple[bytes, bytes]]:
    """Return a history record for each item, with that item as its only version."""
    # Inlines `escape`, because a restore would pay for a call with each key.
    return [
        (
            item.key.replace(b"\x00", b"\x00\xff") + _pack_suffix(TERMINATOR, ~item.mod_revision),
            _encode(((item.mod_revision, item.create_revision, item.version, item.lease, item.value),)),
        )
        for item in items
    ]


def key_of(record_key: bytes) -> bytes:
    """Return the key that a history record belongs to. Raises `CorruptState`."""
    escaped = record_key[:-_SUFFIX_BYTES]
    if not record_key.endswith(TERMINATOR, 0, -REVISION_BYTES):
        raise CorruptState(HISTORY, record_key, "its key has no terminator")
    return escaped.replace(b"\x00\xff", b"\x00")


def keys_of(records: Sequence[tuple[bytes, bytes]]) -> Sequence[bytes]:
    """Like `key_of` for several records, but faster. Raises `CorruptState`."""
    keys = [record_key[:-_SUFFIX_BYTES] for record_key, _ in records]
    terminators = b"".join([record_key[-_SUFFIX_BYTES:-REVISION_BYTES] for record_key, _ in records])
    if terminators != TERMINATOR * len(records):
        return [key_of(record_key) for record_key, _ in records]
    return [key.replace(b"\x00\xff", b"\x00") for key in keys] if b"\x00" in b"".join(keys) else keys


_versions: Final = msgspec.msgpack.Decoder(list[Version])


def decode_versions(record_key: bytes, data: bytes) -> list[Version]:
    """Decode the versions of a history record; there is at least one. Raises `CorruptState`."""
    try:
        versions = _versions.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptState(HISTORY, record_key, str(error)) from None
    if not versions or versions[0][0] != NEWEST - REVISION.unpack(record_key[-REVISION_BYTES:])[0]:
        raise CorruptState(HISTORY, record_key, "it does not begin with the version that its key names")
    return versions


def decode_records(records: Sequence[tuple[bytes, bytes]]) -> Sequence[list[Version]]:
    """Like `decode_versions` for several records, but faster. Raises `CorruptState`."""
    try:
        decoded = [_versions.decode(data) for _, data in records]
    except (msgspec.DecodeError, UnicodeDecodeError):
        return [decode_versions(*record) for record in records]  # raises for the corrupt record
    revisions = b"".join([record_key[-REVISION_BYTES:] for record_key, _ in records])
    first = [NEWEST - versions[0][0] if versions else 0 for versions in decoded]
    if list(unpack(f">{len(records)}Q", revisions)) != first:
        for record in records:
            decode_versions(*record)
    return decoded


_changes: Final = msgspec.msgpack.Decoder(Changes)


def decode_changes(record_key: bytes, data: bytes) -> tuple[int, Changes]:
    """Return the first revision and the contents of a ``changes`` record. Raises `CorruptState`."""
    return REVISION.unpack(record_key)[0], decode_record(_changes, CHANGES, record_key, data)
