"""What replicas of WPaxos send to one another and write down.

Everything is said of objects, by name, and many objects share a message: what a turn has to say to the same replicas
goes out together. Tags are part of the wire and disk format: they are never reused, and fields are only appended, with
defaults.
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
"""What was accepted, in the order of accepting: a later vote at a position takes the place of an earlier one."""

LOG_TABLE: Final = "log"
"""What was accepted in a folder of format 4 or less, by object and position. Read before the votes, never written."""

OBJECTS_TABLE: Final = "objects"
"""What was promised and how much is known to be decided, by object."""

IMAGES_TABLE: Final = "images"
"""Objects as peers exported them, by object, until a snapshot holds them."""

KEY_BYTES: Final = 16
"""Bytes of a name's fingerprint in the keys of records. Names may be longer than a disk's keys; records state the name
itself."""

LAST_KEY: Final = b"\xff" * 32
"""Sorts behind every key."""


def object_key(name: str) -> bytes:
    """The key of an object's records."""
    return blake2b(name.encode("latin-1"), digest_size=KEY_BYTES).digest()


# ------------------------------------------------------------------------------------------------------------- items


class ObjectBallot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Who may own an object: the highest ballot that the sender knows of."""

    name: str
    ballot: Ballot


class AcceptedValue(msgspec.Struct, frozen=True, array_like=True):
    """What a member holds at a position; ``decided``: it knows that this is the decided value."""

    position: int
    ballot: Ballot
    value: bytes
    decided: bool


class Promise(msgspec.Struct, frozen=True, array_like=True):
    """A part of what a member holds of an object beyond ``delivered``, which it has applied: of ``total`` values."""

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
    """A position of an object at a ballot: a vote for what was proposed there, or "decided up to here"."""

    name: str
    ballot: Ballot
    position: int


class ObjectPosition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """How far an object has been applied at the sender."""

    name: str
    position: int


class ObjectImage(msgspec.Struct, frozen=True, array_like=True):
    """An object as it stands at the sender: value, version and sessions."""

    name: str
    position: int
    image: bytes


# ----------------------------------------------------------------------------------------------------------- messages


class Prepare(Message, frozen=True, tag=1):
    """The sender wants to own these objects, at these ballots of its own."""

    claims: tuple[ObjectBallot, ...]


class Promised(Message, frozen=True, tag=2):
    """The sender will accept nothing below these ballots any more; and this is what it holds."""

    promises: tuple[Promise, ...]


class Accept(Message, frozen=True, tag=3):
    """The owner asks for votes."""

    proposals: tuple[Proposal, ...]


class Accepted(Message, frozen=True, tag=4):
    """The sender has these durably, or has already applied what was decided there."""

    votes: tuple[Slot, ...]


class Nack(Message, frozen=True, tag=5):
    """The sender has promised higher ballots."""

    owned: tuple[ObjectBallot, ...]


class Decided(Message, frozen=True, tag=6):
    """What was accepted at the ballot is decided up to the position."""

    places: tuple[Slot, ...]


class Forward(Message, frozen=True, tag=7):
    """Clients of the sender ask for these commands, on objects that the recipient owns as far as the sender knows."""

    commands: tuple[Command, ...]


class Redirect(Message, frozen=True, tag=8):
    """Somebody else owns these objects."""

    owned: tuple[ObjectBallot, ...]


class Offer(Message, frozen=True, tag=9):
    """The sender owns these objects at these ballots, or has tried to; they are used where the recipient is, or nothing
    can be decided where the sender is: the recipient should take them."""

    owned: tuple[ObjectBallot, ...]


class Heartbeat(Message, frozen=True, tag=10):
    """A sign of life. ``sequence`` counts the changes of the sender's objects since its start, ``standing`` is a sum
    over how far they all are, ``heard`` names those from whom it has heard lately."""

    incarnation: int
    sequence: int
    standing: int
    heard: tuple[ReplicaId, ...]


class Compare(Message, frozen=True, tag=11):
    """Which objects have changed at the recipient, in that incarnation, after that many changes?"""

    incarnation: int
    after: int


class Changes(Message, frozen=True, tag=12):
    """These, among the changes up to ``upto``."""

    incarnation: int
    after: int
    upto: int
    reached: tuple[ObjectPosition, ...]


class Fetch(Message, frozen=True, tag=13):
    """The sender can't get further than this with these objects: what is decided there has passed it by."""

    reached: tuple[ObjectPosition, ...]


class FetchReply(Message, frozen=True, tag=14):
    """Objects as they stand at the sender."""

    objects: tuple[ObjectImage, ...]


class Relay(Message, frozen=True, tag=15):
    """Clients of the sender ask for these commands, on objects whose owners it does not reach and which it cannot claim
    either; the recipient, which is in touch with more, is to own them."""

    commands: tuple[Command, ...]


class ListAccepted(Message, frozen=True, tag=16):
    """What have you accepted and not delivered, behind this place? With ``frozen``: since you froze."""

    frozen: bool
    after: tuple[str, int]


class AcceptedList(Message, frozen=True, tag=17):
    """This, up to ``last``. With ``ends`` there is no more; and the sender's objects stand as in `Heartbeat`."""

    frozen: bool
    after: tuple[str, int]
    last: tuple[str, int]
    ends: bool
    held: tuple[tuple[str, AcceptedValue], ...]
    incarnation: int
    sequence: int
    standing: int


# ------------------------------------------------------------------------------------------------------------ records


class VotesRecord(Record, frozen=True, tag=1):
    """Votes that were given together; a record for each would cost more than all else that a voter does.

    They are encoded at once, because the log holds on to its newest records for seconds.
    """

    encoded: bytes
    """The proposals, and for each up to where its object was known to be decided."""

    @classmethod
    def of(cls, proposals: Sequence[Proposal], decided: Sequence[int]) -> VotesRecord:
        """The record of these votes."""
        return cls(_encode((proposals, decided)))

    def votes(self, key: bytes) -> list[tuple[Proposal, int]]:
        """What `of` was given, in pairs. Raises `CorruptRecord`, naming ``key``."""
        try:
            return list(zip(*_decode_votes(self.encoded), strict=True))
        except (msgspec.DecodeError, ValueError) as error:
            raise CorruptRecord(VOTES_TABLE, key, f"the votes are malformed: {error}") from None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_votes: Final = msgspec.msgpack.Decoder(tuple[list[Proposal], list[int]]).decode


class EntryRecord(Record, frozen=True, tag=1):
    """A single vote. ``decided`` is up to where the object was known to be decided when it was written."""

    name: str
    position: int
    ballot: Ballot
    value: bytes
    decided: int


class ObjectRecord(Record, frozen=True, tag=1):
    """A promise, and up to where the object is known to be decided."""

    name: str
    promised: Ballot
    decided: int


class ImageRecord(Record, frozen=True, tag=1):
    """An object as a peer exported it."""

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
