"""Simulated replica process: assembles its components, recovers its state, and dispatches the frames it receives."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from replica.consensus.codec import MalformedValue
from replica.consensus.frontiers import reach
from replica.consensus.interface import (
    Command,
    Configuration,
    CorruptRecord,
    Deliver,
    Event,
    ProtocolSpec,
    Reason,
    Reconfigure,
    ReplicaId,
    Stable,
    Yield,
)
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.footprints import BatchFootprints
from replica.kv.layout import CorruptState
from replica.simulation.environment import frames
from replica.simulation.environment.disk import DiskReader, EncodedWrite
from replica.simulation.environment.network import Endpoint
from replica.simulation.environment.streams import Signal
from replica.simulation.environment.world import TraceCode
from replica.simulation.planted import planted_driver
from replica.simulation.server.applier import Applier
from replica.simulation.server.client_handler import ClientHandler
from replica.simulation.server.disk_watchdog import DiskWatchdog
from replica.simulation.server.event_loop import EventLoop
from replica.simulation.server.host import Host
from replica.simulation.server.links import PROGRESS_INTERVAL_HANDSHAKES, PeerLinks, load_validator
from replica.simulation.server.log_writer import LogWriter
from replica.simulation.server.main_loop import MainLoop
from replica.simulation.server.outbox import Outbox
from replica.simulation.server.profile import HOST_GROUP, InjectedCrash
from replica.simulation.server.read_handler import PendingRead, ReadHandler
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state import StateImage
from replica.simulation.server.state_transfer import StateTransfer
from replica.simulation.violation import Violation

INBOX_COMMANDS_MAX: Final = 512
"""Commands that may wait for the next iteration. Further ones are rejected definitely (backpressure)."""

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
        self.driver: ProtocolDriver | None = None
        """None, like `loop`, until the replica has a manifest and has booted."""
        self.loop: MainLoop | None = None
        self._watchdog: DiskWatchdog | None = None
        self._last_now = 0.0
        self.freeze_commits = False
        self.events = EventLoop(self, host)
        self.writer = LogWriter(self, host, self.events, self._on_committed)
        self.outbox = Outbox(self, host, self.events)
        self.reads = ReadHandler(self, host, self.events)
        validator = load_validator(self, host)
        self.snapshots = SnapshotManager(self, host, validator)
        self.transfers = StateTransfer(self, host, self.snapshots)
        self.links = PeerLinks(self, host, validator, self.transfers, self.snapshots)
        self.client_handler = ClientHandler(self, host, self.links, self.reads)
        self.applier = Applier(self, host, self.client_handler, self.snapshots, self.transfers)

    def collect_counters(self) -> None:
        """Add the protocol's own counters to the coverage counters, when the process or its epoch ends."""
        if self.driver is not None:
            for name, number in self.driver.status().counters.items():
                assert name.isidentifier(), f"{name!r} cannot be a part of a metric's name"
                self.world.count(f"{self.driver.spec.name}: {name}", number)

    def enter(self, action: Callable[..., object], *arguments: Any) -> None:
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
            footprints=BatchFootprints(),
            registers=host.state.registers,
            objects=host.state,
            feature_level=lambda: SUPPORTED_LEVEL,
            links=self.outbox.monitor,
        )
        self.loop = loop = MainLoop(
            self,
            host,
            driver,
            events=self.events,
            writer=self.writer,
            outbox=self.outbox,
            applier=self.applier,
            clients=self.client_handler,
            on_progress=self.snapshots.switch_when_idle,
        )
        self._connect(manifest.configuration)
        self.world.after(
            PROGRESS_INTERVAL_HANDSHAKES * self.profile.handshake_s, self.enter, self.links.exchange_progress
        )
        self._watchdog = DiskWatchdog(self, host, driver, loop=loop, events=self.events, writer=self.writer)
        loop.execute(loop.scheduler.start(now))
        driver.protocol.check()

    def resume_from(self, manifest: SnapshotManifest, *, installed: bool) -> None:
        """Continue once a manifest is durable and the state matches it. ``installed`` means it came from a peer."""
        if installed:
            self.transfers.learners.state_replaced()
        driver, loop = self.driver, self.loop
        if driver is None or loop is None:
            self.run(manifest)
            return
        loop.execute(loop.scheduler.prepare_switch())
        later = manifest.configuration.epoch != driver.epoch
        if self._stop_if_removed(manifest.configuration):
            return
        if later or installed:
            self.client_handler.in_flight.clear()
            loop.grants.fail_all(Reason.SEALED)
        if later:
            loop.scheduler.inbox.drop_received()
            self.world.count("epoch switches")
            self.collect_counters()
        loop.execute(loop.scheduler.switch(self.now(), manifest, installed=installed))
        if later:
            self._connect(manifest.configuration)
        self.resume()

    def _connect(self, configuration: Configuration) -> None:
        self.links.enter_epoch()
        for peer in configuration.replicas:
            if peer != self.replica:
                self.outbox.connect(peer)

    def _stable(self, spec: ProtocolSpec) -> Stable:
        return DiskReader(self.disk, self.host.protocols.codec(spec))

    def close(self) -> None:
        """Shut down gracefully: commit the applied state and exit."""
        if not self.freeze_commits and not (self.loop is not None and self.loop.queue.inside_position):
            self.host.state.commit()
        self.world.count("graceful shutdowns")
        self.host.crash(power=False, why="shut down")

    def receive(self, sender: Endpoint, frame: Any) -> None:
        """Dispatch a received frame."""
        if isinstance(frame, frames.Messages):
            self._messages(sender, frame)
        elif sender < 0:
            refused = self._watchdog is not None and self._watchdog.refuses(frame)
            (self.client_handler.refuse if refused else self.client_handler.receive)(sender, frame)
        elif isinstance(frame, Signal):
            self.outbox.on_signal(sender, frame)
        elif isinstance(frame, frames.DiskProbe):
            if self._watchdog is not None:
                self._watchdog.receive(sender, frame)
        elif isinstance(frame, frames.Handshake):
            self.links.on_handshake(sender, frame)
        elif isinstance(frame, frames.HandshakeAck):
            self.links.on_handshake_ack(sender, frame)
        elif isinstance(frame, frames.PeerRejection):
            self.links.on_rejection(sender, frame)
        elif isinstance(frame, frames.EpochNotice):
            self.links.on_epoch_notice(sender, frame.epoch)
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
        driver, loop = self.driver, self.loop
        if driver is None or loop is None:
            return
        self.outbox.frames_received += 1
        if not self.links.accepts(sender, frame) or not frame.messages:
            return
        if not loop.scheduler.backpressure.may_read():
            self.world.count("frames dropped under backpressure")  # as by the sender, once its queue is full
            return
        codec = self.host.protocols.codec(driver.spec)
        messages = []
        for data in frame.messages:
            try:
                message = codec.decode_message(data)
            except MalformedValue as error:
                raise AssertionError(f"a message from r{sender} does not decode: {error}") from None
            if self.trace.readable:
                self.trace.log(self.world.now, self.host.name, f"<- r{sender}  {message!r}", None)
                if self.trace.timeline is not None:
                    self.trace.timeline.receive(self.world.now, self.replica, data)
            messages.append(message)
        loop.execute(loop.scheduler.on_messages(sender, messages, sum(map(len, frame.messages))))

    def send(self, target: Endpoint, frame: Any, *, transfer_s: float = 0.0) -> None:
        """Send a frame that does not carry protocol messages."""
        self.trace.note(self.world.now, TraceCode.FRAME, self.replica, frames.code(frame))
        self.host.network.send(self.replica, target, frame, transfer_s=transfer_s + self.host.send_delay_s)

    def reset_peer(self, peer: ReplicaId) -> None:
        """Handle the reconnection of the streams to a peer."""
        if self.driver is not None:
            self.outbox.connect(peer)
        self.links.reset_peer(peer)

    def expect(self, learner: ReplicaId) -> bool:
        """Allow a state transfer to ``learner``. Return True once it is close enough to become a member."""
        return self.transfers.expect(learner)

    def take_snapshot(self) -> None:
        """Take a snapshot if the state has advanced since the last one."""
        self.snapshots.take()

    def reconfigure(self, configuration: Configuration) -> None:
        """Ask the protocol to decide a configuration."""
        if self.driver is not None and self.loop is not None and configuration.epoch == self.driver.epoch + 1:
            self.post(Reconfigure(self.loop.grants.take_token(), configuration))

    def yield_leadership(self, successor: ReplicaId | None) -> None:
        """Ask the protocol to give up leadership."""
        self.post(Yield(successor))

    def post(self, event: Event) -> None:
        """Queue a control event, if the protocol is running."""
        if (loop := self.loop) is not None:
            loop.scheduler.inbox.control.append(event)
            loop.execute(loop.scheduler.wake())

    def propose(self, command: Command) -> bool:
        """Queue a command. Return False if the protocol is not running or too many commands are queued."""
        if (loop := self.loop) is None or len(loop.scheduler.inbox.commands) >= INBOX_COMMANDS_MAX:
            return False
        loop.scheduler.inbox.add_commands((command,))
        loop.execute(loop.scheduler.wake())
        return True

    def request_read(self, client: Endpoint, frame: frames.Read, *, by_lease: bool) -> None:
        """Queue a linearizable read. The protocol must be running."""
        assert self.loop is not None
        self.loop.grants.incoming.append(PendingRead(client, frame, by_lease))
        self.loop.execute(self.loop.scheduler.wake())

    def quiesce(self, *, applies: bool) -> bool:
        """Stop stepping until `resume`. Return True once no write and, with ``applies``, no apply is pending."""
        if (loop := self.loop) is not None:
            loop.execute(loop.scheduler.quiesce())
            if not loop.scheduler.is_drained(applies=applies):
                return False
        return not (self.disk.busy or self.disk.waiting)

    def resume(self) -> None:
        """Continue after `quiesce`."""
        if self.loop is not None:
            self.loop.execute(self.loop.scheduler.resume())

    def at_position_boundary(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` as soon as no position is partly applied."""
        if self.loop is None:
            callback()
        else:
            self.loop.at_position_boundary(callback)

    def load_state(self, image: StateImage) -> None:
        """Replace the state with a snapshot, and fail the reads that are running on the old one."""
        self.reads.jobs.interrupt()
        self.host.state.load(image)
        self.host.oracle.state_replaced(self.replica, self.host.state)

    def deliver(self, delivery: Deliver) -> None:
        """Apply a whole position that a learner has received."""
        for _ in self.applier.begin_position(delivery):
            pass
        self.applier.end_position(delivery)

    def commit(self, writes: list[EncodedWrite], completion: Callable[[], None] | None) -> None:
        """Commit writes of the host. ``completion`` is called once they are durable."""
        self.writer.submit(HOST_GROUP, writes, completion)

    def _on_committed(self, group: int) -> None:
        if self.loop is not None:
            self.loop.on_committed(group)
        if self.snapshots.switches:
            self.events.call_soon(self.snapshots.switch_when_idle)

    def rearm(self) -> None:
        """Set the protocol timer again after the clock has jumped or changed its rate."""
        if self.loop is not None:
            self.loop.set_protocol_timer()

    def on_timer(self, at: float, deadline: float) -> None:
        """Handle the protocol timer."""
        assert self.loop is not None
        # Converting a deadline to simulation time and back may round to just before the deadline.
        if deadline - 1e-6 < self.host.clock.read(self.world.now) < deadline:
            self._last_now = max(self._last_now, deadline)
        self.events.fire(partial(self.loop.on_timer, at))

    def frame(self, peer: ReplicaId, epoch: int, messages: tuple[bytes, ...]) -> None:
        """Send protocol messages to a peer. An empty frame is a heartbeat."""
        frame = frames.Messages(epoch, self.incarnation, self.disk.identity, self.disk.past, messages)
        host = self.host
        host.sent_frames.append((peer, frame))
        if host.network.rate_bytes_s:
            host.network.stream(self.replica, peer, frame, sum(map(len, messages)))
        else:
            host.network.send(self.replica, peer, frame, transfer_s=host.send_delay_s if host.paused else 0.0)
