"""Disks that go back, in the simulated world, and the peers who notice.

`replica.storage.rollback` says what a disk that went back is, and what has to become of it. `RollbackDetector` is what
a process knows of its peers' disks: the same memory and the same judgement as in the node. Whatever a start on such a
disk says has to fall on deaf ears, and no other start may. How a disk comes to go back is told in `relapse`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from replica.consensus.interface import ReplicaId
from replica.driver.manifest import META_TABLE
from replica.simulation.environment.disk import Disk, EncodedWrite
from replica.simulation.violation import Violation
from replica.storage.log.records import PEER_PREFIX, PeerDisk, peer_key
from replica.storage.peer_disks import PeerDisks
from replica.storage.rollback import DiskHistory, RollbackVerdict, Start, check_rollback

DIFFERENT_DISK: Final = "another disk"
ROLLED_BACK: Final = "the disk went back"
STALE_START: Final = "of a start that has ended"
ROLLBACK_CHECK: Final = "a disk that went back is recognised"

_ENCODE = msgspec.msgpack.Encoder().encode
_DECODE = msgspec.msgpack.Decoder(PeerDisk).decode

Submit = Callable[[list[EncodedWrite], Callable[[], None]], None]
"""Hand writes to the disk; the second argument is called once they are durable."""


class RollbackDetector:
    """What one process knows of the disks of its peers."""

    def __init__(self, disk: Disk, submit: Submit, *, notices: bool) -> None:
        """``notices`` False is a planted bug: a disk that went back passes for one that did not."""
        self._submit = submit
        self._notices = notices
        self._peers = PeerDisks(
            {
                int(key[len(PEER_PREFIX) :]): _DECODE(disk.read(META_TABLE, key) or b"")
                for key in disk.keys(META_TABLE, PEER_PREFIX, PEER_PREFIX + b"\xff")
            }
        )
        self._recording: dict[ReplicaId, int] = {}

    def is_known(self, peer: ReplicaId) -> bool:
        """Is the peer's disk on record, or about to be?"""
        return self._peers.get(peer) is not None

    def accept_known_start(self, peer: ReplicaId, disk: str, told: DiskHistory) -> bool:
        """Is it the very start that is on record, and on a disk that never went back? Then nothing speaks against it,
        and `listen` would only note how far it has come: that is done."""
        known = self._peers.get(peer)
        if known is None or known.disk != disk or not known.starts:
            return False
        token = told.starts[-1].token
        if token != known.starts[-1].token or token.startswith(_ROLLED_BACK_PREFIX):
            return False
        self._peers.reported_commits[peer] = max(told.commits, self._peers.commits(peer))
        return True

    def objection(self, peer: ReplicaId, disk: str, told: DiskHistory) -> str:
        """What speaks against listening to the peer; empty when nothing does. Raises `Violation`."""
        known = self._peers.get(peer)
        if known is not None and known.disk != disk:
            return DIFFERENT_DISK
        finding = self._judge(peer, told)
        if finding is RollbackVerdict.ENDED:
            return STALE_START
        if finding is RollbackVerdict.ROLLED_BACK and self._notices:
            if not told.starts[-1].token.startswith(_ROLLED_BACK_PREFIX):
                raise Violation(ROLLBACK_CHECK, f"r{peer} is refused, and its disk never went back")
            return ROLLED_BACK
        return ""

    def is_new_start(self, peer: ReplicaId, told: DiskHistory) -> bool:
        """Does the peer tell of a start that was not known?"""
        return self._peers.get(peer) is None or self._judge(peer, told) is not RollbackVerdict.SAME

    def learn(self, peer: ReplicaId, disk: str, told: DiskHistory, done: Callable[[], None]) -> None:
        """Put on record what the peer tells, if it is news. Calls ``done`` once it is durable. Raises `Violation`."""
        if self._notices and told.starts[-1].token.startswith(_ROLLED_BACK_PREFIX):
            raise Violation(ROLLBACK_CHECK, f"r{peer} is listened to, and its disk went back")
        if self.is_new_start(peer, told):
            self._record(peer, self._peers.learn(peer, disk, told), done)
        elif peer not in self._recording:
            done()

    def listen(self, peer: ReplicaId, disk: str, told: DiskHistory) -> None:
        """Take messages from a peer. One that never greeted this replica is not on record, and says nothing that counts
        before it is."""
        if self.is_known(peer):
            self.learn(peer, disk, told, lambda: None)
            self._peers.reported_commits[peer] = max(told.commits, self._peers.commits(peer))

    def note(self) -> None:
        """Put on record how far the peers have come."""
        for peer, known in self._peers.take_updates().items():
            self._record(peer, known, lambda: None)

    def _judge(self, peer: ReplicaId, told: DiskHistory) -> RollbackVerdict:
        # Frames overtake each other here, within one start: what it tells of itself may be old by the time it is heard.
        return self._peers.check(peer, DiskHistory(told.starts, max(told.commits, self._peers.commits(peer))))

    def _record(self, peer: ReplicaId, known: PeerDisk, done: Callable[[], None]) -> None:
        self._recording[peer] = self._recording.get(peer, 0) + 1
        self._submit([(META_TABLE, peer_key(peer), _ENCODE(known), b"")], lambda: self._recorded(peer, done))

    def _recorded(self, peer: ReplicaId, done: Callable[[], None]) -> None:
        self._recording[peer] -= 1
        if not self._recording[peer]:
            del self._recording[peer]
        done()


# --------------------------------------------------------------------------------------------------------- the fault

_ROLLED_BACK_PREFIX: Final = b"went back "
"""What the tokens begin with of starts on a disk that went back, so that everybody can be held to it."""


def start_token(number: int, *, rolled_back: bool) -> bytes:
    """The token of the ``number``-th start of a host, on whatever disk."""
    return (_ROLLED_BACK_PREFIX if rolled_back else b"") + str(number).encode()


def is_detectable(copy: Disk, replica: ReplicaId, others: Iterable[Disk]) -> bool:
    """Would all others notice, whatever befalls them, that ``replica`` came back on this copy?

    ``others`` are the disks of all others who may still run, not of the members alone: the copy may be of an epoch in
    which a removed replica was a member, and greet that one first.
    """
    told = DiskHistory((*copy.starts, Start(copy.incarnation + 1, _ROLLED_BACK_PREFIX, copy.commits)), copy.commits)
    for other in others:
        record = other.read_durable(META_TABLE, peer_key(replica))
        if record is None or check_rollback(_DECODE(record).past, told) is not RollbackVerdict.ROLLED_BACK:
            return False
    return True
