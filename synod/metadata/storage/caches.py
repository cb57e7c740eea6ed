"""The caches of one metadata store, which a console's connections share so that memory does not grow with them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")


class StoreCaches:
    """Caches by name. Their contents must be the same for every credential that may read the whole store."""

    def __init__(self) -> None:
        self._cluster = ""
        self._caches: dict[str, Any] = {}

    def get(self, cluster: str, name: str, create: Callable[[], T]) -> T:
        """Return a cache, which is new for each `Database.incarnation`. Do not keep it."""
        if cluster != self._cluster:
            if not cluster:  # a connection that has not been used yet
                return create()
            self._cluster, self._caches = cluster, {}
        if name not in self._caches:
            self._caches[name] = create()
        cache: T = self._caches[name]
        return cache

    def clear(self) -> None:
        """Forget everything."""
        self._caches = {}
