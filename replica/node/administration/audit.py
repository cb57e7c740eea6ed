"""One line in the log for each administrative action: who asked for what, and how it ended.

``audit action=ReplaceMember by="token ops" request={"remove": 2, …} outcome=done``. Looking at a replica is no action.
The line is written when the answer is known, at the level ``info``.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.json_format import MessageToDict

from replica.node.engine import Engine
from replica.rpc import RpcError

__all__ = ["ACTIONS", "follow"]

ACTIONS: Final = ("ReplaceMember", "Yield", "Drain", "TakeSnapshot", "InjectFaults")
"""The methods of `Admin` that change something."""


Method = Callable[[Any, Any], Awaitable[Any]]


def follow(service: object, replica: Engine) -> None:
    """Have each action of ``service`` written down."""
    for name in ACTIONS:
        setattr(service, name, _audited(getattr(service, name), name, replica))


def _audited(method: Method, name: str, replica: Engine) -> Method:
    @functools.wraps(method)
    async def call(request: Any, context: Any) -> Any:
        outcome = "ended early"
        try:
            reply = await method(request, context)
            outcome = "done"
        except Exception as error:
            outcome = f"refused: {error.details() if isinstance(error, RpcError) else error}"
            raise
        finally:
            replica.log.info(
                "audit",
                action=name,
                by=replica.sessions.name_of(context),
                request=MessageToDict(request, preserving_proto_field_name=True),
                outcome=outcome,
            )
        return reply

    return call
