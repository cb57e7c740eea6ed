"""The replica engine: state machine, protocol driver, main loop and client sessions, without storage or transport.

`replica.node.replica` combines it with a data directory and a network, and `replica.node.embedded` runs it inside an
application's process.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from math import inf
from typing import Any, Protocol

from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    CorruptRecord,
    Footprint,
    Member,
    ProtocolSpec,
    Stable,
)
from replica.consensus.registry import find_protocol
from replica.driver.link_monitor import LinkMonitor
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver
from replica.kv.batches import encode_operations, pack_payload
from replica.kv.features import BASE_KEY_BYTES_MAX, BASE_LEVEL, BASE_VALUE_BYTES_MAX
from replica.kv.footprints import BatchFootprints
from replica.kv.layout import CorruptState
from replica.kv.objects import BatchPart, ObjectMachine
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.kv.operations import KEY_BYTES_MAX, TRANSACTION_OPERATIONS_MAX, VALUE_BYTES_MAX, AnyOperation, AnyResult
from replica.peering.learners import Learners
from replica.storage.errors import StorageError
from replica.system.platforms import now
from replica.wire import typed as wire

from .availability import Availability, Condition
from .clients.access import Tokens
from .clients.access_control import AccessControl
from .clients.audit import AuditLog
from .clients.backend import PerKeyProfile
from .clients.callers import Callers
from .clients.disk_digests import digest_of, disk_digests, refusal_for_other_disk
from .clients.epoch_pause import EpochPause
from .clients.load_shedding import BATCH_COMMANDS
from .clients.per_key import PerKeySessions
from .clients.refusals import RefusalLog
from .clients.request_log import RequestLog
from .clients.sessions import Sessions
from .clients.watches import Watches
from .config import NodeConfig
from .config.exposure import awaits_authentication
from .config.memory import lowered_by
from .errors import BadDataDirectory, DataDamaged, NodeFailure
from .leader.changes import LeaderChanges
from .leader.duties import LeaderDuties
from .listeners import Listeners
from .mainloop.applier import ResultCallback
from .mainloop.interfaces import LoopHooks, Network, Writer
from .mainloop.loop import MainLoop
from .peers.features import FeatureGate
from .peers.protocols import InstalledProtocols
from .response_budget import ResponseBudget
from .slices import Slicer
from .startup import to_node_failure
from .state import ReplicatedState, abilities_of, make_registers
from .telemetry.elections import ElectionLog
from .telemetry.health_state import Check
from .telemetry.lag import LagMonitor
from .telemetry.logs import Logger
from .telemetry.metrics import NodeMetrics
from .telemetry.waits import WaitHistory

__all__ = ["Engine", "Links"]


class Links(Network, Protocol):
    """A replica's connections to its peers."""

    @property
    def recognized(self) -> bool:
        """Whether a peer has accepted this disk since startup, or there are no peers."""

    def use_protocol(self, configuration: Configuration) -> None:
        """Encode and decode messages for the protocol of ``configuration`` from now on."""

    def enter_epoch(self) -> None:
        """Connect to the members of the driver's new epoch."""

    def check_admission(self) -> None:
        """Make this replica a voter if enough peers have recorded its disk."""


