"""Reading intervals as etcd has them, from a history whose revisions count from 0 instead of 1.

etcd's store begins at revision 1 with nothing in it, and the first write makes revision 2; Synod's begins at 0. So
whatever is said to a client of etcd is one more than here (`to_etcd_revision`), and what it asks for one less
(`from_etcd_revision`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from replica.kv.history import History
from replica.kv.operations import KEY_BYTES_MAX, SYSTEM_PREFIX, KeyValue, prefix_end
from replica.wire.etcd import kv_pb2, rpc_pb2

from . import errors

__all__ = [
    "Interval",
    "interval_of",
    "is_filtered",
    "to_etcd_kv",
    "from_etcd_revision",
    "passes_filters",
    "read",
    "resolve_revision",
    "to_etcd_revision",
]

END: Final = b"\x00"
"""As the end of an interval: the end of all keys."""


def to_etcd_revision(revision: int) -> int:
    """A revision as clients of etcd are told it; 0, which is none, stays 0."""
    return revision + 1 if revision else 0


def from_etcd_revision(revision: int) -> int:
    """The revision that a client of etcd asks for. The beginning of all is 0 here."""
    return revision - 1


class Interval(NamedTuple):
    """Keys from ``first`` to before ``last``; empty ``last``: to the end."""

    first: bytes
    last: bytes

    @property
    def single(self) -> bool:
        """Is it one key?"""
        return self.last == self.first + b"\x00"

    @property
    def empty(self) -> bool:
        """Can it hold nothing?"""
        return bool(self.last) and self.first >= self.last

    def holds(self, key: bytes) -> bool:
        """Is the key in it?"""
        return self.first <= key and (not self.last or key < self.last)

    def meets(self, other: Interval) -> bool:
        """Have the two a key in common, as far as can be told?"""
        return (not other.last or self.first < other.last) and (not self.last or other.first < self.last)

    def without(self, gaps: Iterable[Interval]) -> list[Interval]:
        """The non-empty parts that are left when the gaps are cut out, in order."""
        parts: list[Interval] = []
        first = self.first
        for gap in sorted(gap for gap in gaps if not gap.empty and gap.meets(self)):
            if first < gap.first:
                parts.append(Interval(first, gap.first))
            if not gap.last:
                return parts
            first = max(first, gap.last)
        rest = Interval(first, self.last)
        return parts if rest.empty else [*parts, rest]

    def bounds(self) -> tuple[bytes, bytes]:
        """The same with ends that an operation may have."""
        return self.first, _shorter(self.last)


def interval_of(key: bytes, range_end: bytes) -> Interval:
    """What a request names. Ends beyond what keys may have are replaced by others that say the same."""
    if not range_end:
        return Interval(key, key + b"\x00") if len(key) <= KEY_BYTES_MAX else NOTHING
    first = b"" if key == END == range_end else key
    if len(first) > KEY_BYTES_MAX:
        first = _shorter(first)
        if not first:
            return NOTHING
    return Interval(first, b"" if range_end == END else _shorter(range_end) if range_end > first else first)


def _shorter(bound: bytes) -> bytes:
    """No key is so long, so the first one behind ``bound`` is the first that does not begin as it does."""
    return bound if len(bound) <= KEY_BYTES_MAX else prefix_end(bound[:KEY_BYTES_MAX])


NOTHING: Final = Interval(b"\x01", b"\x01")


def to_etcd_kv(found: KeyValue, *, value: bool = True) -> kv_pb2.KeyValue:
    """A key as clients of etcd are told it."""
    return kv_pb2.KeyValue(
        key=found.key,
        create_revision=to_etcd_revision(found.create_revision),
        mod_revision=to_etcd_revision(found.mod_revision),
        version=found.version,
        value=found.value if value else b"",
        lease=found.lease,
    )


def resolve_revision(history: History, asked: int) -> int:
    """The revision that a read is of. Raises `RpcError` for one that is gone or has not come."""
    if asked <= 0:
        return history.revision
    revision = from_etcd_revision(asked)
    if revision > history.revision:
        raise errors.FUTURE_REVISION.error()
    if revision < history.compacted:
        raise errors.COMPACTED.error()
    return revision


def read(history: History, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
    """Answer a request for one key, or for none, but for the header. Raises `RpcError`."""
    revision = resolve_revision(history, request.revision)
    interval = interval_of(request.key, request.range_end)
    found = None if interval.empty or request.key.startswith(SYSTEM_PREFIX) else history.at(request.key, revision)
    if found is None:
        return rpc_pb2.RangeResponse()
    if request.count_only or (is_filtered(request) and not passes_filters(request, found)):
        return rpc_pb2.RangeResponse(count=1)
    return rpc_pb2.RangeResponse(kvs=[to_etcd_kv(found, value=not request.keys_only)], count=1)


def is_filtered(request: rpc_pb2.RangeRequest) -> bool:
    """Whether the request has bounds on revisions."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def passes_filters(request: rpc_pb2.RangeRequest, found: KeyValue) -> bool:
    """Do the revisions of a key lie within the bounds that were asked for?"""
    changed, created = to_etcd_revision(found.mod_revision), to_etcd_revision(found.create_revision)
    return (
        request.min_mod_revision <= changed
        and (not request.max_mod_revision or changed <= request.max_mod_revision)
        and request.min_create_revision <= created
        and (not request.max_create_revision or created <= request.max_create_revision)
    )
