"""The holder's side of roster leases: requests, releases, and the slot that a local read must wait for."""

from __future__ import annotations

from math import inf

from replica.consensus.interface import ReplicaId
from replica.consensus.multipaxos.messages import Accept
from replica.consensus.multipaxos.state import PaxosState, Role

from .messages import LeaseGrant, LeaseRelease, LeaseRequest, LeaseRevoke, LeaseRevoked, Serial
from .options import BodegaOptions


class LeaseHolder:
    """The leases that this replica holds on one ballot."""

    def __init__(self, state: PaxosState, options: BodegaOptions) -> None:
        self._state = state
        self._duration_s = options.usable_lease_s
        self.ballot = state.no_ballot
        """The ballot of the leases. They are void as soon as a higher one is promised."""
        self.index = 0
        """The highest slot that was accepted, or named by the leader, since the leases were last released."""
        self._number = 0
        self._requests: dict[Serial, float] = {}
        """When each recent request was made."""
        self._revoked: dict[ReplicaId, Serial] = {}
        """By grantor, the serial before which its grants are void."""
        self._leases: dict[ReplicaId, float] = {}
        """When the lease of each grantor ends."""

    def holds(self, now: float) -> bool:
        """Return True if the leases of a majority, the leader among them, are valid at `now`."""
        state, leader = self._state, self.ballot.replica
        if self.ballot != state.promised or (leader == state.replica and state.role is not Role.LEADING):
            return False
        grantors = {state.replica, *self.grantors(now)}
        return leader in grantors and state.quorums.phase1(grantors)

    def grantors(self, now: float) -> list[ReplicaId]:
        """Return the peers whose leases are valid at `now`."""
        return [grantor for grantor, until in self._leases.items() if now < until]

    def request(self, delivered: int) -> None:
        """Ask all peers for a lease. The request waits for pending writes, so a hung disk ends the renewals."""
        state, serial = self._state, self._next_serial()
        self._requests = {earlier: at for earlier, at in self._requests.items() if state.now < at + self._duration_s}
        self._requests[serial] = state.now
        state.broadcast(LeaseRequest(self.ballot, serial, delivered), state.written)

    def release(self) -> None:
        """Give up all leases, including those still in flight, and move on to the promised ballot."""
        self.ballot = self._state.promised
        self.index = 0
        self._requests.clear()
        self._leases.clear()
        self._state.broadcast(LeaseRelease(self._next_serial()))

    def on_grant(self, grantor: ReplicaId, grant: LeaseGrant) -> None:
        """Extend the grantor's lease, counting from when it was requested."""
        if self._is_awaited(grantor, grant):
            until = self._requests[grant.serial] + min(self._duration_s, grant.duration_s)
            self._leases[grantor] = max(self._leases.get(grantor, -inf), until)
            self.index = max(self.index, grant.threshold)

    def _is_awaited(self, grantor: ReplicaId, grant: LeaseGrant) -> bool:
        return grant.serial in self._requests and grant.serial > self._revoked.get(grantor, (0, 0))

    def on_revoke(self, grantor: ReplicaId, revoke: LeaseRevoke) -> None:
        """Give up the grantor's leases, including those in flight. A learner cannot speak for its id's other disks."""
        if self._state.voting:
            self._leases.pop(grantor, None)
            self._revoked[grantor] = self._next_serial()
            self._state.send(grantor, LeaseRevoked(revoke.incarnation))

    def on_accept(self, accept: Accept) -> None:
        """Make later reads wait for these slots."""
        if accept.ballot == self.ballot:
            self.index = max(self.index, accept.first + len(accept.values) - 1)

    def _next_serial(self) -> Serial:
        self._number += 1
        return self._state.incarnation, self._number
