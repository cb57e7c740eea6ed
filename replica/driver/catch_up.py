"""Learner catch-up: streams decided commands to a new replica before it becomes a voting member.

A learner is not in the current configuration: it has no vote, counts in no quorum and receives no protocol messages.
Instead a member, the *sender*, transfers a snapshot and then streams every command decided after it, by position. The
stream is independent of the protocol, so a slow learner cannot delay a decision.

Once the learner has nearly caught up, the epoch in which it votes is proposed. The current epoch's final entry (its
*seal*) ends the stream, and the learner enters the next epoch as the old members do, with a snapshot of its own state.
An aborted catch-up changes nothing: the learner starts over, or fetches the seal's snapshot if the seal has been
decided.

`CatchUpSender` and `Learner` are the two sides. They require a total order; under other protocols a new replica
receives the state after it has become a member.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

import msgspec

from replica.consensus.interface import Configuration, Deliver, ReplicaId, Sealed
from replica.driver.manifest import SnapshotManifest

CAUGHT_UP_LAG_MAX: Final = 1000
"""A learner at most this many positions behind may become a member. It closes the gap while the old members write their
snapshots of the seal.
"""

BACKLOG_BYTES_MAX: Final = 256 << 20
"""Bytes of commands that a sender buffers for one learner, including during the snapshot transfer."""

CATCH_UP_BATCH_BYTES_MAX: Final = 1 << 20
"""Bytes of commands in one batch. A single position may exceed it."""


class CatchUpAborted(Exception):
    """The catch-up cannot continue, and the learner must start over."""


class CatchUpBatch(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive decided positions, and the epoch's seal if it follows the last of them."""

    deliveries: tuple[Deliver, ...] = ()
    sealed: Sealed | None = None


class CatchUpSender:
    """Buffers the commands applied since the snapshot until the learner acknowledges them."""

    def __init__(self, learner: ReplicaId, start: int, *, backlog_bytes_max: int = BACKLOG_BYTES_MAX) -> None:
        """``start`` is the position covered by the snapshot that ``learner`` receives."""
        self.learner = learner
        self.start = start
        self.sealed: Sealed | None = None
        self.problem = ""
        """Why the catch-up was aborted; empty while it is running."""
        self.acknowledged = -1
        """The last position that the learner has applied; -1 until it has the snapshot."""
        self._backlog_bytes_max = backlog_bytes_max
        self._applied = start
        self._sent = start
        self._unsent: deque[tuple[Deliver, int]] = deque()
        self._unacknowledged: deque[tuple[Deliver, int]] = deque()
        """Sent but not acknowledged. All of these precede the unsent ones."""
        self._bytes = 0
        self._seal_sent = False

    # ------------------------------------------------------------------------------------------- from the protocol

    def add_deliveries(self, deliveries: Iterable[Deliver]) -> None:
        """Queue deliveries that the sender has applied."""
        for delivery in deliveries:
            if self.problem or self.sealed is not None or delivery.position <= self._applied:
                continue
            if delivery.position != self._applied + 1:
                self.abort(f"positions {self._applied + 1} to {delivery.position - 1} were not delivered at the sender")
                return
            size = sum(len(command.payload) for command in delivery.commands)
            self._unsent.append((delivery, size))
            self._bytes += size
            self._applied = delivery.position
            if self._bytes > self._backlog_bytes_max:
                self.abort(f"more than {self._backlog_bytes_max} bytes are waiting for the learner to acknowledge them")

    def add_seal(self, sealed: Sealed) -> None:
        """Queue the epoch's seal, which ends the stream."""
        self.sealed = sealed

    def abort(self, reason: str) -> None:
        """Abort the catch-up and drop the backlog."""
        self.problem = self.problem or reason
        self._unsent.clear()
        self._unacknowledged.clear()
        self._bytes = 0

    # ------------------------------------------------------------------------------------------------- to the learner

    @property
    def has_unsent(self) -> bool:
        """Whether a position or the seal is waiting to be sent."""
        return self._sent < self._applied or (self.sealed is not None and not self._seal_sent)

    def take(self, bytes_max: int = CATCH_UP_BATCH_BYTES_MAX) -> CatchUpBatch:
        """Return the next batch to send. Raises `CatchUpAborted`."""
        if self.problem:
            raise CatchUpAborted(self.problem)
        taken: list[Deliver] = []
        budget = bytes_max
        while self._unsent and (not taken or self._unsent[0][1] <= budget):
            delivery, size = self._unsent.popleft()
            self._unacknowledged.append((delivery, size))
            taken.append(delivery)
            budget -= size
        if taken:
            self._sent = taken[-1].position
        sealed = self.sealed if self._sent == self._applied else None
        self._seal_sent = sealed is not None
        return CatchUpBatch(tuple(taken), sealed)

    def rewind(self) -> None:
        """Queue all unacknowledged positions again, because they may have been lost."""
        self._unsent.extendleft(reversed(self._unacknowledged))
        self._unacknowledged.clear()
        self._sent = self._applied - len(self._unsent)
        self._seal_sent = False

    def acknowledge(self, position: int) -> None:
        """Record that the learner has applied up to ``position``. Raises `CatchUpAborted` if that is out of range."""
        if not self.start <= position <= self._applied:
            raise CatchUpAborted(f"position {position} is not one of {self.start} to {self._applied}")
        self.acknowledged = max(self.acknowledged, position)
        self._sent = max(self._sent, position)
        for queue in (self._unacknowledged, self._unsent):
            while queue and queue[0][0].position <= position:
                self._bytes -= queue.popleft()[1]

    @property
    def lag(self) -> int | None:
        """The number of positions by which the learner is behind; None until it has the snapshot."""
        return None if self.acknowledged < 0 else self._applied - self.acknowledged

    @property
    def caught_up(self) -> bool:
        """Whether the learner has caught up far enough to become a member."""
        lag = self.lag
        return not self.problem and lag is not None and lag <= CAUGHT_UP_LAG_MAX


class Learner:
    """The receiving side of a catch-up: tracks the applied position, drops duplicates and detects gaps."""

    def __init__(self, replica: ReplicaId, applied: int) -> None:
        self.replica = replica
        self.applied = applied

    def accept(self, batch: CatchUpBatch) -> list[Deliver]:
        """Return the deliveries that have not been applied yet. Raises `CatchUpAborted` on a gap."""
        fresh = []
        for delivery in batch.deliveries:
            if delivery.position <= self.applied:
                continue
            if delivery.position != self.applied + 1:
                raise CatchUpAborted(f"position {delivery.position} came after {self.applied}")
            self.applied = delivery.position
            fresh.append(delivery)
        return fresh

    def manifest(self, sealed: Sealed) -> SnapshotManifest | None:
        """Return the next epoch's manifest for a snapshot of the current state, or None if this replica is not a
        member.

        Raises `CatchUpAborted` if a position before the seal is missing.
        """
        configuration: Configuration = sealed.configuration
        if configuration.member(self.replica) is None:
            return None
        assert isinstance(sealed.frontier, int), "only protocols with a total order decide seals"
        if self.applied != sealed.frontier - 1:
            raise CatchUpAborted(f"the seal at {sealed.frontier} came after {self.applied}")
        return SnapshotManifest(
            configuration=configuration, frontier=sealed.frontier, base=sealed.frontier, mark=sealed.mark
        )
