"""One replica: everything put together, started, and stopped again.

`Replica` opens the data folder, listens for peers and clients, and has the services around the loop begin. What it is
made of, from the ground up: `replica.node.engine` serves clients, `replica.node.persistence.data_directory` puts that
on a data folder, `replica.node.cluster.host` among peers.

Whatever goes wrong in the loop or on the disk ends the replica: `failed` is set, nothing is retried.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from replica.consensus.interface import Yield
from replica.rpc import Server
from replica.transport import PLAIN, AddressUnavailable, Security, bind, create_server
from replica.transport.security import Credentials, TlsFiles
from replica.wire import typed as wire

from .administration.service import AdminService
from .clients.access import AdminGuard, TokenFileError, Tokens
from .clients.callers import Callers
from .clients.service import SessionService
from .cluster.host import Linked
from .config import NodeConfig, TlsConfig
from .errors import BadSecurity, CannotListen
from .maintenance.consistency_check import ConsistencyChecker
from .maintenance.housekeeping import Housekeeper
from .maintenance.integrity import IntegrityMonitor
from .telemetry.health import HealthService, MetricsServer
from .telemetry.logs import Logger
from .telemetry.metrics import NodeMetrics

if TYPE_CHECKING:
    from replica.gateways.etcd.gateway import Gateway  # imported where it is wanted, and not otherwise

__all__ = ["Replica"]

HAND_OVER_S: Final = 1.0
"""How long a leader that stops waits to be relieved."""

STOP_GRACE_S: Final = 0.5
"""How long clients have to take their last frames."""

FLUSH_TIMEOUT_S: Final = 10.0
"""How long a replica that stops waits for its disk."""


def _security(name: str, tls: TlsConfig) -> Security:
    """What a listener and its like use. Raises `BadSecurity`."""
    if not tls.certificate:
        return PLAIN
    try:
        return Security(
            credentials=Credentials(TlsFiles(certificate=tls.certificate, key=tls.key, authority=tls.authority))
        )
    except (OSError, ValueError) as error:
        raise BadSecurity(f"security.{name}: {error}") from error


class Replica(Linked):
    """One replica of one cluster, in this process. Made, started and stopped on one event loop."""

    def __init__(self, config: NodeConfig, logger: Logger) -> None:
        super().__init__(config, logger, NodeMetrics(self._gauges))
        self.comparison = ConsistencyChecker(self)
        self.answer = self.comparison.asked
        self.integrity = IntegrityMonitor(self, self.comparison)
        self.housekeeping = Housekeeper(self, self.comparison)
        self.exposition: MetricsServer | None = None
        self.client_port = 0
        self._server: Server | None = None
        self._gateway: Gateway | None = None
        """For clients of etcd."""
        self._closed = False

    def _gauges(self) -> Mapping[str, tuple[str, float]]:
        return self.housekeeping.gauges

    async def start(self) -> None:
        """Open the data, listen, and take part. Raises `NodeFailure`; nothing is left running then."""
        security = self.config.security
        peers, clients = _security("peer", security.peer), _security("client", security.client)
        try:
            tokens = Tokens(security.tokens) if security.tokens else None
        except TokenFileError as error:
            raise BadSecurity(f"security.tokens: {error}") from error
        self.sessions.tell_apart(Callers(tokens, operations_per_s_max=self.config.limits.client_operations_per_s_max))
        await self.open()
        try:
            await self.link(peers)
            await self._listen(clients, tokens)
            self.take_part()
            self.spawn(self.housekeeping.keep())
            self.integrity.begin()
            self.housekeeping.refresh_gauges()  # a scrape may come at once
        except BaseException:
            await self.stop()
            raise

    async def _listen(self, security: Security, tokens: Tokens | None) -> None:
        """Listen for clients, operators and whoever wants to see metrics. Raises `CannotListen`."""
        config = self.config
        guard = None if tokens is None else AdminGuard(tokens)
        if config.etcd.enabled:
            from replica.gateways.etcd.gateway import Gateway

            self._gateway = Gateway(self, self.transport, self.transitions.snapshots, tokens)
            self._gateway.alarms.serve_peers(self.transport.listener, self._vouch)
        gateway = self._gateway
        server = create_server(
            config.limits.frame_bytes_max + (1 << 20),
            guard=guard,
            http1=None if gateway is None else gateway.site(),
            http2=None if gateway is None else gateway.routes.accept_http2,
        )
        SessionService(self.sessions, self.frame_failed).add_to(server)
        wire.add_admin_servicer(AdminService(self, self.comparison, self.housekeeping), server)
        health = self.housekeeping.health = HealthService(server)
        await health.set(False)
        if self._gateway is not None:
            self._gateway.add_to(server)
        try:
            self.client_port = bind(server, config.listen.client, security)
        except AddressUnavailable as error:
            raise CannotListen(f"listen.client: {error}") from error
        self._server = server
        if config.listen.metrics:
            self.exposition = MetricsServer(
                config.listen.metrics, self.metrics, None if gateway is None else gateway.probes
            )

    async def stop(self) -> None:
        """Stop taking part and close the data cleanly. May be called in any state, and again."""
        self.stopping = True
        if self._closed:
            return
        self._closed = True
        if self.begun and not self.loop.halted:
            await self._hand_over()
        if self._gateway is not None:
            await self._gateway.close()
        self.sessions.close_all(wire.Code.UNAVAILABLE, "the replica is shutting down")
        if self._server is not None:
            await self._server.stop(STOP_GRACE_S)
        await self.cancel_tasks()
        await self.transitions.readings.end()
        if self.begun and not self.loop.halted:
            self.housekeeping.note()
            try:
                async with asyncio.timeout(FLUSH_TIMEOUT_S):
                    await self.loop.quiesce()
            except TimeoutError:
                self.log.warning("the disk did not come to rest", waited_s=FLUSH_TIMEOUT_S)
            self.loop.halt()
        await self.transport.stop()
        if self.exposition is not None:
            self.exposition.close()
        self.close_data()

    async def _hand_over(self) -> None:
        """Give up leadership, so that the others need not wait for a timeout; briefly."""
        if self.coordinator.status().leader != self.config.replica or len(self.coordinator.configuration.members) == 1:
            return
        self.loop.post(Yield())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HAND_OVER_S):
                await self.loop.until(lambda: self.coordinator.status().leader != self.config.replica)
