"""Who greets: is it the disk that is on record under its id, and has that gone back?

`replica.storage.rollback` says what is remembered of a peer, and why. This is the part of a replica that remembers: it
judges greetings, has what they tell put on record before they are answered, and writes down now and then how far each
peer was heard to have come.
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
from replica.transport import Accept, PeerGreeting, RefusalCode, Refuse, Verdict
from replica.transport.host import DiskNews

__all__ = ["NOTED_S", "DiskRegistry"]

NOTED_S: Final = 1.0
"""How often it is written down how far the peers have come, while they do: what is lost of it in a crash."""


class DiskRegistry:
    """What one replica knows of its peers' disks. On the loop's thread."""

    def __init__(
        self, log: LogEnvironment, commit: Callable[[Sequence[Write]], asyncio.Future[None]], logger: Logger
    ) -> None:
        """``commit`` makes writes durable, in the order in which they are given."""
        self._log = log
        self._commit = commit
        self._logger = logger
        self._peers = PeerDisks(log.peers)
        self._recording: dict[ReplicaId, asyncio.Future[None]] = {}
        self.news = DiskNews(log, self._peers.reported_commits)
        """For the transport, whose frames say how far the logs have come."""

    async def recognise(self, greeting: PeerGreeting) -> Verdict:
        """Judge the disk behind a greeting. What is new about it is on record when this returns."""
        peer = greeting.replica
        known = self._peers.get(peer)
        if known is not None and known.disk != greeting.disk:
            return Refuse(
                RefusalCode.DIFFERENT_DISK,
                f"replica {peer} is on record here with disk {known.disk}, and this is disk {greeting.disk}: its data "
                "folder was lost or wiped, and with it what it has promised, so it does not come back under its id: "
                f"put a new replica in its place (`synod member replace {peer}`)",
            )
        finding = self._peers.check(peer, greeting.past)
        if finding is RollbackVerdict.ROLLED_BACK:
            return self._refuse(peer)
        if finding is RollbackVerdict.ENDED:
            return Refuse(
                RefusalCode.STALE_CONNECTION,
                f"replica {peer} has been started again since; are two processes running on the same data?",
            )
        if finding is RollbackVerdict.LATER or known is None or known.rolled_back:
            self._record(peer, self._peers.learn(peer, greeting.disk, greeting.past))
        if peer in self._recording:
            await asyncio.shield(self._recording[peer])
        return Accept(admitted=True)

    def _refuse(self, peer: ReplicaId) -> Refuse:
        past = self._peers.past(peer)
        if (condemned := self._peers.mark_rolled_back(peer)) is not None:
            self._record(peer, condemned)
            self._logger.error("the disk of a replica went back", peer=peer, problem=self.alarm(peer))
        return Refuse(
            RefusalCode.WENT_BACK,
            f"the data folder of replica {peer} went back: it lacks what was heard of it here (start "
            f"{past.starts[-1].number}, commit {past.commits}), as an older copy does that was put back, or a copy on "
            "which a second process runs. What it has promised since is lost, so it does not come back under its id: "
            f"put a new replica in its place (`synod member replace {peer}`); if the disks of a majority went back, "
            "see `synod recover --help`",
        )

    def _record(self, peer: ReplicaId, disk: PeerDisk) -> None:
        recorded = self._recording[peer] = self._commit(self._log.peer_disk_writes(peer, disk))
        # Not when a greeting ends: it may be given up, and another disk must not come in between.
        recorded.add_done_callback(lambda _: self._recorded(peer, recorded))

    def _recorded(self, peer: ReplicaId, recorded: asyncio.Future[None]) -> None:
        if self._recording.get(peer) is recorded:
            del self._recording[peer]

    def note(self) -> None:
        """Write down how far the peers have come, if they have since the last time."""
        for peer, known in self._peers.take_updates().items():
            self._record(peer, known)

    def alarm(self, peer: ReplicaId) -> str:
        """What an operator has to do about the peer's disk; empty when there is nothing."""
        known = self._peers.get(peer)
        if known is None or not known.rolled_back:
            return ""
        return f"its data folder went back to an older copy: replace it (`synod member replace {peer}`)"