class Engine:
    """Serves clients from a replicated state. Bound to the event loop on which it was created.

    `state` exists after `load_state`; `driver`, `loop` and `per_key` exist after `build_loop`.
    """

    state: ReplicatedState
    driver: ProtocolDriver
    loop: MainLoop
    per_key: PerKeyProfile
    _links: Links

    def __init__(
        self,
        config: NodeConfig,
        logger: Logger,
        *,
        callers: Callers | None = None,
        tokens: Tokens | None = None,
        on_features_changed: Callable[[], None] = lambda: None,
        on_corrupt_state: Callable[[str], None] | None = None,
    ) -> None:
        """``on_corrupt_state``, if given, handles the first `CorruptState` in place of `fail`."""
        self.config = config
        self.log = logger
        self.metrics = metrics = NodeMetrics()
        self.health = metrics.health
        self.failed: asyncio.Future[NodeFailure] = asyncio.get_running_loop().create_future()
        """Completes after a fatal error, once the loop has halted."""
        self.started = False
        """The replica is a member and its loop was started. False while it waits to join."""
        self.availability = Availability()
        self.features = FeatureGate(config.replica, on_features_changed)
        self.protocols = InstalledProtocols(config.replica, config.protocol.name, on_features_changed)
        self.access = AccessControl(
            tokens,
            self.features,
            self.availability,
            AuditLog(lambda: self.log, metrics),
            awaits_authentication=awaits_authentication(config.security),
        )
        self.learners = Learners()
        self.clock = now
        """The protocol's clock, on which `link_monitor` must be kept too."""
        self.link_monitor = LinkMonitor()
        self.waits = WaitHistory()
        self.refusals = RefusalLog(lambda: self.log, metrics)
        self.requests = RequestLog(logger, metrics.requests, self.waits, self.refusals)
        self.elections = ElectionLog(
            logger,
            metrics,
            self.waits,
            timeout_s=lambda: getattr(self.driver.options, "election_timeout_min_s", inf),
            problem=lambda: self.availability.reason,
        )
        self.lag = LagMonitor(metrics, logger)
        self.slicer = Slicer(self.lag, begin_slice=self._discard_cost, fail=self.fail)
        self.listeners = Listeners(lambda: self.config)
        self.responses = ResponseBudget(config.limits.response_memory_bytes_max, lowered_by=lowered_by(config.limits))
        self.watches = Watches(
            lambda: self.state.history, self._watch_refusal, limits=config.limits, metrics=metrics, lag=self.lag
        )
        self._total_order = _has_total_order(config.protocol.name)
        self.known_disks: Callable[[], Mapping[int, str]] = dict
        """Returns the disk ids of this replica and its peers. An embedded store has none."""
        self.pause = EpochPause(self, config.replica)
        self.sessions = (Sessions if self._total_order else PerKeySessions)(
            self,
            cluster=config.cluster,
            limits=config.limits,
            batch_max=config.command_operations_max,
            metrics=metrics,
            watches=self.watches,
            read_mode=config.reads,
            callers=callers,
            requests=self.requests,
            pause=self.pause if self._total_order else None,
        )
        self.duties = LeaderDuties(self)
        self.leader_changes = LeaderChanges()
        self._on_corrupt_state = on_corrupt_state
        self._tasks: set[asyncio.Task[Any]] = set()
        self._tasks_cancelled = False

    # ------------------------------------------------------------------------------------------------------ lifecycle

    def load_state(self, state: ReplicatedState) -> None:
        """Use ``state`` from now on: the recovered one at startup, or that of an installed snapshot."""
        self.slicer.interrupt()
        self.state = state
        self.access.load_state(state.ordered)
        self.sessions.close_unauthorized()
        self.learners.state_replaced()
        if self.started:
            self.loop.applier.state = state
            self.duties.leases_changed()
            self.watches.applied()

    def build_loop(
        self,
        manifest: SnapshotManifest,
        *,
        stable: Callable[[ProtocolSpec], Stable],
        incarnation: int,
        voting: bool,
        writer: Writer,
        links: Links,
        hooks: LoopHooks,
    ) -> None:
        """Create the driver and the main loop for the epoch of ``manifest``. Raises `BadDataDirectory`."""
        config, configuration = self.config, manifest.configuration
        capabilities = self.protocols.find(configuration.protocol).capabilities
        if capabilities.total_order != self._total_order:
            raise BadDataDirectory(
                f"{config.data}: the cluster runs protocol {configuration.protocol!r}, but the configuration names "
                f"{config.protocol.name!r}, which orders commands differently; configure the cluster's protocol"
            )
        try:
            session_ids = None if self._total_order else SessionIdGenerator(config.replica, incarnation)
        except ValueError as error:
            raise BadDataDirectory(f"{config.data}: {error}") from error
        try:
            self.driver = ProtocolDriver(
                self.protocols.find,
                replica=config.replica,
                manifest=manifest,
                stable=stable,
                randomness=random.Random(),
                incarnation=incarnation,
                applied=self.state.machine.applied,
                voting=voting,
                footprints=BatchFootprints(),
                registers=make_registers(capabilities),
                objects=self,
                timeout_overrides=config.protocol.timeout_overrides,
                feature_level=lambda: self.features.level,
                batching=config.batching,
                links=self.link_monitor,
            )
        except ConfigurationError as error:
            raise BadDataDirectory(f"{config.data}: {error}") from error
        if session_ids is not None:
            self.per_key = PerKeyProfile(
                abilities=abilities_of(capabilities),
                has_local_state=not capabilities.registers,
                linearizable=capabilities.linearizable,
                shared_puts_max=self.driver.capabilities.shared_puts_max,
                session_ids=session_ids,
            )
        self._links = links
        self.driver.on_notice = self.elections.on_notice
        self.loop = MainLoop(
            driver=self.driver,
            writer=writer,
            network=links,
            state=self.state,
            sessions=self.sessions,
            watches=self.watches,
            learners=self.learners,
            hooks=hooks,
            on_leases=self.duties.leases_changed,
            clock=self.clock,
            limits=config.limits,
            batching=config.batching,
            metrics=self.metrics,
            lag=self.lag,
            fail=self.fail,
            # 16 bits of the replica id, 15 of the incarnation, and a 32-bit counter.
            detached_base=(config.replica & 0xFFFF) << 47 | (incarnation & 0x7FFF) << 32,
        )
        self.duties.start()
        self.features.enter_epoch(configuration.epoch, configuration.replicas)
        if self.state.ordered is not None:
            self.features.raise_to(self.state.ordered.feature_level)  # before the first handshake

    def start(self) -> None:
        """Start the loop that `build_loop` created, and accept clients."""
        self.started = True
        self.availability.clear(Condition.JOINING)
        self.loop.start()

    @property
    def member_driver(self) -> ProtocolDriver | None:
        """The driver, or None while the replica waits to join."""
        return self.driver if self.started else None

    @property
    def running(self) -> bool:
        """Whether the loop was started and has not halted."""
        return self.started and not self.loop.halted

    def fail(self, error: BaseException) -> None:
        """Halt the replica after a fatal error, and complete `failed`."""
        if isinstance(error, CorruptState) and self._on_corrupt_state is not None:
            if Condition.DAMAGED not in self.availability:
                self._on_corrupt_state(str(error))
            return
        self.halt()
        if self.failed.done():
            return
        if isinstance(error, NodeFailure):
            failure = error
        elif isinstance(error, StorageError):
            failure = to_node_failure(error)
        elif isinstance(error, CorruptRecord):
            failure = DataDamaged(str(error))
        else:
            failure = NodeFailure(f"{type(error).__name__}: {error}")
            self.log.error("unexpected failure", exc_info=error)
        failure.__cause__ = error if failure is not error else error.__cause__
        self.failed.set_result(failure)
        self.availability.set(Condition.FAILED)
        self.sessions.close_all(wire.Code.UNAVAILABLE, Condition.FAILED.value)
        self.watches.end_all(wire.Code.UNAVAILABLE, Condition.FAILED.value)

    def halt(self) -> None:
        """Permanently stop the loop and all sliced jobs."""
        if self.started:
            self.loop.halt()
        self.slicer.interrupt(close=True)

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Run ``work`` as a background task. An exception in it is fatal to the replica."""
        if self._tasks_cancelled:
            # A stopping replica still applies commands and hears its peers. A task for them would outlive its disk.
            work.close()
            return
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_done)

    def _task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)

    def frame_failed(self, error: Exception) -> None:
        """Log an unexpected error from handling a client's frame, which is not fatal."""
        self.log.error("failed to handle a client frame", exc_info=error)

    def flush_logs(self, *, force: bool = False) -> None:
        """Log the lines that rate limits have held back: those that are due, or all with ``force``."""
        for source in (self.lag, self.requests, self.refusals, self.elections):
            source.flush(force=force)

    async def cancel_tasks(self) -> None:
        """Cancel all background tasks and wait for them. No further one starts."""
        self._tasks_cancelled = True
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # ------------------------------------------------------------------------------------------------------ proposing

    def propose_detached(
        self,
        operations: bytes,
        count: int,
        done: ResultCallback,
        *,
        system: bool = False,
        principal: bytes = b"",
        traced: bool = False,
    ) -> None:
        """Propose encoded operations outside any session. ``done`` receives their results or the rejection.

        A ``traced`` command may be sampled for the write latency by stage.
        """
        self.duties.propose_feature_level()  # so that the level precedes the first session of a new cluster in the log
        self.duties.propose_initial_retention()
        payload = pack_payload(0, operations, system=system, principal=principal)
        self.loop.propose_payload(payload, count, done, traced=traced)

    def propose_part(self, part: BatchPart, done: ResultCallback) -> None:
        """Like `propose_detached`, for one per-key part of a batch."""
        self.loop.propose_payload(part.payload, part.count, done, Footprint(*part.touched))

    def propose_system(self, operations: Sequence[AnyOperation], done: ResultCallback = lambda _outcome: None) -> None:
        """Propose operations on the replica's own behalf."""
        self.loop.propose_detached(encode_operations(operations), len(operations), done, system=True)

    def leader_term(self) -> str:
        """Return a unique id of this replica's leadership; empty if it is not the leader or cannot propose."""
        if not self.running or self.availability.refusal(removing=True) is not None:
            return ""
        status = self.driver.status()
        return f"{self.driver.epoch}/{status.ballot}" if status.accepting else ""

    def expiry_term(self) -> str:
        """Like `leader_term`, but also empty where a leaderless protocol accepts commands that it cannot decide."""
        term = self.leader_term()
        leaderless = term and self.driver.capabilities.routing != "leader"
        if not leaderless:
            return term
        is_blocked = self.health.why_not_ready(ignoring=[Check.CERTIFICATE, Check.SERVING])  # a drain does not count
        return term if self.availability.in_contact and not is_blocked else ""

    @property
    def may_issue_session_ids(self) -> bool:
        """Whether the peers have accepted this disk. A wiped or rolled-back disk would issue the same ids again."""
        return self.driver.voting and self._links.recognized

    # -------------------------------------------------------------------------------------------------------- queries

    def _discard_cost(self) -> None:
        if (machine := self.state.ordered) is not None:
            machine.history.meter.take()

    def _watch_refusal(self) -> tuple[wire.Code, str] | None:
        if problem := self.availability.watch_problem:
            return wire.Code.UNAVAILABLE, problem
        if self.state.ordered is None:
            protocol = self.driver.spec.name
            return (
                wire.Code.UNSUPPORTED,
                f"a watch needs one order over all changes, and the protocol {protocol!r} orders them by key",
            )
        return None

    def export(self, name: str) -> tuple[int, bytes]:
        """Implement `replica.consensus.interface.Objects.export` on the current state."""
        machine: ObjectMachine = self.state.machine  # type: ignore[assignment]  # only per-key protocols call this
        return machine.export(name)

    def add_lease_ttls(self, results: list[AnyResult]) -> list[AnyResult]:
        """Add the remaining TTL to the results that describe leases."""
        return list(map(self.duties.expiry.annotate, results))

    @property
    def read_modes(self) -> list[str]:
        """The current protocol's methods for linearizable reads."""
        return sorted(self.driver.capabilities.reads)

    @property
    def serves_follower_reads(self) -> bool:
        """Whether this replica serves linearizable reads even if it does not lead."""
        return self.started and self.driver.serves_follower_reads

    def is_leader(self) -> bool:
        """Return True if the protocol names this replica as the leader."""
        return self.driver.status().leader == self.config.replica

    def leader(self, hint: int | None = None) -> tuple[int, str]:
        """Return the id and client address of the hinted replica, or else of the leader; ``(0, "")`` if unknown."""
        leader = hint or (self.driver.status().leader if self.started else None)
        if leader and (sealed := self.driver.sealed) is not None and sealed.configuration.member(leader) is None:
            leader = next(iter(sealed.configuration.first_candidates), leader)  # the leader has been removed
        member = self.driver.configuration.member(leader) if leader else None
        return (0, "") if member is None else (member.replica, self.address_of(member)[1])

    async def await_successor(self, silent: wire.SilentReplica, *, gateway: bool = False) -> wire.StatusReply:
        """Wait briefly until another replica leads or the suspect is gone, and return that part of the status."""
        suspect = self._find_suspect(silent)
        is_gone = await self.leader_changes.wait_for_failover(silent, suspect)
        reply = wire.StatusReply(cluster=self.config.cluster, replica=self.config.replica)
        problem = self.availability.fault if gateway else self.availability.reason
        if self.running and not problem:  # the client will connect here
            reply.gone = suspect if is_gone else 0
            reply.leader, reply.leader_address = self.leader()
            reply.epoch, reply.ballot = self.driver.epoch, self.driver.status().ballot
            reply.revision = self.state.machine.revision
            for member in self.driver.configuration.members:
                reply.members.add(replica=member.replica, client_address=self.address_of(member)[1])
        return reply

    def _find_suspect(self, silent: wire.SilentReplica) -> int:
        """Return the other member about which a client asks, or 0."""
        if not (silent.HasField("suspect") and self.running and self._total_order):
            return 0
        for member in self.driver.configuration.members:
            named = member.replica == silent.suspect if silent.suspect else self.address_of(member)[1] == silent.address
            if named and member.replica != self.config.replica:
                return member.replica
        return 0

    def address_of(self, member: Member) -> tuple[str, str]:
        """Return a member's peer and main client address. The configuration overrides the stored ones."""
        named = self.config.entry_for(member)
        peer, client = member.peer_address, member.client_address
        if named is not None:
            peer, client = named.peer or peer, named.client or client
        if member.replica == self.config.replica:
            client = self.config.advertise.client or client
        return peer, client

    def endpoints_of(self, configuration: Configuration) -> list[wire.Endpoint]:
        """Return the client endpoints of the members."""
        return [
            wire.Endpoint(
                replica=member.replica, address=self.address_of(member)[1], region=member.region, zone=member.zone
            )
            for member in configuration.members
        ]

    def check_disks(self, hello: wire.Hello) -> tuple[wire.Code, str] | None:
        """Return the error for a client that knows this replica's id with another disk (`clients.disk_digests`)."""
        replica = self.config.replica
        disk = self.known_disks().get(replica)
        if disk is None or hello.disks.get(replica) in {None, digest_of(disk)}:
            return None
        status = self.driver.status() if self.running and self.driver.voting else None
        return refusal_for_other_disk(self.config.cluster, status)

    def make_welcome(self) -> wire.ServerFrame.Welcome:
        """Return the handshake response for a client, without the session id."""
        configuration = self.driver.configuration
        limits = self.config.limits
        leader, leader_address = self.leader()
        unbatched = not self._total_order and configuration.options.get("batch_max") == 1
        batch_max = 1 if unbatched else self.config.batch_max
        run_operations_max = min(limits.run_operations_max, BATCH_COMMANDS * batch_max) if self.config.batching else 1
        return wire.ServerFrame.Welcome(
            wire_version=wire.WIRE_VERSION,
            cluster=self.config.cluster,
            replica=self.config.replica,
            epoch=configuration.epoch,
            protocol=configuration.protocol,
            limits=wire.Limits(
                key_bytes_max=KEY_BYTES_MAX if self.features.level > BASE_LEVEL else BASE_KEY_BYTES_MAX,
                value_bytes_max=VALUE_BYTES_MAX if self.features.level > BASE_LEVEL else BASE_VALUE_BYTES_MAX,
                run_operations_max=run_operations_max,
                frame_bytes_max=limits.frame_bytes_max,
                session_window=limits.session_operations_max,
                transaction_operations_max=TRANSACTION_OPERATIONS_MAX,
                watches_max=limits.session_watches_max,
            ),
            exactly_once=self.driver.capabilities.exactly_once,
            routing=self.driver.capabilities.routing,
            read_modes=self.read_modes,
            local_reads=self._total_order,
            leader=leader,
            leader_address=leader_address,
            disks=disk_digests(configuration, self.known_disks()) if self.driver.voting else {},
            ballot=self.driver.status().ballot,
            endpoints=self.endpoints_of(configuration),
        )


def _has_total_order(protocol: str) -> bool:
    try:
        return find_protocol(protocol).capabilities.total_order
    except ConfigurationError:
        return True  # an unknown protocol is reported when the data directory is opened
