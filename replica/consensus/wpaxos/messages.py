"""WPaxos's messages and durable records.

Every item names its object, and one message batches a step's items for the same recipients. Tags are part of the wire
and disk format: they are never reused, and fields are only appended, with defaults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Final

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.handover.messages import TABLES as HANDOVER_TABLES
from replica.consensus.interface import Command, CorruptRecord, Message, Record, ReplicaId

VOTES_TABLE: Final = "votes"
"""Accepted values in the order of acceptance. A later vote at a position replaces an earlier one."""

LOG_TABLE: Final = "log"
"""Accepted values by object and position, in data directories up to format 4. Read before the votes; never written."""

OBJECTS_TABLE: Final = "objects"
"""The promise and decided position of each object."""

IMAGES_TABLE: Final = "images"
"""Images received from peers, by object, until a snapshot covers them."""

KEY_BYTES: Final = 16
"""Size of a name's hash in record keys. Names may exceed the key size limit, so records contain the full name."""

LAST_KEY: Final = b"\xff" * 32
"""Sorts after every key."""


def object_key(name: str) -> bytes:
    """Return the key of an object's records."""
    return blake2b(name.encode("latin-1"), digest_size=KEY_BYTES).digest()


# ------------------------------------------------------------------------------------------------------------- items


class ObjectBallot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The highest ballot that the sender knows for an object, which names its possible owner."""

    name: str
    ballot: Ballot


class AcceptedValue(msgspec.Struct, frozen=True, array_like=True):
    """A member's value at a position; ``decided`` if it knows that this is the decided value."""

    position: int
    ballot: Ballot
    value: bytes
    decided: bool


class Promise(msgspec.Struct, frozen=True, array_like=True):
    """A promise, with some of the ``total`` values that the sender has accepted beyond position ``delivered``."""

    name: str
    ballot: Ballot
    delivered: int
    total: int
    held: tuple[AcceptedValue, ...] = ()


