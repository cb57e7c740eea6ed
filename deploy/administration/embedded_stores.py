"""Administration of the stores that have no address of their own: ``local:`` and ``file:``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

from deploy.administration import admin
from replica.client import SynodError, connect
from replica.client.port import PortOptions, StreamLost, open_port
from replica.kv.retention import Retention
from replica.node.embedded import FileReplica, embedded_config
from replica.node.errors import NodeFailure
from replica.rpc import RpcError
from replica.storage.data_directory import is_formatted
from replica.storage.disk.files import occupied_bytes
from synod.metadata.tracking.local import LocalPort

T = TypeVar("T")


def defragment(url: str) -> int:
    """Return the store's unused disk space to the file system, and its size in bytes. Raises `AdminError`."""

    async def in_process(replica: FileReplica) -> int:
        directory = Path(replica.engine.config.data)
        before = occupied_bytes(directory)
        await replica.snapshots.defragment()
        return before - occupied_bytes(directory)

    return _administer(url, lambda address, access: admin.defragment(address, access=access).freed_bytes, in_process)


def set_retention(url: str, policy: Retention) -> None:
    """Record the store's policy of automatic compaction. Raises `AdminError`."""

    def by_rpc(address: str, access: admin.Access) -> None:
        admin.set_retention(address, policy.keep_s, policy.keep_revisions, access=access)

    _administer(url, by_rpc, lambda replica: replica.retention.set(policy))


def find_store(url: str) -> LocalPort | Path:
    """Return the port of a local store, or the directory of a ``file:`` store. Raises `AdminError` if there is none."""
    try:
        port = open_port(url, PortOptions())
    except (SynodError, StreamLost) as error:
        raise admin.AdminError(str(error)) from None
    directory = Path(port.endpoints[0].partition(":")[2])
    if not is_formatted(directory / "data" if isinstance(port, LocalPort) else directory):
        raise admin.AdminError(f"there is no store in {directory}")
    return port if isinstance(port, LocalPort) else directory


def _administer(
    url: str, by_rpc: Callable[[str, admin.Access], T], in_process: Callable[[FileReplica], Awaitable[T]]
) -> T:
    location = find_store(url)
    try:
        if isinstance(location, Path):
            return asyncio.run(_with_replica(location, in_process))
        with connect(url, timeout_s=60) as store:
            store.get(b"\x00")  # starts the replica, which runs while it has a client
            if (published := location.address()) is None:
                raise admin.AdminError(f"the store {url} has stopped: try again")
            return by_rpc(published[0], admin.Access(token=published[1]))
    except (SynodError, StreamLost, NodeFailure, RpcError) as error:
        raise admin.AdminError(str(error)) from None


async def _with_replica(directory: Path, action: Callable[[FileReplica], Awaitable[T]]) -> T:
    replica = FileReplica(embedded_config(str(directory)))
    await replica.start()
    try:
        return await action(replica)
    finally:
        await replica.stop()
