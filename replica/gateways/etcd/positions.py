"""Positions: how far a unary call has come whose write is done, so that only its rest moves to another member.

What follows a position is a read or a wait, which the next member authorizes as the caller's. So resuming is safe to
repeat, and a made-up position shows a caller nothing that it may not read.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from replica.gateways.errors import Interrupted
from replica.kv.operations import REVISION_MAX
from replica.node.clients.access import Grant
from replica.rpc import RpcError, Status

_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=REVISION_MAX)]


class Committed(msgspec.Struct, frozen=True, tag="committed"):
    """A transaction or a compaction was applied at the leader. The fields are as in `NestedTransacted`."""

    revision: _Number
    outcomes: tuple[bool | None, ...] = ()
    changed: bool = True


class Queued(msgspec.Struct, frozen=True, tag="queued"):
    """A call has joined the queue of a lock or an election, and has a claim on its key."""

    lease: _Number
    created: _Number
    """The key's create revision."""
    owns_lease: bool = False
    """The lease was granted for this call, so no client knows its id."""


Position: TypeAlias = Committed | Queued


JOINED: Final = "the call has joined its queue"
"""The reason of an `InterruptedAt` that hands a call back although this member goes on serving."""


class InterruptedAt(Interrupted):
    """The call has written, so it must be resumed from ``position`` and never repeated.

    ``grant`` is for a call that may have outlived its login token.
    """

    def __init__(self, reason: str, position: Position, grant: Grant | None = None) -> None:
        super().__init__(reason)
        self.position = position
        self.grant = grant


def invalid_position() -> RpcError:
    """Return the error for a position that does not fit its request, or that the cluster has not reached."""
    return RpcError(Status.INTERNAL, "synod: the call has moved here with a position that it cannot have reached")
