"""`Replica`: assembles a networked replica from its components, and starts and stops them in order.

Any error in the main loop or on the disk is fatal: `Replica.failed` completes, and nothing is retried.
"""

from __future__ import annotations

import asyncio
import resource
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol, TypeAlias, cast

from replica.consensus.interface import Yield
from replica.rpc import Server
from replica.transport import PLAIN, AddressUnavailable, Security, bind, create_server
from replica.transport.security import Credentials, TlsFiles
from replica.wire import typed as wire

from .administration.guard import AdminGuard
from .administration.service import AdminService
from .administration.switch_preparation import CheckSwitch, SnapshotAhead, SwitchParticipant
from .availability import Condition
from .clients.access import TokenFileError, Tokens
from .clients.callers import Callers
from .clients.forwarding import Forwarder
from .clients.service import SessionService
from .clients.single_sign_on import SingleSignOn
from .cluster.auth_client import AuthClient
from .cluster.disk_watchdog import DiskWatchdog, Probe
from .cluster.epochs import EpochSwitcher
from .cluster.host import PeerHost
from .cluster.join import Joiner
from .cluster.lease_ttls import LeaseTtls, TtlRequest
from .cluster.links import PeerLinks
from .cluster.peer_requests import PeerRequests
from .cluster.silent_members import SilentMembers
from .cluster.snapshot_fetcher import SnapshotFetcher
from .cluster.snapshot_server import SnapshotServer
from .cluster.upgrade import Upgrader, UpgradeState
from .config import NodeConfig, TlsConfig
from .config.exposure import plain_text_problem
from .engine import Engine
from .errors import BadSecurity, CannotListen
from .maintenance.consistency_check import CheckResult, Collect, ConsistencyChecker, Prepare
from .maintenance.housekeeping import Housekeeper
from .maintenance.integrity import IntegrityMonitor
from .maintenance.quarantine import Quarantine
from .persistence.replica_storage import ReplicaStorage
from .persistence.snapshots import Snapshotter
from .telemetry.health import HealthService, HttpProbes, MetricsServer, ReadinessProbes
from .telemetry.logs import Logger

__all__ = ["Gateway", "GatewayFactory", "Replica"]

HAND_OVER_S: Final = 1.0
"""How long a stopping leader waits for a successor."""

STOP_GRACE_S: Final = 0.5
"""How long clients have to receive their last frames."""

FINISH_WRITES_S: Final = 3.0
FINISH_POLL_S: Final = 0.01
"""How long a stopping replica then waits for the results of its gateway's writes, and how often it looks."""

FLUSH_TIMEOUT_S: Final = 10.0
"""How long a stopping replica waits for pending disk writes."""

RESERVED_DESCRIPTORS: Final = 512


class Gateway(Protocol):
    """Another system's API, served on the client listener (`replica.gateways`)."""

    @property
    def probes(self) -> HttpProbes:
        """Health probes, which the metrics listener serves too."""

    @property
    def busy(self) -> bool:
        """Whether a call is running that may take effect without an answer if the gateway closes now."""

    def http_handlers(self) -> dict[str, Any]:
        """Return the arguments of `create_server` that handle plain HTTP requests."""

    def add_to(self, server: Server) -> None:
        """Register the gateway's gRPC services."""

    async def close(self) -> None:
        """Stop the gateway."""


GatewayFactory: TypeAlias = Callable[["Replica"], Gateway | None]
"""Creates the gateway that a replica's configuration enables, if any, once its transport has started."""


def _load_tls(name: str, tls: TlsConfig) -> Security:
    if not tls.certificate:
        return PLAIN
    files = TlsFiles(certificate=tls.certificate, key=tls.key, authority=tls.authority)
    try:
        return Security(credentials=Credentials(files))
    except (OSError, ValueError) as error:
        raise BadSecurity(f"security.{name}: {error}") from error


