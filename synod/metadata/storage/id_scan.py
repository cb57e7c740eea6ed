"""Scans of keys in which an id follows a prefix, which skip the ids that are not wanted."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final

from replica.client import KeyValue
from replica.client.ranges import PAGE_KEYS_MAX
from replica.kv.operations import Range, prefix_end
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import hexadecimal, id_range, leading_id, trailing_id, type_range
from synod.metadata.storage.reads import FETCHES_MAX

SKIPPED_KEYS_MAX: Final = 32
"""Keys of other objects that are worth reading to save one object's request."""

FEW_GROUPS: Final = 64
"""So many prefixes get a request each, which takes a single round trip."""

KEYS_PER_REQUEST: Final = 12
"""A request for a prefix takes as much CPU time as so many keys of a page."""

TRIAL_PAGE_KEYS: Final = 512
"""Where prefixes turn out to lie far apart, a page of this size adds a seventh to the cost of their requests."""

DENSE_KEYS_MIN: Final = 128
"""Fewer single keys are mostly the page of a search, which lies far apart."""

SKIPPED_VALUES_MAX: Final = 2
"""Like `SKIPPED_KEYS_MAX`, where the values may be large."""

ID_END: Final = (1 << 64) - 1


async def scan_ids(db: Database, prefix: bytes, ids: Sequence[int], revision: int) -> list[list[KeyValue]]:
    """Return the items under ``prefix + ID`` for each id. The ids must be distinct and ascending.

    It uses range reads where the ids are dense, and reads one by one elsewhere.
    """
    prefixes = [prefix + hexadecimal(identity) for identity in ids]
    return await _skip_scan(db, prefixes, revision, PAGE_KEYS_MAX, SKIPPED_KEYS_MAX)


async def read_groups(db: Database, prefixes: Sequence[bytes], revision: int) -> list[list[KeyValue]]:
    """Like `Database.fetch_prefixes`, with range reads where many prefixes lie close together.

    The prefixes must be of one family. This saves a third of the CPU time of listing versions.
    """
    if len(prefixes) <= FEW_GROUPS or len(set(map(len, prefixes))) > 1:  # the scan matches keys by one length
        return await db.fetch_prefixes(prefixes, revision)
    ordered = sorted(set(prefixes))
    groups = await _skip_scan(db, ordered, revision, TRIAL_PAGE_KEYS, KEYS_PER_REQUEST)
    return list(map(dict(zip(ordered, groups, strict=True)).__getitem__, prefixes))


async def read_many(db: Database, keys: Sequence[bytes], revision: int) -> list[KeyValue | None]:
    """Like `Database.fetch_all`, with range reads where many keys of one family lie close together."""
    if len(keys) < DENSE_KEYS_MIN or db.is_building_at(revision) or len(set(map(len, keys))) > 1:
        return await db.fetch_all(keys, revision)
    groups = await _skip_scan(db, sorted(set(keys)), revision, TRIAL_PAGE_KEYS, SKIPPED_VALUES_MAX)
    return list(map({item.key: item for group in groups for item in group}.get, keys))


async def _skip_scan(
    db: Database, prefixes: Sequence[bytes], revision: int, page_keys: int, skipped_max: int
) -> list[list[KeyValue]]:
    """Return the items under ascending prefixes. A page that skips too many keys for each is followed by requests."""
    groups: dict[bytes, list[KeyValue]] = {key: [] for key in prefixes}
    done, start, limit = 0, b"", min(page_keys, skipped_max * len(prefixes))
    while done < len(prefixes):
        span = Range(max(start, prefixes[done]), prefix_end(prefixes[-1]), limit, revision=revision)
        (page,) = await db.fetch_pages([span])
        width, skipped = len(prefixes[0]), 0
        for item in page.items:
            if (group := groups.get(item.key[:width])) is None:
                skipped += 1
            else:
                group.append(item)
        if not page.more or not page.items:
            break
        start = page.items[-1].key + b"\x00"
        before, done = done, bisect_left(prefixes, start[:width])
        # A short page means few objects, which one batch of requests finishes.
        if skipped > skipped_max * (done - before) or limit < page_keys:
            batch, limit = prefixes[done : done + FETCHES_MAX], min(limit, page_keys)
            groups.update(zip(batch, await db.fetch_prefixes(batch, revision), strict=True))
            done += len(batch)
        else:
            limit = min(4 * limit, PAGE_KEYS_MAX)
    return list(groups.values())


async def fetch_ids(db: Database, prefix: bytes, ids: Sequence[int], revision: int) -> list[list[KeyValue]]:
    """Like `scan_ids`, with a request for each id, and so without reading any other keys."""
    return await db.fetch_prefixes([prefix + hexadecimal(identity) for identity in ids], revision)


async def list_ids(db: Database, prefix: bytes, numbers: Iterable[int], revision: int) -> list[int]:
    """Return the ids that end the keys with a prefix, for the types with these numbers."""
    ids: list[int] = []
    for number in numbers:
        async for page in db.scan(*type_range(prefix, number), revision, keys_only=True, page=PAGE_KEYS_MAX):
            ids += [trailing_id(item.key) for item in page]
    return ids


async def distinct_ids(db: Database, prefix: bytes, cursor: bytes = b"") -> AsyncIterator[tuple[int, bytes]]:
    """Yield each id that follows a prefix, and the cursor after it. Reads one key of each, at the newest seen."""
    while True:
        following = Range(prefix + cursor, prefix_end(prefix), 1, keys_only=True, revision=db.newest_revision)
        (page,) = await db.fetch_pages([following])
        if not page.items:
            return
        identity = leading_id(prefix, page.items[0].key)
        cursor = hexadecimal(identity + 1)
        yield identity, cursor


async def id_batches(db: Database, sample: bytes, revision: int) -> AsyncIterator[tuple[int, int]]:
    """Split all ids into half-open ranges, each of which has about a page of the keys with the prefix ``sample``."""
    first = 0
    while first < ID_END:
        listing = Range(*id_range(sample, first, ID_END), PAGE_KEYS_MAX, keys_only=True, revision=revision)
        (page,) = await db.fetch_pages([listing])
        last = leading_id(sample, page.items[-1].key) + 1 if page.more else ID_END
        yield first, last
        first = last


async def has_keys(db: Database, first: bytes, last: bytes, revision: int, count: int = 1) -> bool:
    """Return True if a range holds at least ``count`` keys."""
    async for page in db.scan(first, last, revision, keys_only=True, page=count):
        return len(page) == count
    return False
