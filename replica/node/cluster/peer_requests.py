"""Dispatches the requests that members send each other outside the consensus protocol."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from replica.transport import Unanswered


class _Kind(msgspec.Struct, frozen=True):
    """The fields that determine a request's type.

    The tag alone does not: a disk probe has that of a switch check.
    """

    type: str
    probes_disk: bool = False


class PeerRequests:
    """The handlers of peers' requests, by type. A request is a tagged struct in MessagePack."""

    def __init__(self) -> None:
        self._handlers: dict[_Kind, tuple[type[msgspec.Struct], Callable[[Any], Awaitable[bytes]]]] = {}

    def add(self, handler: Callable[[Any], Awaitable[bytes]], *types: type[msgspec.Struct]) -> None:
        """Pass the requests of ``types`` to ``handler``, which returns the encoded reply or raises `Unanswered`."""
        for each in types:
            kind = _Kind(str(each.__struct_config__.tag), "probes_disk" in each.__struct_fields__)
            assert kind not in self._handlers, f"{kind} already has a handler"
            self._handlers[kind] = each, handler

    async def dispatch(self, data: bytes) -> bytes:
        """Answer an encoded request. Raises `Unanswered`."""
        try:
            kind = msgspec.msgpack.decode(data, type=_Kind)
            if kind not in self._handlers:
                raise Unanswered(f"the request does not decode: this release has no request {kind.type[:80]!r}")
            request_type, handler = self._handlers[kind]
            request = msgspec.msgpack.decode(data, type=request_type)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise Unanswered(f"the request does not decode: {error}") from None
        return await handler(request)
