"""Audit log: one line at level ``info`` for each `Admin` call that changes something, written when it finishes.

For example: ``audit action=ReplaceMember by="token ops" request={"remove": 2, …} outcome=done``.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from google.protobuf.json_format import MessageToDict

from replica.rpc import RpcError

__all__ = ["audited"]

T = TypeVar("T")


def audited(method: Callable[..., Coroutine[Any, Any, T]]) -> Callable[..., Coroutine[Any, Any, T]]:
    """Log every call of a method of `AdminService`, with its caller and outcome."""

    @functools.wraps(method)
    async def call(service: Any, request: Any, context: Any) -> T:
        outcome = "ended early"
        try:
            reply = await method(service, request, context)
            outcome = "done"
        except Exception as error:
            outcome = f"refused: {error.details() if isinstance(error, RpcError) else error}"
            raise
        finally:
            service.engine.log.info(
                "audit",
                action=method.__name__,
                by=service.callers.name_of(context),
                request=MessageToDict(request, preserving_proto_field_name=True),
                outcome=outcome,
            )
        return reply

    return call
