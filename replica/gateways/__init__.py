"""Gateways: other systems' APIs, served on top of the replicated store.

A gateway is a client that runs inside a replica and has no state of its own. `store` is its interface to the replicated
state, and `etcd` serves etcd's v3 API. A gateway is imported only if the configuration enables it.
"""

from __future__ import annotations

from replica.node.replica import Gateway, Replica

__all__ = ["make_gateway"]


def make_gateway(replica: Replica) -> Gateway | None:
    """Create the gateway that the replica's configuration enables, if any. Pass this function to `Replica`."""
    if not replica.config.etcd.enabled:
        return None
    from .etcd.gateway import Gateway as EtcdGateway

    return EtcdGateway(replica.engine, replica.links.transport, replica.snapshots, replica.links.authorize_peer)
