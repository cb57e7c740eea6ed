"""Planted bugs of CASPaxos: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import NO_TICKET, ProtocolSpec, Ticket
from replica.consensus.planting import bug, with_bugs

from .acceptor import Acceptor
from .messages import PrepareItem, Register
from .proposer import Proposer, Round
from .protocol import CasPaxos
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "promises nothing": "an older proposer overwrites what a newer one has decided",
    "own vote counted before its sync": "a record is decided with a vote that a crash undoes",
    "a read believes the highest": "a read returns a record that the next read does not find",
}
"""The consequence of each bug, by name."""


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, CasPaxos, BUGS, names)


@bug("promises nothing")
class _NoPromises(Acceptor):
    def _promise(self, item: PrepareItem, register: Register) -> None:
        pass


@bug("own vote counted before its sync")
class _EarlyOwnVote(CasPaxos):
    def _own_reply_ticket(self) -> Ticket:
        return NO_TICKET


@bug("a read believes the highest")
class _UnconfirmedRead(Proposer):
    def _is_unanimous(self, round_: Round) -> bool:
        return True
