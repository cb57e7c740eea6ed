"""CASPaxos's messages and durable records. A message batches one step's requests or replies for many keys."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Message, Record, RegisterCodec


class Ballot(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Ordered by counter, and unique to one incarnation of one proposer."""

    counter: int
    replica: int
    incarnation: int


NEVER: Final = Ballot(0, 0, 0)


class Register(Record, frozen=True, tag=1):
    """An acceptor's state for a key: its promise, and the record that it accepted at ballot ``accepted``."""

    promised: Ballot
    accepted: Ballot
    record: bytes


class PrepareItem(msgspec.Struct, frozen=True, array_like=True):
    """A request to promise ``ballot`` for a key. With `NEVER`, a read that promises nothing."""

    request: int
    key: bytes
    ballot: Ballot


class Promise(msgspec.Struct, frozen=True, array_like=True):
    """The reply to a `PrepareItem`. If ``higher`` is set, it is a rejection: that ballot was already promised."""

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
    """The reply to a `Proposal`. If ``higher`` is set, it is a rejection: that ballot was already promised."""

    request: int
    higher: Ballot = NEVER


class Prepare(Message, frozen=True, tag=1):
    """Phase 1a, or a read."""

    asked: tuple[PrepareItem, ...]


class Promised(Message, frozen=True, tag=2):
    """Phase 1b; durable at the sender."""

    held: tuple[Promise, ...]


class Accept(Message, frozen=True, tag=3):
    """Phase 2a."""

    proposals: tuple[Proposal, ...]


class Accepted(Message, frozen=True, tag=4):
    """Phase 2b; durable at the sender."""

    votes: tuple[Vote, ...]


MESSAGES: Final = (Prepare, Promised, Accept, Accepted)
TABLE: Final = "registers"
TABLES: Final = {TABLE: Register}


REGISTER_CODEC: Final = RegisterCodec(
    TABLE,
    split=lambda register: (msgspec.structs.astuple(register.accepted), register.record),
    initial=lambda content: Register(Ballot(0, 0, 1), Ballot(0, 0, 1), content),
)
