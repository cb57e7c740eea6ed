"""The consistency checker's part for metric points. It takes the objects in batches, and keeps at most one tail."""

from __future__ import annotations

import math
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Sequence

import msgspec

from replica.client import KeyValue
from synod.metadata.metrics.columns import decode_column
from synod.metadata.metrics.envelopes import decode_envelope
from synod.metadata.metrics.name_lists import list_digest
from synod.metadata.metrics.rows import Row, RowDecoder, Tail
from synod.metadata.metrics.summaries import WriterSummary, add_rows, combine, combine_writers, decode_summary
from synod.metadata.metrics.tail_summaries import TailSummary, decode_tail_summary
from synod.metadata.model import Point
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import id_batches
from synod.metadata.storage.keys import CONVERTED, id_range, leading_id
from synod.metadata.storage.point_keys import decode_chunk, parse_column


class _Statistics:
    """What a metric's summary must say, computed independently of the writers."""

    def __init__(self) -> None:
        self._last: list[tuple[int, tuple[int, int], int, float]] = []
        self._low: list[tuple[float, int]] = []
        self._high: list[tuple[float, int]] = []
        self._seen = 0

    def add(self, rank: tuple[int, int], points: Sequence[Point]) -> None:
        """Add points that have this place in commit order."""
        ordered = [(point.step, rank, at, point.value) for at, point in enumerate(points, self._seen)]
        self._last, self._seen = [max(self._last + ordered)], self._seen + len(points)
        if numbers := [point for point in points if not math.isnan(point.value)]:
            self._low = [min(self._low + [(point.value, point.step) for point in numbers])]
            self._high = [max(self._high + [(point.value, -point.step) for point in numbers])]

    def fields(self) -> tuple[float | None, ...]:
        if not self._last:
            return ()
        step, _, _, last = self._last[0]
        return last, step, *((*self._low[0], self._high[0][0], -self._high[0][1]) if self._low else (None, 0, None, 0))


