"""A cache of listings: the objects that a key range lists, such as the versions of a model or the files of a run.

The layout indexes neither versions by state nor a run's files by name, so the first use of a listing reads it whole.
Later uses read the keys and objects that were written since, and count the keys to detect deletions. A result is
exact at the requested revision, whichever client wrote. The ranges are read even if the revision is the cached one, so
that a transaction that uses a listing compares them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from cachetools import LRUCache

from replica.client import KeyValue, Range
from replica.client.errors import Compacted
from replica.kv.operations import Ranged
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import trailing_id

T = TypeVar("T")

LISTING_ENTRIES_MIN: Final = 8
"""A shorter listing is not cached, because reading it costs no more than refreshing it."""

ENTRIES_MAX: Final = 200_000
"""Entries of all cached listings. Beyond that, the least recently used listings are evicted."""

REVISIONS_MAX: Final = 32
"""Revisions that are kept of an unchanged listing, for reads that later ones have overtaken."""


class Listing(Protocol[T]):
    """A key range that lists objects of one type, and the entry to cache for each."""

    db: Database
    bounds: tuple[bytes, bytes]

    def id_of(self, item: KeyValue, /) -> int:
        """Return the id of the object that a key lists."""

    async def load(self, ids: Sequence[int], revision: int, /) -> list[T]:
        """Read the entries of objects."""

    async def outdated(self, entries: Mapping[int, T], since: int, revision: int, /) -> set[int]:
        """Return at least the ids whose entries have changed after ``since``."""


class _Snapshot(NamedTuple, Generic[T]):
    """The entries of a listing, and revisions at which it had exactly those."""

    entries: Mapping[int, T]
    revisions: Sequence[int]


class ListingCache(Generic[T]):
    """An LRU cache of the listings of one store."""

    def __init__(self) -> None:
        self._snapshots = LRUCache[bytes, _Snapshot[T]](ENTRIES_MAX, lambda snapshot: len(snapshot.entries))

    async def read(self, listing: Listing[T], revision: int) -> Mapping[int, T]:
        """Return the entries at a revision, by object id. An unchanged listing returns the same mapping."""
        key = listing.db.incarnation.encode() + b"\0" + listing.bounds[0]
        cached, revisions = self._snapshots.get(key, _Snapshot({}, ()))
        entries = None
        if since := max((known for known in revisions if known <= revision), default=0):
            with suppress(Compacted):
                entries = await _refresh(listing, cached, since, revision)
        if entries is None:
            ids = await _listed_ids(listing, 0, revision)
            entries = dict(zip(ids, await listing.load(ids, revision), strict=True))
        self._store(key, entries, revision)
        return entries

    def _store(self, key: bytes, entries: Mapping[int, T], revision: int) -> None:
        previous = self._snapshots.pop(key, None)
        revisions = previous.revisions if previous is not None and previous.entries is entries else ()
        if LISTING_ENTRIES_MIN <= len(entries) <= self._snapshots.maxsize:
            self._snapshots[key] = _Snapshot(entries, sorted({*revisions, revision})[-REVISIONS_MAX:])


async def count_keys(db: Database, bounds: tuple[bytes, bytes], revision: int) -> int:
    """Return the number of keys in a range, without reading them. Raises `Compacted`."""
    response = await db.store.read(Range(*bounds, count_only=True, revision=revision))
    assert isinstance(response, Ranged)
    return response.count


async def written_keys(db: Database, bounds: tuple[bytes, bytes], since: int, revision: int) -> list[KeyValue]:
    """Return the keys of a range that were written after ``since``, without their values."""
    return await db.read_range(*bounds, revision, keys_only=True, changed_since=since)


async def written_objects(db: Database, ids: Collection[int], since: int, revision: int) -> set[int]:
    """Return the objects from the least to the greatest of ``ids`` that were written after ``since``."""
    bounds = db.keys.object(min(ids)), db.keys.object(max(ids) + 1)
    return {trailing_id(item.key) for item in await written_keys(db, bounds, since, revision)}


async def _refresh(listing: Listing[T], cached: Mapping[int, T], since: int, revision: int) -> Mapping[int, T]:
    added, count, outdated = await asyncio.gather(
        _listed_ids(listing, since, revision),
        count_keys(listing.db, listing.bounds, revision),
        listing.outdated(cached, since, revision),
    )
    ids = list({*added, *(outdated & cached.keys())})
    entries = {**cached, **dict(zip(ids, await listing.load(ids, revision), strict=True))} if ids else cached
    if len(entries) == count:
        return entries
    return {identity: entries[identity] for identity in await _listed_ids(listing, 0, revision)}


async def _listed_ids(listing: Listing[T], since: int, revision: int) -> list[int]:
    return [listing.id_of(item) for item in await listing.db.read_range(*listing.bounds, revision, changed_since=since)]
