"""The overrides that plant the reported bugs in EPaxos. `schedules` describes each."""

from replica.consensus.epaxos.recovery import Attempt, Recovery
from replica.consensus.epaxos.rounds import Round, Rounds
from replica.consensus.epaxos.state import EPaxosState
from replica.consensus.interface import Effects, ReplicaId
from replica.consensus.planting import bug


@bug("majority taken for a fast quorum")
class SmallFastQuorum(Rounds):
    def _choose_path(self, round_: Round, *, wait: bool = True) -> None:
        state, initial = self._state, round_.instance.initial
        assert initial is not None
        same = {member for member, dependencies in round_.answers.items() if dependencies == initial}
        is_majority = len(state.members) // 2 < len(same) < state.quorums.fast_size
        if state.options.fast_path and state.replica in same and is_majority:
            self.decide(round_.instance, False, initial)
        else:
            super()._choose_path(round_, wait=wait)


@bug("recovery trusts a pre-accept's dependencies")
class UnvalidatedRecovery(Recovery):
    def _validate(self, attempt: Attempt, to: list[ReplicaId]) -> None:
        self._propose_value(attempt)


@bug("vote's ballot stored over the promise")
class OverwrittenPromise(EPaxosState):
    def finish(self) -> Effects:
        promises = [(instance, instance.ballot) for instance in self._votes.values()]
        for instance, _ in promises:
            instance.ballot = instance.voted
        effects = super().finish()
        for instance, ballot in promises:
            instance.ballot = ballot
        return effects
