"""Vote notices: followers count the votes themselves, instead of waiting for the leader's commit.

The leader's notice names the responders at the time of the proposal. One that joins later is given a threshold that
covers the slot, so its vote is not needed. Lost notices are not repeated, since the commit follows anyway.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from replica.consensus.interface import ReplicaId, Send
from replica.consensus.multipaxos.log import Log
from replica.consensus.multipaxos.messages import Accept, Accepted
from replica.consensus.multipaxos.state import PaxosState
from replica.consensus.slots.values import is_seal

from .messages import VoteNotice


class Tally(msgspec.Struct):
    """The votes for one slot. `responders` is None until the leader's notice arrives."""

    voters: set[ReplicaId]
    responders: tuple[ReplicaId, ...] | None = None


class VoteNotices:
    """Sends this replica's notices, and counts those of its peers within the log's window."""

    def __init__(self, state: PaxosState, log: Log) -> None:
        self._state = state
        self._log = log
        self._ballot = state.no_ballot
        self._tallies: dict[int, Tally] = {}

    def announce(self, responders: Collection[ReplicaId]) -> None:
        """Add a notice for each vote and proposal that this step sends."""
        state, sends = self._state, self._state.effects.sends
        followers = tuple(peer for peer in state.others if peer != state.promised.replica)
        for message in [send.message for send in sends] if followers else ():
            if isinstance(message, Accepted) and message.ballot == state.promised:
                sends.append(Send(followers, VoteNotice(message), state.written))
            elif isinstance(message, Accept) and message.ballot == state.promised:
                vote = Accepted(message.ballot, message.first, len(message.values))
                sends.append(Send(followers, VoteNotice(vote, tuple(sorted(responders))), state.written))

    def on_notice(self, voter: ReplicaId, notice: VoteNotice) -> None:
        """Count a vote at the promised ballot."""
        log, vote = self._log, notice.vote
        if vote.ballot != self._state.promised:
            return
        if vote.ballot != self._ballot:
            self._ballot, self._tallies = vote.ballot, {}
        elif len(self._tallies) > 2 * log.window.capacity:
            self._tallies = {slot: tally for slot, tally in self._tallies.items() if slot > log.decided}
        for slot in range(max(vote.first, log.decided + 1), min(vote.first + vote.count, log.reach)):
            tally = self._tallies.setdefault(slot, Tally({self._state.replica}))
            tally.voters.add(voter)
            if voter == vote.ballot.replica:
                tally.responders = notice.responders

    def learn(self) -> None:
        """Decide the next slots that have all their votes. A seal is left to the leader, which must report it."""
        state, log = self._state, self._log
        log.advance_decided()
        while (tally := self._tallies.get(log.decided + 1)) is not None and self._is_complete(tally):
            entry = log.window.entries.get(log.decided + 1)
            if entry is None or entry.ballot != self._ballot or entry.ticket > state.durable or is_seal(entry.value):
                return
            del self._tallies[log.decided + 1]
            entry.decided = True
            log.advance_decided()

    def _is_complete(self, tally: Tally) -> bool:
        voters, responders = tally.voters, tally.responders
        return responders is not None and voters.issuperset(responders) and self._state.quorums.phase2(voters)
