"""What clients are told when something is refused."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Reason
from replica.kv import batches
from replica.wire import typed as wire

from .backend import Backend

__all__ = ["CODES", "MESSAGES", "error_code", "make_rejection", "frees_space"]

CODES: Final = {
    Reason.NOT_LEADER: wire.Code.NOT_LEADER,
    Reason.OVERLOADED: wire.Code.OVERLOADED,
    Reason.SEALED: wire.Code.UNAVAILABLE,
    Reason.UNSUPPORTED: wire.Code.UNSUPPORTED,
    Reason.LOST: wire.Code.UNAVAILABLE,
}

MESSAGES: Final = {
    Reason.NOT_LEADER: "this replica does not lead",
    Reason.OVERLOADED: "the protocol's queue is full",
    Reason.SEALED: "the membership is being changed",
    Reason.UNSUPPORTED: "the protocol does not offer this",
    Reason.LOST: "leadership was lost while the command was in flight",
}


def error_code(error: batches.MalformedOperation) -> wire.Code:
    """What the client is told for an operation that does not parse or is too large."""
    return wire.Code.TOO_LARGE if isinstance(error, batches.OversizedOperation) else wire.Code.INVALID


def frees_space(run: wire.Run) -> bool:
    """Does the run free space? One that does not parse frees none."""
    try:
        return batches.only_removes(batches.validate_batch(run.operations, run.count))
    except batches.MalformedOperation:
        return False


def make_rejection(engine: Backend, reason: str, definite: bool, hint: int | None) -> wire.Rejection:
    """What a client is told when the protocol refuses; it may say whom to ask instead."""
    leader, address = engine.leader(hint)
    return wire.Rejection(
        code=CODES.get(reason, wire.Code.UNAVAILABLE),
        definite=definite,
        message=MESSAGES.get(reason, reason),
        leader=leader,
        leader_address=address,
    )
