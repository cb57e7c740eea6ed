"""What replicas say and write down about the end of an epoch.

These stand in the lists of each protocol that uses them, beside its own. So their tags begin where no protocol's own
ones will come.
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
"""The subject of a decree that says where an epoch ends, for protocols that need one."""

COMPLETE: Final = 3
"""Under this key a replica notes that it holds all that was acknowledged before the epoch."""


def subject_key(epoch: int, subject: int) -> bytes:
    """The key of a record."""
    return epoch.to_bytes(8, "big") + subject.to_bytes(1, "big")


class DecreePrepare(Message, frozen=True, tag=101):
    """Promise this ballot for the decree on a subject, and tell what you have voted for."""

    subject: int
    ballot: Ballot


class DecreePromise(Message, frozen=True, tag=102):
    """The promise, with the sender's last vote (an empty value: none) and what it has to say on the subject."""

    subject: int
    ballot: Ballot
    voted: Ballot
    value: bytes
    report: bytes


class DecreeAccept(Message, frozen=True, tag=103):
    """Vote for this value."""

    subject: int
    ballot: Ballot
    value: bytes


class DecreeAccepted(Message, frozen=True, tag=104):
    """The sender's vote is durable."""

    subject: int
    ballot: Ballot


class DecreeNack(Message, frozen=True, tag=105):
    """The sender has promised this higher ballot."""

    subject: int
    ballot: Ballot


class DecreeDecided(Message, frozen=True, tag=106):
    """This is decided."""

    subject: int
    value: bytes


class Complete(Message, frozen=True, tag=107):
    """These replicas hold all that was acknowledged before ``epoch``, as far as the sender knows."""

    epoch: int
    replicas: tuple[ReplicaId, ...]


class DecreeRecord(Record, frozen=True, tag=1):
    """Promise, vote and decision on one subject. An empty value: none."""

    promised: Ballot
    voted: Ballot
    value: bytes
    decided: bool


class CompleteRecord(Record, frozen=True, tag=2):
    """The replica holds all that was acknowledged before the epoch that the key names."""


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
    """A configuration as the value of a decree."""
    return _encoder.encode(configuration)


def decode_configuration(value: bytes) -> Configuration:
    """The configuration that a decree names. Raises `msgspec.DecodeError`."""
    return _decoder.decode(value)
