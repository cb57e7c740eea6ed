"""Sending side of state transfer: serves snapshots to lagging members, and starts the catch-up of learners."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from replica.driver.catch_up import CatchUpSender
from replica.kv.layout import CorruptState
from replica.node.config.shared import missing_protections
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.peers.learners import LearnerFeed
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.snapshots import Snapshotter
from replica.peering.snapshots import Decline, Offer, plan_offer
from replica.storage.errors import CorruptSnapshot
from replica.storage.snapshots.transfer import send
from replica.transport import CatchUpSource, SnapshotQuery, SnapshotSource, SnapshotUnserved
from replica.transport.host import check_release

from .links import PeerLinks

SUPERSEDED_S: Final = 5.0
"""How long a request waits for a snapshot that is being written. The peer would time out soon after."""


class SnapshotServer:
    """Authorizes and answers peers' requests for the state."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, snapshots: Snapshotter, links: PeerLinks) -> None:
        self._engine = engine
        self._disk = disk
        self._snapshots = snapshots
        self._links = links

    async def open_snapshot(self, query: SnapshotQuery) -> SnapshotSource:
        """Open the snapshot for a member, taking a new one if it is too old. Raises `SnapshotUnserved`."""
        engine = self._engine
        plan = plan_offer(
            engine.member_driver,
            engine.state.machine.applied,
            self._links.validator,
            peer=query.replica,
            disk=query.disk,
            epoch=query.epoch,
            frontier=query.frontier,
        )
        if isinstance(plan, Decline):
            raise SnapshotUnserved(plan.message, busy=plan.busy)
        self._require_level(query)
        if plan is Offer.FRESH:
            try:
                async with self._snapshots.lock_urgently():
                    await self._snapshots.take_locked()
            except NodeFailure as error:
                raise SnapshotUnserved(str(error), busy=True) from error
        sent = self._snapshots.retention.begin()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SUPERSEDED_S), self._snapshots.lock:
                    pass  # a snapshot that is being written supersedes the one that would be sent
            self._require_level(query)  # it may have risen
            return sent.wrap(await self._send(query))
        except BaseException as error:
            sent.close()
            if isinstance(error, CorruptState):
                engine.fail(error)
            if isinstance(error, CorruptSnapshot | CorruptState):
                raise SnapshotUnserved(str(error), busy=True) from error
            raise

    def _require_level(self, query: SnapshotQuery) -> None:
        """Raise `SnapshotUnserved` unless the peer advertises the cluster's level."""
        level = self._engine.features.level
        if problem := check_release(query.replica, query.release_feature_level, level):
            raise SnapshotUnserved(problem)
        if query.supported_feature_level < level:
            raise SnapshotUnserved(f"replica {query.replica} has not advertised feature level {level} yet", busy=True)

    def _check_security(self, query: SnapshotQuery) -> str:
        """Return why a learner would expose data that this replica protects; empty if it would not."""
        auth_enabled = (auth := self._engine.access.state) is not None and auth.enabled
        missing = missing_protections(self._engine.config.security, query.protections, auth_enabled=auth_enabled)
        if not missing:
            return ""
        return (
            f"replica {query.replica} has weaker security than the cluster: set {', '.join(missing)} there, and "
            "restart it"
        )

    async def _send(self, query: SnapshotQuery) -> SnapshotSource:
        name = self._engine.driver.manifest.snapshot
        return await asyncio.to_thread(send, self._disk.storage.snapshots, name, layout=query.layers)

    async def open_catch_up(self, query: SnapshotQuery) -> CatchUpSource:
        """Take a snapshot for an expected learner, and open its feed. Raises `SnapshotUnserved`."""
        engine = self._engine
        learners = engine.learners
        if not engine.started or not learners.may_begin(engine.driver, query.replica):
            raise SnapshotUnserved(f"this replica was not asked to make replica {query.replica} a member", busy=True)
        # The advertised level, not the cluster's, which may rise while the newcomer is being added.
        problem = check_release(query.replica, query.release_feature_level, engine.features.own)
        protocol = engine.driver.configuration.protocol
        if not problem and protocol not in query.protocols:
            problem = f"replica {query.replica} lacks the cluster's protocol, {protocol!r}: install it there"
        if problem := problem or self._check_security(query):
            learners.reject(query.replica, problem)
            raise SnapshotUnserved(problem)
        self._require_level(query)
        if engine.state.ordered is None:
            learners.contacted(query.replica)
            raise SnapshotUnserved(f"replica {query.replica} is sent the state as soon as it is a member", busy=True)
        feeds: list[CatchUpSender] = []
        async with self._snapshots.lock_urgently():
            try:
                await self._snapshots.take_locked(lambda start: feeds.append(learners.begin(query.replica, start)))
                self._require_level(query)  # it may have risen
                snapshot = await self._send(query)
            except (NodeFailure, CorruptSnapshot) as error:
                for feed in feeds:
                    feed.abort(str(error))
                    learners.end(feed)
                raise SnapshotUnserved(str(error), busy=True) from error
            except BaseException:
                for feed in feeds:
                    learners.end(feed)
                raise
        engine.log.info("learner catch-up started", learner=query.replica, start=feeds[0].start)
        return LearnerFeed(learners, feeds[0], snapshot)
