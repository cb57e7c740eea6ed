"""A skip scan: reads the keys of many objects with range reads where their ids are dense, and one by one elsewhere."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from replica.client import KeyValue
from replica.client.ranges import PAGE_KEYS_MAX
from replica.kv.operations import Range, prefix_end
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import hexadecimal
from replica.metadata.storage.reads import FETCHES_MAX

SKIPPED_KEYS_MAX: Final = 32
"""Keys of other objects that are worth reading to save one object's request."""


async def scan_ids(db: Database, prefix: bytes, ids: Sequence[int], revision: int) -> list[list[KeyValue]]:
    """Return the items under ``prefix + ID`` for each id. The ids must be distinct and ascending."""
    prefixes = [prefix + hexadecimal(identity) for identity in ids]
    groups: dict[bytes, list[KeyValue]] = {key: [] for key in prefixes}
    width, done, start = len(prefix + hexadecimal(0)), 0, b""
    while done < len(ids):
        limit = min(PAGE_KEYS_MAX, SKIPPED_KEYS_MAX * len(ids))
        span = Range(max(start, prefixes[done]), prefix_end(prefixes[-1]), limit, revision=revision)
        (page,) = await db.fetch_pages([span])
        skipped = 0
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
        if skipped > SKIPPED_KEYS_MAX * (done - before) or limit < PAGE_KEYS_MAX:
            batch = prefixes[done : done + FETCHES_MAX]
            groups.update(zip(batch, await db.fetch_prefixes(batch, revision), strict=True))
            done += len(batch)
    return list(groups.values())
