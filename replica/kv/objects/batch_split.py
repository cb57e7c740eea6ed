"""Splits a client's batch into single-key commands, for protocols that order by object.

Operations on different keys must not conflict merely because they arrived in one batch. Consecutive operations on one
key stay together, and each transaction or range is its own command. A command has only reads or only writes, since
reads do not conflict.

A protocol that decides simultaneous commands together gains nothing from splitting, so there consecutive puts share a
command whatever their keys. Puts that return the previous value do not, because a command's results share a size limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from operator import eq
from typing import Final, cast

import msgspec

from replica.kv.arrays import array_header
from replica.kv.batches import KeyFootprint, MalformedOperation, footprint, pack_payload
from replica.kv.operations import Add, AnyOperation, Delete, Get, Put

FOOTPRINT_BYTES_MAX: Final = 256 << 10
"""Bytes of keys in the footprint of one part. It travels beside the payload, and both must fit one peer message."""


def footprint_bytes(touched: KeyFootprint) -> int:
    """Return the bytes of all keys and bounds in a footprint."""
    bounds = chain.from_iterable((*touched.ranges, *touched.written_ranges))
    return sum(map(len, chain(touched.reads, touched.writes, bounds)))


class BatchPart(msgspec.Struct, frozen=True):
    """One command's share of a batch: ``count`` operations from ``offset`` on, their payload and their footprint."""

    offset: int
    count: int
    payload: bytes
    touched: KeyFootprint


_raw: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])
_new = tuple.__new__


def split_batch(
    operations: Sequence[AnyOperation],
    encoded: bytes,
    *,
    acknowledged: int,
    operations_max: int,
    system: bool = False,
    shared_puts_max: int = 1,
) -> list[BatchPart]:
    """Split a batch, given both decoded and encoded, into parts of at most ``operations_max`` operations.

    Up to ``shared_puts_max`` puts stay together even if their keys differ. Operations are copied, not re-encoded.
    Raises `MalformedOperation` if the two forms do not match.
    """
    raw = _raw.decode(encoded)
    count = len(operations)
    if len(raw) != count:
        raise MalformedOperation(f"a batch of {count} operations holds {len(raw)}")
    keys = [each.key if type(each) is Put and not (each.lease or each.previous) else None for each in operations]
    shared = min(shared_puts_max, operations_max)
    head = pack_payload(acknowledged, array_header(1))
    parts: list[BatchPart] = []
    start = 0
    while start < count:
        end = start + 1
        key = keys[start]
        if key is not None and shared > 1:
            bound = min(count, start + shared)
            size = len(key)
            while (
                end < bound and (other := keys[end]) is not None and (size := size + len(other)) <= FOOTPRINT_BYTES_MAX
            ):
                end += 1
            touched = KeyFootprint((), tuple(dict.fromkeys(cast("list[bytes]", keys[start:end]))), (), False, ())
        elif key is not None and not system and (end == count or keys[end] not in (key, None)):
            # Fast path for a single put, the most common command: a fifth of the cost.
            parts.append(BatchPart(start, 1, head + raw[start], _new(KeyFootprint, ((), (key,), (), False, ()))))
            start = end
            continue
        else:
            if (access := _key_access(operations[start])) is not None:
                while end < count and end - start < operations_max and _key_access(operations[end]) == access:
                    end += 1
            touched = footprint(operations[start:end])
        batch = encoded if end - start == count else array_header(end - start) + b"".join(map(bytes, raw[start:end]))
        parts.append(BatchPart(start, end - start, pack_payload(acknowledged, batch, system=system), touched))
        start = end
    return parts


def split_plain_puts(
    operations: Sequence[AnyOperation], encoded: bytes, acknowledged: int
) -> tuple[list[bytes], list[bytes]] | None:
    """Fast path of `split_batch` for plain puts that each form a part: return keys and payloads, or else None."""
    keys = [
        each.key
        for each in operations
        if type(each) is Put and each.if_revision is None and not (each.lease or each.previous)
    ]
    if len(keys) != len(operations) or any(map(eq, keys, keys[1:])):
        return None
    head = pack_payload(acknowledged, array_header(1))
    return keys, [head + each for each in _raw.decode(encoded)]


def _key_access(operation: AnyOperation) -> tuple[bytes, bool] | None:
    """Return the operation's single key and whether it only reads it; None if it needs its own command."""
    match operation:
        case Get():
            return operation.key, True
        case Put() | Delete() | Add():
            return operation.key, False
        case _:
            return None
