"""Registry of the peers' disk identities, which detects wiped or rolled-back data directories in the handshake.

`replica.storage.rollback` explains what is stored about a peer, and why. This module verifies handshakes, makes what
they report durable before it accepts them, and periodically persists how far each peer's log is known to have advanced.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from replica.consensus.interface import ReplicaId, Write
from replica.node.telemetry.logs import Logger
from replica.storage.log.log import LogEnvironment
from replica.storage.log.records import PeerDisk
from replica.storage.peer_disks import PeerDisks
from replica.storage.rollback import RollbackVerdict
from replica.transport import Accept, PeerHandshake, RefusalCode, Refuse, Verdict
from replica.transport.host import LogPositions

__all__ = ["PERSIST_INTERVAL_S", "DiskRegistry"]

PERSIST_INTERVAL_S: Final = 1.0
"""Interval at which the peers' progress is persisted. A crash loses at most this much of it."""


class DiskRegistry:
    """A replica's records of its peers' disks. Not thread-safe."""

    def __init__(
        self, log: LogEnvironment, commit: Callable[[Sequence[Write]], asyncio.Future[None]], logger: Logger
    ) -> None:
        """``commit`` makes writes durable, in call order."""
        self._log = log
        self._commit = commit
        self._logger = logger
        self._peers = PeerDisks(log.peers)
        self._recording: dict[ReplicaId, asyncio.Future[None]] = {}
        self.news = LogPositions(log, self._peers.reported_commits)
        """For the transport, whose frames say how far the logs have come."""

    async def verify(self, handshake: PeerHandshake) -> Verdict:
        """Check the disk identity in a handshake. New facts about it are durable when this returns."""
        peer = handshake.replica
        known = self._peers.get(peer)
        if known is not None and known.disk != handshake.disk:
            return Refuse(
                RefusalCode.DIFFERENT_DISK,
                f"replica {peer} is on record here with disk {known.disk}, and this is disk {handshake.disk}: its data "
                "directory was lost or wiped, along with its promises, so it cannot rejoin under this id: "
                f"put a new replica in its place (`synod member replace {peer}`)",
            )
        verdict = self._peers.check(peer, handshake.past)
        if verdict is RollbackVerdict.ROLLED_BACK:
            return self._reject_rolled_back(peer)
        if verdict is RollbackVerdict.ENDED:
            return Refuse(
                RefusalCode.STALE_CONNECTION,
                f"replica {peer} has restarted since; are two processes running on the same data?",
            )
        if verdict is RollbackVerdict.LATER or known is None or known.rolled_back:
            self._record(peer, self._peers.learn(peer, handshake.disk, handshake.past))
        if peer in self._recording:
            await asyncio.shield(self._recording[peer])
        return Accept(admitted=True)

    def _reject_rolled_back(self, peer: ReplicaId) -> Refuse:
        past = self._peers.past(peer)
        if (marked := self._peers.mark_rolled_back(peer)) is not None:
            self._record(peer, marked)
            self._logger.error("a replica's data directory was rolled back", peer=peer, problem=self.alarm(peer))
        return Refuse(
            RefusalCode.WENT_BACK,
            f"the data directory of replica {peer} was rolled back: it lacks what this replica saw of it (start "
            f"{past.starts[-1].number}, commit {past.commits}). An older copy was restored, or a second process runs "
            "on a copy. Its later promises are lost, so it cannot rejoin under this id: put a new replica in its place "
            f"(`synod member replace {peer}`); if a majority was rolled back, "
            "see `synod recover --help`",
        )

    def _record(self, peer: ReplicaId, disk: PeerDisk) -> None:
        recorded = self._recording[peer] = self._commit(self._log.peer_disk_writes(peer, disk))
        # Cleared by the commit, not by the handshake, which may be cancelled: no other disk may get in between.
        recorded.add_done_callback(lambda _: self._recorded(peer, recorded))

    def _recorded(self, peer: ReplicaId, recorded: asyncio.Future[None]) -> None:
        if self._recording.get(peer) is recorded:
            del self._recording[peer]

    def persist_progress(self) -> None:
        """Persist the peers' progress since the last call."""
        for peer, known in self._peers.take_updates().items():
            self._record(peer, known)

    def alarm(self, peer: ReplicaId) -> str:
        """Return the action that an operator must take about the peer's disk; empty if none."""
        known = self._peers.get(peer)
        if known is None or not known.rolled_back:
            return ""
        return f"its data directory was rolled back to an older copy: replace it (`synod member replace {peer}`)"
