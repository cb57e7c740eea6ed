"""The voter: promises, votes, and what it is told of decisions.

A promise and a vote are durable before the answer leaves (`state.GATED`). A promise tells everything that is held
beyond what was delivered; how far that is, the candidate has to reach before it proposes anything, so nothing that was
decided is ever forgotten by a steal.
"""

from __future__ import annotations

from replica.consensus.interface import ReplicaId

from .log import Logs, ObjectLog
from .messages import (
    Accept,
    Accepted,
    AcceptedValue,
    Decided,
    Nack,
    ObjectBallot,
    Prepare,
    Promise,
    Promised,
    Proposal,
    Redirect,
    Slot,
)
from .replication import Replication
from .state import WPaxosState
from .stealing import ObjectStealer


class Acceptor:
    """Answers candidates and owners."""

    def __init__(self, core: WPaxosState, logs: Logs, replication: Replication, stealing: ObjectStealer) -> None:
        self._core = core
        self._logs = logs
        self._replication = replication
        self._stealing = stealing

    def on_prepare(self, sender: ReplicaId, message: Prepare) -> None:
        """Somebody wants to own objects."""
        core = self._core
        if not core.serving:
            return
        for claim in message.claims:
            log = self._logs[claim.name]
            if claim.ballot < log.promised:
                core.post(sender, Nack, ObjectBallot(log.name, log.promised))
                continue
            if claim.ballot > log.promised:
                log.news_at = core.now  # a claim that is repeated may be one that can't succeed
            self._yield_to(log, claim)
            self._tell(sender, log)

    def _yield_to(self, log: ObjectLog, claim: ObjectBallot) -> None:
        """A ballot at least as high as any that was promised has come."""
        if claim.ballot > log.promised:
            self._logs.promise(log, claim.ballot)
            self._replication.deposed(log)
            self._stealing.overtaken(log)

    def _tell(self, to: ReplicaId, log: ObjectLog) -> None:
        """Say what is held, a value at a time: the outbox cuts messages by bytes."""
        core, total = self._core, len(log.entries)
        if not total:
            core.post(to, Promised, Promise(log.name, log.promised, log.delivered, 0))
        for position in sorted(log.entries):
            entry = log.entries[position]
            held = AcceptedValue(position, entry.ballot, entry.value, entry.decided)
            promise = Promise(log.name, log.promised, log.delivered, total, (held,))
            core.post(to, Promised, promise, len(entry.value))

    def on_accept(self, sender: ReplicaId, message: Accept) -> None:
        """An owner asks for votes."""
        core, logs = self._core, self._logs
        if not core.serving:
            return
        by_name = logs.by_name
        fresh: list[Proposal] = []
        votes: list[Slot] = []
        for proposal in message.proposals:
            name, ballot, position = proposal.name, proposal.ballot, proposal.position
            log = by_name.get(name) or logs[name]
            if ballot != log.promised:
                if ballot < log.promised:
                    core.post(sender, Nack, ObjectBallot(name, log.promised))
                    continue
                # What stands before it in the message was accepted before this is promised.
                logs.accept(fresh)
                fresh.clear()
                self._yield_to(log, ObjectBallot(name, ballot))
            if position > log.delivered and (position not in log.entries or log.entries[position].ballot != ballot):
                if position > log.delivered + logs.reach:
                    continue
                fresh.append(proposal)
            votes.append(Slot(name, ballot, position))
        logs.accept(fresh)
        core.post_many((sender,), Accepted, votes)

    def on_decided(self, sender: ReplicaId, message: Decided) -> None:
        """An owner has counted votes."""
        self._logs.decide(message.places)
        self._stealing.announced(sender, message.places)

    def on_owned(self, sender: ReplicaId, message: Nack | Redirect) -> None:
        """Somebody has promised more than this replica has: so does this one, and turns to the owner."""
        for owned in message.owned:
            log = self._logs[owned.name]
            if self._core.serving and owned.ballot > log.promised:
                self._yield_to(log, owned)
            self._stealing.reroute(owned.name)
