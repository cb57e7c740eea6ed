"""The size of a team's keys, without their earlier revisions."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

from replica.access.teams import protected_keys, team_keys, team_prefix
from replica.client import AsyncStore, KeyValue, Range
from replica.client.errors import PermissionDenied
from replica.client.ranges import PAGE_KEYS, successor
from replica.kv.operations import Ranged, prefix_end


class KeyUsage(NamedTuple):
    """Numbers of keys, and the bytes of those keys and their values. Pins count as metadata."""

    metadata_keys: int
    metadata_bytes: int
    plain_keys: int
    plain_bytes: int


def owned_prefixes(team: str) -> tuple[bytes, bytes]:
    """Return the prefixes of all keys that belong to a team."""
    return team_keys(team).encode(), protected_keys(team_keys(team)).encode()


async def scan_keys(
    store: AsyncStore, prefixes: Sequence[bytes], *, keys_only: bool
) -> AsyncIterator[Sequence[KeyValue]]:
    """Yield keys in pages. Each is read at the newest revision, so no compaction can end the scan."""
    for prefix in prefixes:
        start = prefix
        while True:
            page = await store.read(Range(start, prefix_end(prefix), PAGE_KEYS, keys_only=keys_only))
            assert isinstance(page, Ranged)
            if page.items:
                yield page.items
            if not (page.more and page.items):
                break
            start = successor(page.items[-1].key)


async def measure_keys(store: AsyncStore, team: str) -> KeyUsage:
    """Read all keys of a team."""
    metadata = team_prefix(team).encode(), protected_keys(team_prefix(team)).encode()
    metadata_keys = metadata_bytes = plain_keys = plain_bytes = 0
    prefixes = list(owned_prefixes(team))
    try:
        await store.get(protected_keys(team_keys(team)))
    except PermissionDenied:  # below feature level 5, where there are no pins yet
        prefixes = [team_keys(team).encode()]
    async for page in scan_keys(store, prefixes, keys_only=False):
        for item in page:
            if item.key.startswith(metadata):
                metadata_keys += 1
                metadata_bytes += len(item.key) + len(item.value)
            else:
                plain_keys += 1
                plain_bytes += len(item.key) + len(item.value)
    return KeyUsage(metadata_keys, metadata_bytes, plain_keys, plain_bytes)
