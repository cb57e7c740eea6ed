"""Makes a method of the facade return model versions with their current metrics."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.model.results import Lineage
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.reused_objects import reusing_objects

F = TypeVar("F", bound=Callable[..., Any])


def scored(method: F) -> F:
    """Wrap a method that returns an object, a list of them or a `Lineage`, or that yields objects."""

    async def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        with reusing_objects(self.backend.db):
            return await _with_metrics(self.backend, await method(self, *args, **kwargs), kwargs.get("at"))

    async def iterate(self: Any, /, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        async with aclosing(method(self, *args, **kwargs)) as items:
            async for item in items:
                yield await _with_metrics(self.backend, item, kwargs.get("at"))

    is_iterator = inspect.isasyncgenfunction(inspect.unwrap(method))
    return cast("F", functools.update_wrapper(iterate if is_iterator else call, method))


async def _with_metrics(backend: Backend, result: Any, at: int | None) -> Any:
    reader, revision = VersionMetrics(backend), at or backend.db.newest_revision
    if isinstance(result, Lineage):
        nodes = await reader.with_metrics(result.nodes.values(), result.revision)
        return replace(result, nodes=dict(zip(result.nodes, nodes, strict=True)))
    if isinstance(result, list):
        return await reader.with_metrics(result, revision)
    return (await reader.with_metrics([result], revision))[0]
