"""Opens and closes a replica's storage, and recovers the engine's state machine from it."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from replica.consensus.interface import Reject
from replica.consensus.registry import find_protocol
from replica.kv.batches import decode_results
from replica.kv.features import LEVEL_8
from replica.kv.history_origin import extra_id_gap, gap_to
from replica.kv.layout import CorruptState
from replica.kv.long_keys import LongKeyStore
from replica.kv.operations import SYSTEM_PREFIX, BeginAnew, Get
from replica.kv.steps import finish
from replica.kv.store import Store
from replica.node.availability import Condition
from replica.node.engine import Engine
from replica.node.errors import DataDamaged
from replica.node.startup import describe_differences, open_data, to_node_failure
from replica.node.state import ReplicatedState, make_state
from replica.node.telemetry.waits import WAIT_MIN_S, Wait
from replica.storage.errors import StorageError
from replica.storage.log.records import ForcedRecovery
from replica.storage.log.writer import GroupWriter
from replica.storage.recovery import Storage
from replica.storage.upgrade import advertised_level

__all__ = ["ReplicaStorage"]


def _close_abandoned(opening: Future[Storage]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()


class ReplicaStorage:
    """The storage and the log writer under an engine. Both exist after `open`."""

    storage: Storage
    writer: GroupWriter

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._opened = False

    async def open(self) -> None:
        """Open the data directory and load its state into the engine. Raises `NodeFailure`, leaving nothing open."""
        engine = self._engine
        opener = ThreadPoolExecutor(1, thread_name_prefix="synod-open")
        opening = opener.submit(open_data, engine.config)
        opener.shutdown(wait=False)
        try:
            self.storage = storage = await asyncio.wrap_future(opening)
        except asyncio.CancelledError:
            # The thread keeps running, and the directory would stay locked until the process exits.
            opening.add_done_callback(_close_abandoned)
            raise
        self._opened = True
        engine.availability.space = storage.space
        engine.features.own = advertised_level(storage.identity)
        if (stored := storage.log.feature_levels) is not None:
            engine.features.load(stored.level, stored.advertised)
            engine.protocols.advertised = dict(stored.protocols)
        if storage.state_damage:
            engine.log.warning("rebuilding the state from snapshot and log", problem=storage.state_damage)
        manifest = storage.manifest
        if manifest is not None and (found := describe_differences(engine.config, manifest.configuration)):
            # In the first epoch, the file was edited, or was updated for a change that this replica has missed.
            epoch = manifest.configuration.epoch
            report = engine.log.warning if epoch == 1 else engine.log.info
            report("the stored configuration overrides the file", epoch=epoch, differences=found)
        try:
            engine.load_state(self._recover_state())
            self.writer = GroupWriter(
                storage.log,
                mode=engine.config.sync_mode if engine.config.batching else "inline",
                deliver=asyncio.get_running_loop().call_soon_threadsafe,
                on_durable=self._durable,
                on_failure=engine.fail,
                observe=self._observe_sync,
            )
        except (CorruptState, StorageError) as error:
            storage.close()
            self._opened = False
            if isinstance(error, StorageError):
                raise to_node_failure(error) from error
            raise DataDamaged(f"{engine.config.data}: {error}") from error
        self.finish_forced_recovery()

    def _observe_sync(self, seconds: float) -> None:
        engine = self._engine
        engine.metrics.sync_seconds.observe(seconds)
        if seconds >= WAIT_MIN_S:
            engine.waits.record(Wait.DISK, seconds)
        if engine.started:
            engine.driver.disk.sync_s = seconds

    def _durable(self, group: int) -> None:
        self._engine.loop.durable(group)

    def make_state(self, store: Store) -> ReplicatedState:
        """Load the current protocol's kind of state from ``store``. Raises `CorruptState`."""
        manifest = self.storage.manifest
        name = self._engine.config.protocol.name if manifest is None else manifest.configuration.protocol
        return make_state(find_protocol(name).capabilities, LongKeyStore(store))

    def _recover_state(self) -> ReplicatedState:
        try:
            state = self.make_state(self.storage.state)
            if state.ordered is not None:
                finish(state.history.index.load())  # before any client waits for it
            return state
        except CorruptState as error:
            self._engine.log.warning("rebuilding the state from snapshot and log", problem=str(error))
            return self.make_state(self.storage.rebuild_state())

    def pending_recovery(self) -> ForcedRecovery | None:
        """Return the record of a forced recovery, unless the state already has the new history that it calls for."""
        recovered, machine = self.storage.log.recovered, self._engine.state.ordered
        if recovered is None or machine is None:
            return None
        origin = machine.history.origin
        return None if origin is not None and origin.cluster == recovered.cluster else recovered

    def finish_forced_recovery(self) -> None:
        """After a recovery without a majority, reject clients until the leader has started a new history.

        Call this periodically while `Condition.RECOVERING` holds.
        """
        engine = self._engine
        if (recovered := self.pending_recovery()) is not None:
            engine.availability.set(Condition.RECOVERING)
            if engine.running and engine.driver.status().accepting:
                # The gap depends on the revision after the whole log, which may hold an earlier recovery's gap.
                engine.propose_system([Get(SYSTEM_PREFIX)], partial(self._propose_origin, recovered))
        elif Condition.RECOVERING in engine.availability:
            engine.log.info("started a new history", revision=engine.state.machine.compacted)
            engine.availability.clear(Condition.RECOVERING)

    def _propose_origin(self, recovered: ForcedRecovery, outcome: bytes | Reject) -> None:
        if not isinstance(outcome, Reject):
            revision = decode_results(outcome, 1)[0].revision
            gap = gap_to(recovered.clock_revision, revision, recovered.revision_gap)
            # The extra IDs came with level 8, and a replica of the last release proposes none below it.
            extra_ids = extra_id_gap(revision, gap) if self._engine.features.level >= LEVEL_8 else 0
            self._engine.propose_system([BeginAnew(recovered.cluster, gap, extra_ids)])

    def invalidate_state(self, reason: str) -> None:
        """Stop reading and committing the state, and mark it to be rebuilt at the next start."""
        self._engine.availability.set(Condition.DAMAGED, reason)
        self._engine.halt()
        try:
            self.storage.distrust_state()
        except OSError as error:
            self._engine.log.error("cannot invalidate the damaged state: remove it by hand", problem=str(error))

    def close(self) -> None:
        """Wait for pending writes, checkpoint a healthy state, and close the storage. The loop must have halted."""
        if not self._opened:
            return
        self._opened = False
        engine = self._engine
        engine.slicer.interrupt(close=True)
        self.writer.close()
        failed = self.writer.failure is not None or engine.failed.done() or Condition.DAMAGED in engine.availability
        if engine.started and not failed and not engine.loop.applier.queue.inside_position:
            engine.state.machine.commit()
        else:
            # The open transaction may hold a partly applied position; the last checkpoint is consistent.
            self.storage.state.abort()
        self.storage.close()
