"""A core with a data folder beneath it: opened, committed, snapshot and closed again, with or without a network."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import msgspec

from replica.consensus.interface import Configuration, Frontier, ReplicaId, Sealed, Send, SnapshotWish
from replica.consensus.membership import admissions_needed
from replica.consensus.registry import find_protocol
from replica.driver.manifest import SnapshotManifest
from replica.kv.batches import encode_operations
from replica.kv.layout import CorruptState
from replica.kv.long_keys import LongKeyStore
from replica.kv.machine import StateMachine
from replica.kv.operations import BeginAnew
from replica.kv.store import Store
from replica.node.config import NodeConfig
from replica.node.engine import Engine
from replica.node.errors import DataDamaged, NotAMember
from replica.node.peers.learners import Learners
from replica.node.startup import differences, open_data, to_node_failure
from replica.node.state import Machine, make_machine
from replica.node.telemetry.logs import Logger
from replica.node.telemetry.metrics import NodeMetrics
from replica.storage.errors import StorageError
from replica.storage.log.records import ForcedRecovery
from replica.storage.log.writer import GroupWriter
from replica.storage.quorum_loss import cancel_reconfiguration, readmits_retired
from replica.storage.recovery import Storage
from replica.transport import Learning, SnapshotRefused, SnapshotSink

__all__ = ["Stored"]


def _close_unwanted(opening: Future[Storage]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()


class Stored(Engine):
    """A replica on a data folder. Without a network of its own: `replica.node.cluster.host.Linked` adds that."""

    def __init__(self, config: NodeConfig, logger: Logger, metrics: NodeMetrics) -> None:
        super().__init__(config, logger, metrics)
        self.storage: Storage
        self.writer: GroupWriter
        self.teaching = Learners()
        self.on_sealed: Callable[[Sealed], None]
        self.on_snapshot_wish: Callable[[SnapshotWish], None]
        self.on_applied: Callable[[int], None]
        """Told what the loop tells; set by `replica.node.persistence`, which changes where this replica stands."""
        self._opened = False

    async def open(self) -> None:
        """Open the data folder. Raises `NodeFailure`; nothing is left open then."""
        opener = ThreadPoolExecutor(1, thread_name_prefix="synod-open")
        opening = opener.submit(open_data, self.config)
        opener.shutdown(wait=False)
        try:
            self.storage = await asyncio.wrap_future(opening)
        except asyncio.CancelledError:
            # The thread goes on, and what it opens would stay locked for as long as the process lives.
            opening.add_done_callback(_close_unwanted)
            raise
        self._opened = True
        self.space = self.storage.space
        if (stored := self.storage.log.feature_levels) is not None:
            self.features.load(stored.level, stored.advertised)
        if self.storage.state_damage:
            self.log.warning("the state is built anew from snapshot and log", problem=self.storage.state_damage)
        manifest = self.storage.manifest
        if manifest is not None and (found := differences(self.config, manifest.configuration)):
            self.log.info(
                "what was decided counts, not the file", epoch=manifest.configuration.epoch, differences=found
            )
        try:
            self.machine = self._recover_machine()
            self.writer = GroupWriter(
                self.storage.log,
                mode=self.config.sync_mode,
                deliver=asyncio.get_running_loop().call_soon_threadsafe,
                on_durable=self._durable,
                on_failure=self.fail,
                observe=self.metrics.sync_seconds.observe,
            )
        except (CorruptState, StorageError) as error:
            self.storage.close()
            self._opened = False
            failure = (
                to_node_failure(error)
                if isinstance(error, StorageError)
                else DataDamaged(f"{self.config.data}: {error}")
            )
            raise failure from error
        self.begin_history()

    def begin_history(self) -> None:
        """After a recovery without a majority, serve nobody before the history has begun anew; as the leader, see to
        it. To be called now and then while `beginning` says something.
        """
        recovered = self._awaited_beginning()
        if recovered is None:
            if self.beginning:
                self.log.info("the history has begun anew", revision=self.machine.compacted)
            self.beginning = ""
            return
        self.beginning = "the cluster was recovered without its majority, and its history has yet to begin anew"
        if self.begun and not self.loop.halted and self.coordinator.status().accepting:
            operation = BeginAnew(recovered.cluster, recovered.revision_gap)
            self.loop.propose_detached(encode_operations([operation]), 1, lambda _outcome: None, system=True)

    def _awaited_beginning(self) -> ForcedRecovery | None:
        """What was noted when the cluster was recovered, until the state says that its history has begun anew."""
        recovered = self.storage.log.recovered
        if recovered is None or not isinstance(self.machine, StateMachine):
            return None
        begun = self.machine.history.origin
        return None if begun is not None and begun.cluster == recovered.cluster else recovered

    def manifest_after_seal(self) -> SnapshotManifest:
        """What follows the epoch that is sealed. Every replica says the same, for all stand at the seal."""
        manifest = self.coordinator.manifest_after_seal("")
        present = self.coordinator.configuration
        if self._awaited_beginning() is None and not readmits_retired(present, manifest.configuration):
            return manifest
        left = cancel_reconfiguration(present, manifest.configuration)
        self.log.warning("a change of the members does not take place: it is from before the recovery")
        return msgspec.structs.replace(manifest, configuration=left)

    def make_machine(self, store: Store) -> Machine:
        """The state of the present protocol's shape, on what the store holds. Raises `CorruptState`."""
        manifest = self.storage.manifest
        name = self.config.protocol.name if manifest is None else manifest.configuration.protocol
        return make_machine(find_protocol(name).capabilities, LongKeyStore(store))

    def _recover_machine(self) -> Machine:
        """The machine on the recovered state; a state that it cannot read is built anew. Raises `CorruptState`."""
        try:
            return self.make_machine(self.storage.state)
        except CorruptState as error:
            self.log.warning("the state is built anew from snapshot and log", problem=str(error))
            return self.make_machine(self.storage.rebuild_state())

    def fail(self, error: BaseException) -> None:
        """The replica cannot go on. A damaged state is not looked at again: the next start builds it anew."""
        if not isinstance(error, CorruptState):
            super().fail(error)
        elif not self.damaged:
            self.give_up_state(str(error))

    def give_up_state(self, problem: str) -> None:
        """The state is damaged, and nothing of it may be served any more."""
        self.distrust(
            f"the state is damaged ({problem}): start the replica again to have it built anew from snapshot and log"
        )
        super().fail(DataDamaged(self.damaged))

    def distrust(self, reason: str) -> None:
        """Have nothing more read of the state nor kept; the next start builds it anew."""
        self.damaged = reason
        self.slicer.interrupt(close=True)
        if self.begun:
            self.loop.halt()
        try:
            self.storage.distrust_state()
        except OSError as error:
            self.log.error("the damaged state cannot be given up: remove it", problem=str(error))

    def close_data(self) -> None:
        """Wait for the disk, mark the data as cleanly closed, and close it. The loop must have halted."""
        if self._opened:
            self._opened = False
            self.slicer.interrupt(close=True)
            self.writer.close()
            healthy = self.begun and self.writer.failure is None and not self.failed.done() and not self.damaged
            if healthy and not self.loop.outcomes.inside_position:
                self.machine.commit()
            else:
                # What the open transaction holds may be half of a turn: the last commit is whole.
                self.storage.state.abort()
            self.storage.close()

    def begin(self, manifest: SnapshotManifest) -> None:
        """Take part in the epoch of ``manifest``, which is durable, with the state as it stands."""
        if self.retires(manifest):
            return
        log = self.storage.log
        if not log.admitted and admissions_needed(len(manifest.configuration.members)) == 0:
            log.commit([log.admission_writes()])
        self.align(manifest)
        self.make_loop(
            manifest,
            stable=log.reader,
            incarnation=self.storage.incarnation,
            voting=log.admitted,
            writer=self.writer,
            network=self,
        )
        self.loop.outcomes.teaching = self.teaching
        self.loop.outcomes.on_sealed = self.on_sealed
        self.loop.outcomes.on_snapshot_wish = self.on_snapshot_wish
        self.loop.on_applied = self.on_applied
        self.prepare_epoch(manifest.configuration)
        self.enter_epoch()
        self.begun = True
        self.loop.start()

    def align(self, manifest: SnapshotManifest) -> None:
        """Take the machine over the position of the seal, at which there is nothing to apply."""
        machine = self.machine
        if (
            isinstance(machine, StateMachine)
            and manifest.frontier == manifest.base
            and machine.applied + 1 == manifest.base
        ):
            machine.advance(machine.applied + 1)

    def retires(self, manifest: SnapshotManifest) -> bool:
        """Is this replica no member any more? Then it stops, and this returns True."""
        configuration = manifest.configuration
        if configuration.member(self.config.replica) is not None:
            return False
        self.sessions.tell_endpoints(self.endpoints_of(configuration))
        self.fail(
            NotAMember(
                f"replica {self.config.replica} is not a member of epoch {configuration.epoch}: the cluster has gone "
                "on without it, and starting it again is in vain; its data folder may be removed"
            )
        )
        return True

    def take_over(self, machine: Machine) -> None:
        """An installed snapshot has replaced the state."""
        self.slicer.interrupt()
        self.machine = machine
        self.teaching.jumped()
        if self.begun:
            self.loop.outcomes.machine = machine
            self.leases_touched()
            self.watches.applied()

    def state_bytes(self) -> int:
        """What the state takes on the disk."""
        return self.storage.state.used_bytes

    def _durable(self, group: int) -> None:
        self.loop.durable(group)

    # --------------------------------------------------------------------------------------------------- the network

    def prepare_epoch(self, configuration: Configuration) -> None:
        """The protocol of ``configuration`` is spoken from here on."""

    def enter_epoch(self) -> None:
        """The coordinator is in a new epoch."""

    def send(self, sends: Sequence[Send]) -> None:
        """Have messages leave. A replica without a network is alone and has nobody to send to."""

    def ask(self, addresses: Mapping[ReplicaId, str]) -> None:
        """Connect to those who may know whether this replica is a member."""

    async def fetch_snapshot(self, peer: ReplicaId, *, frontier: Frontier, epoch: int, sink: SnapshotSink) -> int:
        """Fetch a snapshot into ``sink``; its size in bytes. Raises `SnapshotError`."""
        raise SnapshotRefused(peer, "this replica has no network")

    async def learn(self, peer: ReplicaId, *, sink: SnapshotSink, learning: Learning) -> None:
        """Have a peer teach this replica. Raises `SnapshotError`."""
        raise SnapshotRefused(peer, "this replica has no network")
