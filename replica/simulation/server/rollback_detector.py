"""Detection of peers whose disk was rolled back or replaced, in the simulator.

`RollbackDetector` uses the same records and the same rule as a real node (`replica.storage.rollback`). It also checks
that rule: every start on a rolled-back disk must be rejected, and no other start may be. The fault itself is in
`replica.simulation.faults.disk_rollback`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from replica.consensus.interface import ReplicaId
from replica.driver.manifest import META_TABLE
from replica.simulation._compat import ROLLBACK_CHECK
from replica.simulation.environment.disk import Disk, EncodedWrite
from replica.simulation.violation import Violation
from replica.storage.log.records import PEER_PREFIX, PeerDisk, peer_key
from replica.storage.peer_disks import PeerDisks
from replica.storage.rollback import DiskHistory, RollbackVerdict, Start, check_rollback

DIFFERENT_DISK: Final = "another disk"
ROLLED_BACK: Final = "disk rolled back"
STALE_START: Final = "stale start"

_ENCODE = msgspec.msgpack.Encoder().encode
_DECODE = msgspec.msgpack.Decoder(PeerDisk).decode

Submit = Callable[[list[EncodedWrite], Callable[[], None]], None]
"""Submits writes to the disk and calls the second argument once they are durable."""


class RollbackDetector:
    """One process's record of its peers' disks."""

    def __init__(self, disk: Disk, submit: Submit, *, notices: bool) -> None:
        """``notices=False`` plants a bug: rolled-back disks are accepted."""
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
        """Return True if the peer's disk is recorded, or being recorded."""
        return self._peers.get(peer) is not None

    def accept_known_start(self, peer: ReplicaId, disk: str, history: DiskHistory) -> bool:
        """Fast path: if this is the recorded start on a disk that was never rolled back, note its progress and return
        True.
        """
        known = self._peers.get(peer)
        if known is None or known.disk != disk or not known.starts:
            return False
        token = history.starts[-1].token
        if token != known.starts[-1].token or token.startswith(_ROLLED_BACK_PREFIX):
            return False
        self._peers.reported_commits[peer] = max(history.commits, self._peers.commits(peer))
        return True

    def objection(self, peer: ReplicaId, disk: str, history: DiskHistory) -> str:
        """Return the reason to reject the peer, or an empty string. Raises `Violation`."""
        known = self._peers.get(peer)
        if known is not None and known.disk != disk:
            return DIFFERENT_DISK
        finding = self._classify(peer, history)
        if finding is RollbackVerdict.ENDED:
            return STALE_START
        if finding is RollbackVerdict.ROLLED_BACK and self._notices:
            if not history.starts[-1].token.startswith(_ROLLED_BACK_PREFIX):
                raise Violation(ROLLBACK_CHECK, f"r{peer} is rejected, but its disk was never rolled back")
            return ROLLED_BACK
        return ""

    def is_new_start(self, peer: ReplicaId, history: DiskHistory) -> bool:
        """Return True if the peer reports a start that is not recorded yet."""
        return self._peers.get(peer) is None or self._classify(peer, history) is not RollbackVerdict.SAME

    def learn(self, peer: ReplicaId, disk: str, history: DiskHistory, done: Callable[[], None]) -> None:
        """Record the peer's start if it is new, and call ``done`` once that is durable. Raises `Violation`."""
        if self._notices and history.starts[-1].token.startswith(_ROLLED_BACK_PREFIX):
            raise Violation(ROLLBACK_CHECK, f"r{peer} is accepted, but its disk was rolled back")
        if self.is_new_start(peer, history):
            self._record(peer, self._peers.learn(peer, disk, history), done)
        elif peer not in self._recording:
            done()

    def listen(self, peer: ReplicaId, disk: str, history: DiskHistory) -> None:
        """Note a message from a peer. A peer that has sent no handshake is not recorded, and cannot vote until it
        is.
        """
        if self.is_known(peer):
            self.learn(peer, disk, history, lambda: None)
            self._peers.reported_commits[peer] = max(history.commits, self._peers.commits(peer))

    def note(self) -> None:
        """Persist the peers' progress."""
        for peer, known in self._peers.take_updates().items():
            self._record(peer, known, lambda: None)

    def _classify(self, peer: ReplicaId, history: DiskHistory) -> RollbackVerdict:
        # Frames of one start can be reordered here, so the reported progress may be out of date.
        return self._peers.check(peer, DiskHistory(history.starts, max(history.commits, self._peers.commits(peer))))

    def _record(self, peer: ReplicaId, known: PeerDisk, done: Callable[[], None]) -> None:
        self._recording[peer] = self._recording.get(peer, 0) + 1
        self._submit([(META_TABLE, peer_key(peer), _ENCODE(known), b"")], lambda: self._recorded(peer, done))

    def _recorded(self, peer: ReplicaId, done: Callable[[], None]) -> None:
        self._recording[peer] -= 1
        if not self._recording[peer]:
            del self._recording[peer]
        done()


# ------------------------------------------------------------------------------------------------ support for the fault

_ROLLED_BACK_PREFIX: Final = b"rolled back "
"""Marks the tokens of starts on a rolled-back disk, so that the simulator can check every peer's verdict."""


def start_token(number: int, *, rolled_back: bool) -> bytes:
    """Return the token for a host's ``number``-th start, counted across all its disks."""
    return (_ROLLED_BACK_PREFIX if rolled_back else b"") + str(number).encode()


def is_detectable(copy: Disk, replica: ReplicaId, others: Iterable[Disk]) -> bool:
    """Return True if every peer, even after a power cut, would detect ``replica`` restarting on ``copy``.

    ``others`` must include the disks of removed replicas that still run: the copy may be from an epoch in which one of
    them was a member, and may contact it first.
    """
    history = DiskHistory((*copy.starts, Start(copy.incarnation + 1, _ROLLED_BACK_PREFIX, copy.commits)), copy.commits)
    for other in others:
        record = other.read_durable(META_TABLE, peer_key(replica))
        if record is None or check_rollback(_DECODE(record).past, history) is not RollbackVerdict.ROLLED_BACK:
            return False
    return True
