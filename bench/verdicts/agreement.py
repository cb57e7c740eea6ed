"""Checks that all replicas have the same state after a run, and describes any divergence.

Replicas are compared by state digests at the same applied position. That does not work for register protocols such as
ABD, where a replica may legitimately hold old values. There, quorum reads through each replica must match.

Digests only show *that* states differ. The differing keys are found by reading each replica's local state.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Final, TypeAlias

import msgspec

from bench.workloads.operations import LOADER, operation_of
from replica.client.port import ClientStream, PortOptions, StreamLost
from replica.client.transport.grpc import GrpcPort
from replica.kv.batches import decode_results, encode_operations
from replica.kv.operations import AnyResult, Get, Got, KeyValue, Range, Ranged, ReadOperation
from replica.text.output import printable
from replica.wire.typed import WIRE_VERSION, ClientFrame, Consistency, Hello, Read

KEYS_READ: Final = 256
"""Keys read in one frame."""

KEYS_COMPARED_MAX: Final = 100_000
"""Maximum keys to search for a difference."""

Contents: TypeAlias = Mapping[bytes, KeyValue | None]
"""A replica's items by key."""


class ReplicaDigest(msgspec.Struct, frozen=True):
    """A replica's applied position and state digest."""

    applied: int
    digest: str
    positions: str = ""
    """Digest of the per-object positions, for protocols without a total order."""

    @classmethod
    def of_reply(cls, applied: int, digest: str) -> ReplicaDigest:
        """Parse an admin reply. With per-object order, its digest has the form POSITIONS-KEYS."""
        positions, _, keys = digest.rpartition("-")
        return cls(applied, keys, positions)


def format_replicas(replicas: Sequence[int]) -> str:
    if len(replicas) == 1:
        return f"replica {replicas[0]}"
    return f"replicas {', '.join(map(str, replicas[:-1]))} and {replicas[-1]}"


def split_outliers(result: Mapping[int, Hashable]) -> tuple[list[int], list[int]]:
    """Return the outliers and the largest agreeing group. Ties favour the first replica."""
    groups = Counter(result.values())
    common = max(groups, key=lambda each: groups[each])
    together = sorted(replica for replica, each in result.items() if each == common)
    return sorted(result.keys() - set(together)), together


def format_mismatch(others: Sequence[int], together: Sequence[int]) -> str:
    return f"{format_replicas(others)} {'differs' if len(others) == 1 else 'differ'} from {format_replicas(together)}"


def compare(result: Mapping[int, ReplicaDigest]) -> tuple[bool | None, str]:
    """Return whether quiescent replicas match (None if their frontiers differ), and an explanation."""
    ahead = max(each.applied for each in result.values())
    behind = [replica for replica, each in sorted(result.items()) if each.applied < ahead]
    if behind:
        where = ", ".join(f"replica {replica} at {result[replica].applied}" for replica in behind)
        return None, f"the replicas are not at one frontier: {where}, others at {ahead}"
    if len({each.positions for each in result.values()}) > 1:
        return (
            None,
            f"the replicas are not at one frontier: they have applied {ahead} positions each, not the same ones",
        )
    if len(set(result.values())) == 1:
        return True, f"{format_replicas(sorted(result))} have the same state at position {ahead}"
    others, together = split_outliers(result)
    return False, f"{format_mismatch(others, together)} after the same {ahead} positions"


def describe_difference(contents: Mapping[int, Contents], *, ordered: bool) -> str:
    """Describe how the replicas' contents differ, or return "" if they match.

    If revisions are totally ``ordered``, name the first differing revision; otherwise the first differing key.
    """
    differing: list[tuple[int, bytes]] = []
    for key in sorted(set().union(*contents.values())):
        held = [each.get(key) for each in contents.values()]
        if any(item != held[0] for item in held):
            revisions = [item.mod_revision for item in held if item is not None]
            differing.append((min(revisions) if ordered else 0, key))
    if not differing:
        return ""
    revision, key = min(differing)
    held_by = {replica: each.get(key) for replica, each in contents.items()}
    others, together = split_outliers(held_by)
    where = f"from revision {revision} on, at key" if ordered else "at key"
    message = ", ".join(f"{format_replicas([replica])} has {_describe_item(held_by[replica])}" for replica in others)
    more = f" ({len(differing)} keys differ)" if len(differing) > 1 else ""
    return (
        f"{format_mismatch(others, together)} {where} "
        f"{printable(key.decode('utf-8', 'backslashreplace'))!r}: {message}, {format_replicas(together)} "
        f"{'has' if len(together) == 1 else 'have'} {_describe_item(held_by[together[0]])}{more}"
    )


