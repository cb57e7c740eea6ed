"""ReadIndex: linearizable reads that wait at the leader until a heartbeat round confirms its leadership.

A read is assigned an index after it arrives. It is granted once a round that began after that is acknowledged by
replicas that intersect every quorum able to elect another leader. All reads of a step share a round. Rounds are
numbered within a leadership and an acknowledgement covers all earlier rounds, so ordinary heartbeats make up for lost
messages. Followers' requests (`replica.consensus.leader.read_requests`) share these rounds if they need one.
"""

from __future__ import annotations

from collections import deque
from math import inf

from replica.consensus.interface import GrantRead, Message, Reason, RejectRequest, ReplicaId, Send
from replica.consensus.options import LogOptions
from replica.consensus.step import StepState

from .read_requests import QuorumTest, ReadRequest, ReadRequests


class ReadIndexQueue:
    """Reads that wait for leadership confirmation."""

    def __init__(self, state: StepState, options: LogOptions) -> None:
        self._state = state
        self._options = options
        self.round = 0
        """The last round started in this leadership."""
        self._arrived: list[int] = []
        """Tokens that have no index yet."""
        self._indexed: deque[tuple[int, int, list[int]]] = deque()
        """Rounds that are not confirmed yet: (round, index, tokens)."""
        self._acknowledged: dict[ReplicaId, int] = {}
        """The last round that each replica has acknowledged."""
        self.waiting = 0
        """The number of waiting reads."""
        self.requests = ReadRequests(state, options)
        self._broadcast_due = -inf

    @property
    def idle(self) -> bool:
        """True if neither a local read nor a follower's request waits."""
        return not (self.waiting or self.requests.waiting)

    def begin(self) -> None:
        """Start a leadership, restarting the round numbers."""
        self.round = 0
        self._acknowledged = {}
        self.requests.clear()

    def on_read(self, token: int) -> None:
        """Enqueue a read, or reject it if too many are waiting."""
        if self.waiting >= self._options.reads_max:
            self._state.effects.refused_reads.append(RejectRequest(token, Reason.OVERLOADED, hint=self._state.replica))
        else:
            self._arrived.append(token)
            self.waiting += 1

    def on_acknowledged(self, sender: ReplicaId, round_: int) -> None:
        """Record that `sender` still followed this leader after `round_` began."""
        if round_ > self._acknowledged.get(sender, 0):
            self._acknowledged[sender] = min(round_, self.round)

    def begin_round(self, index: int) -> bool:
        """Assign `index` and a new round to new reads. Return True if there were any: the caller sends the round."""
        if not self._arrived:
            return False
        self.round += 1
        self._indexed.append((self.round, index, self._arrived))
        self._arrived = []
        return True

    def assign(self, index: int, suffices: QuorumTest) -> bool:
        """Like `begin_round`, for both local reads and followers' requests."""
        requested = self.requests.waiting > 0 and self.requests.assign(index, self.round + 1, suffices)
        if self.begin_round(index):
            return True
        if requested:
            self.round += 1
        return requested

    def send_round(self, heartbeat: Message) -> None:
        """Send a read round. Non-quorum followers that serve reads get only one per heartbeat interval.

        They are not paced, so each round would wake them. If the quorum fails to reply, the next heartbeat makes up,
        and a follower that has thus overtaken a quorum member is no longer skipped.
        Measured gain: a sixth of the CPU time of a get, with one caller that takes the replicas in turn.
        """
        state = self._state
        if state.now >= self._broadcast_due:
            self._broadcast_due = state.now + self._options.heartbeat_s
            state.broadcast(heartbeat)
            return
        skipped = [peer for peer in self.requests.readers if peer not in state.quorum and not self._has_overtaken(peer)]
        if to := tuple([peer for peer in state.others if peer not in skipped]):
            state.effects.sends.append(Send(to, heartbeat))

    def _has_overtaken(self, follower: ReplicaId) -> bool:
        """Return True if `follower` has acknowledged a round that a member of the last quorum has not."""
        round_ = self._acknowledged.get(follower, 0)
        return round_ > 0 and not self._state.quorum <= self._acknowledgers(round_)

    def take_confirmed_requests(self, suffices: QuorumTest) -> list[ReadRequest]:
        """Remove and return the followers' requests that the caller must answer."""
        return self.requests.take_confirmed(self._acknowledgers, suffices) if self.requests.waiting else []

    def confirmed(self, suffices: QuorumTest) -> int:
        """Return the last round acknowledged by a set that `suffices` (leader included), or 0."""
        for round_ in sorted(set(self._acknowledged.values()), reverse=True):
            if suffices(self._acknowledgers(round_)):
                return round_
        return self.round if suffices({self._state.replica}) else 0

    def grant(self, suffices: QuorumTest) -> None:
        """Grant the reads of all confirmed rounds."""
        grants = self._state.effects.reads
        while self._indexed:
            round_, index, tokens = self._indexed[0]
            acks = self._acknowledgers(round_)
            if not suffices(acks):
                break
            self._state.quorum = acks
            self._indexed.popleft()
            self.waiting -= len(tokens)
            grants.extend(GrantRead(token, index) for token in tokens)

    def refuse(self, reason: str, hint: ReplicaId | None) -> None:
        """Reject all waiting reads, because the leadership or the epoch has ended."""
        self._state.effects.refused_reads.extend(RejectRequest(token, reason, hint=hint) for token in self._tokens())
        self.requests.clear()
        self._indexed.clear()
        self._arrived = []
        self.waiting = 0

    def _acknowledgers(self, round_: int) -> set[ReplicaId]:
        acks = {replica for replica, last in self._acknowledged.items() if last >= round_}
        acks.add(self._state.replica)
        return acks

    def _tokens(self) -> list[int]:
        return [token for _, _, indexed in self._indexed for token in indexed] + self._arrived

    def check(self) -> None:
        """Assert the invariants of waiting reads."""
        self.requests.check()
        held = len(self._tokens()) if self._indexed else len(self._arrived)
        assert held == self.waiting <= self._options.reads_max
        assert not self._acknowledged or max(self._acknowledged.values()) <= self.round
