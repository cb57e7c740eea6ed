"""Execution of etcd range requests, in steps over the range index: counts, limits, revision filters and sorting."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any, Final

from sortedcontainers import SortedList

from replica.client.errors import Compacted
from replica.kv import ranges
from replica.kv.history import History
from replica.kv.operations import SYSTEM_PREFIX, KeyValue
from replica.kv.steps import COST_BYTES, STEP_RECORDS, Steps
from replica.node.response_budget import FIRST_BYTES
from replica.wire.etcd import rpc_pb2 as pb

from .headers import FIRST_REVISION
from .ranges import Interval, is_filtered, passes_filters
from .responses import SHORT_VARINTS, VARINTS, Body, MemoryTracker, field_tag, varint

_SORT_FIELDS: Final[dict[int, Callable[[KeyValue], Any]]] = {
    pb.RangeRequest.VERSION: attrgetter("version"),
    pb.RangeRequest.CREATE: attrgetter("create_revision"),
    pb.RangeRequest.MOD: attrgetter("mod_revision"),
    pb.RangeRequest.VALUE: attrgetter("value"),
}

KVS: Final = field_tag(pb.RangeResponse.KVS_FIELD_NUMBER)
_PREV_KVS: Final = field_tag(pb.DeleteRangeResponse.PREV_KVS_FIELD_NUMBER)

_SORTED_ITEM_BYTES: Final = 320
"""The memory of an item that is held for sorting, beside its key and value."""

_ENCODED_ITEM_BYTES_MIN: Final = 10
"""An encoded item has at least this many bytes beside its key and value."""

ENCODED_ITEMS_PER_COST: Final = 2

_CHUNK_BYTES: Final = 1 << 20

_VALUE_LENGTHS: Final = (b"", *VARINTS[1:])


def check_intact(history: History, revision: int) -> None:
    """Raise `Compacted` if garbage collection has passed ``revision``."""
    if revision < history.gc_floor:
        raise Compacted(f"revision {revision} was compacted before it was read", history.compacted)


class KeySet:
    """The keys visible to one read: an interval at a revision, plus the earlier writes of its transaction."""

    def __init__(
        self,
        history: History,
        interval: Interval,
        revision: int,
        removed: Iterable[Interval] = (),
        written: Sequence[KeyValue] = (),
    ) -> None:
        """Raises `Compacted` if the revision is no longer intact."""
        check_intact(history, revision)
        self._history = history
        self._revision = revision
        spans = interval.without([*removed, *(Interval(each.key, each.key + b"\x00") for each in written)])
        self._parts: list[Interval | KeyValue] = [*spans, *written]
        self._parts.sort(key=lambda part: part.key if isinstance(part, KeyValue) else part.first)

    def count(self) -> Steps[int]:
        """Return the number of keys."""
        total = 0
        for part in self._parts:
            if isinstance(part, KeyValue) or part.single:
                total += len(self._single(part))
                yield self._history.meter.take()
            else:
                total += yield from ranges.count(self._history, *part, self._revision)
        return total

    def read(self, consume: Callable[[list[KeyValue]], bool], *, reverse: bool = False, limit: int = 0) -> Steps[None]:
        """Pass pages of items to ``consume`` in order, until it returns False or ``limit`` (0: none) is reached."""
        meter, seen = self._history.meter, 0
        for part in reversed(self._parts) if reverse else self._parts:
            scan = None
            if isinstance(part, Interval) and not part.single:
                scan = ranges.Scan(self._history, *part, self._revision, reverse=reverse)
            while items := self._single(part) if scan is None else (yield from scan.items(limit and limit - seen)):
                seen += len(items)
                wanted = consume(items)
                yield meter.take() + len(items) // ENCODED_ITEMS_PER_COST
                if not wanted or seen == limit:
                    return
                if scan is None:
                    break

    def single_item(self) -> list[KeyValue]:
        """Return the item, if there is one, of a set that covers a single key."""
        return [item for part in self._parts for item in self._single(part)]

    def _single(self, part: Interval | KeyValue) -> list[KeyValue]:
        if isinstance(part, KeyValue):
            return [part]
        found = None if part.first.startswith(SYSTEM_PREFIX) else self._history.at(part.first, self._revision)
        return [] if found is None else [found]


def range_response(
    keys: KeySet, request: pb.RangeRequest, header: pb.ResponseHeader, memory: MemoryTracker
) -> Steps[Body]:
    """Build the response to a range request. Raises `RpcError`."""
    body = Body(pb.RangeResponse(header=header))
    count = yield from keys.count()
    more = False
    if count and not request.count_only:
        answer = _sorted_items if request.sort_target in _SORT_FIELDS else _items_by_key
        more = yield from answer(keys, request, count, body, memory)
    body.add(pb.RangeResponse(more=more, count=count).SerializeToString())
    return body


def _items_by_key(keys: KeySet, request: pb.RangeRequest, count: int, body: Body, memory: MemoryTracker) -> Steps[bool]:
    """Encode the items in the order of their keys. Returns whether the limit left some out."""
    limit, filtered, values = max(0, request.limit), is_filtered(request), not request.keys_only
    reverse, before = request.sort_order == pb.RangeRequest.DESCEND, memory.used
    wanted = min(limit or count, count)
    taken = 0
    may_overflow = checked = False

    def consume(items: list[KeyValue]) -> bool:
        nonlocal taken, may_overflow
        if filtered:
            items = [each for each in items if passes_filters(request, each)]
        _encode(items[: wanted - taken], KVS, body, memory, values=values)
        taken += len(items)
        if not (filtered or checked) and body.size > FIRST_BYTES // 2:
            may_overflow = before + body.size * wanted // taken > memory.bytes_max
        return taken <= wanted and not may_overflow

    yield from keys.read(consume, reverse=reverse, limit=0 if filtered else wanted)
    if may_overflow:
        # The extrapolated size is over the limit. Measure without buffering, so that a rejection costs no memory.
        memory.expected = yield from _measure(keys, memory, before, wanted, reverse=reverse, values=values)
        while len(body.chunks) > 1:
            body.size -= len(body.chunks.pop())
        memory.used, taken, may_overflow, checked = before, 0, False, True
        yield from keys.read(consume, reverse=reverse, limit=wanted)
    return (taken if filtered else count) > wanted


def _measure(keys: KeySet, memory: MemoryTracker, size: int, limit: int, *, reverse: bool, values: bool) -> Steps[int]:
    """Return ``size`` plus a lower bound for ``limit`` encoded items. Raises `ResponseTooLarge` early."""

    def consume(items: list[KeyValue]) -> bool:
        nonlocal size
        size += sum([len(each.key) + values * len(each.value) + _ENCODED_ITEM_BYTES_MIN for each in items])
        memory.check(size)
        return True

    yield from keys.read(consume, reverse=reverse, limit=limit)
    return size


def _sorted_items(
    keys: KeySet, request: pb.RangeRequest, _count: int, body: Body, memory: MemoryTracker
) -> Steps[bool]:
    """Encode the items in the order of another field; equal ones stay in the order of their keys, in both directions.

    With a limit, only that many are held at a time. Returns whether it left some out.
    """
    limit, filtered = max(0, request.limit), is_filtered(request)
    field, descending = _SORT_FIELDS[request.sort_target], request.sort_order == pb.RangeRequest.DESCEND
    keep_values = not request.keys_only or request.sort_target == pb.RangeRequest.VALUE
    best, worst = (-1, 0) if descending else (0, -1)
    held = SortedList()
    matched = 0

    def consume(items: list[KeyValue]) -> bool:
        nonlocal matched
        if filtered:
            items = [each for each in items if passes_filters(request, each)]
        if 0 < limit < len(items):
            # Only a page's best can be among the best of all. The sort is stable in both directions.
            matched += len(items) - limit
            items = sorted(items, key=field, reverse=descending)[:limit]
        for each in items:
            matched += 1
            item = each
            if not keep_values:
                item = KeyValue(each.key, b"", each.create_revision, each.mod_revision, each.version, each.lease)
            held.add((field(item), -matched if descending else matched, item))
            dropped = _held_bytes(held.pop(worst)[2]) if limit and len(held) > limit else 0
            memory.add(_held_bytes(item) - dropped)
        return True

    # Without an explicit order, etcd sorts only the first keys: one more than the limit.
    yield from keys.read(consume, limit=limit + 1 if limit and not (filtered or request.sort_order) else 0)
    while held:
        items: list[KeyValue] = []
        size = 0
        while held and len(items) < STEP_RECORDS and size < _CHUNK_BYTES:
            items.append(held.pop(best)[2])
            size += _held_bytes(items[-1])
        memory.used -= size
        _encode(items, KVS, body, memory, values=not request.keys_only)
        yield len(items) + size // COST_BYTES
    return 0 < limit < matched


def _held_bytes(item: KeyValue) -> int:
    return len(item.key) + len(item.value) + _SORTED_ITEM_BYTES


def add_previous(keys: KeySet, body: Body, memory: MemoryTracker) -> Steps[None]:
    """Append the keys to a `DeleteRangeResponse`, as its ``prev_kvs``. Raises `RpcError`."""

    def consume(items: list[KeyValue]) -> bool:
        _encode(items, _PREV_KVS, body, memory, values=True)
        return True

    yield from keys.read(consume)


def _encode(items: list[KeyValue], tag: bytes, body: Body, memory: MemoryTracker, *, values: bool) -> None:
    chunk = encode_items(items, tag, values=values)
    memory.add(len(chunk))
    body.add(chunk)


def encode_items(items: list[KeyValue], tag: bytes, *, values: bool) -> bytes:
    """Encode the items as a repeated field of `mvccpb.KeyValue`.

    Encoded manually, each value is copied once; with values of 2 KB that takes a third less CPU time than the library.
    """
    parts: list[bytes] = []
    for each in items:
        key, value = each.key, each.value if values else b""
        size, created = len(value), varint(each.create_revision + FIRST_REVISION)
        fields = b"\x0a%b%b\x10%b\x18%b\x20%b%b%b%b" % (
            VARINTS[len(key)],
            key,
            created,
            created if each.mod_revision == each.create_revision else varint(each.mod_revision + FIRST_REVISION),
            VARINTS[each.version] if each.version < SHORT_VARINTS else varint(each.version),
            b"\x30" + varint(each.lease) if each.lease else b"",
            b"\x2a" if size else b"",  # Go decodes an empty field as an empty slice, and a missing one as nil
            _VALUE_LENGTHS[size] if size < SHORT_VARINTS else varint(size),
        )
        size += len(fields)
        parts += (tag, VARINTS[size] if size < SHORT_VARINTS else varint(size), fields, value)
    return b"".join(parts)