def _describe_item(item: KeyValue | None) -> str:
    if item is None:
        return "nothing"
    written = operation_of(item.value)
    if written is None:
        value = repr(item.value.decode("utf-8", "backslashreplace"))
    elif written.client == LOADER:
        value = "the preloaded value"
    else:
        value = f"the value of operation {written.number} of client {written.client}"
    return f"{value} (revision {item.mod_revision})" if item.mod_revision else value


# ------------------------------------------------------------------------------------------------ reading replica state


async def read_through(endpoint: str, keys: Sequence[bytes] | None, *, applied: bool) -> dict[bytes, KeyValue | None]:
    """Read ``keys``, or all keys, through the replica at ``endpoint``. Raises `StreamLost`.

    With ``applied`` the reads return its local state; otherwise they are linearizable.
    """
    port = GrpcPort(endpoint, PortOptions())
    consistency = Consistency.STALE if applied else Consistency.LINEARIZABLE
    try:
        stream = await port.attach(endpoint, Hello(wire_version=WIRE_VERSION, client="synod-bench-agreement"))
        try:
            welcome = await stream.receive()
            if welcome.rejections:
                raise StreamLost(f"{endpoint}: {welcome.rejections[0].message}")
            reader = _Reader(endpoint, stream, consistency)
            return await (reader.read_all() if keys is None else reader.read_keys(keys[:KEYS_COMPARED_MAX]))
        finally:
            await stream.close()
    finally:
        await port.close()
        await asyncio.sleep(0)  # transports close in the next event loop iteration


class _Reader:
    """Reads from one replica, one frame at a time."""

    def __init__(self, endpoint: str, stream: ClientStream, consistency: Consistency) -> None:
        self._endpoint = endpoint
        self._stream = stream
        self._consistency = consistency
        self._number = 0

    async def _request(self, operations: Sequence[ReadOperation]) -> list[AnyResult]:
        self._number += 1
        encoded = encode_operations(operations)
        read = Read(id=self._number, count=len(operations), operations=encoded, consistency=self._consistency)
        await self._stream.send(ClientFrame(reads=[read]))
        while True:
            frame = await self._stream.receive()
            if frame.rejections:
                raise StreamLost(f"{self._endpoint}: {frame.rejections[0].message}")
            if frame.read_results:
                return decode_results(frame.read_results[0].results, len(operations))

    async def read_keys(self, keys: Sequence[bytes]) -> dict[bytes, KeyValue | None]:
        found: dict[bytes, KeyValue | None] = {}
        for first in range(0, len(keys), KEYS_READ):
            requested = keys[first : first + KEYS_READ]
            for key, result in zip(requested, await self._request([Get(key) for key in requested]), strict=True):
                if not isinstance(result, Got):
                    raise StreamLost(f"{self._endpoint}: {key!r} cannot be read: {result}")
                found[key] = result.item
        return found

    async def read_all(self) -> dict[bytes, KeyValue | None]:
        result: dict[bytes, KeyValue | None] = {}
        following = b""
        while len(result) < KEYS_COMPARED_MAX:
            [page] = await self._request([Range(following, b"", KEYS_READ)])
            if not isinstance(page, Ranged):
                raise StreamLost(f"{self._endpoint}: its keys cannot be read: {page}")
            result.update({item.key: item for item in page.items})
            if not page.more or not page.items:
                break
            following = page.items[-1].key + b"\0"
        return result
