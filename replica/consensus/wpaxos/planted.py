"""Planted bugs of WPaxos: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import Final

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.interface import NO_TICKET, ProtocolSpec, ReplicaId, Ticket
from replica.consensus.planting import bug, with_bugs
from replica.consensus.quorums import Quorums

from .catchup import CatchUp
from .handover import ObjectHandover
from .log import Logs, ObjectLog
from .protocol import WPaxos
from .specification import PROTOCOL
from .state import WPaxosState
from .stealing import ObjectStealer

BUGS: Final[dict[str, str]] = {
    "steal drops the decided prefix": "a new owner that has missed decisions proposes in positions that are taken",
    "quorums that do not intersect": "a steal contacts too few zones and misses what the old owner decided",
    "vote before its sync": "a vote that a crash undoes was counted, and the next owner does not find it",
    "promise lost on restart": "a restarted member votes for an owner that it had helped to replace",
    "steal leaves the sessions behind": "an object moves without its client sessions, so a retry is applied twice",
}
"""The consequence of each bug, by name. `replica.consensus.handover.planted` has those of reconfiguration."""


def planted(*names: str, base: ProtocolSpec = PROTOCOL) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(base, WPaxos, BUGS | HANDOVER_BUGS, names)


@bug("steal drops the decided prefix")
class _NoCatchUp(ObjectStealer):
    def _is_behind(self, log: ObjectLog, position: int) -> bool:
        return False


@bug("quorums that do not intersect")
class _SmallPhase1(WPaxosState):
    def on_planted(self) -> None:
        self.quorums = _Phase2Only(self.quorums)


class _Phase2Only(Quorums):
    """Accepts a phase-2 quorum in phase 1, although two of those need not intersect."""

    def __init__(self, correct: Quorums) -> None:
        super().__init__(correct.members)
        self._correct = correct

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._correct.phase2(acks)

    @property
    def phase2_size(self) -> int:
        return self._correct.phase2_size

    phase1 = phase2
    phase1_size = phase2_size


@bug("vote before its sync")
class _EarlyVote(WPaxosState):
    @property
    def vote_ticket(self) -> Ticket:
        return NO_TICKET


@bug("promise lost on restart")
class _LostPromise(Logs):
    def _restore_promise(self, log: ObjectLog, ballot: Ballot) -> None:
        pass


@bug("steal leaves the sessions behind")
class _DroppedSessions(CatchUp):
    def _export(self, name: str) -> tuple[int, bytes]:
        """Rely on the driver's format of an image: an array that ends with a map by session."""
        position, image = super()._export(name)
        if not image:
            return position, image
        *rest, sessions = msgspec.msgpack.decode(image)
        assert isinstance(sessions, dict), "an object's image does not end with its sessions"
        return position, msgspec.msgpack.encode([*rest, {}])


@bug("copied before it is frozen")
class _LateCopy(ObjectHandover):
    def _accepts_copies(self) -> bool:
        return True
