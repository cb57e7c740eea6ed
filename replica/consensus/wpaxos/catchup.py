"""Learning what one has missed: comparing how far objects are, and handing over those that somebody lacks.

A decision is announced once. Every replica counts the changes of its objects; whoever sees that a peer's objects stand
elsewhere than its own asks which have changed since it last asked, by name, and an object that stays behind for a while
is fetched as it stands there: value, version and sessions, made durable and then installed. So a replica that has
missed everything is brought up object by object, and nothing that it knows better is ever taken back.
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
"""Objects known to be behind; while there are so many nobody is asked for more."""

FETCHED_MAX: Final = 256
"""Objects asked for in one tick."""

IMAGE_BYTES_MAX: Final = 8 << 20
"""Bytes of images handed out for one question; the rest is asked for again."""

BUSY_POSITIONS: Final = 512
"""Whoever has delivered more since it last compared is in touch, and a comparison names many objects that it has."""

BUSY_PAUSE: Final = 4
"""It then compares again after so many times ``retransmit_s``, instead of half of it."""

_MASK: Final = (1 << 64) - 1


class _Lag:
    """An object that is behind."""

    __slots__ = ("due", "fetched", "peer", "position", "told")

    def __init__(self, peer: ReplicaId, position: int, due: float) -> None:
        self.peer = peer
        self.position = position
        self.due = due
        self.fetched = 0
        """The position that was lacking when the object was last asked for."""
        self.told = {peer: position}
        """How far it is at each peer that has said so: the one that is furthest may be lost."""

    def hear(self, peer: ReplicaId, position: int) -> None:
        """A peer says how far it is there."""
        self.told[peer] = max(position, self.told.get(peer, 0))
        if position > self.position:
            self.peer, self.position = peer, position


class CatchUp:
    """What this replica tells, asks for and is asked for."""

    def __init__(self, core: WPaxosState, logs: Logs, contacts: FailureDetector, objects: Objects) -> None:
        self._core = core
        self._logs = logs
        self._contacts = contacts
        self._objects = objects
        self._feed: list[str] = []
        """Objects in the order in which they changed."""
        self._base = 0
        """Changes before the feed begins."""
        self._latest: dict[str, int] = {}
        """By object, the number of its last change among the first ``_numbered`` of the feed."""
        self._numbered = 0
        self._names: set[str] = set()
        """The objects in the feed."""
        self._peers: dict[ReplicaId, Heartbeat] = {}
        self._cursors: dict[ReplicaId, tuple[int, int]] = {}
        """By peer: its incarnation, and up to which change it has told."""
        self._lacking: dict[str, _Lag] = {}
        self._compare_at = 0.0
        self._delivered_then = 0
        """Positions that had been delivered when peers were last asked."""
        self.hurries = False
        """Nothing is on its way any more: what is lacking is fetched at once."""

    def start(self) -> None:
        """Everything that there is counts as changed."""
        self.changed([log.name for log in self._logs.by_name.values() if log.delivered])

    def changed(self, names: list[str]) -> None:
        """Objects have got further."""
        self._feed += names
        self._names.update(names)
        if len(self._feed) > 2 * len(self._names) + ITEMS_MAX:
            # Only the last change of each object counts; those that are kept get numbers of their own.
            self._base += len(self._feed)
            self._feed = list(reversed(dict.fromkeys(reversed(self._feed))))
            self._latest, self._numbered = {}, 0

    # --------------------------------------------------------------------------------------------------------- telling

    def tick(self) -> None:
        """Give a sign of life; ask a peer what has changed, and for what has been lacking for a while."""
        core = self._core
        core.broadcast(
            Heartbeat(
                core.incarnation,
                self._base + len(self._feed),
                self._logs.standing & _MASK,
                self._contacts.present(),
            )
        )
        if core.now >= self._compare_at and len(self._lacking) < LAGGING_MAX:
            busy = self._logs.delivered - self._delivered_then > BUSY_POSITIONS and not self.hurries
            self._delivered_then = self._logs.delivered
            self._compare_at = core.now + core.options.retransmit_s * (BUSY_PAUSE if busy else 0.5)
            for peer in self._peers:
                self._compare(peer)
        due = [name for name, lack in self._lacking.items() if lack.due <= core.now]
        for name in islice(due, FETCHED_MAX):
            lack, log = self._lacking[name], self._logs[name]
            if log.delivered >= lack.position:
                del self._lacking[name]
            else:
                self._fetch(log, lack)

    def account(self) -> tuple[int, int]:
        """How many changes there have been, and how far all objects are, as `Heartbeat` says it."""
        return self._base + len(self._feed), self._logs.standing & _MASK

    def pursue(self, peer: ReplicaId, incarnation: int, sequence: int, standing: int) -> None:
        """Catch up with what a peer had applied after so many changes."""
        self.on_alive(peer, Heartbeat(incarnation, sequence, standing, ()))
        self._compare(peer)

    def knows(self, peer: ReplicaId, incarnation: int) -> bool:
        """Is that the run of a peer that was last heard of?"""
        alive = self._peers.get(peer)
        return alive is None or alive.incarnation == incarnation

    def caught_up(self, peer: ReplicaId, incarnation: int, sequence: int) -> bool:
        """Is everything here that a peer had applied by then?"""
        known, told = self._cursors.get(peer, (0, 0))
        return (
            known == incarnation
            and told >= sequence
            and all(self._logs[name].delivered >= lack.told.get(peer, 0) for name, lack in self._lacking.items())
        )

    def on_alive(self, sender: ReplicaId, message: Heartbeat) -> None:
        """How a peer's objects stand."""
        before = self._peers.get(sender)
        self._peers[sender] = message
        if before is None or before.incarnation != message.incarnation:
            self._forget(sender)

    def _forget(self, peer: ReplicaId) -> None:
        """A peer has started again. What it had applied may have gone with its power: it is asked anew."""
        self._cursors.pop(peer, None)
        for name, lack in list(self._lacking.items()):
            if lack.told.pop(peer, None) is None:
                continue
            if lack.told:
                lack.peer, lack.position = max(lack.told.items(), key=lambda told: told[1])
            else:
                del self._lacking[name]

    def _compare(self, peer: ReplicaId) -> None:
        alive = self._peers[peer]
        incarnation, told = self._cursors.get(peer, (0, 0))
        if incarnation != alive.incarnation:
            told = 0
        if alive.standing == self._logs.standing & _MASK:
            told = alive.sequence
        self._cursors[peer] = (alive.incarnation, told)
        if told < alive.sequence:
            self._core.send(peer, Compare(alive.incarnation, told))

    def on_compare(self, sender: ReplicaId, message: Compare) -> None:
        """A peer asks which objects have changed."""
        core = self._core
        if message.incarnation != core.incarnation:
            return
        self._latest.update(zip(self._feed[self._numbered :], count(self._base + self._numbered + 1)))
        self._numbered = len(self._feed)
        start = max(0, message.after - self._base)
        stretch = self._feed[start : start + ITEMS_MAX]
        first = self._base + start + 1
        reached = tuple(
            ObjectPosition(name, self._logs.by_name[name].delivered)
            for number, name in enumerate(stretch, first)
            if self._latest[name] == number
        )
        core.send(sender, Changes(core.incarnation, message.after, first + len(stretch) - 1, reached))

    def on_changes(self, sender: ReplicaId, message: Changes) -> None:
        """Which have. What is only on its way will have come before it is asked for."""
        if self._cursors.get(sender) != (message.incarnation, message.after):
            return
        self._cursors[sender] = (message.incarnation, message.upto)
        due = self._core.now + (0.0 if self.hurries else self._core.options.retransmit_s)
        for reached in message.reached:
            log = self._logs[reached.name]
            lack = self._lacking.get(reached.name)
            if reached.position > log.delivered:
                if lack is None:
                    self._lacking[reached.name] = _Lag(sender, reached.position, due)
                else:
                    lack.hear(sender, reached.position)
        alive = self._peers.get(sender)
        if alive is not None and message.upto < alive.sequence and len(self._lacking) < LAGGING_MAX:
            self._core.send(sender, Compare(message.incarnation, message.upto))

    # -------------------------------------------------------------------------------------------------------- fetching

    def lacks(self, log: ObjectLog, peer: ReplicaId, position: int) -> None:
        """A claim can't go on without what ``peer`` has delivered up to ``position``."""
        lack = self._lacking.get(log.name)
        if lack is None:
            self._lacking[log.name] = lack = _Lag(peer, position, self._core.now)
        elif lack.position < position:
            lack.hear(peer, position)
        if lack.due <= self._core.now or lack.fetched < position:
            lack.peer = peer
            self._fetch(log, lack)

    def _fetch(self, log: ObjectLog, lack: _Lag) -> None:
        core = self._core
        lack.due, lack.fetched = core.now + core.options.retransmit_s, lack.position
        peer = lack.peer
        if self._contacts.suspects(peer):
            # Whoever told may be gone; what is decided, others may have heard of as well.
            present = self._contacts.present()
            if present:
                peer = present[core.randomness.randrange(0, len(present))]
        core.post(peer, Fetch, ObjectPosition(log.name, log.delivered))

    def on_fetch(self, sender: ReplicaId, message: Fetch) -> None:
        """A peer can't go on: hand it the objects that are further here."""
        size = 0
        for reached in message.reached:
            position, image = self._objects.export(reached.name)
            if position > reached.position:
                self._core.post(sender, FetchReply, ObjectImage(reached.name, position, image), len(image))
                size += len(image)
                if size >= IMAGE_BYTES_MAX:
                    return

    def on_handed(self, sender: ReplicaId, message: FetchReply) -> None:
        """Objects have come."""
        for handing in message.objects:
            self._logs.keep_image(self._logs[handing.name], handing.position, handing.image)

    def check(self) -> None:
        """Assert the bounds of what is kept."""
        assert len(self._feed) <= 2 * len(self._names) + ITEMS_MAX
        assert len(self._lacking) <= LAGGING_MAX + len(self._peers) * ITEMS_MAX + len(self._names) + ITEMS_MAX
