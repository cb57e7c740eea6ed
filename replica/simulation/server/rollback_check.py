"""Checks rollback detection: every start on a rolled-back disk must be refused, and no other start may be.

The fault itself is in `replica.simulation.faults.disk_rollback`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from replica.consensus.interface import ReplicaId
from replica.driver.manifest import META_TABLE
from replica.peering.handshake import RefusalCode, Refuse
from replica.simulation.environment.disk import Disk
from replica.simulation.violation import Violation
from replica.storage.log.records import PeerDisk, peer_key
from replica.storage.rollback import DiskHistory, RollbackVerdict, Start, check_rollback

ROLLBACK_CHECK: Final = "a disk that went back is recognised"
"""The name of this check in `Report.checks` and `Specimen.caught_by`."""

_DECODE = msgspec.msgpack.Decoder(PeerDisk).decode

_ROLLED_BACK_PREFIX: Final = b"rolled back "
"""Marks the tokens of starts on a rolled-back disk, so that the simulator can check every peer's verdict."""


def start_token(number: int, *, rolled_back: bool) -> bytes:
    """Return the token for a host's ``number``-th start, counted across all its disks."""
    return (_ROLLED_BACK_PREFIX if rolled_back else b"") + str(number).encode()


def check_verdict(peer: ReplicaId, history: DiskHistory, refusal: Refuse | None) -> None:
    """Raise `Violation` if the answer to a handshake contradicts what happened to the peer's disk."""
    rolled_back = history.starts[-1].token.startswith(_ROLLED_BACK_PREFIX)
    if refusal is None and rolled_back:
        raise Violation(ROLLBACK_CHECK, f"r{peer} is accepted, but its disk was rolled back")
    if refusal is not None and refusal.code is RefusalCode.WENT_BACK and not rolled_back:
        raise Violation(ROLLBACK_CHECK, f"r{peer} is rejected, but its disk was never rolled back")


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
