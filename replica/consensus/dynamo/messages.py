"""Dynamo's messages: those of ABD, plus those of anti-entropy."""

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
    """The digest of the sender's stamps in ``(after, last]``. The reply is `RangeMatch` or `RangeMismatch`."""

    after: bytes
    last: bytes
    digest: bytes


class RangeMatch(Message, frozen=True, tag=10):
    """The sender has the same digest for the range."""

    after: bytes
    last: bytes


class RangeMismatch(Message, frozen=True, tag=11):
    """The sender's stamps in a range whose digest differs."""

    after: bytes
    last: bytes
    stamps: tuple[tuple[bytes, Stamp], ...]


class RecordRequest(Message, frozen=True, tag=12):
    """The sender has older records, or none, under these keys. The reply is `Store`."""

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
"""The messages of reads, writes and anti-entropy."""

MESSAGES: Final[tuple[type[Message], ...]] = (
    *DATA_MESSAGES,
    ListStamps,
    StampList,
    Fetch,
    FetchReply,
    *HANDOVER_MESSAGES,
)
"""All messages, including those of reconfiguration."""
