"""Linearizable reads in Raft, by ReadIndex or by leader lease.

A read is granted at an index taken after it arrived, under three conditions:

1. The leader has committed an entry of its own term. Its commit index then covers all commits of earlier terms, and all
   of this term that any replica may have acted on.
2. A heartbeat round that began after the index was taken is acknowledged in the leader's term by replicas that
   intersect every majority (the leader included). None had voted in a later term by then, so no later leader committed
   anything before the read arrived. A valid lease gives the same guarantee without a round, if the read allows it.
3. The state is applied up to the index, which the protocol driver ensures.

Every heartbeat is a round. A follower's request is answered with an index under the first two conditions, and may
itself acknowledge the term.
"""

from __future__ import annotations

from replica.consensus.interface import GrantRead, Reason, ReplicaId
from replica.consensus.leader.read_index import ReadIndexQueue
from replica.consensus.leader.read_requests import ReadRequest

from .leases import Lease
from .log import Log
from .messages import Heartbeat, ReadIndex, ReadIndexReply
from .state import RaftState


class Reads:
    """The reads that wait at the leader, and its heartbeat rounds."""

    def __init__(self, state: RaftState, log: Log) -> None:
        self._state = state
        self._log = log
        self.rounds = ReadIndexQueue(state, state.options)
        self.lease = Lease(state, self.rounds)

    def begin(self) -> None:
        """Start a leadership."""
        self.rounds.begin()
        self.lease.begin()

    def on_read(self, token: int, *, by_lease: bool, opening: int) -> None:
        """Grant a read by lease, or enqueue it. `opening` is the index of the first entry of this term."""
        state, log = self._state, self._log
        if by_lease and log.decided >= opening and self.lease.holds:
            state.effects.reads.append(GrantRead(token, log.decided))
        else:
            self.rounds.on_read(token)

    def on_acknowledged(self, sender: ReplicaId, round_: int) -> None:
        """Record a voter's acknowledgement of a heartbeat of this term."""
        self.rounds.on_acknowledged(sender, round_)
        self.lease.renew()

    def send_heartbeat(self) -> None:
        """Start a new round and broadcast it."""
        self.rounds.round += 1
        self._state.broadcast(self._make_heartbeat())

    def _make_heartbeat(self) -> Heartbeat:
        state, round_ = self._state, self.rounds.round
        self.lease.sent(round_)
        return Heartbeat(state.term, self._log.decided, round_, state.options.lease_s > 0)

    def on_request(self, sender: ReplicaId, message: ReadIndex) -> None:
        """Enqueue a follower's request. If this replica does not lead, the follower will ask the one that does."""
        if self._state.leads:
            acknowledges = message.term == self._state.term
            self.rounds.requests.add(ReadRequest(sender, message.incarnation, message.number, acknowledges))

    def end_step(self, opening: int, sealed_at: int | None) -> None:
        """Start a round for new reads once index `opening` is committed, and grant the confirmed ones."""
        state, log = self._state, self._log
        if not state.leads or self.rounds.idle:
            return
        if sealed_at is not None and log.decided >= sealed_at:
            self.rounds.refuse(Reason.SEALED, None)  # the state never reaches the seal
        suffices = state.quorums.meets_every_phase1
        if log.decided >= opening and self.rounds.assign(log.decided, suffices):
            self.rounds.send_round(self._make_heartbeat())
        self.rounds.grant(suffices)
        for request in self.rounds.take_confirmed_requests(suffices):
            reply = ReadIndexReply(state.term, request.incarnation, request.number, request.index, log.decided)
            state.send(request.follower, reply)

    def abandon(self, reason: str, hint: ReplicaId | None) -> None:
        """Reject all waiting reads and drop the lease, because the leadership or the epoch has ended."""
        self.rounds.refuse(reason, hint)
        self.lease.begin()

    def check(self) -> None:
        """Assert the invariants of waiting reads."""
        self.rounds.check()
        assert self._state.leads or self.rounds.idle, "a read waits at a replica that does not lead"
