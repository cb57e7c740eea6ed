"""Reads from the derived index what a table shows beside runs. A run that has changed since is left to the caller."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Aspect, Entry, Projection
from synod.metadata.index.view import View
from synod.metadata.model import MetricSummary
from synod.metadata.model.errors import StaleRevision
from synod.metadata.objects.params import preview_params, read_params
from synod.metadata.query.indexed_runs import RunPartitions
from synod.metadata.query.plan import RelatedData
from synod.metadata.query.syntax import Field

_ASPECTS: Final = (Aspect.METRICS, Aspect.PARAMS, Aspect.TAGS)


class IndexedRelatedReader:
    """Returns the tags of runs, with some or all of their metrics and parameters."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db

    async def read(
        self, context: int, ids: Sequence[int], revision: int, fields: Sequence[Field]
    ) -> dict[int, RelatedData]:
        """Read some fields of the runs of a context, or of any runs if that is 0."""
        index, partitions = self._backend.index, RunPartitions(self._backend)
        partition = partitions.of_context(context) if context else partitions.all
        if index is None or not await index.holds(self._db, [partition]):
            return {}

        async def use(view: View) -> dict[int, RelatedData]:
            return await self.read_in(view, await view.entries(ids), revision, fields)

        return await index.read(self._db, [partition], revision, use)

    async def read_in(
        self, view: View, entries: Sequence[Entry], revision: int, fields: Sequence[Field] | None = None
    ) -> dict[int, RelatedData]:
        """Like `read`, in a view, which it unlocks. Without fields: all metrics, and `preview_params`."""
        try:
            await self._backend.summaries.with_summaries(revision, revision)
        except StaleRevision:  # a store of layout 1
            return {}
        if (changed := await view.changed_after(revision, _ASPECTS)) is None:
            return {}
        entries = [each for each in entries if each.key not in changed]
        view.unlock()

        async def merged(namespace: str, aspect: Aspect, load: Any, kind: Any) -> list[dict[str, Any]]:
            rows: list[dict[str, Any]] = [{} for _ in entries]
            selections = [None] if fields is None else {(each.key,) for each in fields if each.entity == namespace}
            for names in selections:
                projection = Projection(f"related {namespace} {names!r}", (aspect,), partial(load, names), kind)
                for row, values in zip(rows, await view.values(projection, entries), strict=True):
                    row.update(values)
            return rows

        metrics = await merged("metrics", Aspect.METRICS, self._load_metrics, dict[str, MetricSummary])
        params = await merged("params", Aspect.PARAMS, self._load_params, Any)
        tags = await view.values(Projection("related tags", (Aspect.TAGS,), self._load_tags), entries)
        return {each.key: RelatedData((), metrics[at], tags[at], params=params[at]) for at, each in enumerate(entries)}

    async def _load_metrics(self, names: Sequence[str] | None, ids: Sequence[int], revision: int) -> list[Any]:
        return [dict(each) for each in (await self._backend.summaries.summaries_at(ids, names, revision)).values()]

    async def _load_params(self, names: Sequence[str] | None, ids: Sequence[int], revision: int) -> list[Any]:
        if names is None:
            return list((await preview_params(self._db, ids, revision)).values())
        return list((await read_params(self._db, ids, revision, names)).values())

    async def _load_tags(self, ids: Sequence[int], revision: int) -> list[Any]:
        return list((await self._backend.tags.tags_at(ids, revision)).values())
