"""Single-decree Paxos: the members of an epoch decide one value on one subject.

Any member may propose. Promises and votes, including the proposer's own, are durable before they are sent, and a
replica promises its own ballot before it announces it. Duelling proposers back off for a random time. No messages are
sent while there is no proposal.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

import msgspec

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
"""Builds the value to propose from a quorum's reports, when no earlier value can have been decided."""

RETRY_INTERVALS: Final = 2.0
"""A proposal is retried after this many intervals, up to twice as many."""


class _Attempt(msgspec.Struct, eq=False):
    """A proposal of this replica at one ballot."""

    ballot: Ballot
    own: DecreePromise
    ticket: Ticket
    """The ticket of this replica's own promise, and then of its vote."""
    due: float
    promises: dict[ReplicaId, DecreePromise] = {}
    value: bytes = b""
    """The value being voted on; empty during phase 1."""
    votes: set[ReplicaId] = set()


class Decree:
    """One replica's proposer, acceptor and learner for a decree."""

    def __init__(
        self,
        turn: StepState,
        subject: int,
        suffices: Callable[[AbstractSet[ReplicaId]], bool],
        *,
        pause_s: float,
        report: Callable[[], bytes | None] = lambda: b"",
    ) -> None:
        """``suffices`` is the quorum predicate; any two quorums must intersect. ``report`` returns the data that this
        replica attaches to its promise; while it returns None, the replica promises nothing.
        """
        self._state = turn
        self._subject = subject
        self._is_quorum = suffices
        self._pause_s = pause_s
        self._report = report
        self._key = subject_key(turn.epoch, subject)
        self._promised = self._voted = self._highest_seen = no_ballot(turn.epoch)
        self._value = b""
        self.decided: bytes | None = None
        """The decided value, once this replica knows it."""
        self.ticket: Ticket = 0
        """The ticket under which the decision is durable."""
        self._make: ValueFactory | None = None
        self._attempt: _Attempt | None = None
        self._due = 0.0

    def restore(self) -> None:
        """Load the promise, vote and decision from stable storage. Raises `CorruptRecord`."""
        record = self._state.stable.get(TABLE, self._key)
        if isinstance(record, DecreeRecord):
            self._promised, self._voted, self._value = record.promised, record.voted, record.value
            self.decided = record.value if record.decided else None

    @property
    def proposing(self) -> bool:
        """True while this replica is proposing and knows no decision."""
        return self._make is not None and self.decided is None

    def _write(self) -> None:
        record = DecreeRecord(self._promised, self._voted, self._value, self.decided is not None)
        self._state.writes.append(Put(TABLE, self._key, record))

    def _backoff(self) -> float:
        return self._pause_s * RETRY_INTERVALS * (1.0 + self._state.randomness.random())

    # -------------------------------------------------------------------------------------------------------- proposing

    def propose(self, make: ValueFactory, *, after_s: float = 0.0) -> None:
        """Propose until a value is decided or `give_up` is called. Wait ``after_s`` to let others go first."""
        if self._make is None:
            self._make = make
            self._due = self._state.now + after_s

    def give_up(self) -> None:
        """Stop proposing. A value that has votes may still be decided by another proposer."""
        self._make = self._attempt = None

    def settle(self) -> None:
        """At the end of a step, count this replica's durable promise or vote, and start an attempt if one is due."""
        state = self._state
        if not self.proposing or not state.voting:
            return
        attempt = self._attempt
        if attempt is None or state.now >= attempt.due:
            if state.now >= self._due:
                self._begin()
            attempt = self._attempt
        if attempt is not None and 0 < attempt.ticket <= state.durable:
            attempt.ticket = 0
            if not attempt.value:
                self._on_promise(state.replica, attempt.own)
            else:
                self._on_accepted(state.replica, attempt.ballot)

    def _begin(self) -> None:
        state = self._state
        report = self._report()
        if report is None:
            return
        ballot = max(self._promised, self._highest_seen).successor(state.replica)
        self._promised = self._highest_seen = ballot
        self._write()
        own = DecreePromise(self._subject, ballot, self._voted, self._value, report)
        self._attempt = _Attempt(ballot, own, state.written, state.now + self._backoff())
        state.broadcast(DecreePrepare(self._subject, ballot), state.written)

    def _on_promise(self, sender: ReplicaId, message: DecreePromise) -> None:
        attempt = self._attempt
        if attempt is None or attempt.ballot != message.ballot or attempt.value:
            return
        attempt.promises[sender] = message
        if not self._is_quorum(attempt.promises.keys()):
            return
        assert self._make is not None
        highest = max(attempt.promises.values(), key=lambda promise: (bool(promise.value), promise.voted))
        reports = {replica: promise.report for replica, promise in attempt.promises.items()}
        state = self._state
        attempt.value = self._value = highest.value or self._make(reports)
        self._voted = attempt.ballot
        self._write()
        attempt.ticket = state.written
        state.broadcast(DecreeAccept(self._subject, attempt.ballot, attempt.value), state.written)

    def _on_accepted(self, sender: ReplicaId, ballot: Ballot) -> None:
        attempt = self._attempt
        if attempt is None or attempt.ballot != ballot or not attempt.value:
            return
        attempt.votes.add(sender)
        if self._is_quorum(attempt.votes):
            self._decide(attempt.value)

    def _decide(self, value: bytes) -> None:
        if self.decided is not None:
            assert self.decided == value, "a decree was decided twice"
            return
        self.decided = self._value = value
        self._attempt = None
        self._write()
        self.ticket = self._state.written
        self.tell_all()

    # --------------------------------------------------------------------------------------------------------- messages

    def tell_all(self) -> None:
        """Broadcast the decision, if there is one."""
        if self.decided is not None:
            self._state.broadcast(DecreeDecided(self._subject, self.decided))

    def hear(self, sender: ReplicaId, message: Message) -> None:
        """Handle a message on this subject."""
        state = self._state
        if isinstance(message, DecreeDecided):
            self._decide(message.value)
        elif self.decided is not None:
            state.send(sender, DecreeDecided(self._subject, self.decided))
        elif isinstance(message, DecreePromise):
            self._on_promise(sender, message)
        elif isinstance(message, DecreeAccepted):
            self._on_accepted(sender, message.ballot)
        elif isinstance(message, DecreeNack):
            self._yield_to(message.ballot)
        elif state.voting and isinstance(message, DecreePrepare | DecreeAccept):
            self._on_request(sender, message)

    def _yield_to(self, ballot: Ballot) -> None:
        self._highest_seen = max(self._highest_seen, ballot)
        if self._attempt is not None and self._attempt.ballot < ballot:
            self._attempt = None
            self._due = self._state.now + self._backoff()

    def _on_request(self, sender: ReplicaId, message: DecreePrepare | DecreeAccept) -> None:
        state, ballot = self._state, message.ballot
        if ballot < self._promised:
            state.send(sender, DecreeNack(self._subject, self._promised))
            return
        report = self._report()
        if report is None:
            return
        self._yield_to(ballot)
        if isinstance(message, DecreeAccept):
            self._promised = self._voted = ballot
            self._value = message.value
            self._write()
            state.send(sender, DecreeAccepted(self._subject, ballot), state.written)
            return
        if ballot > self._promised:
            self._promised = ballot
            self._write()
        state.send(sender, DecreePromise(self._subject, ballot, self._voted, self._value, report), state.written)