class PointChecker:
    """Checks that records have an owner and can be read, and that summaries, envelopes and counters match them.

    Args:
        unfinished: the objects whose points are being removed, which are skipped.
    """

    def __init__(
        self,
        db: Database,
        revision: int,
        objects: Container[int],
        unfinished: Container[int],
        fault: Callable[[str], None],
    ) -> None:
        self._db, self._keys, self._revision = db, db.keys, revision
        self._objects, self._unfinished, self._fault = objects, unfinished, fault
        self._statistics: defaultdict[bytes, _Statistics] = defaultdict(_Statistics)
        self._summaries: defaultdict[bytes, list[KeyValue]] = defaultdict(list)
        self._name_lists: dict[bytes, bytes] = {}
        self._decoder = RowDecoder(db.keys)
        self._tail_summaries: dict[int, TailSummary[WriterSummary]] = {}
        self._covered_rows: list[Row] = []
        """The rows of one object, which its tail summary covers."""
        self._envelope_ends: dict[bytes, int] = {}
        self._balances: Counter[bytes] = Counter()
        """By the key of an envelope or a tail counter: what it counts, less what is stored."""
        self.records = 0
        self.metrics = 0

    async def run(self) -> None:
        keys = self._keys
        summarized = await self._db.get_key(keys.summarised, self._revision) is not None
        visitors = {
            keys.tails: self._counter,
            keys.name_lists: self._name_list,
            keys.rows: self._row,
            keys.envelopes: self._envelope,
            keys.columns: self._column,
            keys.metrics: self._chunk,
            keys.summaries: self._summary,
        }
        async for first, last in id_batches(self._db, keys.summaries, self._revision):
            for prefix, visit in visitors.items():
                async for page in self._db.scan(*id_range(prefix, first, last), self._revision):
                    for item in page:
                        self._visit(visit, item)
            self._compare_tail_summary()
            if summarized:
                self._compare_summaries()
            self._statistics.clear()
            self._summaries.clear()
            self._name_lists.clear()
            self._tail_summaries.clear()
            self._decoder = RowDecoder(keys)
        for key, balance in self._balances.items():
            if balance:
                self._fault(f"{key!r} differs by {balance} from the records that it counts")

    def _visit(self, visit: Callable[[KeyValue], None], item: KeyValue) -> None:
        try:
            if (owner := self._owner(item)) not in self._unfinished:
                if owner not in self._objects:
                    self._fault(f"metrics {item.key!r} have no owner")
                visit(item)
        except (ValueError, msgspec.MsgspecError, zlib.error) as error:
            self._fault(f"{item.key!r} cannot be read: {error}")

    def _owner(self, item: KeyValue) -> int:
        return leading_id(self._keys.metrics, item.key)  # all its prefixes have the same length

    def _counter(self, item: KeyValue) -> None:
        self._balances[item.key] += int(item.value)

    def _name_list(self, item: KeyValue) -> None:
        if item.key != self._keys.tail_summary(owner := self._owner(item)):
            self._name_lists[item.key] = item.value
        elif (summary := decode_tail_summary(item.value, WriterSummary)) is not None:  # readers ignore any other
            self._tail_summaries[owner] = summary

    def _row(self, item: KeyValue) -> None:
        self.records += 1
        owner = self._owner(item)
        row = self._decoder.decode(
            item, self._name_lists.get(self._keys.name_list(owner, list_digest(item.value)), b"")
        )
        self._balances[self._keys.tail(owner)] -= row.weight
        if self._covered_rows and self._covered_rows[0].owner != owner:
            self._compare_tail_summary()
        if owner in self._tail_summaries and row.revision <= self._tail_summaries[owner].extent.revision:
            self._covered_rows.append(row)

    def _compare_tail_summary(self) -> None:
        tail, self._covered_rows = Tail(self._covered_rows), []
        stored = self._tail_summaries[tail.rows[0].owner] if tail.rows else None
        if stored is None or stored.extent.oldest_key != tail.rows[0].key:  # a merge has outdated it
            return
        actual = combine(filter(None, (add_rows(None, name, tail.rows_of(name, 0)) for name in tail.names)))
        if stored.extent.weight != tail.extent.weight or str(combine(stored.metrics.values())) != str(actual):
            self._fault(f"the tail summary of object {tail.rows[0].owner} does not match its rows")

    def _envelope(self, item: KeyValue) -> None:
        envelope = decode_envelope(item)
        self._envelope_ends[item.key] = envelope.end
        self._balances[item.key] += sum(bucket.size for bucket in envelope.buckets)

    def _column(self, item: KeyValue) -> None:
        self.records += 1
        column, points = parse_column(item.key), decode_column(item.value)
        steps = [point.step for point in points]
        if steps != sorted(steps) or (min(steps), max(steps), len(steps)) != column[2:]:
            self._fault(f"the column {item.key!r} is not sorted, or does not match its key")
        envelope = self._keys.envelope(column.sequence)
        if column.number < self._envelope_ends.get(envelope, 0):
            self._balances[envelope] -= len(points)
        origin = 0 if column.sequence.endswith(CONVERTED) else 2
        self._statistics[self._keys.metric_in(item.key)].add((origin, column.number), points)

    def _chunk(self, item: KeyValue) -> None:
        self.records += 1
        points = decode_chunk(item.value)
        self._statistics[self._keys.metric_in(item.key)].add((1, item.create_revision), points)

    def _summary(self, item: KeyValue) -> None:
        decode_summary(item.value)
        self._summaries[self._keys.metric_in(item.key)].append(item)

    def _compare_summaries(self) -> None:
        for metric in sorted(self._statistics.keys() | self._summaries.keys()):
            self.metrics += 1
            summaries, actual = [*combine_writers(self._summaries[metric]).values()], self._statistics[metric].fields()
            if len(summaries) != 1 or str(msgspec.structs.astuple(summaries[0])) != str(actual):
                self._fault(f"the summary of {metric!r} says {summaries}, but its points give {actual}")
