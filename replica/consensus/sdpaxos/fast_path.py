"""The SDPaxos fast path for up to three replicas: the sequencer's vote and the local one decide an order slot.

The sequencer's `Commit` would arrive one round trip later, so an equivalent one is passed to the local order log.
"""

from __future__ import annotations

from collections import deque

from replica.consensus.ballots import NEVER, Ballot
from replica.consensus.interface import Ticket
from replica.consensus.multipaxos.messages import Accepted, Commit

from .messages import SequencerVote


class FastPath:
    """Tracks the local and the sequencer's votes on order slots at the current ballot."""

    def __init__(self) -> None:
        self._ballot = NEVER
        self._own: set[int] = set()
        self._sequencer: set[int] = set()
        self._waiting: deque[tuple[Ticket, Accepted]] = deque()
        """Local votes that are not durable yet."""
        self._reported = 0
        """The last slot reported as decided."""

    def cast(self, accepted: Accepted, ticket: Ticket) -> None:
        """Record a local vote that is durable with `ticket`."""
        self._waiting.append((ticket, accepted))

    def heard(self, voted: SequencerVote) -> None:
        """Record a durable vote of the sequencer."""
        if self._enter(voted.ballot):
            self._sequencer.update(range(voted.first, voted.first + voted.count))

    def _enter(self, ballot: Ballot) -> bool:
        """Switch to `ballot` if it is higher. Return False if it is stale."""
        if ballot > self._ballot:
            self._ballot = ballot
            self._own.clear()
            self._sequencer.clear()
            self._reported = 0
        return ballot == self._ballot

    def decided(self, durable: Ticket, known: int) -> Commit | None:
        """Return a `Commit` for the newly decided slots that directly follow the decided prefix `known`, if any."""
        while self._waiting and self._waiting[0][0] <= durable:
            accepted = self._waiting.popleft()[1]
            if self._enter(accepted.ballot):
                self._own.update(range(accepted.first, accepted.first + accepted.count))
        if not self._own or not self._sequencer:
            return None
        for votes in (self._own, self._sequencer):
            votes.difference_update([slot for slot in votes if slot <= known])
        last = known
        while last + 1 in self._own and last + 1 in self._sequencer:
            last += 1
        if last <= max(known, self._reported):
            return None
        self._reported = last
        return Commit(self._ballot, last)
