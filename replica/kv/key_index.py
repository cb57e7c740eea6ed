"""The index of live keys: lists and counts the keys of an interval without reading values, versions or tombstones.

It is a two-level B-tree with counts. The keys are cut into sorted *blocks* of about one page. The *directory* has the
lower bound and the number of keys of each block, and stays in memory. A count searches the two blocks at the ends of
the interval and adds up the directory between them. Only creating or deleting a key changes the index; overwriting does
not.

    index_blocks      block id (8 bytes)  ->  [key, key, ...]
    index_directory   block id (8 bytes)  ->  [lower bound, number of keys]

Where blocks begin depends on the order of the writes that a replica has seen, and is invisible from outside.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from typing import Final

import msgspec

from .layout import INDEX_BLOCKS, INDEX_DIRECTORY, REVISION, CorruptState, decode_record, pack_revision
from .steps import CostMeter
from .store import Store

BLOCK_BYTES_MAX: Final = 4000
"""A larger block is split, so that a block fills one page of LMDB."""

BLOCK_KEYS_MIN: Final = 32
"""A block with no more keys is never split, so that the directory stays small when keys are long."""

CACHED_BYTES_MAX: Final = 8 << 20
"""Encoded size of the blocks that are kept decoded in memory."""

DIRTY_BYTES_MAX: Final = 2 << 20
"""Encoded size of the blocks that may wait for the next checkpoint; beyond it the oldest is written at once."""

_KEY_OVERHEAD_BYTES: Final = 2

_BLOCKS_PER_COST: Final = 1024
"""Adding up the counts of this many blocks costs as much as reading one record."""

_encode: Final = msgspec.msgpack.Encoder().encode
_keys: Final = msgspec.msgpack.Decoder(list[bytes])
_entry: Final = msgspec.msgpack.Decoder(tuple[bytes, int])


class _Block:
    __slots__ = ("bound", "keys", "size")

    def __init__(self, bound: bytes, keys: list[bytes]) -> None:
        self.bound = bound
        self.keys = keys
        self.size = sum(map(len, keys)) + _KEY_OVERHEAD_BYTES * len(keys)


class KeyIndex:
    """The live keys of one history, in order."""

    def __init__(self, store: Store, meter: CostMeter, *, stored: bool) -> None:
        """Load the directory if ``stored``; otherwise start empty. Raises `CorruptState`."""
        self._store = store
        self._meter = meter
        rows = store.scan(INDEX_DIRECTORY, b"", b"") if stored else ()
        entries = sorted(
            (*decode_record(_entry, INDEX_DIRECTORY, key, data), REVISION.unpack(key)[0]) for key, data in rows
        )
        entries = entries or [(b"", 0, 0)]
        self._bounds: list[bytes] = [entry[0] for entry in entries]
        self._counts: list[int] = [entry[1] for entry in entries]
        self._ids: list[int] = [entry[2] for entry in entries]
        self._next_id = max(self._ids) + 1
        self._clean: OrderedDict[int, _Block] = OrderedDict()
        self._dirty: OrderedDict[int, _Block] = OrderedDict()
        self._clean_bytes = self._dirty_bytes = 0

    # ------------------------------------------------------------------------------------------------------- reading

    def count(self, first: bytes, last: bytes) -> int:
        """Return the number of keys in ``[first, last)``; an empty ``last`` is the end."""
        if last and first >= last:
            return 0
        low, skipped = self._locate(first)
        high, included = self._locate(last) if last else (len(self._ids), 0)
        self._meter.records += (high - low) // _BLOCKS_PER_COST
        return sum(self._counts[low:high]) - skipped + included

    def keys(self, first: bytes, last: bytes, limit: int, *, reverse: bool = False) -> list[bytes]:
        """Return the first ``limit`` keys of ``[first, last)``, or with ``reverse`` the last ones, descending."""
        found: list[bytes] = []
        low = bisect_right(self._bounds, first) - 1
        high = bisect_left(self._bounds, last) if last else len(self._bounds)
        for position in reversed(range(low, high)) if reverse else range(low, high):
            keys = self._block(position).keys
            inside = keys[bisect_left(keys, first) : bisect_left(keys, last) if last else None]
            found += reversed(inside) if reverse else inside
            if len(found) >= limit:
                break
        return found[:limit]

    def _locate(self, key: bytes) -> tuple[int, int]:
        """Return the position of the block where ``key`` belongs, and how many of its keys are smaller."""
        position = bisect_right(self._bounds, key) - 1
        return position, bisect_left(self._block(position).keys, key)

    def _block(self, position: int) -> _Block:
        id_ = self._ids[position]
        block = self._dirty.get(id_) or self._clean.get(id_)
        if block is not None:
            return block
        keys: list[bytes] = []
        if count := self._counts[position]:
            record_key = pack_revision(id_)
            data = self._store.get(INDEX_BLOCKS, record_key)
            keys = [] if data is None else decode_record(_keys, INDEX_BLOCKS, record_key, data)
            if len(keys) != count:
                raise CorruptState(INDEX_BLOCKS, record_key, f"it has {len(keys)} keys, the directory says {count}")
        block = _Block(self._bounds[position], keys)
        self._meter.records += 1
        self._meter.bytes += block.size
        self._cache(id_, block)
        return block

    def _cache(self, id_: int, block: _Block) -> None:
        while self._clean and self._clean_bytes + block.size > CACHED_BYTES_MAX:
            self._clean_bytes -= self._clean.popitem(last=False)[1].size
        self._clean[id_] = block
        self._clean_bytes += block.size

    # ------------------------------------------------------------------------------------------------------- writing

    def add(self, key: bytes) -> None:
        """Insert a key that is not in the index."""
        position = bisect_right(self._bounds, key) - 1
        block = self._dirty.get(self._ids[position]) or self._make_dirty(position)
        keys = block.keys
        offset = bisect_left(keys, key)
        keys.insert(offset, key)
        self._counts[position] += 1
        size = len(key) + _KEY_OVERHEAD_BYTES
        block.size += size
        self._dirty_bytes += size
        if block.size > BLOCK_BYTES_MAX and len(keys) > BLOCK_KEYS_MIN:
            # Ascending inserts leave full blocks behind.
            self._split(position, block, offset if offset == len(keys) - 1 else len(keys) // 2)

    def discard(self, key: bytes) -> bool:
        """Remove a key; False if it is not in the index."""
        position = bisect_right(self._bounds, key) - 1
        id_ = self._ids[position]
        block = self._dirty.get(id_) or self._make_dirty(position)
        keys = block.keys
        offset = bisect_left(keys, key)
        if keys[offset : offset + 1] != [key]:
            return False
        del keys[offset]
        self._counts[position] -= 1
        size = len(key) + _KEY_OVERHEAD_BYTES
        block.size -= size
        self._dirty_bytes -= size
        if not keys and position:
            del self._dirty[id_], self._bounds[position], self._counts[position], self._ids[position]
            self._store.delete(INDEX_BLOCKS, pack_revision(id_))
            self._store.delete(INDEX_DIRECTORY, pack_revision(id_))
        return True

    def _make_dirty(self, position: int) -> _Block:
        self._limit_dirty()
        block, id_ = self._block(position), self._ids[position]
        self._dirty[id_] = self._clean.pop(id_)
        self._clean_bytes -= block.size
        self._dirty_bytes += block.size
        return block

    def _split(self, position: int, block: _Block, offset: int) -> None:
        upper = _Block(block.keys[offset], block.keys[offset:])
        del block.keys[offset:]
        block.size -= upper.size
        self._counts[position] = offset
        self._bounds.insert(position + 1, upper.bound)
        self._counts.insert(position + 1, len(upper.keys))
        self._ids.insert(position + 1, self._next_id)
        self._dirty[self._next_id] = upper
        self._next_id += 1
        self._limit_dirty()

    def _limit_dirty(self) -> None:
        while self._dirty_bytes > DIRTY_BYTES_MAX:
            self.write_oldest()

    @property
    def dirty_blocks(self) -> int:
        """The number of changed blocks that the store does not have yet."""
        return len(self._dirty)

    def write_oldest(self) -> None:
        """Write the block that has been dirty longest to the store's open transaction."""
        id_, block = self._dirty.popitem(last=False)
        record_key = pack_revision(id_)
        self._store.put(INDEX_BLOCKS, record_key, _encode(block.keys))
        self._store.put(INDEX_DIRECTORY, record_key, _encode((block.bound, len(block.keys))))
        self._meter.records += 1
        self._meter.bytes += block.size
        self._dirty_bytes -= block.size
        self._cache(id_, block)
