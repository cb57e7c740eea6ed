"""The client of a plug-in target, and the import of such a target, which each generator process repeats."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Mapping
from typing import Any, Final, cast

from bench.load.clients import Client, Outcome
from bench.results import Scalar
from replica.kv.operations import AnyOperation, AnyResult, Delete, Deleted, Get, Got, KeyValue, Put, Written
from replica.plugin_files import import_file
from replica.plugins import entry_points

GROUP: Final = "synod.bench_targets"
"""The entry-point group of plug-in targets."""


class PluginClient(Client):
    """One load generator's connection. Subclasses also define the coroutines ``open`` and ``close``.

    Calls are concurrent. One that raises, or outlasts the load's timeout, has an unknown outcome.
    """

    def __init__(self, url: str, *, consistency: str, timeout_s: float, options: Mapping[str, Scalar]) -> None:
        self.url = url
        self.consistency = consistency
        self.timeout_s = timeout_s
        self.options = options

    @abstractmethod
    async def get(self, key: bytes) -> bytes | None:
        """Return the key's value, or None if it is absent."""

    @abstractmethod
    async def put(self, key: bytes, value: bytes) -> None:
        """Create or overwrite the key. Do not retry a write that may have taken effect."""

    @abstractmethod
    async def delete(self, key: bytes) -> bool:
        """Delete the key, and return whether it existed."""

    async def execute(self, operation: AnyOperation) -> AnyResult:
        """Execute any operation. Extend it, and `PluginTarget.operations`, for scans, increments or transactions."""
        match operation:
            case Get():
                value = await self.get(operation.key)
                return Got(0, None if value is None else KeyValue(operation.key, value, 0, 0, 0))
            case Put():
                await self.put(operation.key, operation.value)
                return Written(0)
            case Delete():
                return Deleted(0, int(await self.delete(operation.key)))
            case _:
                raise TypeError(f"{type(self).__name__} does not execute {type(operation).__name__}")

    def issue(self, operation: Any) -> asyncio.Future[Any]:
        return asyncio.ensure_future(self._execute_in_time(operation))

    async def _execute_in_time(self, operation: AnyOperation) -> AnyResult:
        async with asyncio.timeout(self.timeout_s):
            return await self.execute(operation)

    def result(self, operation: Any, answer: Any) -> AnyResult:
        return cast("AnyResult", answer)

    def outcome(self, error: Exception) -> Outcome:
        return "unknown"


def import_plugin(name: str) -> Any:
    """Return what an entry point or ``path.py:CLASS`` refers to. Raises whatever the plug-in's import does."""
    path, _, attribute = name.rpartition(":")
    if path:
        return getattr(import_file(path), attribute)
    return entry_points(group=GROUP)[name].load()