class Proposal(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value for a position of an object, at the owner's ballot."""

    name: str
    ballot: Ballot
    position: int
    value: bytes


class Slot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A position of an object at a ballot: a vote for the value proposed there, or "decided up to here"."""

    name: str
    ballot: Ballot
    position: int


class ObjectPosition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The sender's applied position of an object."""

    name: str
    position: int


class ObjectImage(msgspec.Struct, frozen=True, array_like=True):
    """The sender's state of an object: value, version and sessions."""

    name: str
    position: int
    image: bytes


# ----------------------------------------------------------------------------------------------------------- messages


class Prepare(Message, frozen=True, tag=1):
    """Phase 1a: the sender claims these objects at these ballots."""

    claims: tuple[ObjectBallot, ...]


class Promised(Message, frozen=True, tag=2):
    """Phase 1b: the sender's promises and accepted values."""

    promises: tuple[Promise, ...]


class Accept(Message, frozen=True, tag=3):
    """Phase 2a: the owner's proposals."""

    proposals: tuple[Proposal, ...]


class Accepted(Message, frozen=True, tag=4):
    """Phase 2b: the sender has durably accepted these slots, or has already applied their decided values."""

    votes: tuple[Slot, ...]


class Nack(Message, frozen=True, tag=5):
    """The sender has promised higher ballots."""

    owned: tuple[ObjectBallot, ...]


class Decided(Message, frozen=True, tag=6):
    """The values accepted at each ballot are decided up to its position."""

    places: tuple[Slot, ...]


class Forward(Message, frozen=True, tag=7):
    """Commands of the sender's clients, on objects that it believes the recipient owns."""

    commands: tuple[Command, ...]


class Redirect(Message, frozen=True, tag=8):
    """Another replica owns these objects."""

    owned: tuple[ObjectBallot, ...]


class Offer(Message, frozen=True, tag=9):
    """An invitation to claim objects that the sender owns, or has tried to claim, at these ballots.

    Either the recipient's zone uses them, or the sender cannot reach a quorum.
    """

    owned: tuple[ObjectBallot, ...]


class Heartbeat(Message, frozen=True, tag=10):
    """A heartbeat. ``heard`` lists the peers that the sender recently received from.

    ``sequence`` counts its object changes since it started, and ``checksum`` is a checksum of all their positions.
    """

    incarnation: int
    sequence: int
    checksum: int
    heard: tuple[ReplicaId, ...]


class Compare(Message, frozen=True, tag=11):
    """A request for the objects that changed after change ``after`` of the recipient's ``incarnation``."""

    incarnation: int
    after: int


class Changes(Message, frozen=True, tag=12):
    """The reply to `Compare`, covering the changes up to ``upto``."""

    incarnation: int
    after: int
    upto: int
    reached: tuple[ObjectPosition, ...]


class Fetch(Message, frozen=True, tag=13):
    """A request for images of objects whose later decisions the sender has missed."""

    reached: tuple[ObjectPosition, ...]


class FetchReply(Message, frozen=True, tag=14):
    """Images of the requested objects."""

    objects: tuple[ObjectImage, ...]


class Relay(Message, frozen=True, tag=15):
    """Commands on objects that the sender can neither forward nor claim. The recipient should claim them."""

    commands: tuple[Command, ...]


class ListAccepted(Message, frozen=True, tag=16):
    """Handover: a request for undelivered values after ``after``. With ``frozen``, only a frozen replica answers."""

    frozen: bool
    after: tuple[str, int]


class AcceptedList(Message, frozen=True, tag=17):
    """The values up to ``last``; ``ends`` marks the last page. The final fields are as in `Heartbeat`."""

    frozen: bool
    after: tuple[str, int]
    last: tuple[str, int]
    ends: bool
    held: tuple[tuple[str, AcceptedValue], ...]
    incarnation: int
    sequence: int
    checksum: int


# ------------------------------------------------------------------------------------------------------------ records


class VotesRecord(Record, frozen=True, tag=1):
    """Votes that were cast together. One record per vote would cost more than all of an acceptor's other work.

    They are encoded immediately, because the storage layer keeps its newest records in memory for seconds.
    """

    encoded: bytes
    """The proposals, and for each the decided position of its object at the time."""

    @classmethod
    def of(cls, proposals: Sequence[Proposal], decided: Sequence[int]) -> VotesRecord:
        return cls(_encode((proposals, decided)))

    def votes(self, key: bytes) -> list[tuple[Proposal, int]]:
        """Return the (proposal, decided position) pairs. Raises `CorruptRecord` naming ``key``."""
        try:
            return list(zip(*_decode_votes(self.encoded), strict=True))
        except (msgspec.DecodeError, ValueError) as error:
            raise CorruptRecord(VOTES_TABLE, key, f"the votes are malformed: {error}") from None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_votes: Final = msgspec.msgpack.Decoder(tuple[list[Proposal], list[int]]).decode


class EntryRecord(Record, frozen=True, tag=1):
    """A single vote, with the object's decided position at the time."""

    name: str
    position: int
    ballot: Ballot
    value: bytes
    decided: int


class ObjectRecord(Record, frozen=True, tag=1):
    """An object's promise and decided position."""

    name: str
    promised: Ballot
    decided: int


class ImageRecord(Record, frozen=True, tag=1):
    """An image of an object, received from a peer."""

    name: str
    position: int
    image: bytes


MESSAGES: Final[tuple[type[Message], ...]] = (
    Prepare,
    Promised,
    Accept,
    Accepted,
    Nack,
    Decided,
    Forward,
    Redirect,
    Offer,
    Heartbeat,
    Compare,
    Changes,
    Fetch,
    FetchReply,
    Relay,
    ListAccepted,
    AcceptedList,
    *HANDOVER_MESSAGES,
)

TABLES: Final[Mapping[str, type[Record] | tuple[type[Record], ...]]] = {
    VOTES_TABLE: VotesRecord,
    LOG_TABLE: EntryRecord,
    OBJECTS_TABLE: ObjectRecord,
    IMAGES_TABLE: ImageRecord,
    **HANDOVER_TABLES,
}
