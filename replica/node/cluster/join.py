"""Becoming a member: taught by the leader before, or sent the state by the others after."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from replica.consensus.frontiers import reach
from replica.consensus.interface import Deliver, Put, ReplicaId
from replica.driver.catch_up import CatchUpAborted, CatchUpBatch, Learner
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.machine import StateMachine
from replica.node.cluster.snapshot_fetcher import SnapshotFetcher
from replica.node.persistence.data_directory import Stored
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import CorruptSnapshot, StorageFull, WrongCluster
from replica.storage.snapshots.transfer import SnapshotReceiver
from replica.transport import SnapshotError

__all__ = ["Joiner"]

JOIN_PAUSE_S: Final = 0.5
"""Between two rounds of asking the members whether this replica is one of them."""

_news: Final[msgspec.msgpack.Decoder[CatchUpBatch]] = msgspec.msgpack.Decoder(CatchUpBatch)


class Joiner:
    """How one replica becomes a member. On the event loop's thread."""

    def __init__(self, replica: Stored, snapshots: Snapshotter, catching_up: SnapshotFetcher) -> None:
        self._replica = replica
        self._snapshots = snapshots
        self._catching_up = catching_up

    def begin(self) -> None:
        """Wait to be made a member: ask those named in the configuration until one sends a snapshot."""
        self._replica.spawn(self._join())

    async def _join(self) -> None:
        replica = self._replica
        peers = [member for member in replica.config.members if member.replica != replica.config.replica]
        replica.ask({member.replica: member.peer for member in peers})
        replica.log.info("waiting to be made a member", asked=[member.replica for member in peers])
        while replica.storage.manifest is None:
            for member in peers:
                # Who is to become a member is taught by the leader; who has become one without is sent the state.
                if await self._learn(member.replica) or await self._catching_up.fetch(member.replica, 0, 0):
                    return
            await asyncio.sleep(JOIN_PAUSE_S)

    async def _learn(self, peer: ReplicaId) -> bool:
        """Be taught by ``peer`` until the epoch begins in which this replica is a member. False when it does not teach,
        or the lesson broke.
        """
        replica = self._replica
        receiver = SnapshotReceiver(replica.storage.snapshots)
        try:
            await replica.learn(peer, sink=receiver, learning=_Lesson(self, peer, receiver))
        except StorageFull as error:
            replica.storage.state.abort()
            self._unlearned(peer, error, news=True)
        except (SnapshotError, CorruptSnapshot, WrongCluster, CatchUpAborted, OSError) as error:
            self._unlearned(peer, error, news=bool(replica.learning))
        finally:
            receiver.abandon()
            replica.learning = ""
        return replica.storage.manifest is not None

    def _unlearned(self, peer: ReplicaId, error: Exception, *, news: bool) -> None:
        log = self._replica.log
        (log.warning if news else log.debug)("not taught", peer=peer, problem=str(error))

    # ---------------------------------------------------------------------------------------------------- the lesson

    async def take_up(self, receiver: SnapshotReceiver, size: int) -> int:
        """Go on from a snapshot without a place in its epoch; returns the position reached."""
        replica = self._replica
        storage = replica.storage
        manifest = await asyncio.to_thread(receiver.finish, total_bytes=size)
        installation = await asyncio.to_thread(storage.prepare_installation, manifest)
        # No anchor is committed: a replica that stops before it is a member begins anew, and looks at none of it.
        self._catching_up.take_over(storage.adopt(installation))
        return reach(replica.machine.applied)

    @property
    def replica_id(self) -> ReplicaId:
        """Who joins."""
        return self._replica.config.replica

    def tell(self, peer: ReplicaId, position: int) -> None:
        """Let the status say how far the lesson has come."""
        self._replica.learning = f"learns from replica {peer}, has reached position {position}, and waits"

    async def learned(self, deliveries: list[Deliver]) -> None:
        """Apply what a teacher has applied. Raises `StorageFull`."""
        machine = self._replica.machine
        assert isinstance(machine, StateMachine), "lessons need one order"
        operations = 0
        for delivery in deliveries:
            operations += sum(command.count for command in delivery.commands)
            steps = machine.apply_steps(delivery.position, delivery.commands, [])
            await self._replica.slicer.run(steps, lambda: "learner catch-up")
        machine.run_deferred()
        self._snapshots.commits.learned(operations)

    async def graduate(self, manifest: SnapshotManifest) -> None:
        """The state has everything before the seal that ``manifest`` stands behind: enter its epoch."""
        replica = self._replica
        storage = replica.storage
        replica.machine.commit()
        self._snapshots.commits.forget()
        task = storage.begin_snapshot(manifest)
        await self._snapshots.write(task)
        storage.log.commit([[Put(META_TABLE, MANIFEST_KEY, task.manifest)]])
        storage.snapshot_taken(task.manifest)
        replica.log.info("joined", epoch=manifest.configuration.epoch, frontier=manifest.frontier, learned=True)
        replica.begin(task.manifest)


class _Lesson:
    """The learner's side of one lesson (`replica.transport.Learning`)."""

    def __init__(self, joining: Joiner, peer: ReplicaId, receiver: SnapshotReceiver) -> None:
        self._joining = joining
        self._peer = peer
        self._receiver = receiver
        self._learner: Learner

    async def begin(self, total_bytes: int, /) -> int:
        """See `replica.transport.Learning`."""
        position = await self._joining.take_up(self._receiver, total_bytes)
        self._learner = Learner(self._joining.replica_id, position)
        self._joining.tell(self._peer, position)
        return position

    async def take(self, news: bytes, /) -> int | None:
        """See `replica.transport.Learning`. Raises `CatchUpAborted`, `StorageFull`."""
        try:
            told = _news.decode(news)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise CatchUpAborted(f"what replica {self._peer} told does not decode: {error}") from None
        learner = self._learner
        await self._joining.learned(learner.accept(told))
        self._joining.tell(self._peer, learner.applied)
        if told.sealed is None:
            return learner.applied
        manifest = learner.manifest(told.sealed)
        if manifest is None:
            raise CatchUpAborted("the epoch ended without making this replica a member")
        await self._joining.graduate(manifest)
        return None
