"""Raft leader leases: optional local reads without a heartbeat round. Their safety depends on bounded clock drift.

A follower that acknowledges a lease heartbeat promises neither to campaign nor to vote for another replica for
`lease_s` on its own clock. A leader whose acknowledgements intersect every majority cannot be replaced before the first
of these grants expires. It measures its lease from when it *sent* the heartbeat and subtracts the declared
`lease_drift`, so the lease expires before any grant does.

- Each read checks the lease against `now`, never against a timer. After a process pause, queued reads must not be
  served under an expired lease.
- A restarted replica has forgotten its grants, so it abstains for a full lease period.
- In a leadership transfer, the leader steps down before it notifies the successor. The successor's `RequestVote` names
  the released term, which cancels that term's grants.
- Like any read, a lease read waits for a commit in the leader's own term.
"""

from __future__ import annotations

from replica.consensus.leader.read_index import ReadIndexQueue

from .state import RaftState


class Lease:
    """The leader's side of the lease."""

    def __init__(self, state: RaftState, rounds: ReadIndexQueue) -> None:
        self._state = state
        self._rounds = rounds
        self._sent: dict[int, float] = {}
        """The send time of each heartbeat round that is not yet confirmed."""
        self._until = 0.0

    def begin(self) -> None:
        """Drop the lease."""
        self._sent = {}
        self._until = 0.0

    def sent(self, round_: int) -> None:
        """Record the send time of a heartbeat."""
        if self._state.options.lease_s:
            self._sent[round_] = self._state.now

    def renew(self) -> None:
        """Extend the lease if another heartbeat round has been confirmed."""
        state, options = self._state, self._state.options
        if not self._sent:
            return
        confirmed = self._rounds.confirmed(state.quorums.meets_every_phase1)
        at = self._sent.get(confirmed)
        if at is None:
            return
        self._sent = {round_: sent for round_, sent in self._sent.items() if round_ > confirmed}
        self._extend(at + options.lease_s * (1.0 - options.lease_drift))

    def _extend(self, until: float) -> None:
        self._until = max(self._until, until)

    @property
    def holds(self) -> bool:
        """True if reads may be served from the local state now."""
        return self._state.leads and self._state.now < self._until


class LeaseGrants:
    """The follower's side of the lease."""

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self.until = 0.0
        """Before this time the replica neither campaigns nor votes."""
        self._term = 0

    def restart(self) -> None:
        """Assume after a restart that a lease was just granted, if this replica has ever been in a term."""
        state = self._state
        if state.options.lease_s and state.term:
            self.until = state.now + state.options.lease_s
            self._term = 0

    def grant(self, term: int) -> None:
        """Grant a lease to the leader of `term`."""
        self.until = max(self.until, self._state.now + self._state.options.lease_s)
        self._term = term

    def binds(self, released: int) -> bool:
        """Return True if a grant forbids an election that the leader of term `released` (0 for none) requested."""
        return self._state.now < self.until and not (released and released == self._term)
