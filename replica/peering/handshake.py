"""The answering side of the peer handshake.

A handshake is accepted if the peer is a member, and its disk is the one recorded for its id and has not been rolled
back (`replica.storage.rollback`). What it reports is durable before it is answered.

A member that is in a *later* epoch is checked and accepted like any other. A disk's record belongs to no epoch, and
the peer may need this replica's answer to be admitted, or to learn that it was rolled back. Only its messages are
dropped, until this replica has caught up.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import TypeAlias

import msgspec

from replica.consensus.interface import Configuration, ReplicaId
from replica.storage.log.records import PeerDisk
from replica.storage.peer_disks import PeerDisks
from replica.storage.rollback import DiskHistory, RollbackVerdict

StorePeerDisk: TypeAlias = Callable[[ReplicaId, PeerDisk, Callable[[], None]], None]
"""Commits a peer's record, in call order, and calls the last argument once it is durable."""


class RefusalCode(IntEnum):
    """Why a handshake was refused. The numbers are those of the wire."""

    UNSPECIFIED = 0
    WRONG_CLUSTER = 1
    WRONG_RECIPIENT = 2
    NOT_A_MEMBER = 3
    DIFFERENT_DISK = 4
    VERSION = 5
    STALE_CONNECTION = 6
    PROTOCOL = 7
    CERTIFICATE = 8
    WENT_BACK = 9


class Refuse(msgspec.Struct, frozen=True):
    """The handshake is refused; both sides log ``message``."""

    code: RefusalCode
    message: str


class HandshakeValidator:
    """Checks the handshakes of one process's peers against its records of their disks, and keeps those records."""

    def __init__(self, cluster: str, recorded: Mapping[ReplicaId, PeerDisk], store: StorePeerDisk) -> None:
        self._cluster = cluster
        self._store = store
        self.disks = PeerDisks(recorded)
        self._waiting: dict[ReplicaId, list[Callable[[], None]]] = {}
        """The answers that wait for each peer's latest record, while that is not durable."""

    def check(
        self,
        configuration: Configuration,
        peer: ReplicaId,
        *,
        epoch: int,
        protocol: str,
        disk: str,
        history: DiskHistory,
    ) -> Refuse | None:
        """Return why a handshake is refused. If it is not, call `accept` before handling another."""
        if configuration.member(peer) is None:
            if epoch > configuration.epoch:
                return Refuse(RefusalCode.UNSPECIFIED, f"this replica is still in epoch {configuration.epoch}")
            return Refuse(
                RefusalCode.NOT_A_MEMBER,
                f"replica {peer} is not a member of epoch {configuration.epoch} of cluster "
                f"{self._cluster!r} (members: {', '.join(map(str, configuration.replicas))})",
            )
        if epoch == configuration.epoch and protocol != configuration.protocol:
            return Refuse(RefusalCode.PROTOCOL, f"epoch {epoch} runs {configuration.protocol!r}, not {protocol!r}")
        known = self.disks.get(peer)
        if known is not None and known.disk != disk:
            return Refuse(
                RefusalCode.DIFFERENT_DISK,
                f"replica {peer} is on record here with disk {known.disk}, and this is disk {disk}. If that disk "
                "still exists, start it on that one. Otherwise its data directory was lost or wiped, along with its "
                "promises, so it cannot rejoin under this id: "
                f"put a new replica in its place (`synod member replace {peer}`)",
            )
        verdict = self._compare(peer, history)
        if verdict is RollbackVerdict.ENDED:
            return Refuse(
                RefusalCode.STALE_CONNECTION,
                f"replica {peer} has restarted since; are two processes running on the same data?",
            )
        return self._refuse_rolled_back(peer) if verdict is RollbackVerdict.ROLLED_BACK else None

    def accept(self, peer: ReplicaId, disk: str, history: DiskHistory, answer: Callable[[], None]) -> None:
        """Record what a checked handshake reports, and call ``answer`` once that is durable."""
        known = self.disks.get(peer)
        if known is None or known.rolled_back or self._compare(peer, history) is RollbackVerdict.LATER:
            self._record(peer, self.disks.learn(peer, disk, history))
        if peer in self._waiting:
            self._waiting[peer].append(answer)
        else:
            answer()

    def is_recorded_disk(self, peer: ReplicaId, disk: str) -> bool:
        """Return True unless another disk is recorded for ``peer``."""
        known = self.disks.get(peer)
        return known is None or known.disk == disk

    def persist_progress(self) -> None:
        """Persist the peers' progress since the last call."""
        for peer, known in self.disks.take_updates().items():
            self._record(peer, known)

    def alarm(self, peer: ReplicaId) -> str:
        """Return the action that an operator must take about the peer's disk; empty if none."""
        known = self.disks.get(peer)
        if known is None or not known.rolled_back:
            return ""
        return f"its data directory was rolled back to an older copy: replace it (`synod member replace {peer}`)"

    def _compare(self, peer: ReplicaId, history: DiskHistory) -> RollbackVerdict:
        return self.disks.check(peer, history)

    def _refuse_rolled_back(self, peer: ReplicaId) -> Refuse:
        past = self.disks.past(peer)
        if (marked := self.disks.mark_rolled_back(peer)) is not None:
            self._record(peer, marked)
        return Refuse(
            RefusalCode.WENT_BACK,
            f"the data directory of replica {peer} was rolled back: it lacks what this replica saw of it (start "
            f"{past.starts[-1].number}, commit {past.commits}). An older copy was restored, or a second process runs "
            "on a copy. If its current directory still exists, start it on that one. Otherwise its later promises are "
            "lost, so it cannot rejoin under this id: put a new replica in its place "
            f"(`synod member replace {peer}`); if a majority was rolled back, see `synod recover --help`",
        )

    def _record(self, peer: ReplicaId, record: PeerDisk) -> None:
        answers = self._waiting[peer] = []

        def on_durable() -> None:
            if self._waiting.get(peer) is answers:
                del self._waiting[peer]
            for answer in answers:
                answer()

        self._store(peer, record, on_durable)
