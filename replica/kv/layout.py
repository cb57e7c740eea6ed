"""How the state lies in its tables: keys that sort as they should, and records as bytes.

``history`` holds every write that has not been compacted away, newest first within a key. One record holds versions
that were written to the store together::

    escaped key · 00 01 · inverted revision of the first one (8 bytes)  ->  `Version`, `Version`, …, ascending

A zero byte in a key is escaped to ``00 FF``; with the terminator ``00 01`` records sort as the keys do, and one key's
records lie together. The revision is inverted so that the first record at or behind (key, r) is the one that holds the
newest version that a reader at revision r may see. Version number 0 marks a deletion.

``changes`` tells which keys were written in the order of revisions, a batch a record::

    first revision (8 bytes)  ->  `Changes`

``sessions`` holds a record a session, ``leases`` a record a lease, ``leased`` which keys live with it::

    lease (8 bytes) · key  ->  nothing

``meta`` holds records about the whole. The ``index_*`` tables are derived from ``history`` (`replica.kv.range_index`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from struct import Struct, unpack
from typing import Final, TypeAlias, TypeVar

import msgspec

T = TypeVar("T")

HISTORY: Final = "history"
CHANGES: Final = "changes"
SESSIONS: Final = "sessions"
LEASES: Final = "leases"
LEASED: Final = "leased"
META: Final = "meta"
INDEX_BLOCKS: Final = "index_blocks"
INDEX_DIRECTORY: Final = "index_directory"
INDEX_LOG: Final = "index_log"

TABLES: Final = (HISTORY, CHANGES, SESSIONS, LEASES, LEASED, META)
"""Everything that a snapshot must carry."""

TERMINATOR: Final = b"\x00\x01"
BEHIND: Final = b"\x00\x02"
"""In place of the terminator: behind all records of the key, before those of any later key."""

NEWEST: Final = (1 << 64) - 1
"""What revisions are subtracted from."""

REVISION: Final = Struct(">Q")
REVISION_BYTES: Final = REVISION.size

_SUFFIX_BYTES: Final = len(TERMINATOR) + REVISION_BYTES
"""What follows the escaped key in the key of a history record."""

pack_revision = REVISION.pack

Version: TypeAlias = tuple[int, int, int, int, bytes]
"""One write of a key: revision, create revision, version number (0: it is deleted), lease, value."""


class CorruptState(Exception):
    """A record of the state cannot be read. The state is to be rebuilt from snapshot and log."""

    def __init__(self, table: str, key: bytes, reason: str) -> None:
        super().__init__(f"record {key.hex()} of table {table!r} cannot be read: {reason}")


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
    """The key as it stands at the front of its records, without terminator."""
    return key.replace(b"\x00", b"\x00\xff")


def prefix_of(key: bytes) -> bytes:
    """What all records of the key begin with, and no others."""
    return escape(key) + TERMINATOR


def record_keys(keys: Iterable[bytes], revision: int) -> list[bytes]:
    """The keys of the history records that would begin with a version of each key at ``revision``."""
    suffix = TERMINATOR + pack_revision(NEWEST - revision)
    return [key.replace(b"\x00", b"\x00\xff") + suffix for key in keys]


def key_of(record_key: bytes) -> bytes:
    """The key of a history record. Raises `CorruptState`."""
    escaped = record_key[:-_SUFFIX_BYTES]
    if not record_key.endswith(TERMINATOR, 0, -REVISION_BYTES):
        raise CorruptState(HISTORY, record_key, "its key has no terminator")
    return escaped.replace(b"\x00\xff", b"\x00")


def keys_of(records: Sequence[tuple[bytes, bytes]]) -> Sequence[bytes]:
    """`key_of` of several history records, each of which costs less. Raises `CorruptState`."""
    keys = [record_key[:-_SUFFIX_BYTES] for record_key, _ in records]
    terminators = b"".join([record_key[-_SUFFIX_BYTES:-REVISION_BYTES] for record_key, _ in records])
    if terminators != TERMINATOR * len(records):
        return [key_of(record_key) for record_key, _ in records]
    return [key.replace(b"\x00\xff", b"\x00") for key in keys] if b"\x00" in b"".join(keys) else keys


_versions: Final = msgspec.msgpack.Decoder(list[Version])


def decode_versions(record_key: bytes, data: bytes) -> list[Version]:
    """The versions in a record of ``history``, at least one. Raises `CorruptState`."""
    try:
        versions = _versions.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptState(HISTORY, record_key, str(error)) from None
    if not versions or versions[0][0] != NEWEST - REVISION.unpack(record_key[-REVISION_BYTES:])[0]:
        raise CorruptState(HISTORY, record_key, "it does not begin with the version that its key names")
    return versions


def decode_records(records: Sequence[tuple[bytes, bytes]]) -> Sequence[list[Version]]:
    """`decode_versions` of several records. Raises `CorruptState`."""
    try:
        decoded = [_versions.decode(data) for _, data in records]
    except (msgspec.DecodeError, UnicodeDecodeError):
        return [decode_versions(*record) for record in records]  # and the one that is damaged is named
    revisions = b"".join([record_key[-REVISION_BYTES:] for record_key, _ in records])
    first = [NEWEST - versions[0][0] if versions else 0 for versions in decoded]
    if list(unpack(f">{len(records)}Q", revisions)) != first:
        for record in records:
            decode_versions(*record)
    return decoded


_changes: Final = msgspec.msgpack.Decoder(Changes)


def decode_changes(record_key: bytes, data: bytes) -> tuple[int, Changes]:
    """First revision and contents of a record of ``changes``. Raises `CorruptState`."""
    return REVISION.unpack(record_key)[0], decode_record(_changes, CHANGES, record_key, data)
