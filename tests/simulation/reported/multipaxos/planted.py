"""The overrides that plant the reported bugs in MultiPaxos. `schedules` describes each."""

from msgspec.structs import replace

from replica.consensus.ballots import Ballot
from replica.consensus.interface import ReplicaId
from replica.consensus.leader.read_index import ReadIndexQueue
from replica.consensus.multipaxos.leadership import Leadership
from replica.consensus.multipaxos.log import Log
from replica.consensus.multipaxos.messages import Promised
from replica.consensus.multipaxos.recovery import Recovery
from replica.consensus.multipaxos.state import Role
from replica.consensus.planting import bug
from replica.consensus.slots.window import Entry


@bug("promise of an earlier ballot counted")
class StalePromise(Recovery):
    def on_promised(self, sender: ReplicaId, message: Promised) -> None:
        if self._state.role is Role.PREPARING and message.ballot < self._state.ballot:
            message = replace(message, ballot=self._state.ballot)
        super().on_promised(sender, message)


@bug("vote does not raise the promise")
class UnraisedPromise(Leadership):
    def follow(self, ballot: Ballot, sender: ReplicaId) -> bool:
        state = self._state
        if not state.voting:
            return super().follow(ballot, sender)
        promised, self._followed = state.promised, state.no_ballot
        state.promised = max(promised, ballot)
        follows = super().follow(ballot, sender)
        state.promised = promised
        return follows


@bug("vote does not raise the promise")
class UnorderedVotes(Log):
    """Drops the assertions that ballots only rise and that no vote is above the promise."""

    def accept(self, slot: int, ballot: Ballot, value: bytes) -> Entry | None:
        entry = self.window.entries.get(slot)
        if entry is not None and not entry.decided and entry.ballot > ballot:
            del self.window.entries[slot]
        return super().accept(slot, ballot, value)

    def commit(self, ballot: Ballot, to: int) -> None:
        if ballot >= self.commit_ballot:
            super().commit(ballot, to)

    def check(self) -> None:
        self.window.check()


@bug("votes merged at the wrong offset")
class ShiftedReports(Recovery):
    def on_promised(self, sender: ReplicaId, message: Promised) -> None:
        shift = max(0, message.decided + 1 - self._asked)
        reports = tuple(replace(report, slot=report.slot - shift) for report in message.reports)
        super().on_promised(sender, replace(message, reports=reports))


@bug("late heartbeat reply confirms a read")
class UnnumberedRounds(ReadIndexQueue):
    def on_acknowledged(self, sender: ReplicaId, round_: int) -> None:
        super().on_acknowledged(sender, self.round)
