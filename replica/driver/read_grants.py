"""Tracks linearizable reads and other requests until the protocol grants them and the state has caught up."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from replica.consensus.frontiers import covers
from replica.consensus.interface import Event, Footprint, Frontier, ReadRequested, RejectRequest

from .footprints import FootprintSource

__all__ = ["Read", "ReadGrants", "ReadServer"]

PREPARED_TOKENS_MAX: Final = 4
"""With more tokens outstanding, responses are not computed ahead: the quorum may be unreachable."""

PREPARED_BYTES_MAX: Final = 1 << 20
"""An iteration stops computing responses ahead once they reach this size."""


class Read(Protocol):
    """A linearizable read that waits for its grant."""

    by_lease: bool
    prepared: bytes
    """The response, computed speculatively before the grant; empty if there is none."""
    prepared_at: int
    """The applied position at which ``prepared`` was computed."""

    @property
    def operations(self) -> bytes:
        """The encoded batch."""


R = TypeVar("R", bound=Read)
R_contra = TypeVar("R_contra", bound=Read, contravariant=True)


class ReadServer(Protocol[R_contra]):
    """The host's side of reads: executes them and responds to their clients."""

    def prepare(self, read: R_contra, applied: int, /) -> None:
        """Set ``prepared`` and ``prepared_at``, if the read is cheap."""

    def answer(self, read: R_contra, /) -> None:
        """Answer a granted read, from its prepared response or the applied state."""

    def reject(self, read: R_contra, refused: RejectRequest, /) -> None:
        """Report that the protocol rejected a read."""


class ReadGrants(Generic[R]):
    """The outstanding requests to the protocol, by token."""

    def __init__(
        self,
        reads: ReadServer[R],
        is_applied: Callable[[Frontier], bool],
        footprint_of: Callable[[R], Footprint | None] | None = None,
    ) -> None:
        """``is_applied`` tests whether the state covers a frontier.

        Protocols without a total order need ``footprint_of``. It returns None for a read that it has rejected.
        """
        self.reads = reads
        self.incoming: list[R] = []
        """Reads that have arrived since the last iteration."""
        self.granted: list[tuple[Frontier, int]] = []
        """Granted tokens that wait for the state to reach their frontier, in request order."""
        self.by_token: dict[int, list[R]] = {}
        self.callbacks: dict[int, Callable[[RejectRequest | None], None]] = {}
        self._is_applied = is_applied
        self._footprint_of = footprint_of
        self._next_token = 1
        self._unprepared: deque[int] = deque()

    def take_token(self) -> int:
        """Return an unused token."""
        token = self._next_token
        self._next_token += 1
        return token

    def request(self, events: list[Event], footprints: FootprintSource | None = None, *, one: bool = False) -> bool:
        """Append read requests for the incoming reads to ``events``, with a token per kind of read or footprint.

        With ``footprints``, a request that stands for several reads carries the union of theirs. With ``one``, only
        the oldest read is requested.
        Return True if responses can be computed ahead. Then `prepare` must be called once.
        """
        reads, self.incoming = self.incoming, []
        if one:
            reads, self.incoming = reads[:1], reads[1:]
        if self._footprint_of is not None:
            events += [
                ReadRequested(self._token_for([read]), footprint)
                for read in reads
                if (footprint := self._footprint_of(read)) is not None
            ]
            return False
        by_lease = [read for read in reads if read.by_lease]
        if by_lease:
            reads = [read for read in reads if not read.by_lease]
            union = Footprint(*footprints.of_reads(read.operations for read in by_lease)) if footprints else None
            events.append(ReadRequested(self._token_for(by_lease), union, by_lease=True))
        if not reads:
            return False
        token = self._token_for(reads)
        union = Footprint(*footprints.of_reads(read.operations for read in reads)) if footprints else None
        events.append(ReadRequested(token, union))
        self._unprepared.append(token)
        return True

    def _token_for(self, reads: list[R]) -> int:
        token = self.take_token()
        self.by_token[token] = reads
        return token

    def prepare(self, applied: Frontier) -> None:
        """Compute responses speculatively, while the protocol confirms the reads with a quorum.

        A read may observe the state at any time after its arrival, provided that everything decided before its arrival
        had been applied. So the response is valid if the read is granted at a position that the state had reached.
        """
        token = self._unprepared.popleft()
        if not isinstance(applied, int) or len(self.by_token) > PREPARED_TOKENS_MAX:
            return
        capacity = PREPARED_BYTES_MAX
        for read in self.by_token.get(token, ()):
            if capacity <= 0:
                break
            self.reads.prepare(read, applied)
            capacity -= len(read.prepared)

    def answer(self) -> None:
        """Answer the granted reads whose frontier has been applied."""
        waiting: list[tuple[Frontier, int]] = []
        for frontier, token in self.granted:
            if not self._is_applied(frontier):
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

    def refuse(self, refused: RejectRequest) -> None:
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
            self.refuse(RejectRequest(token, reason))
        incoming, self.incoming = self.incoming, []
        for read in incoming:  # its mode was chosen for this protocol, and the next one may lack it
            self.reads.reject(read, RejectRequest(0, reason))
