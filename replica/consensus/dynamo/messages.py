"""What replicas say to each other: as with ABD, and what it takes to find out in what they differ."""

from __future__ import annotations

from typing import Final

from replica.consensus.abd.messages import (
    Fetch,
    FetchReply,
    ListStamps,
    Query,
    QueryReply,
    Stamp,
    StampList,
    Store,
    StoreAck,
)
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.interface import Message


class RangeDigest(Message, frozen=True, tag=9):
    """Behind ``after``, up to and including ``last``, the sender holds what has this digest. Answered by `RangeMatch`
    or by `RangeMismatch`.
    """

    after: bytes
    last: bytes
    digest: bytes


class RangeMatch(Message, frozen=True, tag=10):
    """So does the sender of this."""

    after: bytes
    last: bytes


class RangeMismatch(Message, frozen=True, tag=11):
    """The sender of this holds something else there, namely this."""

    after: bytes
    last: bytes
    stamps: tuple[tuple[bytes, Stamp], ...]


class RecordRequest(Message, frozen=True, tag=12):
    """The sender has something older under these keys, or nothing. Answered by `Store`."""

    keys: tuple[bytes, ...]


DATA_MESSAGES: Final[tuple[type[Message], ...]] = (
    Query,
    QueryReply,
    Store,
    StoreAck,
    RangeDigest,
    RangeMatch,
    RangeMismatch,
    RecordRequest,
)
"""What is asked, stored, and compared all the time."""

MESSAGES: Final[tuple[type[Message], ...]] = (
    *DATA_MESSAGES,
    ListStamps,
    StampList,
    Fetch,
    FetchReply,
    *HANDOVER_MESSAGES,
)
"""These, and what is said when the members change."""
