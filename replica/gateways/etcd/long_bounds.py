"""Shortens range bounds of over 250 bytes in etcd deletes and guards, for a cluster at the base feature level.

That level allows no such bound, and without longer keys a short bound selects the same keys. This replica may not know
yet that the level has risen, so it checks the history for longer keys, and a guard ensures that none appear.
"""

from __future__ import annotations

from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.kv.features import BASE_KEY_BYTES_MAX

from .optimistic import Writes


async def shorten_bounds(store: Store, writes: Writes, revision: int) -> Writes:
    """Return equivalent writes with short bounds, or ``writes`` if there are none. Raises `Compacted`.

    ``revision`` is the one at which the writes were chosen.
    """
    stems: dict[bytes, None] = {}
    operations: list[kv.Simple] = []
    for operation in writes.operations:
        match operation:
            case kv.Put(key) if len(key) > BASE_KEY_BYTES_MAX:
                return writes
            case kv.Delete(key) if len(key) > BASE_KEY_BYTES_MAX:
                stems[key[:BASE_KEY_BYTES_MAX]] = None
            case kv.DeleteRange(first, last):
                stems |= {
                    bound[:BASE_KEY_BYTES_MAX]: None for bound in (first, last) if len(bound) > BASE_KEY_BYTES_MAX
                }
                start, end = _round_up(first), _round_up(last)
                if (start or not first) and (not end or start < end):
                    operations.append(kv.DeleteRange(start, end))
            case _:
                operations.append(operation)
    for stem in stems:
        async for _ in store.interval(stem + b"\x00", kv.prefix_end(stem), revision):
            return writes
    guards = [
        kv.Unchanged(guard.first[:BASE_KEY_BYTES_MAX], _round_up(guard.last), guard.revision)  # wider is safe
        if isinstance(guard, kv.Unchanged)
        else guard
        for guard in writes.guards
    ]
    guards += [kv.Unchanged(stem, kv.prefix_end(stem), revision) for stem in stems]
    return Writes(tuple(operations), tuple(dict.fromkeys(guards)))


def _round_up(bound: bytes) -> bytes:
    """Return the smallest short bound that is not below ``bound``; empty if there is none."""
    return bound if len(bound) <= BASE_KEY_BYTES_MAX else kv.prefix_end(bound[:BASE_KEY_BYTES_MAX])
