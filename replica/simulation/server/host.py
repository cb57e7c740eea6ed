"""A replica in the simulated world: what the node does around a protocol, in virtual time.

A `Host` is a machine with a disk, a state store and a clock; it lives as long as the world. A `Process` is one run of
the replica on it, from a start to a crash; everything it holds in memory goes with it. The process drives the very
`Coordinator`, protocol and key-value state machine that the node runs. What it does between two effects is cut at
*boundaries*: at each of them the process may die, if a crash has been armed.

What a turn looks like depends on the host's profile, since the node can be configured either way and every order that
it may produce has to be produced here:

- ``sync_mode`` *inline*: the whole process waits while a group is committed; what arrives piles up. *thread*: turns go
  on, and the groups that accumulate are merged into the next transaction.
- ``apply_first``: deliveries of a turn are applied before its own group is durable, or after.
- ``frames``: the messages of a turn to one peer travel as one frame, or each by itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from replica.consensus.interface import (
    Configuration,
    ReplicaId,
    parse_options,
)
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.sessions import SESSIONS_MAX
from replica.simulation.controls import Controls
from replica.simulation.environment.clock import Clock
from replica.simulation.environment.disk import Disk
from replica.simulation.environment.network import Endpoint, Network
from replica.simulation.environment.world import TraceCode, World
from replica.simulation.invariants.base import Ledger
from replica.simulation.oracles.base import Oracle
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.profile import HOST_GROUP, HostProfile, InjectedCrash, PendingCrash, ProtocolCatalog
from replica.simulation.server.rollback_detector import start_token
from replica.simulation.server.state import create_state

_META_ENCODER = msgspec.msgpack.Encoder()


class Host:
    """A machine that runs one replica, again and again."""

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
    ) -> None:
        """A freshly formatted host. ``joining`` waits to be made a member by somebody else; ``configuration`` then
        only names peers to ask. ``run`` makes the process of each start."""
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
        """The disk is an older copy of what it was."""
        self._ledger = oracle.ledgers[replica] = Ledger()
        self.disk = self._format()
        self._sessions_max = sessions_max
        spec = protocols.find(configuration.protocol)
        self._capabilities = spec.offers(parse_options(spec, configuration.options))
        self.state = create_state(self._capabilities, sessions_max=sessions_max, controls=self.controls)
        if not joining:
            manifest = SnapshotManifest(configuration=configuration)
            self.disk.submit(HOST_GROUP, [(META_TABLE, MANIFEST_KEY, _META_ENCODER.encode(manifest), b"")])
            self.disk.begin()
            self.disk.finish()
        self.process: ProcessInterface | None = None
        self.armed: PendingCrash | None = None
        self.stopped = ""
        """Why this replica never runs again; empty while it may."""
        self.doomed = False
        """Something on its disk is beyond repair; it may not have noticed yet."""
        self.retired = False
        """Taken out of service by the operator, after another has taken its place."""
        self.paused = False
        self.armed_pause: tuple[str, float] | None = None
        """A pause waiting for its boundary ("" is any), and how long it lasts."""
        self._timers_last = False
        self._deferred: list[tuple[ProcessInterface, Callable[..., None], tuple[Any, ...]]] = []
        self.resume_at = 0.0
        self.restart_blocked = False
        self._power_lost = False
        self.sync_factor = 1.0
        self.fail_next_sync = False
        network.register(replica, self._receive)

    def _format(self) -> Disk:
        self.formats += 1
        identity = self.formats if self.controls.same_disk else 1
        return Disk(f"disk-{self.replica}-{identity}", self._ledger, self.controls)

    # ------------------------------------------------------------------------------------------------- life and death

    @property
    def up(self) -> bool:
        """Is a process running?"""
        return self.process is not None

    @property
    def is_trusted(self) -> bool:
        """May what is said here count? Nobody listens to a replica whose disk went back."""
        return not (self.rolled_back and self.controls.rollback_noticed)

    @property
    def usable(self) -> bool:
        """May this host ever take part again?"""
        return not self.stopped and not self.retired

    def start(self) -> None:
        """Start the replica, unless it runs or may not."""
        if self.process is not None or not self.usable or self.restart_blocked:
            return
        if self._power_lost:
            # A monotonic clock begins anew with the machine.
            self.clock = Clock(self.world.now, origin=self._clock_draw.uniform(0.0, 1000.0), rate=self.clock.rate)
            self._power_lost = False
        # What a process before this one wrote in the middle of a sync may be readable and not durable.
        if self.controls.sync_at_start:
            self.disk.sync()
        self._starts += 1
        self.disk.begin_start(start_token(self._starts, rolled_back=self.rolled_back))
        self.world.count("starts")
        self.world.trace.note(self.world.now, TraceCode.START, self.replica)
        self.world.trace.log(self.world.now, self.name, f"starts (incarnation {self.disk.incarnation})")
        self.process = process = self._run(self)
        process.enter(process.begin)

    def crash(self, *, power: bool, why: str) -> None:
        """The process dies; with ``power`` the machine does."""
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
            self.world.now, self.name, f"{'loses power' if power else 'crashes'} ({why}), {lost} groups lost"
        )

    def stop(self, reason: str) -> None:
        """The replica refuses to run again."""
        self.stopped = reason
        self.world.trace.log(self.world.now, self.name, f"stops for good: {reason}")
        self.crash(power=False, why=reason)

    def shut_down(self) -> None:
        """End the process in good order: leadership was given up before, the state is committed."""
        if self.process is not None:
            self.process.enter(self.process.close)

    def wipe(self) -> None:
        """The disk is lost and replaced by an empty, formatted one. The id stays, the identity does not."""
        if self.process is not None:
            self.crash(power=True, why="disk wiped")
        before = self.disk
        manifest = SnapshotManifest(configuration=self.initial_configuration)
        self.disk = self._format()
        if not self.controls.same_disk:
            self.disk.admitted = before.admitted
            self.disk.incarnation = before.incarnation
            self.disk.starts = before.starts
            self.disk.commits = before.commits
        self.disk.submit(HOST_GROUP, [(META_TABLE, MANIFEST_KEY, _META_ENCODER.encode(manifest), b"")])
        self.disk.begin()
        self.disk.finish()
        self.state = create_state(self._capabilities, sessions_max=self._sessions_max, controls=self.controls)

    def roll_back(self, copy: Disk) -> None:
        """The disk is replaced by a copy that was made of it earlier; of the state nothing is left."""
        if self.process is not None:
            self.crash(power=True, why="disk went back")
        self.disk = copy
        self.rolled_back = True
        self.state = create_state(self._capabilities, sessions_max=self._sessions_max, controls=self.controls)

    def pause(self, seconds: float, *, timers_last: bool = False) -> None:
        """Everything on this host stands still; the clock does not.

        ``timers_last``: on waking the process looks at what has arrived before it looks at its timers, as an event loop
        does that was stopped while it polled. Otherwise what was due first comes first.
        """
        if self.process is None or self.paused:
            return
        self.paused = True
        self._timers_last = timers_last
        self.resume_at = self.world.now + seconds
        self.world.trace.log(self.world.now, self.name, f"pauses for {seconds:.3f} s")
        self.world.after(seconds, self._resume, self.process)

    def _resume(self, process: ProcessInterface) -> None:
        if self.process is not process or not self.paused:
            return
        self.paused = False
        self.world.trace.log(self.world.now, self.name, "resumes")
        deferred, self._deferred = self._deferred, []
        if self._timers_last:
            deferred.sort(key=lambda entry: entry[1] == entry[0].on_timer)
        for owner, action, arguments in deferred:
            owner.enter(action, *arguments)

    def defer(self, process: ProcessInterface, action: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        """Do something once the pause is over."""
        self._deferred.append((process, action, arguments))

    def heal(self) -> None:
        """Take every fault away: what is usable runs, with a clock that is right and a disk that is quick."""
        self.armed = None
        self.armed_pause = None
        self.fail_next_sync = False
        self.sync_factor = 1.0
        self.clock.set_rate(self.world.now, 1.0)
        self.restart_blocked = False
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
        """The streams to ``peer`` broke and are up again."""
        if self.process is not None:
            self.process.enter(self.process.reset_peer, peer)

    @property
    def send_delay_s(self) -> float:
        """How long what leaves this host now is held up: the rest of a pause that began within the present turn."""
        return max(0.0, self.resume_at - self.world.now) if self.paused else 0.0

    def boundary(self, name: str) -> None:
        """A place between two effects. Raises `InjectedCrash` when a crash was armed for it.

        A pause armed for it begins here: what the turn still sends leaves when the pause is over.
        """
        if self.armed_pause is not None and self.armed_pause[0] in {"", name}:
            seconds = self.armed_pause[1]
            self.armed_pause = None
            self.world.count("pauses within a turn")
            self.pause(seconds)
        armed = self.armed
        if armed is not None and (not armed.point or armed.point == name):
            armed.countdown -= 1
            if armed.countdown <= 0:
                self.world.count(f"crashes at: {name}")
                raise InjectedCrash(name)