class Replica:
    """One replica of a cluster. Create, start and stop it on the same event loop."""

    def __init__(
        self,
        config: NodeConfig,
        logger: Logger,
        make_gateway: GatewayFactory | None = None,
        *,
        finalize_upgrades: bool = True,
    ) -> None:
        """Without ``finalize_upgrades`` the data directory keeps its feature level. Raises `BadSecurity`."""
        assert make_gateway is not None or not config.etcd.enabled, "etcd.enabled needs a gateway factory"
        if problem := plain_text_problem(config):
            raise BadSecurity(f"the replica has not started: {problem}")
        self._make_gateway = make_gateway
        self._finalize_upgrades = finalize_upgrades
        self._peer_security = _load_tls("peer", config.security.peer)
        self._client_security = _load_tls("client", config.security.client)
        try:
            self.tokens = Tokens(config.security.tokens) if config.security.tokens else None
        except TokenFileError as error:
            raise BadSecurity(f"security.tokens: {error}") from error
        callers = Callers(operations_per_s_max=config.limits.client_operations_per_s_max)

        # Components depend on those created before them. The three lambdas are the only references forward.
        self.engine: Engine = Engine(
            config,
            logger,
            callers=callers,
            tokens=self.tokens,
            on_features_changed=lambda: self.links.features_changed(),  # noqa: PLW0108
            on_corrupt_state=lambda problem: self._quarantine.state_damaged(problem),  # noqa: PLW0108
        )
        engine = self.engine
        self.failed = engine.failed
        self.disk = disk = ReplicaStorage(engine)
        self.snapshots = snapshots = Snapshotter(engine, disk)
        self.links: PeerLinks = PeerLinks(engine, disk)
        links = self.links
        self.epochs = EpochSwitcher(engine, disk, snapshots, links, lambda r: self.fetcher.on_request(r))  # noqa: PLW0108
        self.fetcher: SnapshotFetcher = SnapshotFetcher(engine, disk, snapshots, links, self.epochs)
        self._joiner = Joiner(engine, disk, snapshots, links, epochs=self.epochs, fetcher=self.fetcher)
        self._quarantine: Quarantine = Quarantine(engine, disk)
        self.checker = checker = ConsistencyChecker(engine, disk, snapshots, links, self._quarantine)
        server = SnapshotServer(engine, disk, snapshots, links)
        participant = SwitchParticipant(engine, snapshots)
        lease_ttls = LeaseTtls(engine, links)
        engine.sessions.reads.fetch_lease_ttls = lease_ttls.fetch
        engine.leader_changes.wait_until_gone = SilentMembers(engine, links).wait_until_gone
        self._watchdog = DiskWatchdog(engine, disk, links)
        self.upgrader = Upgrader(engine, disk, links)
        requests = PeerRequests()
        requests.add(checker.handle_request, Prepare, Collect, CheckResult)
        requests.add(participant.handle_request, CheckSwitch, SnapshotAhead)
        requests.add(lease_ttls.handle_request, TtlRequest)
        requests.add(self._watchdog.handle_request, Probe)
        requests.add(self.upgrader.handle_request, UpgradeState)
        self.host = PeerHost(engine, disk, links, self.fetcher, server, handle_request=requests.dispatch)
        self.integrity = IntegrityMonitor(engine, disk, snapshots, links, checker=checker, quarantine=self._quarantine)
        self._health = HealthService()
        self.housekeeper = Housekeeper(engine, disk, links, checker, self._health)
        self._single_sign_on = SingleSignOn(engine.config.security.oidc, engine.access, engine.features)
        self._admin = AdminService(
            engine,
            disk,
            snapshots,
            links,
            checker=checker,
            housekeeper=self.housekeeper,
            participant=participant,
            upgrader=self.upgrader,
            single_sign_on=self._single_sign_on,
        )

        self.client_port = 0
        self.metrics_server: MetricsServer | None = None
        self._server: Server | None = None
        self._gateway: Gateway | None = None
        self._auth_client: AuthClient | None = None

    @property
    def config(self) -> NodeConfig:
        """The current configuration, including reloaded fields."""
        return self.engine.config

    async def start(self) -> None:
        """Open the data directory, listen, and join the cluster. Raises `NodeFailure`, leaving nothing running."""
        await self.disk.open()
        try:
            await self.links.listen(self.host, self._peer_security)
            await self._listen()
            if (manifest := self.disk.storage.manifest) is None:
                self.links.may_send = True  # it has made no promises that a rollback could have lost
                self.engine.spawn(self._joiner.run())
            else:
                self.epochs.start(manifest)
                self.engine.spawn(self.links.run_rollback_check())
            self.engine.spawn(self.housekeeper.run())
            self.engine.spawn(self.housekeeper.monitor.run())
            self.engine.spawn(self._watchdog.run())
            if self._finalize_upgrades:
                self.engine.spawn(self.upgrader.run())
            self.integrity.start()
            self.housekeeper.refresh_gauges()  # a scrape may come at once
        except BaseException:
            await self.stop()
            raise

    async def _listen(self) -> None:
        """Start the client and metrics listeners. Raises `CannotListen`."""
        config = self.config
        self.engine.access.cluster = self._auth_client = AuthClient(self.engine, self.links.transport)
        gateway = self._gateway = None if self._make_gateway is None else self._make_gateway(self)
        server = create_server(
            config.limits.frame_bytes_max + (1 << 20),
            **({} if gateway is None else gateway.http_handlers()),
        )
        server.on_call_ended = self.engine.requests.call_ended
        server.on_stream_opened = self.engine.requests.stream_opened
        server.traffic = self.engine.metrics.client_traffic
        server.descriptors_max = _descriptors_for_clients()
        forwarder = Forwarder(self.engine, self.links.transport, self.engine.pause.awaits_failover)
        listeners = self.engine.listeners
        sessions = SessionService(
            self.engine.sessions, self.engine.frame_failed, forwarder=forwarder, listeners=listeners
        )
        sessions.add_to(server)
        guard = AdminGuard(self._admin, self.engine.access, listeners)
        wire.add_admin_servicer(cast("wire.AdminServicer", guard), server)
        self._health.add_to(server)
        await self._health.set(False)
        if gateway is not None:
            gateway.add_to(server)
        self._server = server
        self.client_port = self._bind(server, "listen.client", config.listen.client)
        for index, listener in enumerate(config.listeners):
            bound = len(server.addresses)
            self._bind(server, f"listeners[{index}].listen", listener.listen)
            listeners.add(index, server.addresses[bound:])
        if config.listen.metrics:
            probes = ReadinessProbes(self.engine.health) if gateway is None else gateway.probes
            self.metrics_server = MetricsServer(config.listen.metrics, self.engine.metrics, probes)

    def _bind(self, server: Server, field: str, addresses: str) -> int:
        try:
            return bind(server, addresses, self._client_security)
        except AddressUnavailable as error:
            raise CannotListen(f"{field}: {error}") from error

    async def stop(self) -> None:
        """Shut down, and close the data directory cleanly. Idempotent."""
        engine = self.engine
        if Condition.STOPPING in engine.availability:
            return
        engine.availability.set(Condition.STOPPING)
        # etcd's clients do not retry a write that fails. So they are sent away first, and the gateway closes last.
        if self._server is not None:
            self._server.shut_down()
        if engine.running:
            await self._transfer_leadership()
        engine.sessions.close_all(wire.Code.UNAVAILABLE, Condition.STOPPING.value)
        if self._server is not None:
            await self._stop_server(self._server)
        if self._gateway is not None:
            await self._gateway.close()
        if self._auth_client is not None:
            await self._auth_client.close()
        await engine.cancel_tasks()
        await engine.access.passwords.close()
        self._single_sign_on.close()
        await self.snapshots.scans.cancel_all()
        if engine.running:
            if engine.driver.capabilities.local_reads:
                engine.loop.post(Yield())  # during a slow shutdown the replica takes new leases
                await asyncio.sleep(0)
            self.links.persist()
            try:
                async with asyncio.timeout(FLUSH_TIMEOUT_S):
                    await engine.loop.quiesce()
            except TimeoutError:
                engine.log.warning("timed out waiting for pending disk writes", waited_s=FLUSH_TIMEOUT_S)
            engine.loop.halt()
        await self.links.transport.stop()
        if self.metrics_server is not None:
            self.metrics_server.close()
        engine.flush_logs(force=True)
        self.disk.close()

    async def _stop_server(self, server: Server) -> None:
        await server.wait_closed(STOP_GRACE_S)  # calls still arrive until the clients have read the GOAWAY
        if self._gateway is not None and self._gateway.busy:
            with suppress(TimeoutError):
                async with asyncio.timeout(FINISH_WRITES_S):
                    while self._gateway.busy:  # noqa: ASYNC110 - events would slow each put
                        await asyncio.sleep(FINISH_POLL_S)
            await server.wait_closed(STOP_GRACE_S)
        await server.stop()

    async def _transfer_leadership(self) -> None:
        """Step down, so that the other members need not wait for an election timeout, or for a read lease to expire."""
        engine = self.engine
        awaited = engine.is_leader() or engine.driver.capabilities.local_reads
        if not awaited or len(engine.driver.configuration.members) == 1:
            return
        engine.loop.post(Yield())
        await engine.loop.until_timeout(lambda: not engine.is_leader(), HAND_OVER_S)


def _descriptors_for_clients() -> int:
    """Return how many open files clients may cause. The rest is kept for snapshots, logs and peers."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit - min(RESERVED_DESCRIPTORS, limit // 4)
