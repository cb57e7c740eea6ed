"""What replicas say to each other and what they write down. ``number`` is always that of the sender's order."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from replica.consensus.interface import Command, Message, Record, ReplicaId
from replica.consensus.multipaxos.messages import TABLES as MASTER_TABLES
from replica.consensus.multipaxos.messages import AnyMessage


class View(msgspec.Struct, frozen=True, array_like=True):
    """Who stands in the chain, from the head to the tail."""

    number: int
    members: tuple[ReplicaId, ...]


class MasterMessage(Message, frozen=True, tag=1):
    """A message of the master's MultiPaxos."""

    part: int
    message: AnyMessage


class Forward(Message, frozen=True, tag=2):
    """Clients of the sender ask for these commands; to the head."""

    log: int
    commands: tuple[Command, ...]


class Pass(Message, frozen=True, tag=3):
    """Down the chain: these are the values from position ``first`` on, and up to ``decided`` everything is decided."""

    number: int
    first: int
    values: tuple[bytes, ...]
    decided: int


class Decided(Message, frozen=True, tag=4):
    """From the tail to everybody."""

    number: int
    decided: int


class Heartbeat(Message, frozen=True, tag=5):
    """A sign of life, with how far the order is decided, and whom the sender has heard of late. ``reaches``: those
    whom it hears and who hear it; None: not said."""

    number: int
    decided: int
    hears: tuple[ReplicaId, ...]
    reaches: tuple[ReplicaId, ...] | None = None


class CopyRequest(Message, frozen=True, tag=6):
    """The sender holds nothing it can rely on from ``first`` on. ``joins``: and would stand in the chain."""

    number: int
    first: int
    joins: bool


class CopyReply(Message, frozen=True, tag=7):
    """Values from ``first`` on, of which those up to ``decided`` are decided. ``floor``: what lies at or before it is
    gone. ``frozen``: these are the last that the sender will hold in this order. ``more``: the next follow unasked."""

    number: int
    first: int
    values: tuple[bytes, ...]
    decided: int
    floor: int
    frozen: bool
    more: bool = False


class JoinReady(Message, frozen=True, tag=8):
    """The sender has durably all that a frozen member holds, which ends at ``last``, and is frozen itself."""

    number: int
    last: int


class ProposeView(Message, frozen=True, tag=9):
    """To whoever leads the master: this order should follow."""

    order: View


class CommitQuery(Message, frozen=True, tag=10):
    """How far is this order decided?"""

    number: int
    round: int


class CommitReply(Message, frozen=True, tag=11):
    """The answer: everything decided before lies at or before ``decided``. To a head that has just started, whose
    round is negative: so does everything that the sender holds."""

    number: int
    round: int
    decided: int


class ViewRequest(Message, frozen=True, tag=12):
    """What the sender lacks of the master's log is gone: which order is it?"""


class CurrentView(Message, frozen=True, tag=13):
    """This order was decided at that slot of the master's log: to whoever is behind, and the mark of a snapshot."""

    slot: int
    order: View


DetourPayload: TypeAlias = Forward | Pass | Decided | CopyRequest | CopyReply | JoinReady | CommitQuery | CommitReply
"""What may take a detour."""


class Detour(Message, frozen=True, tag=14):
    """A message between two replicas whose link is broken, on its way to or from a third."""

    sender: ReplicaId
    to: ReplicaId
    message: DetourPayload


MESSAGES: Final = (
    MasterMessage,
    Forward,
    Pass,
    Decided,
    Heartbeat,
    CopyRequest,
    CopyReply,
    JoinReady,
    ProposeView,
    CommitQuery,
    CommitReply,
    ViewRequest,
    CurrentView,
    Detour,
)


class Entry(Record, frozen=True, tag=1):
    """The value at a position, decided or not."""

    value: bytes


class Marks(Record, frozen=True, tag=1):
    """Everything at or before ``decided`` is decided; what lies at or before ``floor`` is gone."""

    decided: int
    floor: int


class ViewRecord(Record, frozen=True, tag=2):
    """The last order that was heard of, and where in the master's log it stands."""

    slot: int
    order: View


class FreezeRecord(Record, frozen=True, tag=3):
    """In the order of this number the log here stays as it is, and nothing is passed on or decided."""

    number: int


CHAIN_TABLE: Final = "chain"
STATE_TABLE: Final = "standing"
MARKS_KEY: Final = b"marks"
VIEW_KEY: Final = b"order"
FROZEN_KEY: Final = b"frozen"

TABLES: Final = {**MASTER_TABLES, CHAIN_TABLE: (Entry,), STATE_TABLE: (Marks, ViewRecord, FreezeRecord)}
