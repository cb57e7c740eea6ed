"""Bodega's lease messages. They extend those of MultiPaxos, whose tags are below 20."""

from __future__ import annotations

from typing import Final, TypeAlias

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Message, ReplicaId
from replica.consensus.multipaxos.messages import MESSAGES as MULTIPAXOS_MESSAGES
from replica.consensus.multipaxos.messages import Accepted

Serial: TypeAlias = tuple[int, int]
"""A holder's incarnation and message number, which order its requests and releases."""


class LeaseRequest(Message, frozen=True, tag=21):
    """A request for a lease on `ballot`. The sender holds none on any other ballot."""

    ballot: Ballot
    serial: Serial
    delivered: int


class LeaseGrant(Message, frozen=True, tag=22):
    """A lease for the request `serial`. The leader names the slot that reads must wait for; other grantors send 0."""

    serial: Serial
    threshold: int
    duration_s: float = 0.0
    """The longest that the holder may use it. The founders of a cluster may have been given different options."""


class LeaseRelease(Message, frozen=True, tag=23):
    """The sender has given up the leases of all its requests before `serial`."""

    serial: Serial


class VoteNotice(Message, frozen=True, tag=24):
    """A durable vote, for the followers. The leader's also names the `responders` whose votes these slots need."""

    vote: Accepted
    responders: tuple[ReplicaId, ...] = ()


class LeaseRevoke(Message, frozen=True, tag=25):
    """A restarted grantor's request to give up the leases that it granted before `incarnation`."""

    incarnation: int


class LeaseRevoked(Message, frozen=True, tag=26):
    """The confirmation of a `LeaseRevoke`."""

    incarnation: int


MESSAGES: Final = (*MULTIPAXOS_MESSAGES, LeaseRequest, LeaseGrant, LeaseRelease, VoteNotice, LeaseRevoke, LeaseRevoked)
