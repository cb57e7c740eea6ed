"""What replicas say to each other, and what they keep. Everything travels in lists: one message for a whole turn, or
several where one would be too large for a frame."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Message, Record

TABLE: Final = "registers"
"""The table of records, by key."""


class Stamp(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """Orders the writes of one key. ``run`` is the writer's incarnation, so that no two writes ever share a stamp."""

    counter: int
    writer: int
    run: int


NEVER: Final = Stamp(0, 0, 0)
"""The stamp of a key that was never written."""


class Register(Record, frozen=True, gc=False, tag=1):
    """What a replica holds under a key."""

    stamp: Stamp
    record: bytes


class QueryItem(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One key that is asked for: its record, or (to write it) its stamp alone."""

    request: int
    key: bytes
    reads: bool


class QueryResult(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the sender holds, with the record for whoever asked in order to read."""

    request: int
    stamp: Stamp
    record: bytes | None = None


class StoreItem(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record to be held unless a later one is."""

    request: int
    key: bytes
    stamp: Stamp
    record: bytes


class Query(Message, frozen=True, tag=1):
    """What do you hold?"""

    wanted: tuple[QueryItem, ...]


class QueryReply(Message, frozen=True, tag=2):
    """The answer to a `Query`: durable."""

    found: tuple[QueryResult, ...]


class Store(Message, frozen=True, tag=3):
    """Hold this."""

    kept: tuple[StoreItem, ...]


class StoreAck(Message, frozen=True, tag=4):
    """The answer to a `Store`: this, or something later, is durable here."""

    requests: tuple[int, ...]


class ListStamps(Message, frozen=True, tag=5):
    """Which keys behind ``after`` do you hold, and under which stamps? With ``frozen``: since you froze. With ``since``
    only those are asked for that were written since the sender began its copy without ``frozen``."""

    frozen: bool
    after: bytes
    since: bool = False


class StampList(Message, frozen=True, tag=6):
    """These, up to and including ``last``; with ``ends`` there are no more."""

    frozen: bool
    after: bytes
    last: bytes
    ends: bool
    stamps: tuple[tuple[bytes, Stamp], ...]


class Fetch(Message, frozen=True, tag=7):
    """Send what you hold under these keys."""

    frozen: bool
    keys: tuple[bytes, ...]


class FetchReply(Message, frozen=True, tag=8):
    """Some of it, or all."""

    frozen: bool
    registers: tuple[tuple[bytes, Stamp, bytes], ...]
