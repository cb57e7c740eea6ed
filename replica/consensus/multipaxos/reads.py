"""Linearizable reads in MultiPaxos, by ReadIndex.

A read is granted at an index taken after it arrived, under three conditions:

1. Everything recovered in phase 1 is decided. `decided` then covers all decisions of earlier ballots, and all of this
   ballot that any replica may have acted on.
2. A heartbeat round that began after the index was taken is acknowledged at the leader's ballot by replicas that
   intersect every phase-1 quorum (the leader included). None had promised a higher ballot by then, so no later leader
   decided anything before the read arrived.
3. The state is applied up to the index, which the protocol driver ensures.

A follower's request is answered with an index under the first two conditions, and may itself acknowledge the ballot.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from replica.consensus.interface import Reason, ReplicaId
from replica.consensus.leader.read_index import ReadIndexQueue
from replica.consensus.leader.read_requests import ReadRequest

from .log import Log
from .messages import Heartbeat, ReadIndex, ReadIndexReply
from .state import PaxosState, Role


class Reads:
    """The reads that wait at the leader."""

    def __init__(self, state: PaxosState, log: Log) -> None:
        self._state = state
        self._log = log
        self.rounds = ReadIndexQueue(state, state.options)
        self.index: Callable[[], int] = lambda: log.decided
        """Returns the read index. A variant in which others can learn a decision before the leader must replace it."""

    def on_request(self, sender: ReplicaId, message: ReadIndex) -> None:
        """Enqueue a follower's request. If this replica does not lead, the follower will ask the one that does."""
        if self._state.leads:
            acknowledges = message.ballot == self._state.ballot
            self.rounds.requests.add(ReadRequest(sender, message.incarnation, message.number, acknowledges))

    def end_step(self, recovered: int, sealed_at: int | None) -> None:
        """Start a round for new reads once slot `recovered` is decided, and grant the confirmed ones."""
        state, log, rounds = self._state, self._log, self.rounds
        if state.role is not Role.LEADING or rounds.idle:
            return
        if sealed_at is not None and log.decided >= sealed_at:
            rounds.refuse(Reason.SEALED, None)  # the state never reaches the seal
        if log.decided >= recovered and rounds.assign(self.index(), self._confirms_leadership):
            rounds.send_round(Heartbeat(state.ballot, log.decided, rounds.round))
        rounds.grant(self._confirms_leadership)
        for request in rounds.take_confirmed_requests(self._confirms_leadership):
            reply = ReadIndexReply(state.ballot, request.incarnation, request.number, request.index, log.decided)
            state.send(request.follower, reply)

    def _confirms_leadership(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._state.quorums.meets_every_phase1(acks)

    def check(self) -> None:
        """Assert the invariants of waiting reads."""
        self.rounds.check()
        assert self.rounds.idle or self._state.leads, "a read waits at a replica that does not lead"
