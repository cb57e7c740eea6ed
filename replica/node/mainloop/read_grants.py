"""Tracks linearizable reads and other requests until the protocol grants them and the state has caught up."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.frontiers import covers
from replica.consensus.interface import Event, Frontier, ReadRequested, RejectRead
from replica.node.clients.reads import Reads
from replica.node.clients.stream import PendingRead
from replica.node.state import ReplicatedState

__all__ = ["ReadGrants"]

PREPARED_TOKENS_MAX: Final = 4
"""With more tokens outstanding, responses are not computed ahead: the quorum may be unreachable."""

PREPARED_BYTES_MAX: Final = 1 << 20
"""An iteration stops computing responses ahead once they reach this size."""


class ReadGrants:
    """The outstanding requests to the protocol, by token."""

    def __init__(self, reads: Reads) -> None:
        self.reads = reads
        self.incoming: list[PendingRead] = []
        """Reads that have arrived since the last iteration."""
        self.granted: list[tuple[Frontier, int]] = []
        """Granted tokens that wait for the state to reach their frontier, in request order."""
        self.by_token: dict[int, list[PendingRead]] = {}
        self.callbacks: dict[int, Callable[[RejectRead | None], None]] = {}
        self._next_token = 1

    def take_token(self) -> int:
        """Return an unused token."""
        token = self._next_token
        self._next_token += 1
        return token

    def request(self, events: list[Event]) -> int:
        """Append read requests for the incoming reads to ``events``, with one token per kind of read.

        Return the token of the reads whose responses can be computed ahead, or 0.
        """
        reads, self.incoming = self.incoming, []
        by_lease = [read for read in reads if read.by_lease]
        if by_lease:
            reads = [read for read in reads if not read.by_lease]
            events.append(ReadRequested(self._token_for(by_lease), by_lease=True))
        if not reads:
            return 0
        token = self._token_for(reads)
        events.append(ReadRequested(token))
        return token

    def _token_for(self, reads: list[PendingRead]) -> int:
        token = self.take_token()
        self.by_token[token] = reads
        return token

    def prepare(self, token: int, state: ReplicatedState) -> None:
        """Compute responses speculatively, while the protocol confirms the reads with a quorum.

        A read may observe the state at any time after its arrival, provided that everything decided before its arrival
        had been applied. So the response is valid if the read is granted at a position that the state had reached.
        """
        applied = state.machine.applied
        if not isinstance(applied, int) or len(self.by_token) > PREPARED_TOKENS_MAX:
            return
        capacity = PREPARED_BYTES_MAX
        for read in self.by_token.get(token, ()):
            if capacity <= 0:
                break
            self.reads.prepare(read, applied)
            capacity -= len(read.prepared)

    def answer(self, state: ReplicatedState) -> None:
        """Answer the granted reads whose frontier has been applied."""
        waiting: list[tuple[Frontier, int]] = []
        for frontier, token in self.granted:
            if not state.covers(frontier):
                waiting.append((frontier, token))
                continue
            callback = self.callbacks.pop(token, None)
            if callback is not None:
                callback(None)
            for read in self.by_token.pop(token, ()):
                if read.prepared and not covers(read.prepared_at, frontier):
                    read.prepared = b""
                self.reads.answer(read)
        self.granted = waiting

    def refuse(self, refused: RejectRead) -> None:
        """Report the protocol's rejection of a token."""
        callback = self.callbacks.pop(refused.token, None)
        if callback is not None:
            callback(refused)
        for read in self.by_token.pop(refused.token, ()):
            self.reads.reject(read, refused)

    def fail_all(self, reason: str) -> None:
        """Reject all outstanding requests, because the protocol instance will not answer them."""
        self.granted = []
        for token in [*self.by_token, *self.callbacks]:
            self.refuse(RejectRead(token, reason))
        incoming, self.incoming = self.incoming, []
        for read in incoming:  # its mode was chosen for this protocol, and the next one may lack it
            self.reads.reject(read, RejectRead(0, reason))
