"""ReadIndex at a follower: linearizable reads that wait for the leader to name an index, and for the log to reach it.

All reads of a step share one request, which is sent in that step even if others are in flight. A reply covers the reads
that arrived before *its* request was sent, so it also makes up for earlier requests or replies that were lost. Requests
are identified by incarnation and number, because a reply can outlive the process that asked for it.

A reply stays valid if the leader has changed since: its index covered every decision when the reads had arrived.
`replica.consensus.leader.read_requests` is the leader's side.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

import msgspec

from replica.consensus.interface import FOLLOWER_READS_LEVEL, GrantRead, Reason, RejectRequest, ReplicaId
from replica.consensus.options import LogOptions
from replica.consensus.slots.delivery import DeliveredLog
from replica.consensus.step import StepState

READ_TIMER: Final = "read-index"

ELECTION_TIMEOUTS_MAX: Final = 2
"""How long a read waits without progress. A reply may take two round trips, each shorter than an election timeout."""


class ReadBatch(msgspec.Struct):
    """The reads that were first covered by request `number`."""

    number: int
    tokens: list[int]
    arrived_at: float
    index: int = 0


class FollowerReads:
    """The reads that wait at a follower."""

    def __init__(
        self, state: StepState, options: LogOptions, log: DeliveredLog[Any], send: Callable[[ReplicaId, int], None]
    ) -> None:
        """`send` sends a leader the request with the given number."""
        self._state = state
        self._options = options
        self._log = log
        self._send = send
        self.waiting = 0
        """The number of waiting reads."""
        self._arrived: list[int] = []
        self._unanswered: deque[ReadBatch] = deque()
        self._indexed: deque[ReadBatch] = deque()
        """Batches that wait for the log to reach their index."""
        self._number = 0
        self._asked: tuple[ReplicaId, object] | None = None
        """The leader and the ballot of the last request; None if it may have been lost."""
        self._retransmit_at = 0.0
        self._timer_armed = False
        self._delivered = 0
        self._delivered_at = 0.0
        """When the timer last saw the log advance."""

    @property
    def enabled(self) -> bool:
        """True if this replica may ask. A learner may not: its id may have promised a ballot on another disk."""
        return self._state.voting and self._state.feature_level() >= FOLLOWER_READS_LEVEL

    def on_read(self, token: int, leader: ReplicaId | None) -> None:
        """Enqueue a read, or reject it if too many are waiting."""
        if self.waiting >= self._options.reads_max:
            self._state.effects.refused_reads.append(RejectRequest(token, Reason.OVERLOADED, hint=leader))
        else:
            self._arrived.append(token)
            self.waiting += 1

    def on_reply(self, incarnation: int, number: int, index: int) -> None:
        """Assign `index` to the reads that arrived before that request was sent."""
        if incarnation != self._state.incarnation:
            return
        while self._unanswered and self._unanswered[0].number <= number:
            batch = self._unanswered.popleft()
            batch.index = index
            self._indexed.append(batch)

    def retransmit(self) -> None:
        """Ask again at the end of this step, if any read lacks a reply."""
        self._asked = None

    def on_timer(self, leader: ReplicaId | None) -> None:
        """Repeat an overdue request, and redirect the reads that are stuck to `leader`."""
        now = self._state.now
        self._timer_armed = False
        if now >= self._retransmit_at:
            self.retransmit()
        if self._log.delivered != self._delivered:
            self._delivered, self._delivered_at = self._log.delivered, now
        expired = now - ELECTION_TIMEOUTS_MAX * self._options.election_timeout_max_s
        while self._unanswered and self._unanswered[0].arrived_at <= expired:
            self._reject(self._unanswered.popleft().tokens, Reason.NOT_LEADER, leader)
        while self._indexed and max(self._indexed[0].arrived_at, self._delivered_at) <= expired:
            self._reject(self._indexed.popleft().tokens, Reason.NOT_LEADER, leader)

    def end_step(self, leader: ReplicaId | None, ballot: object) -> None:
        """Grant the reads whose index is delivered, and ask `leader` about new ones, or again if `ballot` is new."""
        state, log = self._state, self._log
        if log.sealed is not None:
            self._reject_all(Reason.SEALED, None)
            return
        while self._indexed and self._indexed[0].index <= log.delivered:
            batch = self._indexed.popleft()
            self.waiting -= len(batch.tokens)
            state.effects.reads += [GrantRead(token, batch.index) for token in batch.tokens]
        if leader is None or leader == state.replica:
            self._reject_all(Reason.NOT_LEADER, leader)
        elif self._arrived or (self._unanswered and self._asked != (leader, ballot)):
            self._ask(leader, ballot)
        if self.waiting and not self._timer_armed:
            self._timer_armed = True
            state.timer(READ_TIMER, self._retransmit_at if self._unanswered else state.now + self._options.retransmit_s)

    def _ask(self, leader: ReplicaId, ballot: object) -> None:
        now = self._state.now
        self._number += 1
        if self._arrived:
            self._unanswered.append(ReadBatch(self._number, self._arrived, now))
            self._arrived = []
        self._asked, self._retransmit_at = (leader, ballot), now + self._options.retransmit_s
        self._send(leader, self._number)

    def _reject_all(self, reason: str, hint: ReplicaId | None) -> None:
        self._reject(self._tokens(), reason, hint)
        self._indexed.clear()
        self._unanswered.clear()
        self._arrived = []

    def _reject(self, tokens: list[int], reason: str, hint: ReplicaId | None) -> None:
        self.waiting -= len(tokens)
        self._state.effects.refused_reads += [RejectRequest(token, reason, hint=hint) for token in tokens]

    def _tokens(self) -> list[int]:
        return [token for batch in (*self._indexed, *self._unanswered) for token in batch.tokens] + self._arrived

    def check(self) -> None:
        """Assert the invariants of waiting reads."""
        assert len(self._tokens()) == self.waiting <= self._options.reads_max
        assert self._timer_armed or not self.waiting, "a read waits without a timeout"
