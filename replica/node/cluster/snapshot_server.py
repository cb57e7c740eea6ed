"""Snapshots for others: for members that lack what the log has no more, and for those who are to become members."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from replica.consensus.frontiers import covers
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.layout import CorruptState
from replica.kv.machine import StateMachine
from replica.node.errors import NodeFailure
from replica.node.peers.learners import LearnerFeed
from replica.node.peers.log_retention import LogRetention
from replica.node.persistence.data_directory import Stored
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import CorruptSnapshot
from replica.storage.snapshots.transfer import send
from replica.transport import LessonSource, SnapshotQuery, SnapshotSource, SnapshotUnserved
from replica.transport.host import outdated

__all__ = ["SnapshotServer"]

SUPERSEDED_S: Final = 5.0
"""So long a peer that asks for a snapshot waits for one that is being written. Longer, and it would give up."""


class SnapshotServer:
    """What one replica gives to its peers. On the event loop's thread."""

    def __init__(self, replica: Stored, lock: asyncio.Lock, snapshots: Snapshotter, sending: LogRetention) -> None:
        self._replica = replica
        self._lock = lock
        self._snapshots = snapshots
        self._sending = sending

    async def serve(self, query: SnapshotQuery) -> SnapshotSource:
        """A snapshot for a peer; one is taken when the last does not reach far enough. Raises
        `SnapshotUnserved`.
        """
        replica = self._replica
        storage = replica.storage
        if storage.manifest is None:
            raise SnapshotUnserved("this replica has no state itself yet", busy=True)
        configuration = replica.coordinator.configuration
        if configuration.member(query.replica) is None:
            raise SnapshotUnserved(f"replica {query.replica} is not a member of epoch {configuration.epoch}")
        if problem := outdated(query.replica, query.supported_feature_level, replica.features.level):
            raise SnapshotUnserved(problem)
        known = storage.log.peer_disks.get(query.replica)
        if known is not None and known != query.disk:
            raise SnapshotUnserved(f"replica {query.replica} is on record with another disk")
        if query.epoch > configuration.epoch:
            raise SnapshotUnserved(f"this replica is in epoch {configuration.epoch} itself", busy=True)
        manifest = replica.coordinator.manifest
        if not manifest.snapshot or not covers(manifest.frontier, query.frontier):
            if not covers(replica.machine.applied, query.frontier):
                raise SnapshotUnserved(f"this replica has applied {replica.machine.applied} itself", busy=True)
            try:
                await self._snapshots.take()
            except NodeFailure as error:
                raise SnapshotUnserved(str(error), busy=True) from error
        sent = self._sending.begin()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SUPERSEDED_S), self._lock:
                    pass  # a snapshot that is being written supersedes the one that would be sent
            return sent.of(await self._send(query))
        except BaseException as error:
            sent.close()
            if isinstance(error, CorruptState):
                replica.fail(error)
            if isinstance(error, CorruptSnapshot | CorruptState):
                raise SnapshotUnserved(str(error), busy=True) from error
            raise

    async def _send(self, query: SnapshotQuery) -> SnapshotSource:
        replica = self._replica
        name = replica.coordinator.manifest.snapshot
        return await asyncio.to_thread(send, replica.storage.snapshots, name, layout=query.layers)

    async def teach(self, query: SnapshotQuery) -> LessonSource:
        """A lesson for a replica that is to become a member. Raises `SnapshotUnserved`."""
        replica = self._replica
        teaching = replica.teaching
        if not replica.begun or not teaching.expects(query.replica):
            raise SnapshotUnserved(f"this replica was not asked to make replica {query.replica} a member", busy=True)
        # This release's level, not the cluster's, which may rise while the newcomer is being added.
        if problem := outdated(query.replica, query.supported_feature_level, SUPPORTED_LEVEL):
            teaching.reject(query.replica, problem)
            raise SnapshotUnserved(problem)
        if not isinstance(replica.machine, StateMachine):
            teaching.knocks(query.replica)
            raise SnapshotUnserved(f"replica {query.replica} is sent the state as soon as it is a member", busy=True)
        given: list[LearnerFeed] = []
        async with self._lock:
            try:
                await self._snapshots.take_locked(lambda start: given.append(teaching.begin(query.replica, start)))
                given[0].snapshot = await self._send(query)
            except (NodeFailure, CorruptSnapshot) as error:
                for each in given:
                    each.lesson.abort(str(error))
                    teaching.end(each)
                raise SnapshotUnserved(str(error), busy=True) from error
            except BaseException:
                for each in given:
                    teaching.end(each)
                raise
        replica.log.info("teaching", learner=query.replica, start=given[0].lesson.start)
        return given[0]
