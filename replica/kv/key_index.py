"""A sorted index of keys, each with a revision: lists and counts an interval without reading values or versions.

It is a two-level B-tree with counts. The keys are cut into sorted *blocks* of about one page. The *directory* has the
lower bound, the number of keys and the newest revisions of each block, and stays in memory. A count searches the two
blocks at the ends of the interval and adds up the directory between them. A search for the keys after some revision
reads only the blocks of its interval that have one.

    blocks      block id (8 bytes)  ->  [[key, ...], [revision, ...]]
    directory   block id (8 bytes)  ->  [lower bound, number of keys, [recent revision, ...]]

The recent revisions ascend. The first is a floor, and the others are those of all the block's keys above it. A block
that was first written by release 0.4.0 or earlier may have no revisions: its keys have revision 0.

Where blocks begin depends on the order of the writes that a replica has seen, and is invisible from outside.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Iterator
from heapq import merge
from itertools import compress
from typing import Final, NamedTuple

import msgspec

from .chunks import take_chunk
from .layout import INDEX_BLOCKS, INDEX_DIRECTORY, REVISION, CorruptState, decode_record, pack_revision
from .steps import SCANNED_KEYS_PER_COST, CostMeter, Steps
from .store import Store

BLOCK_BYTES_MAX: Final = 4000
"""A larger block of live keys is split, so that a block fills one page of LMDB."""

BLOCK_KEYS_MIN: Final = 32
"""A block with no more keys is never split, so that the directory stays small when keys are long."""

CACHED_BYTES_MAX: Final = 8 << 20
"""Encoded size of the blocks that are kept decoded in memory."""

DIRTY_BYTES_MAX: Final = 2 << 20
"""Encoded size of the blocks that may wait for the next checkpoint; beyond it the oldest is written at once."""

RECENT_REVISIONS_MAX: Final = 8
"""Revisions of a block in the directory. With them, a count at a past revision skips blocks that gained few keys."""

SEARCHED_BLOCKS_MAX: Final = 4096
"""Entries of the directory that one step searches."""

LOADED_BLOCKS_PER_STEP: Final = 256
"""Entries of the directory that one step loads."""

_KEY_OVERHEAD_BYTES: Final = 7
"""A key's header, and a revision below 2**32."""

_BLOCKS_PER_COST: Final = 1024
"""Adding up the counts of this many blocks costs as much as reading one record."""

_SEARCHED_BLOCKS_PER_COST: Final = 128


class IndexTables(NamedTuple):
    """Where an index is stored, and the size at which its blocks are split."""

    blocks: str
    directory: str
    block_bytes_max: int


class _Entry(msgspec.Struct, array_like=True, gc=False):
    bound: bytes
    count: int
    recent: list[int] = msgspec.field(default_factory=lambda: [0])


_encode: Final = msgspec.msgpack.Encoder().encode
_columns: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[int]])
_keys_only: Final = msgspec.msgpack.Decoder(list[bytes])
_entry: Final = msgspec.msgpack.Decoder(_Entry)


class _Block:
    __slots__ = ("bound", "keys", "recent", "revisions", "size")

    def __init__(self, bound: bytes, keys: list[bytes], revisions: list[int], recent: list[int]) -> None:
        """``recent`` is shared with the directory."""
        self.bound = bound
        self.keys = keys
        self.revisions = revisions
        self.recent = recent
        self.size = _size_of(keys)

    def inside(self, first: bytes, last: bytes) -> slice:
        return slice(bisect_left(self.keys, first), bisect_left(self.keys, last) if last else None)


def _size_of(keys: list[bytes]) -> int:
    return sum(map(len, keys)) + _KEY_OVERHEAD_BYTES * len(keys)


def _recent_of(revisions: list[int]) -> list[int]:
    return [0, *sorted(revisions)][-RECENT_REVISIONS_MAX:]


def live_tables() -> IndexTables:
    """Return the tables of the index of live keys, whose revisions are those of their creation."""
    return IndexTables(INDEX_BLOCKS, INDEX_DIRECTORY, BLOCK_BYTES_MAX)


