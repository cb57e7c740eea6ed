"""Reads the parameters, metrics and tags of the rows of a table of runs.

Each of those is one key range in id order. So where the rows are dense, a request reads thousands of keys.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from replica.client import KeyValue
from replica.client.ranges import PAGE_KEYS_MAX
from replica.kv.operations import Range
from synod.metadata.backend import Backend
from synod.metadata.metrics.summaries import combine_writers
from synod.metadata.objects.params import decode_param, read_params
from synod.metadata.objects.tags import decode_tags
from synod.metadata.query.rendering.run_frame import RunRow
from synod.metadata.storage.id_scan import fetch_ids, scan_ids
from synod.metadata.storage.keys import id_range, leading_id

FEW_KEYS: Final = 3
"""This many parameters or tags usually take fewer bytes than their run's own record."""


class RowBatch:
    """Rows to fill in. They are dense if they are most of their experiments' runs. ``names`` is None for all."""

    def __init__(self, backend: Backend, rows: Sequence[RunRow], revision: int, *, is_dense: bool) -> None:
        self._db, self._keys, self._summaries = backend.db, backend.keys, backend.summaries
        self._rows = {row.run.id: row for row in rows}
        self._ids = sorted(self._rows)
        self._revision, self._is_dense = revision, is_dense

    async def read_params(self, names: Sequence[str] | None) -> None:
        if names is None:
            for row, items in await self._read(self._keys.params):
                row.params = dict(decode_param(item.value) for item in items)
        elif names:
            for identity, params in (await read_params(self._db, self._ids, self._revision, names)).items():
                self._rows[identity].params = params

    async def read_params_if_few(self) -> bool:
        """Read all parameters with one request, or return False if there are too many for that."""
        found = await self._read_if_few(self._keys.params)
        for row, items in found:
            row.params = dict(decode_param(item.value) for item in items)
        return bool(found)

    async def read_tags(self) -> None:
        found = [] if self._is_dense else await self._read_if_few(self._keys.tags)
        for row, items in found or await self._read(self._keys.tags):
            row.tags = decode_tags(items)

    async def read_metrics(self, names: Sequence[str] | None) -> None:
        remaining = self._ids
        if names is None and self._is_dense:
            merged, unmerged = await asyncio.gather(
                self._read(self._keys.summaries), self._summaries.tails.counters(self._ids, self._revision)
            )
            for row, items in merged:
                row.metrics = combine_writers(items)
            remaining = list(unmerged)
        for identity, metrics in (await self._summaries.summaries_at(remaining, names, self._revision)).items():
            self._rows[identity].metrics = metrics

    async def _read(self, prefix: bytes) -> list[tuple[RunRow, list[KeyValue]]]:
        read = scan_ids if self._is_dense else fetch_ids
        groups = await read(self._db, prefix, self._ids, self._revision)
        return [(self._rows[identity], items) for identity, items in zip(self._ids, groups, strict=True)]

    async def _read_if_few(self, prefix: bytes) -> list[tuple[RunRow, list[KeyValue]]]:
        """Like `_read` in one request. Returns nothing if the rows' range has more than `FEW_KEYS` keys for each."""
        if not self._ids:
            return []
        limit = min(PAGE_KEYS_MAX, FEW_KEYS * len(self._ids))
        span = Range(*id_range(prefix, self._ids[0], self._ids[-1] + 1), limit, revision=self._revision)
        (page,) = await self._db.fetch_pages([span])
        if page.more:
            return []
        groups = defaultdict(list)
        for item in page.items:
            groups[leading_id(prefix, item.key)].append(item)
        return [(row, groups[identity]) for identity, row in self._rows.items()]
