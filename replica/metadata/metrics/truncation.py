"""Taking points of metrics away: those from a step on, when a run is resumed there, or all, when it is deleted.

It may take many transactions. What is under way is written down first, in the mark that a run was resumed or in that of
a deletion, so whoever comes next can finish what a program that died has begun.
"""

from __future__ import annotations

import msgspec

from replica.client import Delete, Put
from replica.kv.operations import Simple
from replica.metadata.metrics.points import WRITES_MAX, PointStore
from replica.metadata.metrics.summaries import SummaryStore, WriterSummary, merge_summaries, summarize
from replica.metadata.model import Point
from replica.metadata.storage.codec import encode
from replica.metadata.storage.database import Database

_points = msgspec.msgpack.Decoder(list[Point])


class PointTruncator:
    """Removes the points of a run from a given step on."""

    def __init__(self, db: Database, points: PointStore, summaries: SummaryStore) -> None:
        self._db, self._keys = db, db.keys
        self._points = points
        self._summaries = summaries

    async def truncate(self, identity: int, step: int, fence: int) -> None:
        """Take away the points of a run from a step on, with what its summaries say of them."""
        revision = await self._db.revision()
        for name in await self._points.metric_names(identity, at=revision):
            begin = self._keys.metric(identity, name)
            changes: list[Simple] = []
            kept: WriterSummary | None = None
            async for page in self._db.scan(begin, begin[:-1] + b"\x01", revision, page=64):
                for item in page:
                    points = _points.decode(item.value)
                    left = [each for each in points if each.step < step]
                    if left:
                        new = msgspec.structs.replace(summarize(name, left), revision=item.create_revision)
                        kept = new if kept is None else merge_summaries(kept, new)
                    if len(left) < len(points):
                        changes.append(Put(item.key, encode(left)) if left else Delete(item.key))
            if changes:
                changes += await self._replace_summaries(identity, name, kept, revision)
                for at in range(0, len(changes), WRITES_MAX):
                    await self._points.write_owned(identity, changes[at : at + WRITES_MAX], fence)
        self._points.forget_summaries(identity)

    async def _replace_summaries(
        self, identity: int, name: str, kept: WriterSummary | None, revision: int
    ) -> list[Simple]:
        """One summary in the place of those of all writers."""
        prefix = self._keys.summaries_of(identity, name)
        changes: dict[bytes, Simple] = {}
        for item in await self._db.read_prefix(prefix, revision):
            changes |= {key: Delete(key) for key in (item.key, *self._summaries.stored_entries(identity, item))}
        if kept is not None:
            writer = await self._db.serial()
            key = self._keys.summary(identity, name, writer)
            changes[key] = Put(key, encode(kept))
            changes |= {key: Put(key, b"") for key in self._summaries.index_entries(identity, writer, kept)}
        return list(changes.values())
