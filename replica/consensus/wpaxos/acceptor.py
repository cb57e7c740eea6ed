"""The WPaxos acceptor: promises, votes and learns decisions for each object.

Promises and votes are durable before the reply is sent. A promise reports the delivered position, which the claimant
must reach before it proposes, and every value accepted beyond it. So a steal never loses a decision.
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
    """Answers claimants and owners."""

    def __init__(self, state: WPaxosState, logs: Logs, replication: Replication, stealer: ObjectStealer) -> None:
        self._state = state
        self._logs = logs
        self._replication = replication
        self._stealer = stealer

    def on_prepare(self, sender: ReplicaId, message: Prepare) -> None:
        """Phase 1: promise each claim, unless a higher ballot was promised."""
        state = self._state
        if not state.serving:
            return
        for claim in message.claims:
            log = self._logs[claim.name]
            if claim.ballot < log.promised:
                state.post(sender, Nack, ObjectBallot(log.name, log.promised))
                continue
            if claim.ballot > log.promised:
                log.progress_at = state.now  # a retransmitted claim is not progress: it may never succeed
            self._yield_to(log, claim)
            self._send_promise(sender, log)

    def _yield_to(self, log: ObjectLog, claim: ObjectBallot) -> None:
        """Promise a higher ballot, and give up any ownership or claim of the object."""
        if claim.ballot > log.promised:
            self._logs.promise(log, claim.ballot)
            self._replication.deposed(log)
            self._stealer.preempted(log)

    def _send_promise(self, to: ReplicaId, log: ObjectLog) -> None:
        """Send the promise, one accepted value per item, so that the outbox can split it by size."""
        state, total = self._state, len(log.entries)
        if not total:
            state.post(to, Promised, Promise(log.name, log.promised, log.delivered, 0))
        for position in sorted(log.entries):
            entry = log.entries[position]
            held = AcceptedValue(position, entry.ballot, entry.value, entry.decided)
            promise = Promise(log.name, log.promised, log.delivered, total, (held,))
            state.post(to, Promised, promise, len(entry.value))

    def on_accept(self, sender: ReplicaId, message: Accept) -> None:
        """Phase 2: vote for each proposal, unless a higher ballot was promised."""
        state, logs = self._state, self._logs
        if not state.serving:
            return
        by_name = logs.by_name
        fresh: list[Proposal] = []
        votes: list[Slot] = []
        for proposal in message.proposals:
            name, ballot, position = proposal.name, proposal.ballot, proposal.position
            log = by_name.get(name) or logs[name]
            if ballot != log.promised:
                if ballot < log.promised:
                    state.post(sender, Nack, ObjectBallot(name, log.promised))
                    continue
                # Record the earlier proposals of the message before this promise.
                logs.accept(fresh)
                fresh.clear()
                self._yield_to(log, ObjectBallot(name, ballot))
            if position > log.delivered and (position not in log.entries or log.entries[position].ballot != ballot):
                if position > log.delivered + logs.reach:
                    continue
                fresh.append(proposal)
            votes.append(Slot(name, ballot, position))
        logs.accept(fresh)
        state.post_many((sender,), Accepted, votes)

    def on_decided(self, sender: ReplicaId, message: Decided) -> None:
        self._logs.decide(message.places)
        self._stealer.announced(sender, message.places)

    def on_higher_ballots(self, sender: ReplicaId, message: Nack | Redirect) -> None:
        """Promise the higher ballots that a peer reports, and reroute waiting commands to their owners."""
        for owned in message.owned:
            log = self._logs[owned.name]
            if self._state.serving and owned.ballot > log.promised:
                self._yield_to(log, owned)
            self._stealer.reroute(owned.name)
