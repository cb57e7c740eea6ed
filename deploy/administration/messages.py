"""The messages of the admin service. They are imported on first use, because protobuf is slow to import, and commands
that work offline send none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["admin_pb2"]


class _DeferredMessages:
    """Stands for the generated module. Unlike `importlib.util.LazyLoader` in Python 3.11, it is thread-safe."""

    def __getattr__(self, name: str) -> object:
        from replica.wire.v1 import admin_pb2

        return getattr(admin_pb2, name)


if TYPE_CHECKING:
    from replica.wire.v1 import admin_pb2
else:
    admin_pb2 = _DeferredMessages()
