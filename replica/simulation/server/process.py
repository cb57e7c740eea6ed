"""Simulated replica process: the main loop that steps the protocol, commits its writes and applies its decisions."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

import msgspec

from replica.consensus.codec import MalformedValue
from replica.consensus.frontiers import reach
from replica.consensus.interface import (
    Configuration,
    CorruptRecord,
    Deliver,
    Event,
    Install,
    Proposed,
    ProtocolSpec,
    Reason,
    Received,
    Reconfigure,
    ReplicaId,
    Send,
    Stable,
    Yield,
)
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.kv.layout import CorruptState
from replica.simulation.environment import frames
from replica.simulation.environment.disk import DiskReader, EncodedWrite, encode_writes
from replica.simulation.environment.network import Endpoint
from replica.simulation.environment.world import TraceCode
from replica.simulation.oracles.base import format_commands
from replica.simulation.planted import planted_driver
from replica.simulation.server.admission import PROGRESS_INTERVAL_HANDSHAKES, Admission
from replica.simulation.server.client_handler import ClientHandler
from replica.simulation.server.host import Host
from replica.simulation.server.profile import HOST_GROUP, InjectedCrash
from replica.simulation.server.rollback_detector import ROLLED_BACK, STALE_START
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state_transfer import StateTransfer
from replica.simulation.violation import Violation

ITERATION_EVENTS_MAX: Final = 256

_MANIFEST_DECODER = msgspec.msgpack.Decoder(SnapshotManifest)


class Process:
    """One incarnation of a replica, from its start until it crashes or shuts down."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.world = host.world
        self.trace = host.world.trace
        self.replica = host.replica
        self.disk = host.disk
        self.profile = host.profile
        self.incarnation = host.disk.incarnation
        self.dead = False
        self._draw = host.iteration_draw
        self.driver: ProtocolDriver | None = None
        self.steps = 0
        self.inbox: deque[Event] = deque()
        self._iteration_scheduled = False
        self._wake_at: float | None = None
        self._last_now = 0.0
        self._blocked = False  # an inline sync is in progress, so no iteration runs
        self.deferred_outputs: deque[StepResult] = deque()
        self._completions: deque[Callable[[], None] | None] = deque()
        self._in_flight: list[Callable[[], None] | None] = []
        self._since_commit = 0
        self.freeze_commits = False
        self.snapshots = SnapshotManager(self, host)
        self.transfers = StateTransfer(self, host, self.snapshots)
        self.admission = Admission(self, host, self.transfers, self.snapshots)
        self.client_handler = ClientHandler(self, host, self.admission)

    def collect_counters(self) -> None:
        """Add the protocol's own counters to the coverage counters, when the process or its epoch ends."""
        if self.driver is not None:
            for name, number in self.driver.status().counters.items():
                assert name.isidentifier(), f"{name!r} cannot be a part of a metric's name"
                self.world.count(f"{self.driver.spec.name}: {name}", number)

    def enter(self, action: Callable[..., None], *arguments: Any) -> None:
        """Run an action in the process: skip it if dead, defer it if paused, and handle any crash that it causes."""
        if self.dead:
            return
        host = self.host
        if host.paused:
            host.defer(self, action, arguments)
            return
        try:
            action(*arguments)
        except InjectedCrash as crashed:
            armed = host.armed
            assert armed is not None
            power, down_s = armed.power, armed.down_s
            host.crash(power=power, why=f"at: {crashed}")
            self.world.after(down_s, host.start)
        except CorruptState as damage:
            self.world.count("damaged states given up")
            host.state.distrust()
            host.crash(power=False, why=str(damage))
            self.world.after(self.profile.boot_s, host.start)
        except CorruptRecord as corrupt:
            self.world.count("replicas stopped by a corrupt record")
            host.stop(str(corrupt))
            if not host.doomed:
                raise Violation(
                    "records are whole", f"no fault was injected into the disk of {host.name}: {corrupt}"
                ) from None

    def now(self) -> float:
        """Return the replica's local time, which never decreases."""
        self._last_now = max(self._last_now, self.host.clock.read(self.world.now))
        return self._last_now

    def begin(self) -> None:
        """Recover the state from disk and schedule the protocol's start."""
        host = self.host
        host.boundary("start")
        data = self.disk.read(META_TABLE, MANIFEST_KEY)
        manifest = None if data is None else _MANIFEST_DECODER.decode(data)
        had_state = manifest is None and reach(host.state.applied) > 0
        rebuilt = host.state.recover(manifest, self.disk.snapshots)
        if manifest is None:
            if rebuilt and had_state:
                self.world.count("learner states discarded")
            self.transfers.poll()
            return
        if rebuilt:
            self.world.count("states rebuilt from snapshot and log")
        self.snapshots.drop_others(manifest)
        host.oracle.started(self.replica, host.state)
        self.world.after(self.profile.boot_s, self.enter, self.run, manifest)

    def _stop_if_removed(self, configuration: Configuration) -> bool:
        """Stop the replica and return True if it is no longer a member.

        With a total order, a removed replica keeps running until a peer rejects it, to test that its old log does no
        harm.
        """
        spec = self.host.protocols.find(configuration.protocol)
        if configuration.member(self.replica) is not None or spec.capabilities.total_order:
            return False
        self.host.stop_removed(configuration.epoch)
        return True

    def run(self, manifest: SnapshotManifest) -> None:
        """Start the protocol from a manifest."""
        host = self.host
        if self._stop_if_removed(manifest.configuration):
            return
        now = self.now()
        self.driver = driver = planted_driver(host.controls)(
            host.protocols.find,
            replica=self.replica,
            manifest=manifest,
            stable=self._stable,
            randomness=self.world.generator(f"protocol {self.replica} {host.formats} {self.incarnation}"),
            incarnation=self.incarnation,
            applied=host.state.applied,
            voting=self.disk.admitted,
            registers=host.state.registers,
            objects=host.state,
        )
        self.admission.send_handshakes()
        self.world.after(PROGRESS_INTERVAL_HANDSHAKES * self.profile.handshake_s, self.enter, self.admission.note)
        self.execute(driver.start(now))
        driver.protocol.check()

    def resume_from(self, manifest: SnapshotManifest, *, installed: bool) -> None:
        """Continue once a manifest is durable and the state matches it. ``installed`` means it came from a peer."""
        if installed:
            for transfer in self.transfers.outgoing.values():
                transfer.sender.abort("the sender installed a peer's snapshot")
        driver = self.driver
        if driver is None:
            self.run(manifest)
            return
        later = manifest.configuration.epoch != driver.epoch
        if self._stop_if_removed(manifest.configuration):
            return
        if later:
            self.inbox.clear()
            self.client_handler.refuse_commands(Reason.SEALED)
            self.client_handler.forget_reads()
            self.world.count("epoch switches")
            self.admission.acknowledged_by.clear()
            self.collect_counters()
        self.execute(driver.switch(self.now(), manifest, installed=installed))
        if later:
            self.admission.send_handshakes()
        self.schedule_iteration()

    def _stable(self, spec: ProtocolSpec) -> Stable:
        return DiskReader(self.disk, self.host.protocols.codec(spec))

    def close(self) -> None:
        """Shut down gracefully: commit the applied state and exit."""
        if not self.freeze_commits:
            self.host.state.commit()
        self.world.count("graceful shutdowns")
        self.host.crash(power=False, why="shut down")

    def receive(self, sender: Endpoint, frame: Any) -> None:
        """Dispatch a received frame."""
        if isinstance(frame, frames.Messages):
            self._messages(sender, frame)
        elif sender < 0:
            self.client_handler.receive(sender, frame)
        elif isinstance(frame, frames.Handshake):
            self.admission.on_handshake(sender, frame)
        elif isinstance(frame, frames.HandshakeAck):
            self.admission.on_handshake_ack(sender, frame)
        elif isinstance(frame, frames.PeerRejection):
            self.admission.on_rejection(frame)
        elif isinstance(frame, frames.EpochNotice):
            self.admission.on_epoch_notice(sender, frame.epoch)
        elif isinstance(frame, frames.SnapshotRequest):
            self.snapshots.on_request(sender, frame)
        elif isinstance(frame, frames.TransferStart):
            self.transfers.on_start(sender, frame)
        elif isinstance(frame, frames.TransferUpdate):
            self.transfers.on_update(sender, frame)
        elif isinstance(frame, frames.TransferAck):
            self.transfers.on_ack(sender, frame.transfer, frame.applied)
        else:
            self.snapshots.on_offer(sender, frame)

    def _messages(self, sender: ReplicaId, frame: frames.Messages) -> None:
        driver = self.driver
        if driver is None:
            return
        admission = self.admission
        if (
            frame.epoch == driver.epoch
            and driver.configuration.member(sender) is not None
            and admission.rollback_detector.accept_known_start(sender, frame.disk, frame.past)
        ):
            admission.peer_incarnations[sender] = frame.incarnation
        elif not self._accepts(sender, frame, driver):
            return
        if not frame.messages:
            return
        codec = self.host.protocols.codec(driver.spec)
        for data in frame.messages:
            try:
                message = codec.decode_message(data)
            except MalformedValue as error:
                raise AssertionError(f"a message from r{sender} does not decode: {error}") from None
            if self.trace.readable:
                self.trace.log(self.world.now, self.host.name, f"<- r{sender}  {message!r}")
            self.inbox.append(Received(sender, message))
        self.schedule_iteration()

    def _accepts(self, sender: ReplicaId, frame: frames.Messages, driver: ProtocolDriver) -> bool:
        """Return True if the frame's messages may be processed; otherwise drop, reject or answer the frame."""
        objection = self.admission.rollback_detector.objection(sender, frame.disk, frame.past)
        if objection == STALE_START or (not objection and self.admission.is_outdated(sender, frame)):
            self.world.count("frames of an older incarnation dropped")
            return False
        if objection == ROLLED_BACK:
            self.admission.refuse(sender, objection)
            return False
        self.admission.peer_incarnations[sender] = frame.incarnation
        if frame.epoch != driver.epoch:
            self._other_epoch(sender, frame.epoch)
            return False
        if objection or driver.configuration.member(sender) is None:
            self.admission.refuse(sender, objection)
            return False
        self.admission.rollback_detector.listen(sender, frame.disk, frame.past)
        return True

    def _other_epoch(self, sender: ReplicaId, epoch: int) -> None:
        assert self.driver is not None
        if epoch < self.driver.epoch:
            self.world.count("messages of an older epoch answered")
            self.send(sender, frames.EpochNotice(self.driver.epoch))
        else:
            self.admission.on_epoch_notice(sender, epoch)

    def send(self, target: Endpoint, frame: Any, *, transfer_s: float = 0.0) -> None:
        """Send a frame that does not carry protocol messages."""
        self.trace.note(self.world.now, TraceCode.FRAME, self.replica, frames.code(frame))
        self.host.network.send(self.replica, target, frame, transfer_s=transfer_s + self.host.send_delay_s)

    def reset_peer(self, peer: ReplicaId) -> None:
        """Handle the reconnection of the streams to a peer."""
        self.admission.reset_peer(peer)

    def expect(self, learner: ReplicaId) -> bool:
        """Allow a state transfer to ``learner``. Return True once it is close enough to become a member."""
        return self.transfers.expect(learner)

    def take_snapshot(self) -> None:
        """Take a snapshot if the state has advanced since the last one."""
        self.snapshots.take()

    def reconfigure(self, configuration: Configuration) -> None:
        """Ask the protocol to decide a configuration."""
        if self.driver is not None and configuration.epoch == self.driver.epoch + 1:
            self.client_handler.tokens += 1
            self.inbox.append(Reconfigure(self.client_handler.tokens, configuration))
            self.schedule_iteration()

    def yield_leadership(self, successor: ReplicaId | None) -> None:
        """Ask the protocol to give up leadership."""
        self.inbox.append(Yield(successor))
        self.schedule_iteration()

    def schedule_iteration(self) -> None:
        """Schedule an iteration of the main loop, unless one is pending."""
        if not self._iteration_scheduled:
            self._iteration_scheduled = True
            # Occasionally the event loop is busy with other work.
            seconds = self.profile.iteration_s
            if self._draw.random() < self.profile.iteration_tail:
                seconds += self._draw.random() * self.profile.iteration_tail_s
            self.world.after(seconds, self.enter, self._iterate)

    def rearm(self) -> None:
        """Reschedule the timer after the clock has jumped or changed its rate."""
        self._wake_at = None
        self._arm()

    def _arm(self) -> None:
        """Schedule a wake-up for the protocol's earliest deadline."""
        driver = self.driver
        if driver is None:
            return
        deadline = driver.next_deadline()
        if deadline is None:
            return
        at = max(self.host.clock.world_time(deadline), self.world.now)
        if self._wake_at is None or at < self._wake_at:
            self._wake_at = at
            self.world.at(at, self.enter, self.on_timer, at, deadline)

    def on_timer(self, at: float, deadline: float) -> None:
        """Handle the timer, unless it was rescheduled."""
        if self._wake_at != at:
            return
        self._wake_at = None
        # Converting a deadline to simulation time and back may round to just before the deadline.
        if deadline - 1e-6 < self.host.clock.read(self.world.now) < deadline:
            self._last_now = max(self._last_now, deadline)
        self._iterate()

    def _iterate(self) -> None:
        self._iteration_scheduled = False
        driver = self.driver
        if driver is None or self._blocked or self.snapshots.switching:
            return
        if self.snapshots.switches and driver.sealed is None:
            self.snapshots.switch_when_idle()
            return
        if self.client_handler.commands:
            self.inbox.append(Proposed(tuple(self.client_handler.commands)))
            self.client_handler.commands.clear()
        now = self.now()
        if len(self.inbox) > ITERATION_EVENTS_MAX:
            events = [self.inbox.popleft() for _ in range(ITERATION_EVENTS_MAX)]
            self.schedule_iteration()
        else:
            events = list(self.inbox)
            self.inbox.clear()
        deadline = driver.next_deadline()
        if events or (deadline is not None and deadline <= now):
            if self.trace.readable:
                for event in events:
                    if not isinstance(event, Received):
                        self.trace.log(self.world.now, self.host.name, f"   {event!r}")
            self.execute(driver.step(now, events))
            self.steps += 1
            if self.steps % self.profile.check_every == 0:
                driver.protocol.check()
        self._arm()

    def execute(self, result: StepResult) -> None:
        """Execute the result of a protocol step, in the order that the driver's contract requires."""
        host = self.host
        driver = self.driver
        assert driver is not None
        if result.sends:
            host.boundary("before the sends")
            self._post(result.sends, driver)
        if result.group:
            host.boundary("before a commit")
            codec = host.protocols.codec(driver.spec)
            encoded = encode_writes(result.writes, codec.encode, frozenset(driver.spec.tables))
            for table, key, record, _ in encoded:
                self.trace.note(self.world.now, TraceCode.WRITE, self.replica, table.encode() + key + (record or b""))
            group = result.group
            self.submit(group, encoded, None)
        if self._blocked and not self.profile.apply_first:
            self.deferred_outputs.append(result)
        else:
            self._finish(result)
        self._arm()

    def _post(self, sends: list[Send], driver: ProtocolDriver) -> None:
        codec = self.host.protocols.codec(driver.spec)
        outgoing: dict[ReplicaId, list[bytes]] = {}
        for send in sends:
            if self.host.is_trusted:
                self.host.oracle.checker.sent(self.replica, send, driver.epoch)
            else:
                self.host.oracle.checker.unheard(self.replica, send)
            data = codec.encode(send.message)
            self.trace.note(self.world.now, TraceCode.SEND, self.replica, data)
            if self.trace.readable:
                names = ",".join(f"r{peer}" for peer in send.to)
                self.trace.log(self.world.now, self.host.name, f"-> {names}  {send.message!r}")
            for peer in send.to:
                assert peer != self.replica, "a protocol sends to itself"
                if self.profile.frames:
                    outgoing.setdefault(peer, []).append(data)
                else:
                    self.frame(peer, driver.epoch, (data,))
                    self.host.boundary("between two sends")
        for peer, messages in outgoing.items():
            self.frame(peer, driver.epoch, tuple(messages))
            self.host.boundary("between two sends")

    def frame(self, peer: ReplicaId, epoch: int, messages: tuple[bytes, ...]) -> None:
        """Send protocol messages to a peer. An empty frame is a heartbeat."""
        frame = frames.Messages(epoch, self.incarnation, self.disk.identity, self.disk.past, messages)
        host = self.host
        host.network.send(self.replica, peer, frame, transfer_s=host.send_delay_s if host.paused else 0.0)

    def _finish(self, result: StepResult) -> None:
        """Apply a step's deliveries to the state and reply to clients."""
        state = self.host.state
        driver = self.driver
        assert driver is not None
        for install in result.installs:
            self._install(install)
        for delivery in result.deliveries:
            self.deliver(delivery)
        if result.deliveries and result.deliveries[0].object:
            # A step's per-object deliveries are committed atomically.
            self._commit_state_when_due()
        for answered in result.answers:
            self.client_handler.answer_register(answered)
        for grant in result.reads:
            self.client_handler.granted.append((grant.frontier, grant.token))
        if self.transfers.outgoing:
            self.transfers.forward_decisions(result)
        if self.client_handler.granted:
            self.client_handler.serve_reads()
        for reject in result.rejections:
            self.client_handler.reject(reject)
        for refused in result.refused_reads:
            self.client_handler.refuse_read(refused)
        if result.snapshot_request is not None:
            self.snapshots.request(result.snapshot_request)
        if result.sealed is not None:
            self.host.oracle.sealed(self.replica, result.sealed)
            self.freeze_commits = True
            frontier = result.sealed.frontier
            self.client_handler.forget_reads()
            self.snapshots.staging = True
            self.world.after(
                self.profile.snapshot_s,
                self.enter,
                self.snapshots.stage_local,
                driver.manifest_after_seal(""),
                self.snapshots.image(frontier),
                "sealed",
            )
        elif (
            result.deliveries and reach(state.applied) - reach(driver.manifest.frontier) >= self.profile.snapshot_every
        ):
            self.snapshots.take()

    def _install(self, install: Install) -> None:
        host = self.host
        host.boundary("before a delivery is applied")
        self.trace.note(self.world.now, TraceCode.INSTALL, self.replica, install.object.encode() + install.image)
        if self.trace.readable:
            self.trace.log(self.world.now, host.name, f"   installs {install.object!r} at {install.position}")
        if host.state.install(install):
            host.oracle.installed(self.replica, install, host.state)
        host.boundary("after a delivery is applied")

    def deliver(self, delivery: Deliver) -> None:
        """Apply a decided position and reply to its clients."""
        host = self.host
        host.boundary("before a delivery is applied")
        place = f"{delivery.object}:{delivery.position}" if delivery.object else f"{delivery.position}"
        if self.trace.readable:
            self.trace.log(self.world.now, host.name, f"   applies {place}: {format_commands(delivery.commands)}")
        self.trace.note(self.world.now, TraceCode.APPLY, self.replica, place.encode())
        host.oracle.delivered(self.replica, delivery, host.state)
        answers = host.state.apply(delivery)
        self._since_commit += 1
        if not delivery.object:
            self._commit_state_when_due()
        host.oracle.applied(self.replica, host.state)
        host.boundary("after a delivery is applied")
        for answer in answers:
            self.client_handler.answer(answer)

    def _commit_state_when_due(self) -> None:
        if self._since_commit >= self.profile.state_commit_every and not self.freeze_commits:
            self._since_commit = 0
            self.host.boundary("before the state is committed")
            self.host.state.commit()

    def submit(self, group: int, writes: list[EncodedWrite], completion: Callable[[], None] | None) -> None:
        """Submit a write group. ``completion`` is called once it is durable, after the driver has been notified."""
        self.disk.submit(group, writes)
        self._completions.append(completion)
        if not self.disk.busy:
            self._begin_commit()

    def _begin_commit(self) -> None:
        count = self.disk.begin()
        self._in_flight = [self._completions.popleft() for _ in range(count)]
        if count > 1:
            self.world.count("groups merged into one transaction", count)
        if self.profile.sync_mode == "inline":
            self._blocked = True
        self.world.after(self._sync_time(), self.enter, self._committed)

    def _sync_time(self) -> float:
        profile = self.profile
        draw = self.host.disk_draw
        seconds = profile.sync_s + draw.expovariate(1.0) * profile.sync_jitter_s
        if profile.sync_tail and draw.random() < profile.sync_tail:
            self.world.count("slow syncs")
            seconds += draw.uniform(0.0, 2.0) * profile.sync_tail_s
        return min(seconds * self.host.sync_factor, profile.sync_max_s)

    def _committed(self) -> None:
        host = self.host
        host.boundary("before a commit is reported")
        if host.fail_next_sync and host.controls.sync_failures_fatal:
            # A failed sync is fatal: it is unknown which of its writes reached the disk.
            host.fail_next_sync = False
            self.world.count("failed syncs")
            host.crash(power=host.crash_draw.random() < 0.5, why="a sync failed")
            self.world.after(self.profile.boot_s * 10, host.start)
            return
        if host.fail_next_sync:
            host.fail_next_sync = False
            self.world.count("failed syncs")
            last = self.disk.drop()
        else:
            last = self.disk.finish()
        if not host.controls.own_completions:
            last = max(last, self.disk.last_submitted)
        completions, self._in_flight = self._in_flight, []
        self._blocked = False
        if self.disk.waiting:
            self._begin_commit()
        host.boundary("after a commit")
        while self.deferred_outputs:
            self._finish(self.deferred_outputs.popleft())
        driver = self.driver
        if driver is not None and last != HOST_GROUP and last > driver.durable_group:
            self.execute(driver.durable(self.now(), last, defer=True))
        for completion in completions:
            if completion is not None:
                completion()
        if self.snapshots.switches:
            self.snapshots.switch_when_idle()
        if self.inbox or self.client_handler.commands or (driver is not None and driver.has_deferred_events):
            self.schedule_iteration()
        self._arm()
