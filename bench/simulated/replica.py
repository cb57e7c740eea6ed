"""A replica in virtual time: hosts the production scheduler, and charges its actions to one CPU and one disk.

Output leaves once the CPU has done the work before it. Messages to one destination share a frame, unless
batching is off. A crash ends only the process, so every written record survives. A power loss also takes the records
that were not synced, and the state, which is then rebuilt from the log.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from bench.simulated.costs import Costs
from bench.simulated.hardware import Cpu, Disk, Tables
from bench.simulated.routing import FollowerRead
from bench.simulated.service import PendingRead, ReadService, Responses, SimulationLimit, WriteService
from replica.consensus.codec import Codec
from replica.consensus.frontiers import covers
from replica.consensus.interface import (
    Configuration,
    Event,
    PeerReset,
    ProtocolSpec,
    Reason,
    ReplicaId,
    Yield,
    parse_options,
)
from replica.driver.actions import Action
from replica.driver.apply_queue import ApplyQueue
from replica.driver.link_tracker import PROBE_INTERVAL_S
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver
from replica.driver.read_grants import ReadGrants
from replica.driver.scheduler import DEFERRAL_S, Probes, Scheduler, SchedulerLimits
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.footprints import BatchFootprints
from replica.node.config import Limits
from replica.node.slices import SLICE_COST
from replica.simulation.controls import Controls
from replica.simulation.environment import frames
from replica.simulation.environment.streams import PeerStreams, Signal
from replica.simulation.environment.world import World
from replica.simulation.server.state import create_state

__all__ = ["SimulatedReplica", "SimulationLimit"]


class SimulatedReplica:
    """One replica with its own CPU and disk.

    Args:
        send_frame: Sends a frame of a given size to a replica (positive id) or a client (negative id).
        one_by_one: Give each command a slot, and each message, request and response a frame of its own.
        by_lease: Request linearizable reads by the leader's lease.
        previous: The crashed process whose log, state and counts this one recovers.
    """

    def __init__(
        self,
        world: World,
        *,
        replica: ReplicaId,
        spec: ProtocolSpec,
        configuration: Configuration,
        costs: Costs,
        send_frame: Callable[[int, int, int, Any], None],
        sync_mode: str,
        durable: bool,
        one_by_one: bool = False,
        by_lease: bool = False,
        previous: SimulatedReplica | None = None,
    ) -> None:
        self.world = world
        self.replica = replica
        self.spec = spec
        self.cpu = Cpu(world)
        self.sent_bytes = self.received_bytes = self.sent_messages = 0
        self.crashed = self.lost_power = False
        self._incarnation = 1
        self._earlier_counts: Counter[str] = Counter()
        self.available = True
        """False while clients avoid the replica."""
        self._costs = costs
        self._send_frame = send_frame
        self._one_by_one, self._by_lease = one_by_one, by_lease
        self._codec = Codec(spec)
        self._tables = Tables()
        offered = spec.offers(parse_options(spec, configuration.options))
        self.state = create_state(offered, sessions_max=1 << 16, controls=Controls())
        self._random = random.Random(f"{world.seed}/protocol/{replica}")
        if previous is not None:
            self._recover(previous)
        if durable:
            self._tables.synced = len(self._tables.commits)  # a replica syncs what it has recovered
        self.disk = Disk(world, self.cpu, costs, self._tables, sync_mode=sync_mode, durable=durable)
        state = self.state
        self._redirects_reads = offered.follower_reads and offered.routing == "leader" and not offered.follower_writes
        self.coordinator = ProtocolDriver(
            lambda _name: spec,
            replica=replica,
            manifest=SnapshotManifest(configuration),
            stable=lambda _spec: self._tables,
            randomness=self._random,
            incarnation=self._incarnation,
            applied=self.state.applied,
            voting=True,
            footprints=BatchFootprints(),
            registers=self.state.registers,
            objects=self.state,
            feature_level=lambda: SUPPORTED_LEVEL,
            batching=not one_by_one,
        )
        self._peers = [peer for peer in configuration.replicas if peer != replica]
        self._streams = PeerStreams(self.coordinator.links, lambda: world.now, self._signal)
        self.coordinator.links.on_window_open = lambda: self._execute(self.scheduler.wake())
        self._responses = Responses(self._transmit, one_by_one=one_by_one)
        self._writes = WriteService(replica, state, self.cpu, costs, self._responses, incarnation=self._incarnation)
        self._grants: ReadGrants[PendingRead] = ReadGrants(
            ReadService(state, self.cpu, costs, self._responses),
            lambda frontier: covers(state.applied, frontier),
            None if offered.total_order else lambda read: state.footprint(read.operations),
        )
        self._queue = ApplyQueue(self._writes, self._grants, total_order=offered.total_order, slice_cost=SLICE_COST)
        limits = Limits()
        self.scheduler = scheduler = Scheduler(
            self.coordinator,
            self._queue,
            SchedulerLimits(
                limits.turn_events_max, limits.turn_operations_max, limits.queued_bytes_max, batching=not one_by_one
            ),
            Probes(lambda: self._writes.waiting, has_observers=lambda: False, commits_inline=lambda: self.disk.inline),
        )
        # The state's deferred work is part of the cost of applying, so there is never a flush.
        self._handlers: dict[Action, Callable[[], object]] = {
            Action.STEP: self._step,
            Action.STEP_PERSISTED: lambda: self._execute(scheduler.step_persisted(world.now)),
            Action.SEND: self._send,
            Action.COMMIT: self._commit,
            Action.APPLY: self._apply,
            Action.SCHEDULE_ITERATION: partial(self._soon, scheduler.on_iteration_due),
            Action.SCHEDULE_COMMIT: partial(self._soon, scheduler.on_commit_due),
            Action.SCHEDULE_APPLY: partial(self._soon, scheduler.on_apply_due),
            Action.SCHEDULE_SLICE: partial(self._soon, scheduler.on_slice_due),
            Action.SCHEDULE_PREPARE: partial(self.cpu.call_soon, lambda: self._grants.prepare(state.applied)),
            Action.SET_PROTOCOL_TIMER: self._set_protocol_timer,
            Action.SET_DEFERRAL_TIMER: partial(world.after, DEFERRAL_S, self._soon, scheduler.on_deferral_timer),
        }

    def _recover(self, previous: SimulatedReplica) -> None:
        self._tables, self.state, self._random = previous._tables, previous.state, previous._random
        self._incarnation = previous._incarnation + 1
        self._earlier_counts = previous.counters
        self.state.crash(self._random, power=previous.lost_power)
        self.state.recover(None, {})
        self.cpu.busy_s, self.sent_messages = previous.busy_s, previous.sent_messages
        self.sent_bytes, self.received_bytes = previous.sent_bytes, previous.received_bytes

    @property
    def counters(self) -> Counter[str]:
        """The protocol's counters, over all restarts."""
        counts = self._earlier_counts.copy()
        counts.update(self.coordinator.status().counters)
        return counts

    @property
    def busy_s(self) -> float:
        """CPU time used so far."""
        return self.cpu.busy_s

    @property
    def syncs(self) -> int:
        """Syncs of the log so far."""
        return self.disk.syncs

    def start(self) -> None:
        """Start the protocol."""
        for peer in self._peers:
            self._streams.connect(peer)
        self.world.after(PROBE_INTERVAL_S, self.cpu.call_soon, self._probe)
        self._execute(self.scheduler.start(self.world.now))

    def _probe(self) -> None:
        self._streams.probe(self._peers)
        self.world.after(PROBE_INTERVAL_S, self.cpu.call_soon, self._probe)

    def _signal(self, peer: ReplicaId, signal: Signal) -> None:
        self.world.at(self.cpu.spend(0.0), self._send_frame, self.replica, peer, 0, signal)

    def reconnect(self, peer: ReplicaId) -> None:
        """Start a new stream to ``peer``, after messages may have been lost."""
        self.coordinator.on_connected(peer)
        self._streams.connect(peer)
        self.post(PeerReset(peer))

    def on_refused(self, peer: ReplicaId) -> None:
        """Handle the end of the stream to ``peer``, whose address refuses a new one."""
        self.coordinator.links.tracker(peer).reset(connected=False)
        if event := self.coordinator.on_refused(peer, self.world.now):
            self.post(event)

    def power_off(self) -> None:
        """End the process, and lose what was not synced. Nothing tells its clients, so it still seems available."""
        self.crashed = self.lost_power = True
        self.cpu.set_paused(True)
        self._tables = self._tables.after_power_loss()

    def crash(self) -> None:
        """End the process."""
        self.crashed, self.available = True, False
        self.cpu.set_paused(True)

    def receive(self, sender: int, size: int, content: Any) -> None:
        """Queue a frame from a peer or a client."""
        if self.crashed:
            return
        if isinstance(content, Signal):
            self.cpu.call_soon(partial(self._streams.receive, sender, content))
        else:
            self.cpu.call_soon(partial(self._on_frame, sender, size, content))

    def hand_over(self, successor: int) -> None:
        """Ask the protocol to transfer leadership to ``successor``."""
        self.post(Yield(successor))

    def post(self, event: Event) -> None:
        """Queue a control event."""
        self.scheduler.inbox.control.append(event)
        self._execute(self.scheduler.wake())

    def set_suspended(self, suspended: bool) -> None:
        """Stop or continue stepping and communicating with peers."""
        self._execute(self.scheduler.suspend() if suspended else self.scheduler.unsuspend())

    def _on_frame(self, sender: int, size: int, parts: list[Any]) -> None:
        self.cpu.spend(self._costs.frame_s + size * self._costs.byte_s)
        if sender > 0:
            self.received_bytes += size
            self.cpu.spend(len(parts) * self._costs.message_s)
            self._execute(self.scheduler.on_messages(sender, parts, size))
        else:
            self._on_requests(sender, parts)

    def _on_requests(self, client: int, parts: list[Any]) -> None:
        last = parts[-1]  # a frame ends with its reads
        needs_leader = self._redirects_reads and isinstance(last, frames.Read) and not isinstance(last, FollowerRead)
        leader = self.coordinator.status().leader if needs_leader else self.replica
        for part in parts:
            if not isinstance(part, frames.Read):
                self.scheduler.inbox.add_commands(self._writes.commands_of(client, part))
            elif part.stale:
                self._grants.reads.answer(PendingRead(client, part, by_lease=False))
            elif leader != self.replica:
                self._responses.add(client, frames.ReadRejection(part.id, Reason.NOT_LEADER, leader))
            else:
                self._grants.incoming.append(PendingRead(client, part, self._by_lease))
        self._responses.flush()
        if self.scheduler.inbox.commands or self._grants.incoming:
            self._execute(self.scheduler.wake())

    def _execute(self, actions: list[Action]) -> None:
        for action in actions:
            self._handlers[action]()

    def _soon(self, event: Callable[[], list[Action]]) -> None:
        self.cpu.call_soon(lambda: self._execute(event()))

    def _step(self) -> None:
        self.cpu.spend(self._costs.turn_s)
        self._execute(self.scheduler.step(self.world.now))
        self._execute(self.scheduler.on_stepped(self.cpu.spend(0.0) - self.world.now))

    def _send(self) -> None:
        sizes: dict[int, int] = {}
        contents: dict[int, list[Any]] = {}
        for send in self.scheduler.take_sends():
            encoded = self._codec.encode(send.message)
            size = len(encoded)
            for peer in send.to:
                if not self._streams.admits(peer, encoded):
                    continue
                if self._one_by_one:
                    self._send_messages(peer, size, [send.message])
                else:
                    sizes[peer] = sizes.get(peer, 0) + size
                    contents.setdefault(peer, []).append(send.message)
        for peer, messages in contents.items():
            self._send_messages(peer, sizes[peer], messages)
        self._streams.on_frames_sent()

    def _send_messages(self, peer: int, size: int, messages: list[Any]) -> None:
        self.sent_bytes += size
        self.sent_messages += len(messages)
        self.cpu.spend(len(messages) * self._costs.message_s)
        self._transmit(peer, size, messages)

    def _transmit(self, target: int, size: int, content: list[Any]) -> None:
        sent_at = self.cpu.spend(self._costs.frame_s + size * self._costs.byte_s)
        self.world.at(sent_at, self._send_frame, self.replica, target, size, content)

    def _commit(self) -> None:
        scheduler, world = self.scheduler, self.world
        group, writes, _ = scheduler.take_writes()
        self._tables.write(writes)
        if group and self.disk.inline:
            self.disk.commit(lambda: self._execute(scheduler.on_submitted(world.now, group)))
            return
        if group:
            self.disk.commit(lambda: self._execute(scheduler.on_durable(world.now, group)))
        self._execute(scheduler.on_submitted(world.now, 0))

    def _apply(self) -> None:
        self._queue.run_slice()
        self._responses.flush()
        self._execute(self.scheduler.on_applied(flushed=True))

    def _set_protocol_timer(self) -> None:
        scheduler, world = self.scheduler, self.world
        deadline = scheduler.timer_at

        def expire() -> list[Action]:
            return scheduler.on_protocol_timer(world.now) if scheduler.timer_at == deadline else []

        world.at(max(deadline, world.now), self._soon, expire)


def size_of(part: msgspec.Struct) -> int:
    """Return the size in bytes of a part of a client frame."""
    return 24 + len(getattr(part, "operations", b""))
