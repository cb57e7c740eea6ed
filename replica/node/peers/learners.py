"""Sender side of learner catch-up: streams a snapshot and then applied commands to a replica that is being added.

The replica that handles a request to add a member *expects* the learner for the duration of that request. The learner
asks every replica that it knows, and only that one accepts. It takes a snapshot, and buffers everything that it applies
afterwards until the learner has acknowledged it. `replica.driver.catch_up` states the invariants.

Per-key and register protocols have no catch-up: a new member gets the state after it has joined. It must still make
contact first, so that an absent replica is never added.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from replica.consensus.interface import Deliver, ReplicaId, Sealed
from replica.driver.catch_up import CatchUpAborted, CatchUpSender
from replica.transport import SnapshotSource, SnapshotUnserved

__all__ = ["LearnerFeed", "Learners"]

HEARTBEAT_S: Final = 1.0
"""An idle feed sends an empty message at this interval."""


class LearnerFeed:
    """The catch-up stream to one learner, as the transport consumes it."""

    def __init__(self, learners: Learners, sender: CatchUpSender) -> None:
        self.sender = sender
        self.snapshot: SnapshotSource
        self._learners = learners
        self.changed = asyncio.Event()

    async def news(self) -> bytes | None:
        """See `replica.transport.CatchUpSource`."""
        sender = self.sender
        if not (sender.has_unsent or sender.problem):
            if sender.sealed is not None:
                return None
            self.changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(HEARTBEAT_S):
                    await self.changed.wait()
        if not (sender.has_unsent or sender.problem):
            return b""
        try:
            return msgspec.msgpack.encode(sender.take())
        except CatchUpAborted as broken:
            raise SnapshotUnserved(str(broken), busy=True) from None

    def applied(self, position: int, /) -> None:
        """Record the learner's acknowledgement."""
        try:
            self.sender.acknowledge(position)
        except CatchUpAborted as broken:
            self.sender.abort(str(broken))
            self.changed.set()
        self._learners.progressed()

    def close(self) -> None:
        """End the feed."""
        self._learners.end(self)


class Learners:
    """The learners that a replica expects or feeds. Not thread-safe."""

    def __init__(self) -> None:
        self._expected: Counter[ReplicaId] = Counter()
        self.feeds: dict[ReplicaId, LearnerFeed] = {}
        """Active feeds, by learner. Read-only outside this class."""
        self._problems: dict[ReplicaId, str] = {}
        self._contacted: set[ReplicaId] = set()
        self._rejected: dict[ReplicaId, str] = {}
        self._waiters: list[asyncio.Event] = []

    @contextlib.contextmanager
    def expecting(self, learner: ReplicaId) -> Iterator[None]:
        """Accept catch-up requests from ``learner`` inside the context."""
        self._expected[learner] += 1
        try:
            yield
        finally:
            self._expected[learner] -= 1
            if not self._expected[learner]:
                del self._expected[learner]
                self._problems.pop(learner, None)
                self._contacted.discard(learner)
                self._rejected.pop(learner, None)
                feed = self.feeds.get(learner)
                if feed is not None and feed.sender.sealed is None:
                    self._abort(feed, "the membership change was abandoned")

    def expects(self, learner: ReplicaId) -> bool:
        """Return True if ``learner`` may start a catch-up."""
        return learner in self._expected

    def contacted(self, learner: ReplicaId) -> None:
        """Record that ``learner`` is up, where the protocol has no catch-up."""
        if learner in self._expected:
            self._contacted.add(learner)
            self.progressed()

    def reject(self, learner: ReplicaId, reason: str) -> None:
        """Record that the expected ``learner`` cannot become a member."""
        self._rejected[learner] = reason
        self.progressed()

    async def wait_until_caught_up(self, learner: ReplicaId) -> str:
        """Wait until ``learner`` has nearly caught up or is rejected. Return the rejection, or an empty string."""
        changed = asyncio.Event()
        self._waiters.append(changed)
        try:
            while not (self._is_caught_up(learner) or learner in self._rejected):
                changed.clear()
                await changed.wait()
        finally:
            self._waiters.remove(changed)
        return self._rejected.get(learner, "")

    def _is_caught_up(self, learner: ReplicaId) -> bool:
        feed = self.feeds.get(learner)
        return learner in self._contacted or (feed is not None and feed.sender.caught_up)

    def describe_progress(self, learner: ReplicaId) -> str:
        """Describe the progress of ``learner``, for an error message."""
        feed = self.feeds.get(learner)
        if feed is None:
            if problem := self._problems.get(learner):
                return f"its last catch-up was aborted: {problem}"
            return (
                "it never asked for the state: it must be running, started with `join`, and have this "
                "replica among its members"
            )
        if feed.sender.lag is None:
            return "it is still receiving or installing the snapshot"
        return f"it is {feed.sender.lag} positions behind"

    def begin(self, learner: ReplicaId, start: int) -> LearnerFeed:
        """Start buffering for ``learner`` everything that is applied after ``start``. Aborts its previous feed."""
        before = self.feeds.get(learner)
        if before is not None:
            self._abort(before, "a new catch-up has started")
        feed = self.feeds[learner] = LearnerFeed(self, CatchUpSender(learner, start))
        return feed

    def end(self, feed: LearnerFeed) -> None:
        """Remove a finished or aborted feed."""
        learner = feed.sender.learner
        if self.feeds.get(learner) is feed:
            del self.feeds[learner]
            if learner in self._expected:
                self._problems[learner] = feed.sender.problem or "the connection to it was lost"

    def delivered(self, deliveries: Sequence[Deliver]) -> None:
        """Pass newly applied positions to all feeds."""
        for feed in self.feeds.values():
            feed.sender.add_deliveries(deliveries)
            feed.changed.set()

    def sealed(self, sealed: Sealed) -> None:
        """Pass the seal to all feeds, after everything before it was applied."""
        for feed in self.feeds.values():
            feed.sender.add_seal(sealed)
            feed.changed.set()

    def state_replaced(self) -> None:
        """Abort unsealed feeds after a snapshot was installed: the positions that it covers were not buffered."""
        for feed in list(self.feeds.values()):
            if feed.sender.sealed is None:
                self._abort(feed, "the sender fell behind and installed a snapshot")

    def progressed(self) -> None:
        """Wake the tasks that wait for a learner's progress."""
        for changed in self._waiters:
            changed.set()

    def _abort(self, feed: LearnerFeed, reason: str) -> None:
        feed.sender.abort(reason)
        feed.changed.set()
