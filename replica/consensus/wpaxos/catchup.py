"""WPaxos catch-up: compares object positions with peers and fetches copies (images) of the objects that lag.

A decision is announced only once. Each replica numbers the changes of its objects and sends a checksum of their
positions in its heartbeats. A replica whose checksum differs asks which objects have changed since it last asked. An
object that stays behind is fetched as an image (value, version and sessions), which is made durable and then installed.
So a replica that has missed everything catches up object by object, and no object ever moves backwards.
"""

from __future__ import annotations

from itertools import count, islice
from typing import Final

from replica.consensus.interface import Objects, ReplicaId

from .failure_detector import FailureDetector
from .log import Logs, ObjectLog
from .messages import Changes, Compare, Fetch, FetchReply, Heartbeat, ObjectImage, ObjectPosition
from .state import ITEMS_MAX, WPaxosState

LAGGING_MAX: Final = 8192
"""Objects known to lag. At this number, no more changes are requested."""

FETCHED_MAX: Final = 256
"""Objects fetched in one tick."""

IMAGE_BYTES_MAX: Final = 8 << 20
"""Bytes of images sent for one request; the peer requests the rest again."""

BUSY_POSITIONS: Final = 512
"""A replica that delivered more than this since its last comparison is keeping up, so comparing is mostly wasted."""

BUSY_PAUSE: Final = 4
"""Such a replica compares after this many times ``retransmit_s``, instead of half of it."""

_MASK: Final = (1 << 64) - 1


class _Lag:
    """An object that is behind a peer's copy."""

    __slots__ = ("due", "fetched", "peer", "position", "reported")

    def __init__(self, peer: ReplicaId, position: int, due: float) -> None:
        self.peer = peer
        self.position = position
        self.due = due
        self.fetched = 0
        """The target position of the last fetch."""
        self.reported = {peer: position}
        """The position that each peer reported. The peer that is furthest may fail."""

    def record(self, peer: ReplicaId, position: int) -> None:
        self.reported[peer] = max(position, self.reported.get(peer, 0))
        if position > self.position:
            self.peer, self.position = peer, position


