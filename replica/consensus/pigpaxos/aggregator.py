"""Vote aggregation at a PigPaxos relay: collects a group's votes into one reply to the leader."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from replica.consensus.ballots import Ballot
from replica.consensus.interface import ReplicaId, Ticket
from replica.consensus.multipaxos.messages import Accept, Accepted

from .messages import Votes

Round = tuple[Ballot, int, int]
"""Identifies an `Accept`: ballot, first slot, slot count. A leader proposes one value per slot and ballot."""


class PendingRound(msgspec.Struct):
    """The votes collected so far for one `Accept`."""

    missing: set[ReplicaId]
    voters: list[ReplicaId]
    due: float


class VoteAggregator:
    """The rounds that this replica is currently relaying."""

    def __init__(self, replica: ReplicaId, timeout_s: float) -> None:
        self._replica = replica
        self._timeout_s = timeout_s
        self._rounds: dict[Round, PendingRound] = {}
        self._own: dict[Ticket, list[Round]] = {}
        """The relay's own votes that are not durable yet."""

    def begin(self, accept: Accept, members: Iterable[ReplicaId], now: float) -> None:
        """Start collecting votes. If the `Accept` is a duplicate, the votes so far are kept."""
        round_ = (accept.ballot, accept.first, len(accept.values))
        if round_ not in self._rounds:
            self._rounds[round_] = PendingRound({self._replica, *members}, [], now + self._timeout_s)

    def relays(self, accepted: Accepted) -> bool:
        """Return True if this replica is collecting the votes of that round."""
        return (accepted.ballot, accepted.first, accepted.count) in self._rounds

    def vote_later(self, accepted: Accepted, ticket: Ticket) -> None:
        """Count the relay's own vote once `ticket` is durable."""
        self._own.setdefault(ticket, []).append((accepted.ballot, accepted.first, accepted.count))

    def on_durable(self, ticket: Ticket) -> Iterator[Votes]:
        """Count the relay's own votes up to `ticket`, and yield the completed replies."""
        for earlier in [each for each in self._own if each <= ticket]:
            for ballot, first, count in self._own.pop(earlier):
                yield from self.vote(self._replica, Accepted(ballot, first, count))

    def vote(self, voter: ReplicaId, accepted: Accepted) -> Iterator[Votes]:
        """Count a durable vote, and yield the reply if it is complete or the round is no longer pending."""
        round_ = (accepted.ballot, accepted.first, accepted.count)
        pending = self._rounds.get(round_)
        if pending is None:
            yield Votes(accepted, (voter,))
        elif voter in pending.missing:
            pending.missing.remove(voter)
            pending.voters.append(voter)
            if not pending.missing:
                del self._rounds[round_]
                yield Votes(accepted, tuple(pending.voters))

    def overdue(self, now: float) -> Iterator[Votes]:
        """Yield partial replies for the rounds that have timed out."""
        for round_ in [round_ for round_, pending in self._rounds.items() if pending.due <= now]:
            voters = self._rounds.pop(round_).voters
            if voters:
                yield Votes(Accepted(*round_), tuple(voters))

    @property
    def next_due(self) -> float | None:
        """The earliest deadline of a pending round."""
        return min((pending.due for pending in self._rounds.values()), default=None)

    def check(self) -> None:
        """Assert that no member is both missing and counted."""
        for pending in self._rounds.values():
            assert pending.missing, "a complete round is still pending"
            assert not pending.missing & set(pending.voters)
            assert len(set(pending.voters)) == len(pending.voters)
