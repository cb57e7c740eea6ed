"""Short descriptions of requests for the log and for error messages: kinds and keys, never values."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from replica.kv.batches import MalformedOperation, decode_reads, unpack
from replica.kv.operations import AnyOperation, DeleteRange, NestedTransaction, Range, Transaction
from replica.node.telemetry.lag import describe_keys


def describe_operations(operations: Sequence[AnyOperation]) -> str:
    """Describe a batch by its first range operation, or else by its first operation."""
    if not operations:
        return "an empty batch"
    flat = [part for each in operations for part in _parts_of(each)]
    interval = next((each for each in flat if isinstance(each, Range | DeleteRange)), None)
    if interval is not None:
        text = describe_keys(type(interval).__name__, interval.first, interval.last)
    else:
        first = flat[0] if flat else operations[0]
        text = describe_keys(type(first).__name__, *filter(None, [getattr(first, "key", b"")]))
    return text if len(flat) <= 1 else f"{text} and {len(flat) - 1} more"


def _parts_of(operation: AnyOperation) -> Sequence[AnyOperation]:
    if isinstance(operation, Transaction):
        return (*operation.then, *operation.otherwise)
    return operation.accesses() if isinstance(operation, NestedTransaction) else [operation]


def describe_command(payload: bytes) -> str:
    """Describe a decided command."""
    try:
        return describe_operations(unpack(payload).operations)
    except MalformedOperation:
        return "a malformed command"


def describe_reads(operations: bytes) -> str:
    """Describe an encoded batch of reads."""
    try:
        return describe_operations(decode_reads(operations))
    except MalformedOperation:
        return "a malformed read"


def describe_message(request: Any) -> str:
    """Describe a protobuf request by its key or range; an etcd transaction, by its first comparison or operation."""
    kind, part = type(request).__name__.removesuffix("Request"), request
    if kind == "Txn":
        operations = (value for each in (*request.success, *request.failure) for _, value in each.ListFields())
        part = request.compare[0] if request.compare else next(operations, None)
    keys = (getattr(part, name, None) for name in ("key", "range_end"))
    return describe_keys(kind, *(key for key in keys if key and isinstance(key, bytes)))
