"""Reads and writes the record of where a metadata store keeps its files, through the replicas' `Admin` service."""

from __future__ import annotations

from typing import TYPE_CHECKING

from replica.client.errors import Unsupported
from replica.client.port import scheme_of
from replica.client.store import AsyncStore
from replica.kv.artifact_roots import RootRecord, console_url_problem
from replica.kv.operations import Get
from replica.wire import typed as wire

if TYPE_CHECKING:
    from replica.client.transport.admin import AdminCaller

__all__ = ["RootRecord", "console_url_problem", "has_roots", "is_cluster_url", "read_root", "write_root"]


def is_cluster_url(url: str) -> bool:
    """Return False for the URL of a local or embedded store."""
    return scheme_of(url) not in {"local", "file", "memory"}


def has_roots(store: AsyncStore) -> bool:
    """Return True if a store can record artifact roots, which only a cluster does."""
    return is_cluster_url(store.url) and store._admin() is not None


async def read_root(store: AsyncStore, prefix: str) -> RootRecord:
    """Return a record that is at least as recent as all that the client has seen. Takes no consensus round then."""
    if not store._view.revision:
        await store.read(Get(prefix.encode()))
    request = wire.GetArtifactRootRequest(cluster=store.cluster, prefix=prefix, at_least=store._view.revision)
    encoded = await _admin(store).call("GetArtifactRoot", request.SerializeToString(), store.options.timeout_s)
    reply = wire.GetArtifactRootReply.FromString(encoded)
    return RootRecord(reply.root, tuple(reply.consoles))


async def write_root(store: AsyncStore, prefix: str, record: RootRecord) -> None:
    """Replace a record. Raises `PermissionDenied` unless the client administers the whole cluster."""
    request = wire.SetArtifactRootRequest(
        cluster=store.cluster, prefix=prefix, root=record.root, consoles=record.consoles
    )
    await _admin(store).call("SetArtifactRoot", request.SerializeToString(), store.options.timeout_s)


def _admin(store: AsyncStore) -> AdminCaller:
    if (admin := store._admin()) is None:
        raise Unsupported("only a cluster records an artifact root")
    return admin
