"""What replicas say to each other, in lists: one message for a whole turn. And what they write down."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Message, Record


class Ballot(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Ordered by counter; no two proposers, and no two lives of one, share any."""

    counter: int
    replica: int
    incarnation: int


NEVER: Final = Ballot(0, 0, 0)


class Register(Record, frozen=True, tag=1):
    """What a replica holds under a key: the record that it accepted at ``accepted``, and below what it accepts none."""

    promised: Ballot
    accepted: Ballot
    record: bytes


class PrepareItem(msgspec.Struct, frozen=True, array_like=True):
    """A key that is asked for: to promise ``ballot``, or (`NEVER`) to say what it holds and promise nothing."""

    request: int
    key: bytes
    ballot: Ballot


class Promise(msgspec.Struct, frozen=True, array_like=True):
    """The answer. ``higher``: nothing was promised, for this ballot was before."""

    request: int
    accepted: Ballot
    record: bytes
    higher: Ballot = NEVER


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """A record to be accepted."""

    request: int
    key: bytes
    ballot: Ballot
    record: bytes


class Vote(msgspec.Struct, frozen=True, array_like=True):
    """Accepted, or refused because ``higher`` was promised."""

    request: int
    higher: Ballot = NEVER


class Prepare(Message, frozen=True, tag=1):
    """1a, or a question."""

    asked: tuple[PrepareItem, ...]


class Promised(Message, frozen=True, tag=2):
    """1b: durable at the sender."""

    held: tuple[Promise, ...]


class Accept(Message, frozen=True, tag=3):
    """2a."""

    proposals: tuple[Proposal, ...]


class Accepted(Message, frozen=True, tag=4):
    """2b: durable at the sender."""

    votes: tuple[Vote, ...]


MESSAGES: Final = (Prepare, Promised, Accept, Accepted)
TABLE: Final = "registers"
TABLES: Final = {TABLE: Register}
