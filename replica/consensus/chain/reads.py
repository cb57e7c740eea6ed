"""Linearizable reads at any replica: a read index from the tail if it holds leases, or else from all members."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import GrantRead, Reason, RejectRequest, ReplicaId
from replica.consensus.step import StepState

from .messages import CommitQuery, CommitReply, View


class Query(msgspec.Struct):
    """A request for a read index, on behalf of reads that arrived before it was sent."""

    tokens: list[int]
    round: int
    view: int
    missing: set[ReplicaId]
    index: int = 0
    asked_at: float = 0.0
    only_tail_asked: bool = False


class Reads:
    """The reads waiting here. They share one query at a time; without batching, each has its own at once."""

    def __init__(self, state: StepState, reads_max: int, *, leases: bool) -> None:
        self._leases = leases
        self._state = state
        self._reads_max = reads_max
        self._arrived: list[int] = []
        self._queries: dict[int, Query] = {}
        """The queries in flight, by round."""
        self._round = state.incarnation << 32
        self.waiting = 0
        """The number of reads without an index."""

    def grant_all(self, index: int) -> None:
        """Grant the waiting reads at an index that covers everything decided until now."""
        asked = [token for query in self._queries.values() for token in query.tokens]
        self._grant([*asked, *self._arrived], index)
        self._queries, self._arrived = {}, []

    def _grant(self, tokens: list[int], index: int) -> None:
        self._state.effects.reads.extend(GrantRead(token, index) for token in tokens)
        self.waiting -= len(tokens)

    def on_read(self, token: int) -> None:
        """Enqueue a read, or reject it if too many are waiting."""
        if self.waiting >= self._reads_max:
            self._state.effects.refused_reads.append(RejectRequest(token, Reason.OVERLOADED))
        else:
            self._arrived.append(token)
            self.waiting += 1

    def on_commit_reply(self, sender: ReplicaId, message: CommitReply) -> None:
        query = self._queries.get(message.round)
        if query is not None and message.number == query.view:
            query.missing.discard(sender)
            query.index = max(query.index, message.decided)
            if message.leased:
                query.missing.clear()
            elif query.only_tail_asked:
                self._ask(query)

    def advance(self, view: View, own: int | None, timeout_s: float) -> None:
        """Grant the confirmed reads and query for the rest. ``own`` is this replica's own reply, if it has one yet."""
        state = self._state
        outdated: list[int] = []
        for query in list(self._queries.values()):
            if query.view != view.number:
                outdated += self._queries.pop(query.round).tokens
            elif own is not None and not query.missing:
                self._grant(self._queries.pop(query.round).tokens, max(query.index, own))
            elif state.now >= query.asked_at + timeout_s:
                self._ask(query)  # keep the round, so that slow replies still count
        if not (outdated or self._arrived) or (state.batching and self._queries):
            return
        tokens, self._arrived = outdated + self._arrived, []
        for batch in [tokens] if state.batching else [[token] for token in tokens]:
            self._begin_query(batch, view, own)

    def _begin_query(self, tokens: list[int], view: View, own: int | None) -> None:
        state = self._state
        self._round += 1
        query = Query(tokens, self._round, view.number, set(view.members) - {state.replica})
        if not query.missing and own is not None:
            self._grant(tokens, own)
            return
        self._queries[query.round] = query
        if self._leases and view.members[-1] != state.replica:
            query.asked_at, query.only_tail_asked = state.now, True
            state.send(view.members[-1], CommitQuery(query.view, query.round))
        else:
            self._ask(query)

    def _ask(self, query: Query) -> None:
        query.asked_at, query.only_tail_asked = self._state.now, False
        for member in sorted(query.missing):
            self._state.send(member, CommitQuery(query.view, query.round))
