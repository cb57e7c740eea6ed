"""Removal of a run's metric points from a given step on, for a run that is resumed at that step.

This may take many transactions. The step is first recorded in the run's fence key (`tracking.resume`), so if the
process dies, the next resume finishes the removal.
"""

from __future__ import annotations

import msgspec

from replica.client import Delete, Put
from replica.kv.operations import Simple
from replica.metadata.metrics.points import WRITES_MAX, PointStore
from replica.metadata.metrics.summaries import SummaryStore, WriterSummary, merge_summaries, summarize
from replica.metadata.storage.codec import decode_points, encode
from replica.metadata.storage.database import Database


class PointTruncator:
    """Removes the points of a run from a given step on."""

    def __init__(self, db: Database, points: PointStore, summaries: SummaryStore) -> None:
        self._db, self._keys = db, db.keys
        self._points = points
        self._summaries = summaries

    async def truncate(self, identity: int, step: int, fence: int) -> None:
        """Remove a run's points from ``step`` on, and rebuild its summaries."""
        revision = await self._db.revision()
        for name in await self._points.metric_names(identity, at=revision):
            begin = self._keys.metric(identity, name)
            changes: list[Simple] = []
            kept: WriterSummary | None = None
            async for page in self._db.scan(begin, begin[:-1] + b"\x01", revision, page=64):
                for item in page:
                    points = decode_points(item.value)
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
        """Return the writes that replace all writers' summaries of a metric with ``kept``."""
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
