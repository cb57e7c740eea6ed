"""The grantor's side of roster leases: the leases that peers may hold, and the votes that must wait for them."""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from replica.consensus.ballots import Ballot
from replica.consensus.interface import NO_TICKET, ReplicaId
from replica.consensus.multipaxos.state import PaxosState

from .messages import LeaseGrant, LeaseRequest, LeaseRevoke, LeaseRevoked, Serial
from .options import BodegaOptions


class GrantedLease(NamedTuple):
    """The latest lease granted to one holder."""

    ballot: Ballot
    serial: Serial
    until: float


class LeaseGrantor:
    """The leases that this replica has granted. Noticing an expiry late is safe, so a timer may do it."""

    def __init__(self, state: PaxosState, options: BodegaOptions) -> None:
        self._state = state
        self._duration_s = options.roster_lease_s
        self.leases: dict[ReplicaId, GrantedLease] = {}
        self._usable_s = options.usable_lease_s
        self._forgotten: set[ReplicaId] = set()
        """The peers that may hold a lease from before this replica's restart."""
        self._forgotten_until = -inf
        self._ballot = state.no_ballot
        self._promise_ticket = NO_TICKET

    def on_restart(self) -> None:
        """Assume that a lease was just granted, unless this replica has never promised in this epoch."""
        state = self._state
        if state.promised != state.no_ballot:
            self._forgotten = set(state.others)
            self._forgotten_until = state.now + self._duration_s

    def revoke_forgotten(self) -> None:
        """Ask the peers to give up the leases from before the restart, so that votes need not wait for their expiry."""
        for holder in sorted(self._forgotten):
            self._state.send(holder, LeaseRevoke(self._state.incarnation))

    def on_revoked(self, holder: ReplicaId, reply: LeaseRevoked) -> None:
        """Record that the holder has no lease from before the restart."""
        if reply.incarnation == self._state.incarnation:
            self._forgotten.discard(holder)

    @property
    def blocks_votes(self) -> bool:
        """True while a peer may hold this replica's lease on a ballot below the promised one."""
        state = self._state
        return bool(self._forgotten) or any(lease.ballot != state.promised for lease in self.leases.values())

    @property
    def next_expiry(self) -> float:
        """When the next lease ends."""
        ends = (self._forgotten_until, *(lease.until for lease in self.leases.values()))
        return min((until for until in ends if until > self._state.now), default=inf)

    def honours(self, holder: ReplicaId) -> bool:
        """Return True if this replica allows for a lease of `holder`."""
        return holder in self.leases or holder in self._forgotten

    def on_request(self, holder: ReplicaId, request: LeaseRequest) -> bool:
        """Forget the holder's lease on another ballot, and return True if the request may be granted."""
        if (lease := self.leases.get(holder)) is not None:
            if request.serial <= lease.serial:
                return False
            if request.ballot != lease.ballot:
                del self.leases[holder]
        return self._state.voting and request.ballot == self._state.promised

    def grant(self, holder: ReplicaId, request: LeaseRequest, threshold: int) -> None:
        """Grant a lease once the promise is durable, because `on_restart` relies on finding one."""
        state = self._state
        if self._ballot != request.ballot:
            self._ballot, self._promise_ticket = request.ballot, state.written
        self.leases[holder] = GrantedLease(request.ballot, request.serial, state.now + self._duration_s)
        state.send(holder, LeaseGrant(request.serial, threshold, self._usable_s), self._promise_ticket)

    def on_release(self, holder: ReplicaId, serial: Serial) -> None:
        """Forget the holder's lease, unless it was requested after this release."""
        if holder in self.leases and self.leases[holder].serial < serial:
            del self.leases[holder]

    def expire(self) -> None:
        """Forget the leases that have ended."""
        if self._state.now >= self._forgotten_until:
            self._forgotten.clear()
        self.leases = {holder: lease for holder, lease in self.leases.items() if self._state.now < lease.until}
