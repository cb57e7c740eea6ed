"""Learns the decisions of a log from its other followers, while this replica is cut off from only its leader.

Such a leader keeps its quorum, so it is not replaced. But a replica of merged logs delivers nothing unless it learns
all of them. The peers that decline its PreVote usually hear the leader, so it polls them with ordinary catch-up
requests, which every release answers. If the link fails in one direction, it still hears the leader, but cannot ask it
for missed slots. It then polls all other followers. This affects only liveness.
"""

from __future__ import annotations

from collections import deque

from replica.consensus.interface import Message, ReplicaId, Status
from replica.consensus.multipaxos.messages import CatchUp, Decided, Heartbeat, PreVoteReply
from replica.consensus.multipaxos.options import MultiPaxosOptions
from replica.consensus.step import StepState


class IndirectLearner:
    """Decides when to poll which peer for the decided slots of one log."""

    def __init__(self, state: StepState, options: MultiPaxosOptions) -> None:
        self._state = state
        self._options = options
        self._peers: deque[ReplicaId] = deque()
        """Those to poll, in order."""
        self._committed = 0
        """The last slot that a leader has announced as decided."""
        self._progress = (0, state.now)
        """The log's last decided slot, and when the log was last seen to advance or to be complete."""
        self._polled: ReplicaId | None = None
        self._due_at = 0.0

    def observe(self, sender: ReplicaId, message: Message) -> None:
        """Inspect a message of the log."""
        if isinstance(message, Heartbeat):
            self._committed = max(self._committed, message.commit)
        elif isinstance(message, PreVoteReply) and not message.granted and sender not in self._peers:
            if not self._peers:  # an ordinary election ends sooner
                self._due_at = self._state.now + self._options.election_timeout_max_s
            self._peers.append(sender)
        elif isinstance(message, Decided) and sender == self._polled:
            if message.values and message.first + len(message.values) <= message.decided:
                self._await_reply(sender)  # the log asks for the rest itself
            else:
                self._polled, self._due_at = None, self._state.now

    def poll(self, status: Status) -> tuple[ReplicaId, CatchUp] | None:
        """Return the request that is due, with its recipient, given the log's status."""
        assert isinstance(status.decided, int)
        if status.leader is not None and not self._is_stuck(status.leader, status.decided):
            self._peers.clear()
        elif status.leader is not None and not self._peers:
            self._peers.extend(peer for peer in self._state.others if peer != status.leader)
        if not self._peers:
            self._polled = None
            return None
        if self._is_waiting() or status.delivered != status.decided:  # a slow disk has yet to take the last reply
            return None
        if self._polled is not None and self._polled in self._peers:  # it is silent; its next refusal brings it back
            self._peers.remove(self._polled)
        self._polled = self._peers[0] if self._peers else None
        if self._polled is None:
            return None
        self._peers.rotate(-1)
        self._await_reply(self._polled)
        return self._polled, CatchUp(status.decided + 1)

    def _is_stuck(self, leader: ReplicaId, decided: int) -> bool:
        """Return True if the log lacks slots that the leader has not supplied for an election timeout."""
        state = self._state
        if leader == state.replica:
            return False
        if decided >= self._committed or decided != self._progress[0] or state.links[leader].is_transferring(state.now):
            self._progress = decided, state.now
        return state.now - self._progress[1] > state.links[leader].timeout_s(self._options.election_timeout_max_s)

    def _await_reply(self, peer: ReplicaId) -> None:
        self._due_at = self._state.now + self._state.links[peer].timeout_s(self._options.election_timeout_max_s)

    def _is_waiting(self) -> bool:
        """Return True while a reply may be on its way, and in the step that brings it, before the log has read it."""
        now = self._state.now
        return now <= self._due_at or (
            self._polled is not None and self._state.links[self._polled].is_transferring(now)
        )
