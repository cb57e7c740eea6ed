"""ABD's messages and durable records. One step's queries, stores or replies are batched, up to a frame's size."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Message, Record, RegisterCodec

TABLE: Final = "registers"
"""The table of records, by key."""


class Stamp(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """The timestamp that orders the writes of a key. The incarnation keeps it unique across restarts."""

    counter: int
    writer: int
    incarnation: int


NEVER: Final = Stamp(0, 0, 0)
"""The stamp of a key that was never written."""


class Register(Record, frozen=True, gc=False, tag=1):
    """The record stored under a key, with its stamp."""

    stamp: Stamp
    record: bytes


class QueryItem(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A query for one key: for its record if ``reads``, otherwise only for its stamp."""

    request: int
    key: bytes
    reads: bool


class QueryResult(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The sender's stamp for a key, and the record if the query asked for it."""

    request: int
    stamp: Stamp
    record: bytes | None = None


class StoreItem(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record to store unless a later one is stored."""

    request: int
    key: bytes
    stamp: Stamp
    record: bytes


class Query(Message, frozen=True, tag=1):
    """Phase 1: a request for stamps and records."""

    wanted: tuple[QueryItem, ...]


class QueryReply(Message, frozen=True, tag=2):
    """The reply to a `Query`. What it reports is durable."""

    found: tuple[QueryResult, ...]


class Store(Message, frozen=True, tag=3):
    """Phase 2: a request to store records."""

    kept: tuple[StoreItem, ...]


class StoreAck(Message, frozen=True, tag=4):
    """The reply to a `Store`: these records, or later ones, are durable at the sender."""

    requests: tuple[int, ...]


class ListStamps(Message, frozen=True, tag=5):
    """Handover: a request for the keys after ``after``, with their stamps.

    With ``frozen``, only a frozen replica answers. With ``since``, it lists only keys written since the sender began
    its pre-copy.
    """

    frozen: bool
    after: bytes
    since: bool = False


class StampList(Message, frozen=True, tag=6):
    """The keys and stamps up to and including ``last``; ``ends`` marks the last page."""

    frozen: bool
    after: bytes
    last: bytes
    ends: bool
    stamps: tuple[tuple[bytes, Stamp], ...]


class Fetch(Message, frozen=True, tag=7):
    """Handover: a request for the registers under these keys."""

    frozen: bool
    keys: tuple[bytes, ...]


class FetchReply(Message, frozen=True, tag=8):
    """Some or all of the requested registers."""

    frozen: bool
    registers: tuple[tuple[bytes, Stamp, bytes], ...]


REGISTER_CODEC: Final = RegisterCodec(
    TABLE,
    split=lambda register: (msgspec.structs.astuple(register.stamp), register.record),
    initial=lambda content: Register(Stamp(0, 0, 1), content),
)
