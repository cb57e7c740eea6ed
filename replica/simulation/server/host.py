"""Simulated machine that runs one replica: its disk, state and clock, and the process life cycle (start, pause, crash).

A `Host` lives for the whole simulation. A `Process` lives from one start to the next crash, and its memory dies with
it. The process runs the same scheduler, protocol and state machine as a real node. Between any two effects lies
a *crash point* (`Host.boundary`), at which a pending crash may fire.

The host's profile selects among the orderings that a real node can produce, so that all of them are tested:

- ``sync_mode``: with *inline*, the process blocks during a commit and input queues up. With *thread*, iterations
  continue, and the accumulated groups are merged into the next transaction.
- ``apply_first``: some local client always waits, so the scheduler applies decisions at once and defers none.
- ``frames``: an iteration's messages to one peer travel in one frame, or one frame each.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Final

import msgspec

from replica.consensus.interface import Configuration, ReplicaId, parse_options
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.sessions import RAISED_LIMITS, SESSIONS_MAX, SessionLimits
from replica.simulation.controls import Controls
from replica.simulation.environment.clock import Clock
from replica.simulation.environment.disk import Disk
from replica.simulation.environment.frames import Messages
from replica.simulation.environment.network import Endpoint, Network
from replica.simulation.environment.world import TraceCode, World
from replica.simulation.invariants.base import Ledger
from replica.simulation.oracles.base import Oracle
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.profile import HOST_GROUP, HostProfile, InjectedCrash, PendingCrash, ProtocolCatalog
from replica.simulation.server.rollback_check import start_token
from replica.simulation.server.state import HostState, create_state

SENT_FRAMES_MAX: Final = 2048


class Host:
    """A machine that runs one replica across restarts."""

    def __init__(
        self,
        world: World,
        network: Network,
        protocols: ProtocolCatalog,
        oracle: Oracle,
        *,
        replica: ReplicaId,
        configuration: Configuration,
        joining: bool,
        profile: HostProfile,
        run: Callable[[Host], ProcessInterface],
        clock_rate: float = 1.0,
        controls: Controls | None = None,
        sessions_max: int = SESSIONS_MAX,
        raised_limits: SessionLimits = RAISED_LIMITS,
    ) -> None:
        """Create a host with a freshly formatted disk.

        If ``joining``, it waits to be added as a member, and ``configuration`` only names the peers to contact. ``run``
        creates the process at each start.
        """
        self.world = world
        self.network = network
        self.protocols = protocols
        self.oracle = oracle
        self.replica = replica
        self.profile = profile
        self._run = run
        self.name = f"r{replica}"
        self.crash_draw = world.generator(f"crash {replica}")
        self.disk_draw = world.generator(f"disk {replica}")
        self.flip_draw = world.generator(f"flips {replica}")
        self.iteration_draw = world.generator(f"turns {replica}")
        self._clock_draw = world.generator(f"clock {replica}")
        self.clock = Clock(world.now, origin=self._clock_draw.uniform(0.0, 1000.0), rate=clock_rate)
        self.initial_configuration = configuration
        self.controls = controls or Controls()
        self.formats = 0
        self._starts = 0
        self.rolled_back = False
        """True if the disk was replaced by an older copy of itself."""
        self._ledger = oracle.ledgers[replica] = Ledger()
        self.disk = self._format()
        self._sessions_max = sessions_max
        self._raised_limits = raised_limits
        spec = protocols.find(configuration.protocol)
        self._capabilities = spec.offers(parse_options(spec, configuration.options))
        self.state = self._empty_state()
        if not joining:
            self._write_initial_manifest()
        self.process: ProcessInterface | None = None
        self.armed: PendingCrash | None = None
        self.stopped = ""
        """Why the replica has stopped permanently; empty while it may still run."""
        self.doomed = False
        """True if the disk is damaged beyond repair, whether or not the replica has noticed."""
        self.retired = False
        """True if the operator has taken the host out of service after replacing it."""
        self.paused = False
        self.armed_pause: tuple[str, float] | None = None
        """A pending pause: its crash point ("" for any) and its duration."""
        self.on_leading: Callable[[Host], None] | None = None
        """A pending fault, which is called before this replica sends anything as a leader."""
        self.on_boundary: Callable[[Host, str], None] | None = None
        """Observes the crash points that this replica passes, while a fault waits for its trigger."""
        self.sent_frames: deque[tuple[ReplicaId, Messages]] = deque(maxlen=SENT_FRAMES_MAX)
        """The latest frames since the start, with their recipients, for delivery as stale messages."""
        self._timers_last = False
        self._deferred: list[tuple[ProcessInterface, Callable[..., object], tuple[Any, ...]]] = []
        self.resume_at = 0.0
        self._power_lost = False
        self.sync_factor = 1.0
        self.fail_next_sync = False
        self.sync_delay_s = 0.0
        """Added to every sync; infinite while the disk hangs."""
        self.low_space = False
        self.healed = False
        """True once the faults have ended. Stalls of the disk and of the event loop end with them."""
        network.register(replica, self._receive)

    def _empty_state(self) -> HostState:
        return create_state(
            self._capabilities,
            sessions_max=self._sessions_max,
            raised_limits=self._raised_limits,
            controls=self.controls,
            step_records=self.profile.step_records,
        )

    def _write_initial_manifest(self) -> None:
        manifest = msgspec.msgpack.encode(SnapshotManifest(configuration=self.initial_configuration))
        self.disk.submit(HOST_GROUP, [(META_TABLE, MANIFEST_KEY, manifest, b"")])
        self.disk.begin()
        self.disk.finish()

    def _format(self) -> Disk:
        self.formats += 1
        identity = self.formats if self.controls.same_disk else 1
        return Disk(f"disk-{self.replica}-{identity}", self._ledger, self.controls)

    # ------------------------------------------------------------------------------------------------------- life cycle

    @property
    def up(self) -> bool:
        """True if a process is running."""
        return self.process is not None

    @property
    def is_trusted(self) -> bool:
        """False if peers reject this replica's messages because its disk was rolled back."""
        return not (self.rolled_back and self.controls.rollback_noticed)

    @property
    def usable(self) -> bool:
        """True if the host may run again."""
        return not self.stopped and not self.retired

    @property
    def durable_epoch(self) -> int:
        """The epoch in which the replica would start after a power cut; 0 if it has not joined yet."""
        data = self.disk.read_durable(META_TABLE, MANIFEST_KEY)
        return 0 if data is None else msgspec.msgpack.decode(data, type=SnapshotManifest).configuration.epoch

    def start(self) -> None:
        """Start the replica, unless it is running or permanently stopped."""
        if self.process is not None or not self.usable:
            return
        if self._power_lost:
            # A monotonic clock restarts with the machine.
            self.clock = Clock(self.world.now, origin=self._clock_draw.uniform(0.0, 1000.0), rate=self.clock.rate)
            self._power_lost = False
        # The previous process may have died during a sync, leaving writes that are readable but not durable.
        if self.controls.sync_at_start:
            self.disk.sync()
        self._starts += 1
        self.sent_frames.clear()  # peers drop the frames of an earlier start
        self.disk.begin_start(start_token(self._starts, rolled_back=self.rolled_back))
        self.world.count("starts")
        self.world.trace.note(self.world.now, TraceCode.START, self.replica)
        self.world.trace.log(self.world.now, self.name, f"starts (incarnation {self.disk.incarnation})", "start")
        self.process = process = self._run(self)
        process.enter(process.begin)

    def crash(self, *, power: bool, why: str) -> None:
        """Kill the process, and cut the machine's power if ``power``."""
        process = self.process
        self.armed = None
        self.armed_pause = None
        if process is not None:
            process.collect_counters()
            process.dead = True
            self.process = None
            self.oracle.stopped(self.replica)
        self.paused = False
        self._deferred.clear()
        torn = self.disk.torn
        lost = self.disk.crash(self.crash_draw, power=power, adversarial=self.profile.adversarial)
        self.state.crash(self.crash_draw, power=power)
        if power:
            self._power_lost = True
        if self.disk.torn > torn:
            self.world.count("merged transactions torn")
        if lost:
            self.world.count("unsynced writes lost", lost)
        self.world.trace.note(self.world.now, TraceCode.CRASH, self.replica, b"%d" % power)
        self.world.trace.log(
            self.world.now, self.name, f"{'loses power' if power else 'crashes'} ({why}), {lost} groups lost", "crash"
        )

    def stop(self, reason: str) -> None:
        """Stop the replica permanently."""
        self.stopped = reason
        self.world.trace.log(self.world.now, self.name, f"stops permanently: {reason}", "crash")
        self.crash(power=False, why=reason)

    def stop_removed(self, epoch: int) -> None:
        """Stop the replica permanently because it is not a member in ``epoch``."""
        self.world.count("replicas stopped because they were removed")
        self.stop(f"not a member in epoch {epoch}")

    def shut_down(self) -> None:
        """End the process gracefully, committing its state."""
        if self.process is not None:
            self.process.enter(self.process.close)

    def wipe(self) -> None:
        """Replace the disk with a freshly formatted one. The replica id stays; the disk identity changes."""
        if self.process is not None:
            self.crash(power=True, why="disk wiped")
        before = self.disk
        self.disk = self._format()
        if self.controls.same_disk:
            self.oracle.checker.wiped(self.replica)
        else:
            self.disk.admitted = before.admitted
            self.disk.incarnation = before.incarnation
            self.disk.starts = before.starts
            self.disk.commits = before.commits
        self._write_initial_manifest()
        self.state = self._empty_state()

    def roll_back(self, copy: Disk) -> None:
        """Replace the disk with an earlier copy of it, and discard the state."""
        if self.process is not None:
            self.crash(power=True, why="disk rolled back")
        self.disk = copy
        self.rolled_back = True
        self.state = self._empty_state()

    def pause(self, seconds: float, *, timers_last: bool = False) -> None:
        """Suspend the process while its clock keeps running.

        With ``timers_last``, the process handles received frames before its timers on resuming, like an event loop that
        was suspended while polling. Otherwise it handles them in the order in which they became due.
        """
        if self.process is None or self.paused:
            return
        self.paused = True
        self._timers_last = timers_last
        self.resume_at = self.world.now + seconds
        self.world.trace.log(self.world.now, self.name, f"pauses for {seconds:.3f} s", "pause")
        self.world.after(seconds, self._end_timed_pause, self.process)

    def _end_timed_pause(self, process: ProcessInterface) -> None:
        if self.resume_at < inf:  # the timer of a pause that was ended early must not lift a lasting one
            self._resume(process)

    def resume(self) -> None:
        """End a pause early."""
        if self.process is not None:
            self._resume(self.process)

    def _resume(self, process: ProcessInterface) -> None:
        if self.process is not process or not self.paused:
            return
        self.paused = False
        self.world.trace.log(self.world.now, self.name, "resumes", "resume")
        deferred, self._deferred = self._deferred, []
        if self._timers_last:
            deferred.sort(key=lambda entry: entry[1] == entry[0].on_timer)
        for owner, action, arguments in deferred:
            owner.enter(action, *arguments)

    def defer(self, process: ProcessInterface, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        """Queue an action until the pause ends."""
        self._deferred.append((process, action, arguments))

    def heal(self) -> None:
        """Cancel pending faults, restore the clock rate and disk speed, and start the replica if it is usable."""
        self.armed = None
        self.armed_pause = None
        self.fail_next_sync = False
        self.sync_factor = 1.0
        self.sync_delay_s = 0.0
        self.low_space = False
        self.healed = True
        self.clock.set_rate(self.world.now, 1.0)

        if self.process is not None:
            if self.paused:
                self._resume(self.process)
            if self.process is not None:
                self.process.rearm()
        self.start()

    # --------------------------------------------------------------------------------------------------------- inputs

    def _receive(self, sender: Endpoint, frame: Any) -> None:
        if self.process is not None:
            self.process.enter(self.process.receive, sender, frame)

    def on_peer_reset(self, peer: ReplicaId) -> None:
        """Notify the process that its streams to ``peer`` have reconnected."""
        if self.process is not None:
            self.process.enter(self.process.reset_peer, peer)

    @property
    def send_delay_s(self) -> float:
        """Extra delay for outgoing frames: the remainder of a pause that began within the current iteration."""
        return max(0.0, self.resume_at - self.world.now) if self.paused else 0.0

    def boundary(self, name: str) -> None:
        """Pass a crash point. Raises `InjectedCrash` if a pending crash fires here.

        A pending pause starts here: whatever the iteration still sends leaves when the pause ends.
        """
        if self.on_boundary is not None:
            self.on_boundary(self, name)
        if self.armed_pause is not None and self.armed_pause[0] in {"", name}:
            seconds = self.armed_pause[1]
            self.armed_pause = None
            self.world.count("pauses within an iteration")
            self.pause(seconds)
        armed = self.armed
        if armed is not None and (not armed.point or armed.point == name):
            armed.countdown -= 1
            if armed.countdown <= 0:
                self.world.count(f"crashes at: {name}")
                raise InjectedCrash(name)
