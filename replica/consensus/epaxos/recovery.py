"""EPaxos recovery: determines what may have been decided for an instance that its leader did not finish.

The rules are those of `EPaxos*` (Ryabinin, Gotsman, Sutra 2025). At its own ballot, the recovering replica asks a
quorum Q for its state of the instance, and applies the first rule that matches:

1. The instance is decided: adopt the decision.
2. A replica has voted: propose the value with the highest ballot *of a vote* again. Later promises are irrelevant;
   confusing the two is the error of the original protocol (Sutra 2020).
3. The leader is in Q and has not decided: it never will, so nothing was decided. Propose a no-op.
4. Fewer than ``|Q| - e`` members of Q pre-accepted it with only its initial dependencies: no fast quorum can have.
   Propose a no-op.
5. Otherwise a fast decision for the value with its initial dependencies is possible and must be preserved. But two
   interfering instances must never be decided without one depending on the other. So Q is asked for *conflicts*:
   instances that interfere, are not among its dependencies and do not depend on it.
    - There are none: propose the value.
    - One is decided: there cannot have been a fast quorum. Propose a no-op.
    - Exactly ``|Q| - e`` pre-accepted it as above, so the fast quorum would have to include every replica outside Q,
      and the leader of a conflict is outside Q: that is impossible. Propose a no-op.
    - Otherwise wait for the conflicts to be decided. Broadcast that, with the number of pre-accepts, so that recoveries
      that wait for *this* instance can tell whether theirs can have been decided.

Waiting ends when a conflict is decided and still conflicts (no-op); when all are decided and none does (the value);
when a conflict itself waits with so many pre-accepts that no fast quorum is left for this instance (no-op); or when a
late reply from outside Q resolves it. Otherwise the recovery times out and a new ballot is tried. "So many" follows
from this: the replicas that pre-accepted the other instance unchanged, and its leader, cannot be in a fast quorum of
this one, and at most ``e`` replicas are outside a fast quorum.

A replica keeps the keys of executed instances after their records are gone (`history`). If it had to drop those, it may
not know whether an instance interferes with the value: it is *blind*. That is harmless if at least f replicas
pre-accepted the value with its initial dependencies. With the leader they are f + 1, and so have a member in every
quorum, including the one that decided the other instance. Either that member saw the other instance first, and would
have added it to the value's dependencies; or it saw the value first, so the other instance depends on it and cannot
have been executed before it was decided. So no executed instance conflicts.

If fewer did, the recovery waits for replies from outside Q, until either enough have pre-accepted or rule 4 holds for
all that replied. One of the two is true once all but the leader have replied, since ``n - 1 - e >= f``.

A replica recovers only while it receives messages from a quorum. One that does not can finish nothing, but its ballots
would repeatedly preempt a replica that could: when it reaches only that replica (the hub of a partition), or when it
can send but not receive. So it tries once, and not again until it has received from a quorum.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.interface import ReplicaId

from .execution import Execution
from .instance import Instance
from .instances import Instances
from .messages import (
    Dependencies,
    InstanceId,
    Nack,
    PartialValidateReply,
    Phase,
    Recover,
    RecoverReply,
    Validate,
    ValidateReply,
    Waiting,
)
from .rounds import Rounds
from .state import EPaxosState

RECOVERIES_MAX: Final = 256
"""Concurrent recoveries."""

GAPS_MAX: Final = 64
"""Missing numbers of a space examined in one tick."""


class RecoveryStage(Enum):
    PREPARING = "preparing"
    VALIDATING = "validating"
    WAITING = "waiting"


class Attempt(msgspec.Struct, eq=False):
    """One recovery at one ballot."""

    instance: Instance
    ballot: Ballot
    sent_at: float
    until: float
    stage: RecoveryStage = RecoveryStage.PREPARING
    answers: dict[ReplicaId, RecoverReply] = {}
    quorum: frozenset[ReplicaId] = frozenset()
    votes: int = 0
    """The number of pre-accepts with the initial dependencies in the quorum."""
    validated: set[ReplicaId] = set()
    against: dict[InstanceId, bool] = {}
    """The conflicting instances, and whether each is decided."""
    blind: bool = False
    """True if an executed and forgotten instance may conflict too."""


def _unchanged(attempt: Attempt) -> list[RecoverReply]:
    """Return the replies that are pre-accepts with only the initial dependencies."""
    return [
        answer
        for _, answer in sorted(attempt.answers.items())
        if answer.phase is Phase.PREACCEPTED and answer.dependencies == answer.initial
    ]


class Recovery:
    def __init__(self, state: EPaxosState, instances: Instances, rounds: Rounds, execution: Execution) -> None:
        self._state = state
        self._instances = instances
        self._rounds = rounds
        self._execution = execution
        self.attempts: dict[InstanceId, Attempt] = {}
        self._present = {*state.members}
        """The members heard from since ``_asked_at``; initially all."""
        self._asked_at = 0.0
        """When this replica last began recoveries after receiving from a quorum."""
        self._votes_waiting: dict[InstanceId, int] = {}
        """The reported number of pre-accepts of each instance whose recovery is waiting."""

    # --------------------------------------------------------------------------------------------------------- starting

    def tick(self) -> None:
        """Start overdue recoveries, retransmit unanswered requests, and abandon attempts that timed out."""
        state, instances = self._state, self._instances
        if not state.votes:
            return
        for attempt in list(self.attempts.values()):
            if not self._is_current(attempt):
                continue
            if state.now >= attempt.until:
                self._give_up(attempt)
            elif state.now >= attempt.sent_at + state.options.retransmit_s:
                attempt.sent_at = state.now
                self._retransmit(attempt)
        for name in self._execution.blockers:
            self._track(name)
        for space in instances.spaces:
            if space.highest > space.decided:
                for number in range(space.decided + 1, min(space.highest, space.decided + GAPS_MAX) + 1):
                    self._track((space.replica, number))
        for instance in [instance for instance in instances.undecided.values() if instance.due <= state.now]:
            if len(self.attempts) >= RECOVERIES_MAX:
                break
            if instance.id not in self.attempts and not self._rounds.coordinates(instance):
                if not self._reaches_quorum():
                    break
                self.begin(instance)

    def end(self) -> None:
        """Abandon all attempts because this replica freezes. They must be started again later."""
        self.attempts.clear()

    def _track(self, name: InstanceId) -> None:
        """Create an instance that is missing or blocks another, so that it becomes due for recovery."""
        if not self._instances.has_executed(*name):
            self._instances.obtain(*name)

    def heard_from(self, member: ReplicaId) -> None:
        """Record any message from a member. All members send `Progress` regularly."""
        self._present.add(member)

    def _reaches_quorum(self) -> bool:
        """Return True if a quorum was heard from since the last recoveries began, or if they only just began."""
        state = self._state
        if state.quorums.phase1(self._present):
            self._present = {state.replica}
            self._asked_at = state.now
            return True
        return state.now < self._asked_at + state.options.recovery_s

    def begin(self, instance: Instance) -> None:
        """Recover the instance at a new ballot."""
        state = self._state
        ballot = max(instance.ballot, instance.beyond).successor(state.replica)
        instance.ballot = instance.beyond = ballot
        instance.tries += 1
        state.save(instance)
        state.counters["recoveries"] += 1
        until = state.now + self._instances.recovery_timeout(instance)
        self.attempts[instance.id] = Attempt(instance, ballot, state.now, until)
        state.post_everywhere(Recover(ballot, instance.space, instance.number))

    def _is_current(self, attempt: Attempt) -> bool:
        """Return True unless a decision or another ballot has superseded the attempt, in which case remove it."""
        instance = attempt.instance
        if (
            instance.ballot == attempt.ballot
            and not instance.decided
            and self._instances.find(*instance.id) is instance
            and self.attempts.get(instance.id) is attempt
        ):
            return True
        if self.attempts.get(instance.id) is attempt:
            del self.attempts[instance.id]
        return False

    def _give_up(self, attempt: Attempt) -> None:
        del self.attempts[attempt.instance.id]
        attempt.instance.due = self._state.now

    def _retransmit(self, attempt: Attempt) -> None:
        state, instance = self._state, attempt.instance
        # Keep asking the silent members: a late reply can resolve a waiting recovery. Each reply carries the value, so
        # a repeated request would fill a slow link with copies.
        silent = [
            member
            for member in state.others
            if member not in attempt.answers and not state.links[member].is_transferring(state.now)
        ]
        state.post_some(silent, Recover(attempt.ballot, instance.space, instance.number))
        if attempt.stage is RecoveryStage.VALIDATING:
            self._validate(attempt, [member for member in state.others if member in attempt.quorum - attempt.validated])
        elif attempt.stage is RecoveryStage.WAITING:
            state.post_all(Waiting(instance.space, instance.number, attempt.votes))

    def on_nack(self, message: Nack) -> None:
        """Back off, because another replica recovers the instance at a higher ballot."""
        instance = self._instances.find(message.space, message.number)
        if instance is None:
            return
        instance.beyond = max(instance.beyond, message.ballot)
        attempt = self.attempts.get(instance.id)
        if attempt is not None and message.ballot > attempt.ballot:
            del self.attempts[instance.id]
            instance.due = self._state.now + self._instances.recovery_timeout(instance)

    # ---------------------------------------------------------------------------------------------- collecting promises

    def on_recover_reply(self, sender: ReplicaId, message: RecoverReply) -> None:
        """Collect a promise with its sender's state of the instance."""
        attempt = self.attempts.get((message.space, message.number))
        if attempt is None or attempt.ballot != message.ballot or not self._is_current(attempt):
            return
        if sender in attempt.answers:
            return
        attempt.answers[sender] = message
        if attempt.stage is RecoveryStage.PREPARING:
            if self._state.quorums.phase1(attempt.answers.keys()):
                self._apply_rules(attempt)
        elif attempt.stage is RecoveryStage.WAITING:
            self._on_late_reply(attempt, sender)

    def _on_late_reply(self, attempt: Attempt, sender: ReplicaId) -> None:
        """Apply a reply from outside the quorum to a waiting recovery."""
        message = attempt.answers[sender]
        if message.phase is Phase.ACCEPTED:
            self._propose(attempt, message.noop, message.value, message.dependencies)
            return
        votes = len(_unchanged(attempt))
        if sender == message.space or votes < len(attempt.answers) - self._state.quorums.e:
            self._propose_noop(attempt)
            return
        attempt.votes = votes
        attempt.blind &= not self._in_every_quorum(attempt)

    def _apply_rules(self, attempt: Attempt) -> None:
        state, instance = self._state, attempt.instance
        attempt.quorum = frozenset(attempt.answers)
        answers = list(attempt.answers.values())
        highest = max(answer.voted for answer in answers)
        for answer in answers:
            if answer.voted == highest and answer.phase is Phase.ACCEPTED:
                self._propose(attempt, answer.noop, answer.value, answer.dependencies)
                return
        same = _unchanged(attempt)
        if instance.space in attempt.quorum or not same or len(same) < len(attempt.quorum) - state.quorums.e:
            self._propose_noop(attempt)
            return
        state.counters["validations"] += 1
        attempt.votes = len(same)
        attempt.stage = RecoveryStage.VALIDATING
        initial = same[0].initial
        assert initial is not None
        self._instances.learn(instance, same[0].value, initial)
        self._validate(attempt, sorted(attempt.quorum))

    def _validate(self, attempt: Attempt, to: list[ReplicaId]) -> None:
        state, instance = self._state, attempt.instance
        assert instance.value is not None
        assert instance.initial is not None
        message = Validate(attempt.ballot, instance.space, instance.number, instance.value, instance.initial)
        state.post_some([member for member in to if member != state.replica], message)
        if state.replica in to:
            state.post(state.replica, message)

    def on_validate_reply(self, sender: ReplicaId, message: ValidateReply | PartialValidateReply) -> None:
        """Collect the conflicts that a member of the quorum reports."""
        attempt = self.attempts.get((message.space, message.number))
        if attempt is None or attempt.ballot != message.ballot or not self._is_current(attempt):
            return
        if attempt.stage is not RecoveryStage.VALIDATING or sender not in attempt.quorum:
            return
        attempt.validated.add(sender)
        for space, number, decided in message.against:
            attempt.against[space, number] = attempt.against.get((space, number), False) or decided
        attempt.blind |= isinstance(message, PartialValidateReply) and not self._in_every_quorum(attempt)
        if attempt.validated != attempt.quorum:
            return
        if not attempt.against and not attempt.blind:
            self._propose_value(attempt)
        elif any(attempt.against.values()) or (
            attempt.votes == len(attempt.quorum) - self._state.quorums.e
            and any(space not in attempt.quorum for space, _ in attempt.against)
        ):
            self._propose_noop(attempt)
        else:
            attempt.stage = RecoveryStage.WAITING
            self._state.counters["waits"] += 1
            self._state.post_all(Waiting(*attempt.instance.id, attempt.votes))
            self._votes_waiting[attempt.instance.id] = attempt.votes
            for name in attempt.against:
                self._track(name)
            for member in [member for member in attempt.answers if member not in attempt.quorum]:
                if attempt is self.attempts.get(attempt.instance.id):
                    self._on_late_reply(attempt, member)

    def _in_every_quorum(self, attempt: Attempt) -> bool:
        """Return True if every quorum has a member, possibly the leader, that pre-accepted the value unchanged."""
        return attempt.votes >= self._state.quorums.f

    # ---------------------------------------------------------------------------------------------------------- waiting

    def on_waiting(self, message: Waiting) -> None:
        """Record that a peer's recovery of an instance is waiting."""
        name = (message.space, message.number)
        if not self._instances.has_executed(*name):
            self._votes_waiting[name] = max(message.votes, self._votes_waiting.get(name, 0))

    def advance(self) -> None:
        """At the end of a step, check whether the waiting recoveries can proceed."""
        for attempt in [attempt for attempt in self.attempts.values() if attempt.stage is RecoveryStage.WAITING]:
            if self._is_current(attempt):
                self._check_conflicts(attempt)
        if len(self._votes_waiting) > 4 * RECOVERIES_MAX:
            for name in [name for name in self._votes_waiting if self._instances.has_executed(*name)]:
                del self._votes_waiting[name]

    def _check_conflicts(self, attempt: Attempt) -> None:
        instance, instances = attempt.instance, self._instances
        open_ = attempt.blind
        for space, number in list(attempt.against):
            if instances.has_executed(space, number):
                if instances.executed_conflict(instance) is not None:
                    self._propose_noop(attempt)
                    return
                # It no longer conflicts, unless its keys have been forgotten here.
                del attempt.against[space, number]
                attempt.blind |= instances.is_blind(instance) and not self._in_every_quorum(attempt)
                open_ |= attempt.blind
                continue
            other = instances.obtain(space, number)
            if other.decided:
                if not other.noop and other.dependencies[instance.rank] < instance.number:
                    self._propose_noop(attempt)
                    return
            elif self._votes_waiting.get(other.id, -1) >= self._state.quorums.e:
                self._propose_noop(attempt)
                return
            else:
                open_ = True
        if not open_:
            self._propose_value(attempt)

    # ---------------------------------------------------------------------------------------------------------- outcome

    def _propose_value(self, attempt: Attempt) -> None:
        instance = attempt.instance
        assert instance.value is not None
        assert instance.initial is not None
        self._state.counters["kept"] += 1
        self._propose(attempt, False, instance.value, instance.initial)

    def _propose_noop(self, attempt: Attempt) -> None:
        self._propose(attempt, True, b"", self._state.no_dependencies)

    def _propose(self, attempt: Attempt, noop: bool, value: bytes, dependencies: Dependencies) -> None:
        """End the recovery by starting the accept phase with its outcome."""
        instance = attempt.instance
        del self.attempts[instance.id]
        holders = {member for member, answer in attempt.answers.items() if answer.value} | attempt.validated
        holders.add(self._state.replica)
        if not noop:
            self._instances.learn(instance, value)
        self._rounds.accept(instance, attempt.ballot, noop, dependencies, holders=holders)

    def check(self) -> None:
        assert len(self.attempts) <= RECOVERIES_MAX
        for name, attempt in self.attempts.items():
            assert name == attempt.instance.id
            assert attempt.ballot.replica == self._state.replica
            assert not self._rounds.coordinates(attempt.instance) or attempt.instance.ballot != attempt.ballot
            assert attempt.validated <= attempt.quorum or attempt.stage is RecoveryStage.PREPARING
