"""Taking points of metrics away: those from a step on, when a run is resumed there, or all, when it is deleted.

It may take many transactions. What is under way is written down first, in the mark that a run was resumed or in that of
a deletion, so whoever comes next can finish what a program that died has begun.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from replica.client import Delete, Put
from replica.kv.operations import Simple, Transaction, prefix_end
from replica.metadata.metrics.points import WRITES_MAX, PointStore
from replica.metadata.metrics.summaries import WriterSummary, merge_summaries, summarize
from replica.metadata.model import Point
from replica.metadata.objects.tags import TagStore
from replica.metadata.storage.database import encode

_points = msgspec.msgpack.Decoder(list[Point])
_written = msgspec.msgpack.Decoder(WriterSummary)


class Cutting(PointStore, TagStore):
    """The removal of points."""

    async def cut_points(self, identity: int, step: int, turn: int) -> None:
        """Take away the points of a run from a step on, with what its summaries say of them."""
        revision = await self.revision()
        for name in await self.metric_names(identity, at=revision):
            begin = self.keys.metric(identity, name)
            changes: list[Simple] = []
            kept: WriterSummary | None = None
            async for page in self.scan(begin, begin[:-1] + b"\x01", revision, page=64):
                for item in page:
                    points = _points.decode(item.value)
                    left = [each for each in points if each.step < step]
                    if left:
                        new = msgspec.structs.replace(summarize(name, left), revision=item.create_revision)
                        kept = new if kept is None else merge_summaries(kept, new)
                    if len(left) < len(points):
                        changes.append(Put(item.key, encode(left)) if left else Delete(item.key))
            if changes:
                changes += await self._resummarised(identity, name, kept, revision)
                await self._write_all(identity, changes, turn)
        self.forget_summaries(identity)

    async def _resummarised(self, identity: int, name: str, kept: WriterSummary | None, revision: int) -> list[Simple]:
        """One summary in the place of those of all writers."""
        prefix = self.keys.summaries_of(identity, name)
        changes: dict[bytes, Simple] = {}
        async for page in self.scan(prefix, prefix_end(prefix), revision):
            for item in page:
                writer = int(item.key[-16:], 16)
                changes[item.key] = Delete(item.key)
                changes |= {key: Delete(key) for key in self.figures(identity, writer, _written.decode(item.value))}
        if kept is not None:
            writer = await self.serial()
            key = self.keys.summary(identity, name, writer)
            changes[key] = Put(key, encode(kept))
            changes |= {key: Put(key, b"") for key in self.figures(identity, writer, kept)}
        return list(changes.values())

    async def _write_all(self, identity: int, changes: Sequence[Simple], turn: int) -> None:
        for at in range(0, len(changes), WRITES_MAX):
            await self.write_owned(identity, changes[at : at + WRITES_MAX], turn)

    async def remove_beside(self, identity: int) -> None:
        """Take away what stands beside an object that is no more: points, summaries, tags, parameters, cursors."""
        revision = await self.revision()
        doomed: list[Simple] = []
        for name, text in (await self.tags_at([identity], revision))[identity].items():
            doomed.append(Delete(self.keys.value_entry(f"tag:{name}", text, identity)))
        async for page in self.scan_prefix(self.keys.summaries_of(identity), revision):
            for item in page:
                writer = int(item.key[-16:], 16)
                doomed += [Delete(key) for key in self.figures(identity, writer, _written.decode(item.value))]
        keys = self.keys
        for prefix_of in (keys.tags_of, keys.summaries_of, keys.metrics_of, keys.params_of, keys.cursors_of):
            prefix = prefix_of(identity)
            async for page in self.scan_prefix(prefix, revision, keys_only=True):
                doomed += [Delete(item.key) for item in page]
        doomed += [Delete(self.keys.turn(identity)), Delete(self.keys.deletion(identity))]
        for at in range(0, len(doomed), WRITES_MAX):
            removal = Transaction((), tuple(doomed[at : at + WRITES_MAX]), ())
            await self._patiently(lambda sent=removal: self.store.execute(sent))  # type: ignore[misc]
