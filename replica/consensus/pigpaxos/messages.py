"""PigPaxos relay messages. They extend those of MultiPaxos, whose tags are below 20."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Message, ReplicaId
from replica.consensus.multipaxos.messages import MESSAGES as DIRECT
from replica.consensus.multipaxos.messages import Accept, Accepted, Commit


class Relay(Message, frozen=True, tag=21):
    """From the leader to a relay: a message for the relay and for `members`."""

    message: Accept | Commit
    members: tuple[ReplicaId, ...]


class GroupMessage(Message, frozen=True, tag=22):
    """From a relay to its group: a message of the leader that owns its ballot."""

    message: Accept | Commit


class Vote(Message, frozen=True, tag=23):
    """From a group member to its relay: a durable vote."""

    accepted: Accepted


class Votes(Message, frozen=True, tag=24):
    """From a relay to the leader: the same durable vote of each of `voters`."""

    accepted: Accepted
    voters: tuple[ReplicaId, ...]


MESSAGES: Final = (*DIRECT, Relay, GroupMessage, Vote, Votes)
