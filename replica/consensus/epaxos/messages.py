"""EPaxos's messages and durable records.

An instance is identified by its *space* (the replica that leads it) and its *number* there, from 1. Dependencies are a
tuple with one number per member, in the order of their ids, covering that member's space up to the number.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.handover.messages import TABLES as HANDOVER_TABLES
from replica.consensus.interface import Message, Record, ReplicaId

InstanceId: TypeAlias = tuple[ReplicaId, int]
"""(space, number)."""

Dependencies: TypeAlias = tuple[int, ...]
"""By member, in the order of ids: all instances of its space up to this number."""


class Phase(IntEnum):
    """The status of an instance at a replica."""

    UNKNOWN = 0
    PREACCEPTED = 1
    ACCEPTED = 2
    COMMITTED = 3


# ----------------------------------------------------------------------------------------------------- normal operation


class PreAccept(Message, frozen=True, tag=1):
    """The leader's proposal of ``value``, with the dependencies that it knows."""

    space: ReplicaId
    number: int
    value: bytes
    initial: Dependencies


class PreAccepted(Message, frozen=True, tag=2):
    """The sender has durably pre-accepted with these dependencies. An empty tuple means the initial ones."""

    space: ReplicaId
    number: int
    dependencies: Dependencies


class Accept(Message, frozen=True, tag=3):
    """A request to vote at ``ballot`` for the value, or for a no-op, with these dependencies.

    ``value`` is empty for a no-op, and for recipients that are known to hold it.
    """

    ballot: Ballot
    space: ReplicaId
    number: int
    noop: bool
    value: bytes
    dependencies: Dependencies


class Accepted(Message, frozen=True, tag=4):
    """The sender's vote at ``ballot`` is durable."""

    ballot: Ballot
    space: ReplicaId
    number: int


class Commit(Message, frozen=True, tag=5):
    """The instance is decided. ``value`` is empty as in `Accept`."""

    space: ReplicaId
    number: int
    noop: bool
    value: bytes
    dependencies: Dependencies


# ------------------------------------------------------------------------------------------------------------ recovery


class Recover(Message, frozen=True, tag=6):
    """A request to promise ``ballot`` for the instance and to report its state."""

    ballot: Ballot
    space: ReplicaId
    number: int


class RecoverReply(Message, frozen=True, tag=7):
    """The durable promise, with the sender's state of the instance and the ballot of its last vote.

    ``value`` is empty and ``initial`` is None if they are unknown.
    """

    ballot: Ballot
    space: ReplicaId
    number: int
    voted: Ballot
    phase: Phase
    noop: bool
    value: bytes
    dependencies: Dependencies
    initial: Dependencies | None


class Validate(Message, frozen=True, tag=8):
    """A request for the instances that conflict with a fast-path decision of ``value`` with ``initial``."""

    ballot: Ballot
    space: ReplicaId
    number: int
    value: bytes
    initial: Dependencies


class ValidateReply(Message, frozen=True, tag=9):
    """The (space, number, committed) of interfering instances that have no dependency on or from the value."""

    ballot: Ballot
    space: ReplicaId
    number: int
    against: tuple[tuple[ReplicaId, int, bool], ...]


class Waiting(Message, frozen=True, tag=10):
    """A recovery waits for other instances. ``votes`` replicas besides the leader pre-accepted it unchanged."""

    space: ReplicaId
    number: int
    votes: int


class Nack(Message, frozen=True, tag=11):
    """The sender has promised ``ballot`` for the instance, which is higher than that of the request."""

    ballot: Ballot
    space: ReplicaId
    number: int


# ------------------------------------------------------------------------------------------------------------ catch-up


class Progress(Message, frozen=True, tag=12):
    """The prefix of each space that the sender has executed. There is no reply.

    ``proposed`` is the highest number that it has used. Its later proposals have higher numbers and follow all of
    ``executed``.
    """

    executed: Dependencies
    proposed: int


class Fetch(Message, frozen=True, tag=13):
    """A request for the decided instances of ``space`` from number ``first`` on."""

    space: ReplicaId
    first: int


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """A decided instance."""

    number: int
    noop: bool
    value: bytes
    dependencies: Dependencies


class FetchReply(Message, frozen=True, tag=14):
    """Decided instances of ``space`` from ``first`` on, in order, possibly with gaps.

    The sender has executed and discarded each space up to ``floor``; a replica that lacks those needs a snapshot.
    """

    space: ReplicaId
    first: int
    entries: tuple[Entry, ...]
    floor: Dependencies


class PartialValidateReply(Message, frozen=True, tag=15):
    """A `ValidateReply` that may omit instances that the sender has executed and forgotten."""

    ballot: Ballot
    space: ReplicaId
    number: int
    against: tuple[tuple[ReplicaId, int, bool], ...]


MESSAGES: Final[tuple[type[Message], ...]] = (
    PreAccept,
    PreAccepted,
    Accept,
    Accepted,
    Commit,
    Recover,
    RecoverReply,
    Validate,
    ValidateReply,
    Waiting,
    Nack,
    Progress,
    Fetch,
    FetchReply,
    PartialValidateReply,
    *HANDOVER_MESSAGES,
)


# ------------------------------------------------------------------------------------------------------------- records


class Value(Record, frozen=True, tag=1):
    """An instance's value and its leader's initial dependencies, or None if those are unknown."""

    value: bytes
    initial: Dependencies | None


class Vote(Record, frozen=True, tag=2):
    """This replica's promise for an instance and, separately, the ballot, phase and content of its vote."""

    ballot: Ballot
    voted: Ballot
    phase: Phase
    noop: bool
    dependencies: Dependencies


class Floor(Record, frozen=True, tag=3):
    """The numbers up to which records were discarded, and the furthest that this replica ever executed.

    Its proposals follow ``reached`` (empty if unknown), even after a lost state or a peer's snapshot moved it back.
    """

    floor: Dependencies
    reached: Dependencies = ()


class Reservation(Record, frozen=True, tag=4):
    """The replica may have proposed instances up to this number without having a record of them."""

    number: int


VALUES_TABLE: Final = "values"
VOTES_TABLE: Final = "votes"
FLOOR_TABLE: Final = "floor"

FLOOR_KEY: Final = b"floor"
RESERVED_KEY: Final = b"reserved"

TABLES: Final[Mapping[str, type[Record] | tuple[type[Record], ...]]] = {
    VALUES_TABLE: (Value,),
    VOTES_TABLE: (Vote,),
    FLOOR_TABLE: (Floor, Reservation),
    **HANDOVER_TABLES,
}

NUMBER_MAX: Final = (1 << 64) - 2
"""The last number that a key can name (one more must still be representable)."""


def instance_key(space: ReplicaId, number: int) -> bytes:
    """Return the key of an instance's records. Keys sort by space, then by number."""
    return space.to_bytes(8, "big") + number.to_bytes(8, "big")


def number_of(key: bytes) -> int:
    """Return the instance number in a key."""
    return int.from_bytes(key[8:], "big")
