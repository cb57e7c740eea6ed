"""Sender side of learner catch-up: streams a snapshot and then applied commands to a replica that is being added.

The replica that handles a request to add a member *expects* the learner for the duration of that request. The learner
asks every replica that it knows, and only that one accepts. It takes a snapshot, and buffers everything that it applies
afterwards until the learner has acknowledged it. `replica.driver.catch_up` states the invariants.

Per-key and register protocols have no catch-up: a new member gets the state after it has joined. It must still make
contact first, so that an absent replica is never added.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from replica.consensus.interface import Deliver, ReplicaId, Sealed
from replica.driver.catch_up import CatchUpAborted, CatchUpSender
from replica.driver.protocol_driver import ProtocolDriver


class Learners:
    """The learners that a replica expects or feeds. Not thread-safe."""

    def __init__(self) -> None:
        self._expected: Counter[ReplicaId] = Counter()
        self.feeds: dict[ReplicaId, CatchUpSender] = {}
        """Active feeds, by learner. Read-only outside this class."""
        self._problems: dict[ReplicaId, str] = {}
        self._contacted: set[ReplicaId] = set()
        self._rejected: dict[ReplicaId, str] = {}
        self.observers: list[Callable[[], None]] = []
        """Called whenever a feed or a learner's progress has changed."""

    def expect(self, learner: ReplicaId) -> None:
        """Accept catch-up requests from ``learner``, until a matching `abandon`."""
        self._expected[learner] += 1

    def abandon(self, learner: ReplicaId) -> None:
        """End a request to add ``learner``. After the last one, only a feed that has the seal continues."""
        self._expected[learner] -= 1
        if not self._expected[learner]:
            del self._expected[learner]
            self._problems.pop(learner, None)
            self._contacted.discard(learner)
            self._rejected.pop(learner, None)
            feed = self.feeds.get(learner)
            if feed is not None and feed.sealed is None:
                self._abort(feed, "the membership change was abandoned")

    @contextlib.contextmanager
    def expecting(self, learner: ReplicaId) -> Iterator[None]:
        """Expect ``learner`` inside the context."""
        self.expect(learner)
        try:
            yield
        finally:
            self.abandon(learner)

    def may_begin(self, driver: ProtocolDriver, learner: ReplicaId) -> bool:
        """Return True if ``learner`` may start a catch-up. From the seal on, it must fetch a snapshot instead."""
        return learner in self._expected and driver.sealed is None and driver.configuration.member(learner) is None

    @property
    def expects_any(self) -> bool:
        """Whether a member is being added."""
        return bool(self._expected)

    def contacted(self, learner: ReplicaId) -> None:
        """Record that ``learner`` is up, where the protocol has no catch-up."""
        if learner in self._expected:
            self._contacted.add(learner)
            self._notify()

    def reject(self, learner: ReplicaId, reason: str) -> None:
        """Record that the expected ``learner`` cannot become a member."""
        self._rejected[learner] = reason
        self._notify()

    def rejection(self, learner: ReplicaId) -> str:
        """Return why ``learner`` cannot become a member; empty if nothing is known against it."""
        return self._rejected.get(learner, "")

    def is_caught_up(self, learner: ReplicaId) -> bool:
        """Return True if ``learner`` is close enough to become a member."""
        feed = self.feeds.get(learner)
        return learner in self._contacted or (feed is not None and feed.caught_up)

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
        if feed.lag is None:
            return "it is still receiving or installing the snapshot"
        return f"it is {feed.lag} positions behind"

    def begin(self, learner: ReplicaId, start: int) -> CatchUpSender:
        """Start buffering for ``learner`` everything that is applied after ``start``. Aborts its previous feed."""
        before = self.feeds.get(learner)
        if before is not None:
            self._abort(before, "a new catch-up has started")
        feed = self.feeds[learner] = CatchUpSender(learner, start)
        return feed

    def acknowledge(self, feed: CatchUpSender, position: int) -> None:
        """Record a learner's progress. An impossible position aborts its feed."""
        try:
            feed.acknowledge(position)
        except CatchUpAborted as error:
            feed.abort(str(error))
        self._notify()

    def end(self, feed: CatchUpSender) -> None:
        """Remove a finished or aborted feed."""
        learner = feed.learner
        if self.feeds.get(learner) is feed:
            del self.feeds[learner]
            if learner in self._expected:
                self._problems[learner] = feed.problem or "the connection to it was lost"

    def delivered(self, deliveries: Sequence[Deliver]) -> None:
        """Pass newly applied positions to all feeds."""
        for feed in self.feeds.values():
            feed.add_deliveries(deliveries)
        self._notify()

    def sealed(self, sealed: Sealed) -> None:
        """Pass the seal to all feeds, after everything before it was applied."""
        for feed in self.feeds.values():
            feed.add_seal(sealed)
        self._notify()

    def state_replaced(self) -> None:
        """Abort unsealed feeds after a snapshot was installed: the positions that it covers were not buffered."""
        self.restart("the sender fell behind and installed a snapshot")

    def restart(self, reason: str) -> None:
        """Abort unsealed feeds, so that their learners start over."""
        for feed in list(self.feeds.values()):
            if feed.sealed is None:
                self._abort(feed, reason)

    def _notify(self) -> None:
        for observer in self.observers:
            observer()

    def _abort(self, feed: CatchUpSender, reason: str) -> None:
        feed.abort(reason)
        self._notify()
