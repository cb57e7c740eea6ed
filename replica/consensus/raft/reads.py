"""Linearizable reads in Raft, by ReadIndex or by leader lease.

A read is granted at an index taken after it arrived, under three conditions:

1. The leader has committed an entry of its own term. Its commit index then covers all commits of earlier terms, and all
   of this term that any replica may have acted on.
2. A heartbeat round that began after the index was taken is acknowledged in the leader's term by replicas that
   intersect every majority (the leader included). None had voted in a later term by then, so no later leader committed
   anything before the read arrived. A valid lease gives the same guarantee without a round, if the read allows it.
3. The state is applied up to the index, which the protocol driver ensures.

Every heartbeat is a round. Other replicas reject reads with a leader hint, which saves the client a hop.
"""

from __future__ import annotations

from replica.consensus.interface import GrantRead, Reason, ReplicaId
from replica.consensus.leader.read_index import ReadIndexQueue

from .leases import Lease
from .log import Log
from .messages import Heartbeat
from .state import RaftState


class Reads:
    """The reads that wait at the leader, and its heartbeat rounds."""

    def __init__(self, state: RaftState, log: Log) -> None:
        self._state = state
        self._log = log
        self._rounds = ReadIndexQueue(state, state.options)
        self.lease = Lease(state, self._rounds)

    def begin(self) -> None:
        """Start a leadership."""
        self._rounds.begin()
        self.lease.begin()

    def on_read(self, token: int, *, by_lease: bool, opening: int) -> None:
        """Grant a read by lease, or enqueue it. `opening` is the index of the first entry of this term."""
        state, log = self._state, self._log
        if by_lease and log.decided >= opening and self.lease.holds:
            state.effects.reads.append(GrantRead(token, log.decided))
        else:
            self._rounds.on_read(token)

    def on_acknowledged(self, sender: ReplicaId, round_: int) -> None:
        """Record a voter's acknowledgement of a heartbeat of this term."""
        self._rounds.on_acknowledged(sender, round_)
        self.lease.renew()

    def send_heartbeat(self) -> None:
        """Start a new round and broadcast it."""
        self._rounds.round += 1
        self._announce()

    def _announce(self) -> None:
        state, round_ = self._state, self._rounds.round
        self.lease.sent(round_)
        state.broadcast(Heartbeat(state.term, self._log.decided, round_, state.options.lease_s > 0))

    def end_step(self, opening: int, sealed_at: int | None) -> None:
        """Start a round for new reads once index `opening` is committed, and grant the confirmed ones."""
        state, log = self._state, self._log
        if not state.leads or not self._rounds.waiting:
            return
        if sealed_at is not None and log.decided >= sealed_at:
            self._rounds.refuse(Reason.SEALED, None)  # the state never reaches the seal
        if log.decided >= opening and self._rounds.begin_round(log.decided):
            self._announce()
        self._rounds.grant(state.quorums.meets_every_phase1)

    def abandon(self, reason: str, hint: ReplicaId | None) -> None:
        """Reject all waiting reads and drop the lease, because the leadership or the epoch has ended."""
        self._rounds.refuse(reason, hint)
        self.lease.begin()

    def check(self) -> None:
        """Assert the invariants of waiting reads."""
        self._rounds.check()
        assert self._state.leads or not self._rounds.waiting, "a read waits at a replica that does not lead"