class CatchUp:
    """Sends heartbeats, and requests and serves changes and images."""

    def __init__(self, state: WPaxosState, logs: Logs, detector: FailureDetector, objects: Objects) -> None:
        self._state = state
        self._logs = logs
        self._detector = detector
        self._objects = objects
        self._feed: list[str] = []
        """Objects in the order in which they changed."""
        self._base = 0
        """The number of changes before the feed begins."""
        self._latest: dict[str, int] = {}
        """By object, the number of its last change among the first ``_numbered`` of the feed."""
        self._numbered = 0
        self._names: set[str] = set()
        self._peers: dict[ReplicaId, Heartbeat] = {}
        self._cursors: dict[ReplicaId, tuple[int, int]] = {}
        """For each peer, its incarnation and the last change that it has reported."""
        self._lagging: dict[str, _Lag] = {}
        self._compare_at = 0.0
        self._delivered_then = 0
        """The number of delivered positions at the last comparison."""
        self.urgent = False
        """True during a handover: no decisions are in flight, so lagging objects are fetched at once."""

    def start(self) -> None:
        """Put every existing object in the feed."""
        self.changed([log.name for log in self._logs.by_name.values() if log.delivered])

    def changed(self, names: list[str]) -> None:
        """Add objects that have advanced to the feed."""
        self._feed += names
        self._names.update(names)
        if len(self._feed) > 2 * len(self._names) + ITEMS_MAX:
            # Compact the feed to the last change of each object, under new numbers.
            self._base += len(self._feed)
            self._feed = list(reversed(dict.fromkeys(reversed(self._feed))))
            self._latest, self._numbered = {}, 0

    # -------------------------------------------------------------------------------------------------------- comparing

    def tick(self) -> None:
        """Send a heartbeat, ask peers for changes, and fetch the objects that have lagged for a while."""
        state = self._state
        state.broadcast(Heartbeat(state.incarnation, *self.progress(), self._detector.present()))
        if state.now >= self._compare_at and len(self._lagging) < LAGGING_MAX:
            busy = self._logs.delivered - self._delivered_then > BUSY_POSITIONS and not self.urgent
            self._delivered_then = self._logs.delivered
            self._compare_at = state.now + state.options.retransmit_s * (BUSY_PAUSE if busy else 0.5)
            for peer in self._peers:
                self._compare(peer)
        due = [name for name, lag in self._lagging.items() if lag.due <= state.now]
        for name in islice(due, FETCHED_MAX):
            lag, log = self._lagging[name], self._logs[name]
            if log.delivered >= lag.position:
                del self._lagging[name]
            else:
                self._fetch(log, lag)

    def progress(self) -> tuple[int, int]:
        """Return the number of changes and the checksum of positions, as sent in a `Heartbeat`."""
        return self._base + len(self._feed), self._logs.checksum & _MASK

    def catch_up_with(self, peer: ReplicaId, incarnation: int, sequence: int, checksum: int) -> None:
        """Start catching up with a peer's state as of change ``sequence``."""
        self.on_heartbeat(peer, Heartbeat(incarnation, sequence, checksum, ()))
        self._compare(peer)

    def knows(self, peer: ReplicaId, incarnation: int) -> bool:
        """Return False if the peer's last heartbeat came from another incarnation."""
        heartbeat = self._peers.get(peer)
        return heartbeat is None or heartbeat.incarnation == incarnation

    def caught_up(self, peer: ReplicaId, incarnation: int, sequence: int) -> bool:
        """Return True if this replica has everything that a peer had applied as of change ``sequence``."""
        known, cursor = self._cursors.get(peer, (0, 0))
        return (
            known == incarnation
            and cursor >= sequence
            and all(self._logs[name].delivered >= lag.reported.get(peer, 0) for name, lag in self._lagging.items())
        )

    def on_heartbeat(self, sender: ReplicaId, message: Heartbeat) -> None:
        before = self._peers.get(sender)
        self._peers[sender] = message
        if before is None or before.incarnation != message.incarnation:
            self._forget(sender)

    def _forget(self, peer: ReplicaId) -> None:
        """Forget what a restarted peer reported: it may have lost applied state in a power failure."""
        self._cursors.pop(peer, None)
        for name, lag in list(self._lagging.items()):
            if lag.reported.pop(peer, None) is None:
                continue
            if lag.reported:
                lag.peer, lag.position = max(lag.reported.items(), key=lambda item: item[1])
            else:
                del self._lagging[name]

    def _compare(self, peer: ReplicaId) -> None:
        heartbeat = self._peers[peer]
        incarnation, cursor = self._cursors.get(peer, (0, 0))
        if incarnation != heartbeat.incarnation:
            cursor = 0
        if heartbeat.checksum == self._logs.checksum & _MASK:
            cursor = heartbeat.sequence
        self._cursors[peer] = (heartbeat.incarnation, cursor)
        if cursor < heartbeat.sequence:
            self._state.send(peer, Compare(heartbeat.incarnation, cursor))

    def on_compare(self, sender: ReplicaId, message: Compare) -> None:
        """Reply with the objects that have changed."""
        state = self._state
        if message.incarnation != state.incarnation:
            return
        self._latest.update(zip(self._feed[self._numbered :], count(self._base + self._numbered + 1)))
        self._numbered = len(self._feed)
        start = max(0, message.after - self._base)
        page = self._feed[start : start + ITEMS_MAX]
        first = self._base + start + 1
        reached = tuple(
            ObjectPosition(name, self._logs.by_name[name].delivered)
            for number, name in enumerate(page, first)
            if self._latest[name] == number
        )
        state.send(sender, Changes(state.incarnation, message.after, first + len(page) - 1, reached))

    def on_changes(self, sender: ReplicaId, message: Changes) -> None:
        """Record lagging objects. Their fetch is delayed, so that decisions in flight can arrive first."""
        if self._cursors.get(sender) != (message.incarnation, message.after):
            return
        self._cursors[sender] = (message.incarnation, message.upto)
        due = self._state.now + (0.0 if self.urgent else self._state.options.retransmit_s)
        for reached in message.reached:
            log = self._logs[reached.name]
            lag = self._lagging.get(reached.name)
            if reached.position > log.delivered:
                if lag is None:
                    self._lagging[reached.name] = _Lag(sender, reached.position, due)
                else:
                    lag.record(sender, reached.position)
        heartbeat = self._peers.get(sender)
        if heartbeat is not None and message.upto < heartbeat.sequence and len(self._lagging) < LAGGING_MAX:
            self._state.send(sender, Compare(message.incarnation, message.upto))

    # -------------------------------------------------------------------------------------------------------- fetching

    def fetch_now(self, log: ObjectLog, peer: ReplicaId, position: int) -> None:
        """Fetch an object now: a claim or client needs what ``peer`` has delivered up to ``position``."""
        lag = self._lagging.get(log.name)
        if lag is None:
            self._lagging[log.name] = lag = _Lag(peer, position, self._state.now)
        elif lag.position < position:
            lag.record(peer, position)
        if lag.due <= self._state.now or lag.fetched < position:
            lag.peer = peer
            self._fetch(log, lag)

    def _fetch(self, log: ObjectLog, lag: _Lag) -> None:
        state = self._state
        lag.due, lag.fetched = state.now + state.options.retransmit_s, lag.position
        peer = lag.peer
        if self._detector.suspects(peer):
            # That peer may be down, and others may have learned the decision too.
            present = self._detector.present()
            if present:
                peer = present[state.randomness.randrange(0, len(present))]
        state.post(peer, Fetch, ObjectPosition(log.name, log.delivered))

    def on_fetch(self, sender: ReplicaId, message: Fetch) -> None:
        """Send images of the requested objects that are further ahead here."""
        size = 0
        for reached in message.reached:
            position, image = self._export(reached.name)
            if position > reached.position:
                self._state.post(sender, FetchReply, ObjectImage(reached.name, position, image), len(image))
                size += len(image)
                if size >= IMAGE_BYTES_MAX:
                    return

    def _export(self, name: str) -> tuple[int, bytes]:
        return self._objects.export(name)

    def on_fetch_reply(self, sender: ReplicaId, message: FetchReply) -> None:
        for item in message.objects:
            self._logs.keep_image(self._logs[item.name], item.position, item.image)

    def check(self) -> None:
        """Assert the memory bounds."""
        assert len(self._feed) <= 2 * len(self._names) + ITEMS_MAX
        assert len(self._lagging) <= LAGGING_MAX + len(self._peers) * ITEMS_MAX + len(self._names) + ITEMS_MAX
