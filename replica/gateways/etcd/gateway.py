"""Everything that clients of etcd may ask of one replica, put together."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Any

from replica.gateways.store import Peers, Storage, Store
from replica.node.clients.access import Tokens
from replica.node.engine import Engine
from replica.rpc import Server

from . import services
from .access import Access
from .alarms import Alarms
from .cluster import Cluster
from .elections import Elections
from .gate import Gate
from .headers import Headers
from .http import Site
from .kv import KeyValues
from .lease import Leases
from .locks import Locks
from .maintenance import Maintenance
from .metrics import EtcdMetrics
from .probes import Probes
from .watch import Watches

__all__ = ["Gateway"]


class Gateway:
    """Everything that clients of etcd may ask of one replica."""

    def __init__(self, core: Engine, peers: Peers, storage: Storage, tokens: Tokens | None) -> None:
        self.store = Store(core, peers, storage)
        headers = Headers(self.store)
        self.access = Access(tokens, headers, core.config.security.tokens)
        self.gate = Gate(self.store, self.access)
        self.alarms = Alarms(self.store, headers, peers)
        parts = (Watches, Locks, Elections, Cluster, Maintenance)
        self.methods = [
            *self.access.methods(),
            *self.alarms.methods(),
            *KeyValues(self.store, headers, self.alarms).methods(),
            *Leases(self.store, headers, self.alarms).methods(),
            *(method for part in parts for method in part(self.store, headers).methods()),
        ]
        self.probes = Probes(self.store, self.alarms)
        self.routes = Site(self.store, self.methods, self.gate, self.access, self.probes)
        core.metrics.registry.register(EtcdMetrics(core.metrics))

    def add_to(self, server: Server) -> None:
        """Serve clients there."""
        services.add_to(server, self.methods, self.gate)

    def http_handlers(self) -> dict[str, Any]:
        """Return the handlers for plain HTTP. HTTP/1.1 is served only if ``h11`` is installed."""
        return {"http1": None if find_spec("h11") is None else self.routes, "http2": self.routes.accept_http2}

    async def close(self) -> None:
        """Stop."""
        await self.store.close()
