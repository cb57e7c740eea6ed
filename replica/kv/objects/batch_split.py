"""Cutting a client's run into commands each of which touches one key.

Keys must not interfere only because they travelled in one run. Operations that follow each other on one key stay
together, since their sequences do; a transaction and a range are commands of their own. A command is either all reads
or all writes, since reads do not conflict.

A protocol that decides what arrives together as one anyway gains nothing from so many commands. There puts that follow
each other share one, whatever their keys; but not those that ask for the previous value, since the answers to a command
have a bound together.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from operator import eq
from typing import Final, cast

import msgspec

from replica.kv.batches import KeyFootprint, MalformedOperation, array_header, footprint, pack_payload
from replica.kv.operations import Add, AnyOperation, Delete, Get, Put

FOOTPRINT_BYTES_MAX: Final = 256 << 10
"""Bytes of keys in the footprint of one part. It travels beside the payload, and both must fit one peer message."""


def footprint_bytes(touched: KeyFootprint) -> int:
    """Return the bytes of all keys and bounds in a footprint."""
    bounds = chain.from_iterable((*touched.ranges, *touched.written_ranges))
    return sum(map(len, chain(touched.reads, touched.writes, bounds)))


class Part(msgspec.Struct, frozen=True):
    """A command to be: ``count`` operations from ``offset`` in the run on, as a payload, and what they touch."""

    offset: int
    count: int
    payload: bytes
    touched: KeyFootprint


_raw: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])
_new = tuple.__new__


def cut(
    operations: Sequence[AnyOperation],
    encoded: bytes,
    *,
    acknowledged: int,
    operations_max: int,
    system: bool = False,
    shared_puts_max: int = 1,
) -> list[Part]:
    """Cut a run, given both decoded and encoded, into parts of at most ``operations_max`` operations.

    Up to ``shared_puts_max`` puts stay together though their keys differ. Operations are moved, not encoded again.
    Raises `MalformedOperation` when the two do not fit each other.
    """
    raw = _raw.decode(encoded)
    count = len(operations)
    if len(raw) != count:
        raise MalformedOperation(f"a run of {count} operations holds {len(raw)}")
    keys = [each.key if type(each) is Put and not (each.lease or each.previous) else None for each in operations]
    shared = min(shared_puts_max, operations_max)
    head = pack_payload(acknowledged, array_header(1))
    parts: list[Part] = []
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
            # A put by itself, which nearly every command is: spelled out, it costs a fifth.
            parts.append(Part(start, 1, head + raw[start], _new(KeyFootprint, ((), (key,), (), False, ()))))
            start = end
            continue
        else:
            if (subject := _subject(operations[start])) is not None:
                while end < count and end - start < operations_max and _subject(operations[end]) == subject:
                    end += 1
            touched = footprint(operations[start:end])
        run = encoded if end - start == count else array_header(end - start) + b"".join(map(bytes, raw[start:end]))
        parts.append(Part(start, end - start, pack_payload(acknowledged, run, system=system), touched))
        start = end
    return parts


def split_plain_puts(
    operations: Sequence[AnyOperation], encoded: bytes, acknowledged: int
) -> tuple[list[bytes], list[bytes]] | None:
    """The keys and payloads of what `cut` makes of the commonest run, for less: plain puts, each a part by itself.

    None for any other run.
    """
    keys = [
        each.key
        for each in operations
        if type(each) is Put and each.if_revision is None and not (each.lease or each.previous)
    ]
    if len(keys) != len(operations) or any(map(eq, keys, keys[1:])):
        return None
    head = pack_payload(acknowledged, array_header(1))
    return keys, [head + each for each in _raw.decode(encoded)]


def _subject(operation: AnyOperation) -> tuple[bytes, bool] | None:
    """The one key that the operation touches and whether it only reads it; None for an operation of its own."""
    match operation:
        case Get():
            return operation.key, True
        case Put() | Delete() | Add():
            return operation.key, False
        case _:
            return None
