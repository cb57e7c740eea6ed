"""A decree: one question that the members of an epoch answer once, by single-decree Paxos.

Any member may propose. Promise and vote are durable before they are told, those of the proposer too, and a ballot is
promised by the replica that it names before anybody hears of it. Two proposers who outbid each other wait for a while
that chance decides. Nothing is sent while nobody proposes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

from replica.consensus.ballots import Ballot, no_ballot
from replica.consensus.interface import Message, Put, ReplicaId, Ticket
from replica.consensus.step import StepState

from .messages import (
    TABLE,
    DecreeAccept,
    DecreeAccepted,
    DecreeDecided,
    DecreeNack,
    DecreePrepare,
    DecreePromise,
    DecreeRecord,
    subject_key,
)

ValueFactory: TypeAlias = Callable[[Mapping[ReplicaId, bytes]], bytes]
"""Makes the value to propose of what a quorum has to say on the subject, where nothing may have been decided."""

RETRY_INTERVALS: Final = 2.0
"""A proposal is made anew after so many pauses, and up to twice as many."""


class _Attempt:
    """A proposal of this replica at one ballot."""

    __slots__ = ("ballot", "due", "own", "pledges", "ticket", "value", "votes")

    def __init__(self, ballot: Ballot, own: DecreePromise, ticket: Ticket, due: float) -> None:
        self.ballot = ballot
        self.own = own
        self.ticket = ticket
        """When the own promise, or then the own vote, is durable."""
        self.due = due
        self.pledges: dict[ReplicaId, DecreePromise] = {}
        self.value = b""
        """What is being voted on; empty while promises are gathered."""
        self.votes: set[ReplicaId] = set()


class Decree:
    """One replica's part in it."""

    def __init__(
        self,
        turn: StepState,
        subject: int,
        suffices: Callable[[AbstractSet[ReplicaId]], bool],
        *,
        pause_s: float,
        report: Callable[[], bytes | None] = lambda: b"",
    ) -> None:
        """``suffices`` says which members are a quorum, any two of which meet. ``report`` is what this replica has to
        say on the subject; while that is None it promises nothing."""
        self._turn = turn
        self._subject = subject
        self._suffices = suffices
        self._pause_s = pause_s
        self._report = report
        self._key = subject_key(turn.epoch, subject)
        self._promised = self._voted = self._beyond = no_ballot(turn.epoch)
        self._value = b""
        self.decided: bytes | None = None
        """The answer, once this replica knows it."""
        self.ticket: Ticket = 0
        """When that is durable here."""
        self._make: ValueFactory | None = None
        self._attempt: _Attempt | None = None
        self._due = 0.0

    def restore(self) -> None:
        """Go on from the disk. Raises `CorruptRecord`."""
        record = self._turn.stable.get(TABLE, self._key)
        if isinstance(record, DecreeRecord):
            self._promised, self._voted, self._value = record.promised, record.voted, record.value
            self.decided = record.value if record.decided else None

    @property
    def proposing(self) -> bool:
        """Does this replica want an answer that it does not know yet?"""
        return self._make is not None and self.decided is None

    def _write(self) -> None:
        record = DecreeRecord(self._promised, self._voted, self._value, self.decided is not None)
        self._turn.writes.append(Put(TABLE, self._key, record))

    def _patience(self) -> float:
        return self._pause_s * RETRY_INTERVALS * (1.0 + self._turn.randomness.random())

    # -------------------------------------------------------------------------------------------------------- proposing

    def propose(self, make: ValueFactory, *, after_s: float = 0.0) -> None:
        """Have it decided, and go on until it is or `give_up`; begin after so long, so that others may come first."""
        if self._make is None:
            self._make = make
            self._due = self._turn.now + after_s

    def give_up(self) -> None:
        """Propose no more. What has been voted for may be decided all the same, when somebody else proposes."""
        self._make = self._attempt = None

    def settle(self) -> None:
        """The turn ends: count what the own disk has, and propose (again) when it is time."""
        turn = self._turn
        if not self.proposing or not turn.voting:
            return
        attempt = self._attempt
        if attempt is None or turn.now >= attempt.due:
            if turn.now >= self._due:
                self._begin()
            attempt = self._attempt
        if attempt is not None and 0 < attempt.ticket <= turn.durable:
            attempt.ticket = 0
            if not attempt.value:
                self._pledged(turn.replica, attempt.own)
            else:
                self._is_voted(turn.replica, attempt.ballot)

    def _begin(self) -> None:
        turn = self._turn
        report = self._report()
        if report is None:
            return
        ballot = max(self._promised, self._beyond).successor(turn.replica)
        self._promised = self._beyond = ballot
        self._write()
        own = DecreePromise(self._subject, ballot, self._voted, self._value, report)
        self._attempt = _Attempt(ballot, own, turn.written, turn.now + self._patience())
        turn.broadcast(DecreePrepare(self._subject, ballot), turn.written)

    def _pledged(self, sender: ReplicaId, message: DecreePromise) -> None:
        attempt = self._attempt
        if attempt is None or attempt.ballot != message.ballot or attempt.value:
            return
        attempt.pledges[sender] = message
        if not self._suffices(attempt.pledges.keys()):
            return
        assert self._make is not None
        highest = max(attempt.pledges.values(), key=lambda pledge: (bool(pledge.value), pledge.voted))
        reports = {replica: pledge.report for replica, pledge in attempt.pledges.items()}
        turn = self._turn
        attempt.value = self._value = highest.value or self._make(reports)
        self._voted = attempt.ballot
        self._write()
        attempt.ticket = turn.written
        turn.broadcast(DecreeAccept(self._subject, attempt.ballot, attempt.value), turn.written)

    def _is_voted(self, sender: ReplicaId, ballot: Ballot) -> None:
        attempt = self._attempt
        if attempt is None or attempt.ballot != ballot or not attempt.value:
            return
        attempt.votes.add(sender)
        if self._suffices(attempt.votes):
            self._decide(attempt.value)

    def _decide(self, value: bytes) -> None:
        if self.decided is not None:
            assert self.decided == value, "a decree was decided twice"
            return
        self.decided = self._value = value
        self._attempt = None
        self._write()
        self.ticket = self._turn.written
        self.tell_all()

    # ---------------------------------------------------------------------------------------------------------- hearing

    def tell_all(self) -> None:
        """Say what was decided."""
        if self.decided is not None:
            self._turn.broadcast(DecreeDecided(self._subject, self.decided))

    def hear(self, sender: ReplicaId, message: Message) -> None:
        """A message on this subject."""
        turn = self._turn
        if isinstance(message, DecreeDecided):
            self._decide(message.value)
        elif self.decided is not None:
            turn.send(sender, DecreeDecided(self._subject, self.decided))
        elif isinstance(message, DecreePromise):
            self._pledged(sender, message)
        elif isinstance(message, DecreeAccepted):
            self._is_voted(sender, message.ballot)
        elif isinstance(message, DecreeNack):
            self._yield_to(message.ballot)
        elif turn.voting and isinstance(message, DecreePrepare | DecreeAccept):
            self._asked(sender, message)

    def _yield_to(self, ballot: Ballot) -> None:
        self._beyond = max(self._beyond, ballot)
        if self._attempt is not None and self._attempt.ballot < ballot:
            self._attempt = None
            self._due = self._turn.now + self._patience()

    def _asked(self, sender: ReplicaId, message: DecreePrepare | DecreeAccept) -> None:
        turn, ballot = self._turn, message.ballot
        if ballot < self._promised:
            turn.send(sender, DecreeNack(self._subject, self._promised))
            return
        report = self._report()
        if report is None:
            return
        self._yield_to(ballot)
        if isinstance(message, DecreeAccept):
            self._promised = self._voted = ballot
            self._value = message.value
            self._write()
            turn.send(sender, DecreeAccepted(self._subject, ballot), turn.written)
            return
        if ballot > self._promised:
            self._promised = ballot
            self._write()
        turn.send(sender, DecreePromise(self._subject, ballot, self._voted, self._value, report), turn.written)
