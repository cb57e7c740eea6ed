"""The leader's side of follower reads: read-index requests that wait until its leadership is confirmed.

A follower asks after its reads have arrived, and names the highest ballot that it has promised. If that is the
leader's, the request is itself an acknowledgement, but only for those reads. Where the two replicas intersect every
election quorum, as in a majority of three, the leader answers at once. Otherwise the request joins a heartbeat round.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

import msgspec

from replica.consensus.interface import ReplicaId
from replica.consensus.options import LogOptions
from replica.consensus.step import StepState

READER_S: Final = 1.0
"""For this long after a request, a follower is presumed to have clients."""

QuorumTest: TypeAlias = Callable[[AbstractSet[ReplicaId]], bool]


class ReadRequest(msgspec.Struct):
    """A follower's request. `acknowledges` is True if it named this leader's ballot."""

    follower: ReplicaId
    incarnation: int
    number: int
    acknowledges: bool
    index: int = 0
    round: int = 0


class ReadRequests:
    """The followers' requests that wait at the leader. Any may be dropped, because followers ask again."""

    def __init__(self, state: StepState, options: LogOptions) -> None:
        self._state = state
        self._options = options
        self.waiting = 0
        """The number of waiting requests."""
        self._arrived: list[ReadRequest] = []
        self._confirmed: list[ReadRequest] = []
        self._in_round: dict[ReplicaId, deque[ReadRequest]] = {}
        self._active_at: dict[ReplicaId, float] = {}

    @property
    def readers(self) -> tuple[ReplicaId, ...]:
        """The followers that have served reads lately. Messages to them should not be delayed."""
        if not self._active_at:
            return ()
        since = self._state.now - READER_S
        return tuple([follower for follower, active_at in self._active_at.items() if active_at > since])

    def add(self, request: ReadRequest) -> None:
        """Enqueue a request, unless too many are waiting."""
        if self.waiting < self._options.reads_max:
            self._arrived.append(request)
            self.waiting += 1

    def assign(self, index: int, round_: int, suffices: QuorumTest) -> bool:
        """Assign `index` to new requests. Return True if any needs `round_`, which the caller must then begin."""
        needs_round = False
        for request in self._arrived:
            request.index, request.round = index, round_
            if self._is_confirmed(request, {self._state.replica}, suffices):
                self._confirmed.append(request)
            else:
                self._in_round.setdefault(request.follower, deque()).append(request)
                needs_round = True
        self._arrived = []
        return needs_round

    def take_confirmed(self, acknowledgers: Callable[[int], set[ReplicaId]], suffices: QuorumTest) -> list[ReadRequest]:
        """Remove and return the requests to answer. `acknowledgers` returns who has acknowledged a round."""
        confirmed, self._confirmed = self._confirmed, []
        for requests in self._in_round.values():
            while requests and self._is_confirmed(requests[0], acknowledgers(requests[0].round), suffices):
                confirmed.append(requests.popleft())
        self.waiting -= len(confirmed)
        for request in confirmed:
            self._active_at[request.follower] = self._state.now
        return confirmed

    def _is_confirmed(self, request: ReadRequest, acks: set[ReplicaId], suffices: QuorumTest) -> bool:
        return suffices(acks | {request.follower} if request.acknowledges else acks)

    def clear(self) -> None:
        """Drop all requests, because the leadership or the epoch has ended."""
        self._arrived, self._confirmed, self._in_round = [], [], {}
        self.waiting = 0

    def check(self) -> None:
        """Assert the invariants of waiting requests."""
        assert len(self._arrived) + sum(map(len, self._in_round.values())) == self.waiting <= self._options.reads_max
