"""Messages and durable records of reconfiguration.

Each protocol that uses this package adds them to its own, so their tags start above those of any protocol.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Configuration, Message, Record, ReplicaId

TABLE: Final = "succession"
"""The table of records, by epoch and subject."""

MEMBERS: Final = 1
"""The subject of the decree that names the next configuration."""

BOUND: Final = 2
"""The subject of the decree that fixes where an epoch ends, for protocols that need one."""

COMPLETE: Final = 3
"""The key of the record that a replica holds every write acknowledged before the epoch."""


def subject_key(epoch: int, subject: int) -> bytes:
    """Return the key of the record for a subject in an epoch."""
    return epoch.to_bytes(8, "big") + subject.to_bytes(1, "big")


class DecreePrepare(Message, frozen=True, tag=101):
    """Phase 1a: a request to promise ``ballot`` and report the last vote."""

    subject: int
    ballot: Ballot


class DecreePromise(Message, frozen=True, tag=102):
    """Phase 1b: the promise, the sender's last vote (an empty value if none) and its report on the subject."""

    subject: int
    ballot: Ballot
    voted: Ballot
    value: bytes
    report: bytes


class DecreeAccept(Message, frozen=True, tag=103):
    """Phase 2a: a request to vote for ``value``."""

    subject: int
    ballot: Ballot
    value: bytes


class DecreeAccepted(Message, frozen=True, tag=104):
    """Phase 2b: the sender's vote is durable."""

    subject: int
    ballot: Ballot


class DecreeNack(Message, frozen=True, tag=105):
    """The sender has promised this higher ballot."""

    subject: int
    ballot: Ballot


class DecreeDecided(Message, frozen=True, tag=106):
    """The decided value."""

    subject: int
    value: bytes


class Complete(Message, frozen=True, tag=107):
    """The replicas known to hold every write acknowledged before ``epoch``."""

    epoch: int
    replicas: tuple[ReplicaId, ...]


class DecreeRecord(Record, frozen=True, tag=1):
    """Promise, vote and decision on one subject. An empty value means no vote."""

    promised: Ballot
    voted: Ballot
    value: bytes
    decided: bool


class CompleteRecord(Record, frozen=True, tag=2):
    """The replica holds every write acknowledged before the epoch in the key."""


MESSAGES: Final[tuple[type[Message], ...]] = (
    DecreePrepare,
    DecreePromise,
    DecreeAccept,
    DecreeAccepted,
    DecreeNack,
    DecreeDecided,
    Complete,
)

TABLES: Final[Mapping[str, type[Record] | tuple[type[Record], ...]]] = {TABLE: (DecreeRecord, CompleteRecord)}

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Configuration)


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode a configuration as the value of a decree."""
    return _encoder.encode(configuration)


def decode_configuration(value: bytes) -> Configuration:
    """Decode the value of a decree. Raises `msgspec.DecodeError`."""
    return _decoder.decode(value)
