"""What WPaxos leaves to the next epoch: objects as they stand, and what was accepted for them and not delivered.

What was delivered anywhere comes by `catchup`, as always: an object further on takes the place of one that is behind.
Of what was accepted the highest ballot is kept at each position, which is what a claimant would make of it. Whoever
claims the object in the next epoch finds it among the promises and decides it.
"""

from __future__ import annotations

from replica.consensus.handover import HandoverState, StateHandover
from replica.consensus.interface import Frontier, ReplicaId

from .catchup import CatchUp
from .log import Logs
from .messages import AcceptedList, AcceptedValue, ListAccepted
from .replication import Replication
from .state import ITEMS_MAX, WPaxosState
from .stealing import ObjectStealer


class _CopyProgress:
    """How far a copy of what one member holds has come."""

    __slots__ = ("after", "ends", "incarnation", "sequence")

    def __init__(self) -> None:
        self.after = ("", 0)
        """Everything accepted up to here is known."""
        self.ends = False
        self.incarnation = 0
        self.sequence = 0
        """What was delivered after so many changes of that run of the member is still to come."""


class ObjectHandover(HandoverState):
    """The objects of one replica, as others copy them, and its copies of theirs."""

    def __init__(
        self, core: WPaxosState, logs: Logs, replication: Replication, stealing: ObjectStealer, catchups: CatchUp
    ) -> None:
        self._core = core
        self._logs = logs
        self._replication = replication
        self._stealing = stealing
        self._catchups = catchups
        self._copies: dict[tuple[ReplicaId, bool], _CopyProgress] = {}
        self.inheritance: StateHandover
        """Knows whether somebody may copy what this replica holds."""

    def freeze(self) -> bool:
        """See the base. Clients whose commands are under way ask again; what makes them take effect once lies in the
        objects."""
        for name in list(self._replication.tenures):
            self._replication.deposed(self._logs[name])
        self._stealing.end()
        self._catchups.hurries = True
        return True

    def frontier(self) -> Frontier:
        """See the base."""
        return {log.name: log.delivered for log in self._logs.by_name.values() if log.delivered}

    def copied(self, source: ReplicaId, *, frozen: bool) -> bool:
        """See the base."""
        copy = self._copies.get((source, frozen))
        return copy is not None and copy.ends and self._catchups.caught_up(source, copy.incarnation, copy.sequence)

    def copy(self, source: ReplicaId, *, frozen: bool) -> None:
        """See the base."""
        self._catchups.hurries = True
        copy = self._copies.get((source, frozen))
        if copy is None or (copy.ends and not self._catchups.knows(source, copy.incarnation)):
            copy = self._copies[source, frozen] = _CopyProgress()
        if not copy.ends:
            self._core.send(source, ListAccepted(frozen, copy.after))

    def on_survey(self, sender: ReplicaId, message: ListAccepted) -> None:
        """Somebody copies what this replica holds."""
        if not self.inheritance.may_tell(frozen=message.frozen):
            return
        core = self._core
        found: list[tuple[str, AcceptedValue]] = []
        size = 0
        ends = True
        for name in sorted(name for name in self._logs.unfinished if name >= message.after[0]):
            entries = self._logs.by_name[name].entries
            for position in sorted(position for position in entries if (name, position) > message.after):
                entry = entries[position]
                size += len(entry.value)
                if found and (size > core.options.chunk_bytes_max or len(found) == ITEMS_MAX):
                    ends = False
                    break
                found.append((name, AcceptedValue(position, entry.ballot, entry.value, entry.decided)))
            if not ends:
                break
        last = (found[-1][0], found[-1][1].position) if found else message.after
        sequence, standing = self._catchups.account()
        answer = AcceptedList(
            message.frozen, message.after, last, ends, tuple(found), core.incarnation, sequence, standing
        )
        core.send(sender, answer, core.written)

    def on_surveyed(self, sender: ReplicaId, message: AcceptedList) -> None:
        """A part of a copy has come."""
        copy = self._copies.get((sender, message.frozen))
        if copy is None or copy.ends or message.after != copy.after:
            return
        if self.inheritance.serves and "copied before it is frozen" not in self._core.bugs:
            return  # another's copy was whole first; this one would overrule what has been promised and proposed since
        for name, held in message.held:
            self._logs.inherit(self._logs[name], held)
        copy.after, copy.ends = message.last, message.ends
        if copy.ends:
            copy.incarnation, copy.sequence = message.incarnation, message.sequence
            self._catchups.pursue(sender, message.incarnation, message.sequence, message.standing)
        else:
            self.copy(sender, frozen=message.frozen)
