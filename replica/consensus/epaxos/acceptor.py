"""The EPaxos acceptor: pre-accepts, votes, promises and validates instances that other replicas coordinate.

Replies report only durable state. Any request about an instance that is decided here is answered with the decision.
"""

from __future__ import annotations

from replica.consensus.ballots import Ballot
from replica.consensus.interface import ReplicaId

from .catchup import CatchUp
from .instance import Instance
from .instances import Instances
from .messages import (
    Accept,
    Accepted,
    Commit,
    Fetch,
    Nack,
    PartialValidateReply,
    Phase,
    PreAccept,
    PreAccepted,
    Recover,
    RecoverReply,
    Validate,
    ValidateReply,
)
from .rounds import Rounds
from .state import EPaxosState


class Acceptor:
    """Answers leaders and recovering replicas."""

    def __init__(self, state: EPaxosState, instances: Instances, rounds: Rounds, catchup: CatchUp) -> None:
        self._state = state
        self._instances = instances
        self._rounds = rounds
        self._catchup = catchup

    def _reply_if_decided(self, sender: ReplicaId, space: ReplicaId, number: int) -> bool:
        """If the instance is decided here, send the decision to ``sender`` and return True."""
        instance = self._instances.find(space, number)
        if instance is None:
            if not self._instances.has_executed(space, number):
                return False
            self._catchup.send_executed(sender, space, number)
            return True
        if not instance.decided:
            return False
        value = b"" if instance.noop else instance.value or b""
        self._state.post(sender, Commit(space, number, instance.noop, value, instance.dependencies))
        return True

    def _admit(self, sender: ReplicaId, space: ReplicaId, number: int, ballot: Ballot) -> Instance | None:
        """Return the undecided instance that a request may act on. Otherwise reply, if possible, and return None."""
        state = self._state
        if not state.votes or self._reply_if_decided(sender, space, number):
            return None
        instance = self._instances.obtain(space, number)
        if ballot < instance.ballot:
            state.post(sender, Nack(instance.ballot, space, number))
            return None
        return instance

    def on_preaccept(self, sender: ReplicaId, message: PreAccept) -> None:
        """Pre-accept a leader's proposal, adding the interfering instances known here."""
        state, instances = self._state, self._instances
        instance = self._admit(sender, message.space, message.number, state.first_ballot)
        if instance is None:
            return
        if instance.phase is Phase.UNKNOWN:
            instances.prepare(instance, message.value, None)
            instance.dependencies = instances.dependencies(instance, message.initial)
            instance.phase = Phase.PREACCEPTED
            instances.learn(instance, message.value, message.initial)
            state.save(instance)
        if instance.phase is Phase.PREACCEPTED:
            same = instance.dependencies == message.initial
            state.post(sender, PreAccepted(message.space, message.number, () if same else instance.dependencies))

    def on_accept(self, sender: ReplicaId, message: Accept) -> None:
        """Vote for a value or no-op, unless a higher ballot was promised."""
        state, instances = self._state, self._instances
        instance = self._admit(sender, message.space, message.number, message.ballot)
        if instance is None:
            return
        if message.value:
            instances.learn(instance, message.value)
        elif not message.noop and instance.value is None:
            return
        if message.ballot > instance.ballot:
            self._rounds.drop(instance)
        instance.ballot = instance.voted = message.ballot
        instance.phase = Phase.ACCEPTED
        instance.noop = message.noop
        instance.dependencies = message.dependencies
        instance.due = state.now + instances.recovery_timeout(instance)
        state.save(instance)
        state.post(sender, Accepted(message.ballot, message.space, message.number))

    def on_commit(self, sender: ReplicaId, message: Commit) -> None:
        """Learn a decision. It holds whatever was promised or voted for here."""
        instances = self._instances
        if instances.has_executed(message.space, message.number):
            return
        instance = instances.obtain(message.space, message.number)
        if instance.decided:
            assert instance.noop == message.noop, f"two decisions for {instance}"
            assert instance.dependencies == message.dependencies, f"two decisions for {instance}"
            return
        if message.value:
            instances.learn(instance, message.value)
        elif not message.noop and instance.value is None:
            self._state.post(sender, Fetch(message.space, message.number))
            return
        self._rounds.learned(instance, message.noop, message.dependencies)

    # ------------------------------------------------------------------------------------------------------- recoveries

    def on_recover(self, sender: ReplicaId, message: Recover) -> None:
        """Promise a recovery's ballot, and report this replica's state of the instance."""
        state = self._state
        instance = self._admit(sender, message.space, message.number, message.ballot)
        if instance is None:
            return
        voted = self._promise(instance, message.ballot)
        state.post(
            sender,
            RecoverReply(
                message.ballot,
                message.space,
                message.number,
                voted,
                instance.phase,
                instance.noop,
                instance.value or b"",
                instance.dependencies,
                instance.initial,
            ),
        )

    def _promise(self, instance: Instance, ballot: Ballot) -> Ballot:
        """Promise ``ballot``, and return the ballot of the last vote."""
        if ballot > instance.ballot:
            self._rounds.drop(instance)
            instance.ballot = ballot
            # Give that recovery time to finish: the more, the more often this replica's own attempts have failed.
            instance.due = max(instance.due, self._state.now + self._instances.recovery_timeout(instance))
            self._state.save(instance)
        return instance.voted

    def on_validate(self, sender: ReplicaId, message: Validate) -> None:
        """Report the instances that conflict with a possible fast-path decision of this one.

        Executed instances are checked by their keys (`history`). If those were dropped, the reply is marked partial.
        """
        state, instances = self._state, self._instances
        instance = self._admit(sender, message.space, message.number, message.ballot)
        if instance is None or message.ballot != instance.ballot:
            return
        instances.learn(instance, message.value, message.initial)
        assert instance.access is not None
        against = []
        for other in instances.beyond(message.initial):
            if other is instance or other.access is None:
                continue
            if other.decided:
                if other.noop or other.dependencies[instance.rank] >= instance.number:
                    continue
            elif other.initial is None or other.initial[instance.rank] >= instance.number:
                continue
            if instance.access.interferes(other.access):
                against.append((other.space, other.number, other.decided))
        executed = instances.executed_conflict(instance)
        if executed is not None:
            against.append((*executed, True))
        answer = PartialValidateReply if instances.is_blind(instance) else ValidateReply
        state.post(sender, answer(message.ballot, message.space, message.number, tuple(against)))
