"""Reads that have an index, and wait for the local log to reach it."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from replica.consensus.ballots import Ballot
from replica.consensus.interface import GrantRead, Reason, RejectRequest
from replica.consensus.multipaxos.log import Log
from replica.consensus.multipaxos.state import PaxosState

from .options import BodegaOptions


class WaitingRead(NamedTuple):
    """A read whose index was proposed at `ballot`. It stays valid if the lease expires meanwhile."""

    grant: GrantRead
    slot: int
    ballot: Ballot
    deadline: float


class LocalReads:
    """The waiting reads, in order of arrival."""

    def __init__(self, state: PaxosState, options: BodegaOptions, log: Log) -> None:
        self._state = state
        self._options = options
        self._log = log
        self.waiting: deque[WaitingRead] = deque()
        self._timeout_s = min(options.roster_lease_s, options.election_timeout_min_s)
        self._stuck: WaitingRead | None = None

    @property
    def stalled(self) -> bool:
        """True while a slot that a read gave up on is undelivered. ReadIndex may not have to wait for it."""
        stuck = self._stuck
        return stuck is not None and stuck.ballot == self._state.promised and stuck.slot > self._log.delivered

    def add(self, token: int, index: int) -> None:
        """Grant a read or enqueue it, or reject it if too many are waiting."""
        state, grant = self._state, GrantRead(token, index)
        if index <= self._log.delivered:
            state.effects.reads.append(grant)
        elif len(self.waiting) >= self._options.reads_max:
            state.effects.refused_reads.append(RejectRequest(token, Reason.OVERLOADED, hint=state.leader))
        else:
            self.waiting.append(WaitingRead(grant, index, state.promised, state.now + self._timeout_s))

    def take_stuck(self) -> list[int]:
        """Remove and return the tokens whose index is overdue, or was proposed by an earlier leader."""
        state, waiting, tokens = self._state, self.waiting, []
        while waiting and (waiting[0].ballot != state.promised or waiting[0].deadline <= state.now):
            self._stuck = waiting.popleft()
            tokens.append(self._stuck.grant.token)
        return tokens

    def end_step(self) -> None:
        """Grant the reads whose index is delivered, or reject all if the epoch has ended."""
        effects, waiting = self._state.effects, self.waiting
        if self._log.sealed is not None:
            effects.refused_reads += [RejectRequest(read.grant.token, Reason.SEALED) for read in waiting]
            waiting.clear()
        while waiting and waiting[0].slot <= self._log.delivered:
            effects.reads.append(waiting.popleft().grant)
