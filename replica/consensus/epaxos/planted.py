"""Planted bugs of EPaxos: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from replica.consensus.ballots import Ballot
from replica.consensus.handover import Decree
from replica.consensus.handover.messages import BOUND
from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.interface import NO_TICKET, ProtocolSpec, Ticket
from replica.consensus.planting import bug, with_bugs

from .acceptor import Acceptor
from .epoch_end import EpochEnd
from .execution import Execution
from .instance import Instance
from .messages import InstanceId
from .numbering import NumberReservation
from .protocol import EPaxos
from .specification import PROTOCOL
from .state import EPaxosState

BUGS: Final[dict[str, str]] = {
    "executes ignoring dependencies": "each replica executes instances in the order in which it learns their decisions",
    "single-ballot recovery": "a promise is mistaken for a vote at its ballot, and a decision is overturned",
    "vote before its sync": "a vote that a crash undoes was counted, and the next recovery does not find it",
    "instance minted twice": "a restarted leader proposes another command under a number that it has used",
    "forgotten proposal meets nothing": "a leader's proposals after a restart do not depend on those that it lost",
}
"""The consequence of each bug, by name. `replica.consensus.handover.planted` has those of reconfiguration."""


def planted(*names: str, base: ProtocolSpec = PROTOCOL) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(base, EPaxos, BUGS | HANDOVER_BUGS, names)


@bug("executes ignoring dependencies")
class _NoDependencies(Execution):
    def decided(self, instance: Instance) -> None:
        super().decided(instance)
        instance.ticket = NO_TICKET

    def _dependencies_of(self, instance: Instance) -> InstanceId | list[Instance]:
        return []


@bug("single-ballot recovery")
class _SingleBallot(Acceptor):
    def _promise(self, instance: Instance, ballot: Ballot) -> Ballot:
        promised = instance.ballot
        super()._promise(instance, ballot)
        return promised


@bug("vote before its sync")
class _EarlyVote(EPaxosState):
    @property
    def _send_ticket(self) -> Ticket:
        return NO_TICKET


@bug("instance minted twice")
class _NoReservation(NumberReservation):
    def ticket_of(self, number: int) -> Ticket:
        return NO_TICKET

    def reserve(self) -> None:
        pass


@bug("forgotten proposal meets nothing")
class _IgnoredReservation(NumberReservation):
    def _depend_on_reserved(self, number: int) -> None:
        pass


@bug("copied before it is frozen")
class _NoFreeze(EpochEnd):
    def _is_frozen(self) -> bool:
        return True


@bug("gathered from too few")
class _NoQuorum(EpochEnd):
    def on_planted(self) -> None:
        self._bound = Decree(self._state, BOUND, bool, pause_s=self._pause_s, report=self._report)
