"""Sending side of state transfer: serves snapshots to lagging members, and starts the catch-up of learners."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from replica.consensus.frontiers import covers
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.layout import CorruptState
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.peers.learners import LearnerFeed
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import CorruptSnapshot
from replica.storage.snapshots.transfer import send
from replica.transport import CatchUpSource, SnapshotQuery, SnapshotSource, SnapshotUnserved
from replica.transport.host import outdated_reason

__all__ = ["SnapshotServer"]

SUPERSEDED_S: Final = 5.0
"""How long a request waits for a snapshot that is being written. The peer would time out soon after."""


class SnapshotServer:
    """Authorizes and answers peers' requests for the state."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, snapshots: Snapshotter) -> None:
        self._engine = engine
        self._disk = disk
        self._snapshots = snapshots

    async def open_snapshot(self, query: SnapshotQuery) -> SnapshotSource:
        """Open the snapshot for a member, taking a new one if it is too old. Raises `SnapshotUnserved`."""
        engine = self._engine
        storage = self._disk.storage
        if storage.manifest is None:
            raise SnapshotUnserved("this replica has no state itself yet", busy=True)
        configuration = engine.driver.configuration
        if configuration.member(query.replica) is None:
            raise SnapshotUnserved(f"replica {query.replica} is not a member of epoch {configuration.epoch}")
        if problem := outdated_reason(query.replica, query.supported_feature_level, engine.features.level):
            raise SnapshotUnserved(problem)
        known = storage.log.peer_disks.get(query.replica)
        if known is not None and known != query.disk:
            raise SnapshotUnserved(f"replica {query.replica} is on record with another disk")
        if query.epoch > configuration.epoch:
            raise SnapshotUnserved(f"this replica is in epoch {configuration.epoch} itself", busy=True)
        manifest = engine.driver.manifest
        if not manifest.snapshot or not covers(manifest.frontier, query.frontier):
            if not covers(engine.state.machine.applied, query.frontier):
                raise SnapshotUnserved(f"this replica has applied {engine.state.machine.applied} itself", busy=True)
            try:
                await self._snapshots.take()
            except NodeFailure as error:
                raise SnapshotUnserved(str(error), busy=True) from error
        sent = self._snapshots.retention.begin()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SUPERSEDED_S), self._snapshots.lock:
                    pass  # a snapshot that is being written supersedes the one that would be sent
            return sent.wrap(await self._send(query))
        except BaseException as error:
            sent.close()
            if isinstance(error, CorruptState):
                engine.fail(error)
            if isinstance(error, CorruptSnapshot | CorruptState):
                raise SnapshotUnserved(str(error), busy=True) from error
            raise

    async def _send(self, query: SnapshotQuery) -> SnapshotSource:
        name = self._engine.driver.manifest.snapshot
        return await asyncio.to_thread(send, self._disk.storage.snapshots, name, layout=query.layers)

    async def open_catch_up(self, query: SnapshotQuery) -> CatchUpSource:
        """Take a snapshot for an expected learner, and open its feed. Raises `SnapshotUnserved`."""
        engine = self._engine
        learners = engine.learners
        if not engine.started or not learners.expects(query.replica):
            raise SnapshotUnserved(f"this replica was not asked to make replica {query.replica} a member", busy=True)
        # This release's level, not the cluster's, which may rise while the newcomer is being added.
        problem = outdated_reason(query.replica, query.supported_feature_level, SUPPORTED_LEVEL)
        protocol = engine.driver.configuration.protocol
        if query.protocols and protocol not in query.protocols:
            problem = f"replica {query.replica} lacks the cluster's protocol, {protocol!r}: install it there"
        if problem:
            learners.reject(query.replica, problem)
            raise SnapshotUnserved(problem)
        if engine.state.ordered is None:
            learners.contacted(query.replica)
            raise SnapshotUnserved(f"replica {query.replica} is sent the state as soon as it is a member", busy=True)
        feeds: list[LearnerFeed] = []
        async with self._snapshots.lock:
            try:
                await self._snapshots.take_locked(lambda start: feeds.append(learners.begin(query.replica, start)))
                feeds[0].snapshot = await self._send(query)
            except (NodeFailure, CorruptSnapshot) as error:
                for each in feeds:
                    each.sender.abort(str(error))
                    learners.end(each)
                raise SnapshotUnserved(str(error), busy=True) from error
            except BaseException:
                for each in feeds:
                    learners.end(each)
                raise
        engine.log.info("learner catch-up started", learner=query.replica, start=feeds[0].sender.start)
        return feeds[0]