class KeyIndex:
    """Distinct keys in order, each with a revision. An empty ``last`` is the end of all keys."""

    def __init__(self, store: Store, meter: CostMeter, tables: IndexTables) -> None:
        """Start empty."""
        self._store = store
        self._meter = meter
        self._tables = tables
        self._ids = [0]
        self._bounds = [b""]
        self._counts = [0]
        self._recent = [[0]]
        self._newest = 0
        """No key has a higher revision."""
        self._trimmed = -1
        """Keys up to this revision are obsolete."""
        self._next_id = 1
        self._clean: OrderedDict[int, _Block] = OrderedDict()
        self._dirty: OrderedDict[int, _Block] = OrderedDict()
        self._clean_bytes = self._dirty_bytes = 0

    def load(self) -> Steps[None]:
        """Read the stored directory. The index must not be used before the last step. Raises `CorruptState`."""
        table = self._tables.directory
        batches: list[Iterator[tuple[bytes, int, int, list[int]]]] = []
        next_id = 0
        while rows := take_chunk(self._store.scan(table, pack_revision(next_id), b""), LOADED_BLOCKS_PER_STEP):
            entries = {REVISION.unpack(key)[0]: decode_record(_entry, table, key, data) for key, data in rows}
            batches.append(iter(sorted((each.bound, id_, each.count, each.recent) for id_, each in entries.items())))
            next_id = max(entries) + 1
            yield len(rows)
        self._ids[0] = next_id  # the first block is not stored while it is empty
        # One sort of a large directory would hold the GIL for longer than an election timeout.
        for bound, id_, count, recent in merge(*batches):
            if not bound:
                self._bounds, self._ids, self._counts, self._recent = [], [], [], []
            self._bounds.append(bound)
            self._ids.append(id_)
            self._counts.append(count)
            self._recent.append(recent)
            self._newest = max(self._newest, recent[-1])
            if len(self._ids) % LOADED_BLOCKS_PER_STEP == 0:
                yield LOADED_BLOCKS_PER_STEP
        self._next_id = max(next_id, self._ids[0] + 1)

    # ------------------------------------------------------------------------------------------------------- reading

    def __len__(self) -> int:
        return sum(self._counts)

    def count(self, first: bytes, last: bytes) -> int:
        """Return the number of keys in ``[first, last)``."""
        if last and first >= last:
            return 0
        low, skipped = self._locate(first)
        high, included = self._locate(last) if last else (len(self._ids), 0)
        self._meter.records += (high - low) // _BLOCKS_PER_COST
        return sum(self._counts[low:high]) - skipped + included

    def count_up_to(self, first: bytes, last: bytes, revision: int) -> tuple[int, bytes]:
        """Count the keys up to ``revision`` in as much of ``[first, last)`` as one step allows.

        Returns their number and the end of the part that was counted.
        """
        if revision >= self._newest:
            return self.count(first, last), last
        low, high = self._positions(first, last)
        end = min(high, low + SEARCHED_BLOCKS_MAX)
        later = 0
        for position in self._blocks_after(range(low, end), revision):
            recent = self._recent[position]
            if low < position < high - 1 and recent[0] <= revision:
                later += len(recent) - bisect_right(recent, revision)
                continue
            block = self._block(position)
            revisions = block.revisions[block.inside(first, last)]
            later += sum(map(revision.__lt__, revisions))
            self._meter.records += 1 + len(revisions) // SCANNED_KEYS_PER_COST // 4
            if self._meter.step_due:
                end = position + 1
                break
        reached = self._bounds[end] if end < high else last
        return self.count(first, reached) - later, reached

    def keys(self, first: bytes, last: bytes, limit: int, *, reverse: bool = False) -> list[bytes]:
        """Return the first ``limit`` keys of ``[first, last)``, or with ``reverse`` the last ones, descending."""
        found: list[bytes] = []
        positions = range(*self._positions(first, last))
        for position in reversed(positions) if reverse else positions:
            block = self._block(position)
            inside = block.keys[block.inside(first, last)]
            found += reversed(inside) if reverse else inside
            if len(found) >= limit:
                break
        return found[:limit]

    def keys_after(self, first: bytes, last: bytes, revision: int, *, reverse: bool = False) -> Iterator[list[bytes]]:
        """Yield the keys of ``[first, last)`` whose revision is after ``revision``, at most a block's at a time.

        The index may be written between two lists. It yields every such key that it holds throughout, once.
        """
        done = revision >= self._newest
        while not done:
            low, high = self._positions(first, last)
            positions = range(low, high)[:: -1 if reverse else 1][:SEARCHED_BLOCKS_MAX]
            keys: list[bytes] = []
            for searched, position in enumerate(positions, 1):
                self._meter.records += searched % _SEARCHED_BLOCKS_PER_COST == 0
                if self._recent[position][-1] > revision:
                    block = self._block(position)
                    inside = block.inside(first, last)
                    keys = list(compress(block.keys[inside], map(revision.__lt__, block.revisions[inside])))
                    self._meter.records += 1
                    break
            done = not positions or position == (low if reverse else high - 1)
            if not done:
                first, last = (first, self._bounds[position]) if reverse else (self._bounds[position + 1], last)
            yield keys[::-1] if reverse else keys

    def _positions(self, first: bytes, last: bytes) -> tuple[int, int]:
        """Return the first block that overlaps the interval, and the one after the last."""
        return bisect_right(self._bounds, first) - 1, bisect_left(self._bounds, last) if last else len(self._bounds)

    def _blocks_after(self, positions: range, revision: int) -> list[int]:
        """Return the blocks that may have a key after ``revision``."""
        recent = self._recent
        self._meter.records += len(positions) // _SEARCHED_BLOCKS_PER_COST
        return [position for position in positions if recent[position][-1] > revision]

    def _locate(self, key: bytes) -> tuple[int, int]:
        """Return the position of the block where ``key`` belongs, and how many of its keys are smaller."""
        position = bisect_right(self._bounds, key) - 1
        return position, bisect_left(self._block(position).keys, key)

    def _block(self, position: int) -> _Block:
        id_ = self._ids[position]
        block = self._dirty.get(id_) or self._clean.get(id_)
        if block is not None:
            return block
        keys, revisions = self._read(id_, self._counts[position])
        block = _Block(self._bounds[position], keys, revisions, self._recent[position])
        self._meter.records += 1
        self._meter.bytes += block.size
        self._cache(id_, block)
        return block

    def _read(self, id_: int, count: int) -> tuple[list[bytes], list[int]]:
        table, record_key = self._tables.blocks, pack_revision(id_)
        data = self._store.get(table, record_key) if count else None
        try:
            keys, revisions = ([], []) if data is None else _columns.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError):
            keys, revisions = decode_record(_keys_only, table, record_key, data or b""), [0] * count
        if not len(keys) == len(revisions) == count:
            raise CorruptState(table, record_key, f"it has {len(keys)} keys, the directory says {count}")
        return keys, revisions

    def _cache(self, id_: int, block: _Block) -> None:
        while self._clean and self._clean_bytes + block.size > CACHED_BYTES_MAX:
            self._clean_bytes -= self._clean.popitem(last=False)[1].size
        self._clean[id_] = block
        self._clean_bytes += block.size

    # ------------------------------------------------------------------------------------------------------- writing

    def add(self, key: bytes, revision: int = 0) -> None:
        """Insert a key that is not in the index."""
        position = bisect_right(self._bounds, key) - 1
        block = self._dirty.get(self._ids[position]) or self._make_dirty(position)
        keys, recent = block.keys, block.recent
        offset = bisect_left(keys, key)
        keys.insert(offset, key)
        block.revisions.insert(offset, revision)
        if revision > recent[0]:
            insort(recent, revision)
            if len(recent) > RECENT_REVISIONS_MAX:
                del recent[0]
            self._newest = max(self._newest, revision)
        self._counts[position] += 1
        size = len(key) + _KEY_OVERHEAD_BYTES
        block.size += size
        self._dirty_bytes += size
        if block.size > self._tables.block_bytes_max and len(keys) > BLOCK_KEYS_MIN:
            # Ascending inserts leave full blocks behind.
            self._split(position, block, offset if offset == len(keys) - 1 else len(keys) // 2)

    def pop(self, key: bytes) -> int | None:
        """Remove a key and return its revision; None if it is not in the index."""
        position = bisect_right(self._bounds, key) - 1
        block = self._dirty.get(self._ids[position]) or self._make_dirty(position)
        keys = block.keys
        offset = bisect_left(keys, key)
        if keys[offset : offset + 1] != [key]:
            return None
        del keys[offset]
        revision = block.revisions.pop(offset)
        if revision > block.recent[0]:
            block.recent.remove(revision)
        self._counts[position] -= 1
        size = len(key) + _KEY_OVERHEAD_BYTES
        block.size -= size
        self._dirty_bytes -= size
        if not keys:
            self._drop(position)
        return revision

    def trim(self, revision: int) -> Steps[None]:
        """Remove the keys up to ``revision``: whole blocks now, and the rest of a block when it is next written to."""
        if revision <= self._trimmed:
            return
        self._trimmed = revision
        position = 0
        while True:
            if self._counts[position] and self._recent[position][-1] <= revision:
                self._drop(position)
            else:
                position += 1
                self._meter.records += position % _SEARCHED_BLOCKS_PER_COST == 0
            if position == len(self._bounds):
                return
            if self._meter.step_due:
                bound = self._bounds[position]
                yield self._meter.take()
                position = bisect_right(self._bounds, bound) - 1

    def _drop(self, position: int) -> None:
        """Remove a block with its keys. The first one stays in memory, empty."""
        id_ = self._ids[position]
        if (block := self._dirty.pop(id_, None)) is not None:
            self._dirty_bytes -= block.size
        elif (block := self._clean.pop(id_, None)) is not None:
            self._clean_bytes -= block.size
        if position:
            del self._bounds[position], self._counts[position], self._ids[position], self._recent[position]
        else:
            self._counts[0], self._recent[0] = 0, [0]
        self._store.delete(self._tables.blocks, pack_revision(id_))
        self._store.delete(self._tables.directory, pack_revision(id_))
        self._meter.records += 2

    def _make_dirty(self, position: int) -> _Block:
        self._limit_dirty()
        block, id_ = self._block(position), self._ids[position]
        self._dirty[id_] = self._clean.pop(id_)
        self._clean_bytes -= block.size
        if self._trimmed > 0 and min(block.revisions, default=self._trimmed + 1) <= self._trimmed:
            kept = list(map(self._trimmed.__lt__, block.revisions))
            block.keys, block.revisions = list(compress(block.keys, kept)), list(compress(block.revisions, kept))
            block.recent[:], block.size = _recent_of(block.revisions), _size_of(block.keys)
            self._counts[position] = len(block.keys)
        self._dirty_bytes += block.size
        return block

    def _split(self, position: int, block: _Block, offset: int) -> None:
        revisions = block.revisions[offset:]
        upper = _Block(block.keys[offset], block.keys[offset:], revisions, _recent_of(revisions))
        del block.keys[offset:], block.revisions[offset:]
        block.recent[:] = _recent_of(block.revisions)
        block.size -= upper.size
        self._counts[position] = offset
        self._bounds.insert(position + 1, upper.bound)
        self._counts.insert(position + 1, len(upper.keys))
        self._recent.insert(position + 1, upper.recent)
        self._ids.insert(position + 1, self._next_id)
        self._dirty[self._next_id] = upper
        self._next_id += 1
        self._limit_dirty()

    def _limit_dirty(self) -> None:
        while self._dirty_bytes > DIRTY_BYTES_MAX:
            self._write_oldest()

    def flush_steps(self) -> Steps[None]:
        """Write the blocks that are changed now to the store's open transaction."""
        for _ in range(len(self._dirty)):
            if self._meter.step_due:
                yield self._meter.take()
            if self._dirty:
                self._write_oldest()

    def flush(self) -> None:
        """Write all changed blocks to the store's open transaction."""
        while self._dirty:
            self._write_oldest()

    def _write_oldest(self) -> None:
        id_, block = self._dirty.popitem(last=False)
        record_key = pack_revision(id_)
        if block.keys:
            self._store.put(self._tables.blocks, record_key, _encode((block.keys, block.revisions)))
            self._store.put(self._tables.directory, record_key, _encode((block.bound, len(block.keys), block.recent)))
        self._meter.records += 1
        self._meter.bytes += block.size
        self._dirty_bytes -= block.size
        self._cache(id_, block)
