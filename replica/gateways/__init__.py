"""Other people's interfaces, served on the store: each a client within the replica, and not a second store.

`store` is the way from a gateway to the replicated state, `etcd` serves the clients of etcd. Nothing here is imported
unless the configuration turns it on.
"""

from __future__ import annotations

from replica.node.replica import Gateway, Replica

__all__ = ["make_gateway"]


def make_gateway(replica: Replica) -> Gateway | None:
    """Create the gateway that the replica's configuration enables, if any. Pass this function to `Replica`."""
    if not replica.config.etcd.enabled:
        return None
    from .etcd.gateway import Gateway as EtcdGateway

    gateway = EtcdGateway(replica.engine, replica.links.transport, replica.snapshots, replica.tokens)
    gateway.alarms.serve_peers(replica.links.transport.listener, replica.links.authorize_peer)
    return gateway
