"""Learns the decisions of a log from its other followers, while this replica is cut off from only its leader.

Such a leader keeps its quorum, so it is not replaced. But a replica of merged logs delivers nothing unless it learns
all of them. The peers that decline its PreVote usually hear the leader, so it polls them with ordinary catch-up
requests, which every release answers. This affects only liveness.
"""

from __future__ import annotations

from collections import deque

from replica.consensus.interface import Message, ReplicaId, Status
from replica.consensus.multipaxos.messages import CatchUp, Decided, PreVoteReply
from replica.consensus.multipaxos.options import MultiPaxosOptions
from replica.consensus.step import StepState


class IndirectLearner:
    """Decides when to poll which peer for the decided slots of one log."""

    def __init__(self, state: StepState, options: MultiPaxosOptions) -> None:
        self._state = state
        self._options = options
        self.peers: deque[ReplicaId] = deque()
        """Those that have declined a PreVote since the log last had a known leader, in the order of polling."""
        self._polled: ReplicaId | None = None
        self._due_at = 0.0

    def observe(self, sender: ReplicaId, message: Message) -> None:
        """Inspect a message of the log."""
        if isinstance(message, PreVoteReply) and not message.granted and sender not in self.peers:
            if not self.peers:  # an ordinary election ends sooner
                self._due_at = self._state.now + self._options.election_timeout_max_s
            self.peers.append(sender)
        elif isinstance(message, Decided) and sender == self._polled:
            if message.values and message.first + len(message.values) <= message.decided:
                self._await_reply(sender)  # the log asks for the rest itself
            else:
                self._polled, self._due_at = None, self._state.now

    def poll(self, status: Status) -> tuple[ReplicaId, CatchUp] | None:
        """Return the request that is due, with its recipient, given the log's status."""
        if status.leader is not None:
            self.peers.clear()
        elif self._is_waiting() or status.delivered != status.decided:  # a slow disk has yet to take the last reply
            return None
        elif self._polled is not None and self._polled in self.peers:  # it is silent; its next refusal brings it back
            self.peers.remove(self._polled)
        self._polled = self.peers[0] if self.peers else None
        if self._polled is None:
            return None
        self.peers.rotate(-1)
        self._await_reply(self._polled)
        assert isinstance(status.decided, int)
        return self._polled, CatchUp(status.decided + 1)

    def _await_reply(self, peer: ReplicaId) -> None:
        self._due_at = self._state.now + self._state.links[peer].timeout_s(self._options.election_timeout_max_s)

    def _is_waiting(self) -> bool:
        """Return True while a reply may be on its way, and in the step that brings it, before the log has read it."""
        now = self._state.now
        return now <= self._due_at or (
            self._polled is not None and self._state.links[self._polled].is_transferring(now)
        )
