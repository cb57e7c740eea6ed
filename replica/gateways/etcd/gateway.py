"""The etcd gateway's entry point: assembles its gRPC services and HTTP routes for one replica."""

from __future__ import annotations

from collections.abc import Callable
from importlib.util import find_spec
from typing import Any

from replica.gateways.store import Storage, Store
from replica.node.engine import Engine
from replica.node.maintenance.reachability import nominal_leader
from replica.rpc import Call, Server
from replica.transport import Transport

from . import services
from .admission import AdmissionController
from .alarms import Alarms
from .auth import AuthService
from .cluster import ClusterService
from .elections import ElectionService
from .forwarding.router import Router
from .forwarding.server import ForwardingServer
from .headers import Headers
from .http import HttpRouter
from .kv import KVService
from .lease import LeaseService
from .locks import LockService
from .maintenance import MaintenanceService
from .metrics import EtcdMetrics
from .probes import Probes
from .range_stream import RangeStreams
from .wait_queues import WaitQueues
from .watch import WatchService


class Gateway:
    """The etcd API of one replica."""

    def __init__(
        self, engine: Engine, peers: Transport, storage: Storage, authorize_member: Callable[[Call], None]
    ) -> None:
        """``authorize_member`` raises `RpcError` unless a call on the peer listener comes from a member."""
        self.store = Store(engine, peers, storage)
        headers = Headers(self.store)
        self.admission = AdmissionController(self.store)
        self.alarms = Alarms(self.store, headers, peers)
        self._queues = WaitQueues(self.store, self.alarms)
        self.methods = [
            *AuthService(self.store, headers).methods(),
            *self.alarms.methods(),
            *KVService(self.store, headers, self.alarms).methods(),
            RangeStreams(self.store, headers).method(),
            *LeaseService(self.store, headers, self.alarms).methods(),
            *MaintenanceService(self.store, headers, lambda: nominal_leader(engine, peers)).methods(),
            *WatchService(self.store, headers).methods(),
            *LockService(self.store, headers, self._queues).methods(),
            *ElectionService(self.store, headers, self._queues, self.alarms).methods(),
            *ClusterService(self.store, headers).methods(),
        ]
        self.probes = Probes(self.store, self.alarms)
        self._router = Router(self.store, self.admission, peers)
        self._forwarded = ForwardingServer(self.store, self.methods, self.admission, authorize_member)
        self._forwarded.add_to(peers.listener)
        self.alarms.serve_peers(peers.listener, authorize_member)
        self.routes = HttpRouter(self.store, self.methods, self.admission, self._router, self.probes)
        engine.metrics.registry.register(EtcdMetrics(engine.metrics, self.methods))

    def add_to(self, server: Server) -> None:
        """Register the gRPC services on ``server``."""
        services.add_to(server, self.methods, self._router)

    @property
    def busy(self) -> bool:
        """Whether a write awaits its result, or a unary call is forwarded from or to this replica."""
        return self.store.writing or bool(self._router.forwarded_calls or self._forwarded.unary_calls)

    def http_handlers(self) -> dict[str, Any]:
        """Return the handlers for plain HTTP. HTTP/1.1 is served only if ``h11`` is installed."""
        return {"http1": None if find_spec("h11") is None else self.routes, "http2": self.routes.accept_http2}

    async def close(self) -> None:
        """Close the gateway's session, once its failed calls have left the queues of their locks."""
        await self._queues.close()
        await self.store.close()
