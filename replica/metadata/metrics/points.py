"""Metric points: appended in batches, and read by step range.

Points are stored under their execution or artifact, on condition that it exists. In layout 3 an append writes a row
(`rows`). In earlier layouts it writes chunks of up to `CHUNK_POINTS`, with summaries. A chunk lies within one window of
`WINDOW_STEPS` steps, which is part of its key. The key ends in a unique serial number, so resends are idempotent.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import chain, starmap
from numbers import Real
from operator import attrgetter
from typing import Annotated, Any, Final, TypeAlias, cast

import msgspec

from replica.client import Compare, Delete, Get, Put
from replica.client.errors import MaybeCommitted
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, Got, Simple, Transacted, Transaction
from replica.metadata.arguments import as_dict, as_int, as_tuple, id_of
from replica.metadata.errors import InvalidValue, NotFound, resumed_elsewhere
from replica.metadata.metrics.merger import Merger
from replica.metadata.metrics.names import flatten_metric
from replica.metadata.metrics.rows import Chunk, RowWriter, pack_rows
from replica.metadata.metrics.series import STEP_MAX, SeriesReader
from replica.metadata.metrics.summaries import SummaryStore, WriterSummary, merge_summaries, summarize
from replica.metadata.model import NAME_BYTES_MAX, Point, Ref
from replica.metadata.results import Curve, Curves, PackedPoints
from replica.metadata.storage.codec import encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import LAYOUT_3, WINDOW_STEPS, hexadecimal, validate_text

CHUNK_POINTS: Final = 1000
CHUNKS_MAX: Final = 100
"""Maximum number of chunks in one transaction."""

WRITES_MAX: Final = TRANSACTION_OPERATIONS_MAX - 5
"""Writes in one transaction, which leaves space for its conditions and failure reads."""

SUMMARIES_MAX: Final = 10_000
"""Summaries that a client caches. For an evicted metric it starts a new writer summary."""

NAMES_PAGE_KEYS: Final = 64

CURVES_AT_ONCE: Final = 16
"""Objects or metrics that `curves` reads concurrently."""

UNPACKED_POINTS_MAX: Final = 100_000
"""Up to this many points, `curves` returns tuples, which take six times the memory of arrays."""

ROWS_MAX: Final = 3
"""Rows in one transaction. They hold at least `CHUNKS_MAX` chunks."""

_PlainPoint: TypeAlias = tuple[
    Annotated[int, msgspec.Meta(ge=-STEP_MAX, le=STEP_MAX)], float, Annotated[int, msgspec.Meta(ge=0, le=STEP_MAX)]
]
"""The points that msgspec can validate in bulk."""


class LayoutUpgraded(Exception):
    """A write of chunks did not happen, because the store now has layout 3."""


class PointStore:
    """Appends and reads metric points."""

    def __init__(self, db: Database, summaries: SummaryStore, series: SeriesReader, merger: Merger) -> None:
        self._db, self._keys = db, db.keys
        self.rows = RowWriter(db)
        self._summaries, self._series, self._merger = summaries, series, merger
        self._cursors: dict[int, list[tuple[int, int]]] = {}
        """By owner, this client's writer numbers that no call is using, each with the revision of its cursor."""
        self._written: dict[tuple[int, str], tuple[int, WriterSummary]] = {}
        """The writer number and summary of this client's points, by owner and metric."""
        self._fences: dict[int, int] = {}
        """The last fencing token seen for each resumed run."""

    async def log_metrics(
        self, ref: Ref, metrics: Mapping[str, Iterable[Point | tuple[int, float] | tuple[int, float, int]]]
    ) -> int:
        """Append points to the metrics of an execution or artifact, and return their number.

        A point is ``(step, value)`` or ``(step, value, time_ms)``. Up to `CHUNKS_MAX` chunks commit atomically; a
        larger batch takes several transactions, so an error may leave it partly written.

        Raises:
            NotFound: there is no such object; nothing was appended.
        """
        return await self.append_points(id_of(ref), metrics, None)

    async def append_points(self, identity: int, metrics: Mapping[str, Any], fence: int | None) -> int:
        """Like `log_metrics`, but raise `RunLost` if the fencing token is given and stale."""
        chunks: list[Chunk] = []
        count = 0
        for name, given in chain.from_iterable(starmap(flatten_metric, as_dict(metrics, "metrics").items())):
            validate_metric_name(name)
            windows: dict[int, list[Point]] = {}
            for point in _to_points(name, as_tuple(given, "points")):
                windows.setdefault(point.step // WINDOW_STEPS, []).append(point)
                count += 1
            for _, points in sorted(windows.items()):
                points.sort(
                    key=attrgetter("step", "time_ms") if all(each.time_ms for each in points) else attrgetter("step")
                )
                chunks += [(name, points[at : at + CHUNK_POINTS]) for at in range(0, len(points), CHUNK_POINTS)]
        await (self._db.open_nearby() if chunks else self._db.open())
        done = 0
        with suppress(LayoutUpgraded):
            while done < len(chunks) and self._db.layout < LAYOUT_3:
                if await self._append(identity, chunks[done : done + CHUNKS_MAX], fence):
                    done += CHUNKS_MAX
        rows = list(pack_rows(chunks[done:]))
        for at in range(0, len(rows), ROWS_MAX):
            await self._append_rows(identity, rows[at : at + ROWS_MAX], fence)
        return count

    async def _append_rows(self, identity: int, rows: Sequence[Sequence[Chunk]], fence: int | None) -> None:
        db, keys = self._db, self._keys
        unused = self._cursors.get(identity)
        writer, sequence = unused.pop() if unused else (await db.serial(), 0)
        cursor_key = keys.cursor(identity, writer)
        add, puts = await self.rows.writes(identity, writer, sequence, rows)
        census = [] if sequence else [self._merger.count_tails]
        writes: tuple[Simple, ...] = (*census, add, *puts, Put(cursor_key, b""))
        reads = tuple(map(Get, (cursor_key, keys.object(identity), keys.fence(identity), keys.layout)))
        while True:
            conditions = (
                Compare(cursor_key, "mod", "=", sequence),
                Compare(keys.object(identity), "exists", "=", 1),
                Compare(keys.layout, "mod", "=", db.layout_revision),
                *([] if fence is None else [Compare(keys.fence(identity), "mod", "=", fence)]),
            )
            response = await db.execute(Transaction(conditions, writes, reads))
            assert isinstance(response, Transacted)
            db.observe(response.revision)
            if response.succeeded:
                break
            cursor, owner, resumed, layout = (got.item for got in response.results if isinstance(got, Got))
            if owner is None:
                raise NotFound(f"there is no object {identity} to log metrics to")
            if cursor is not None and cursor.mod_revision > sequence:
                return  # a copy whose response was lost has committed
            if fence not in {None, 0 if resumed is None else resumed.mod_revision}:
                raise resumed_elsewhere(identity)
            db.check_layout(layout)
            sequence = 0 if cursor is None else cursor.mod_revision  # it is older after a restore
        self._cursors.setdefault(identity, []).append((writer, response.revision))
        if len(self._cursors) > SUMMARIES_MAX:
            del self._cursors[next(iter(self._cursors))]
        await self._merger.after_upload(identity, response)

    async def _append(self, identity: int, chunks: Sequence[Chunk], fence: int | None) -> bool:
        """Write chunks atomically with their summaries, and with the summaries' index entries if those fit.

        Otherwise new index entries are written before and stale ones deleted after, so that even after a crash the
        index only has extra entries, which are harmless. Returns False if the run was resumed: points may have been
        removed, so the caller retries with new summaries.
        """
        # Take the summaries out of the cache, so that concurrent calls start summaries of their own.
        before = {name: self._written.pop((identity, name), None) for name, _ in chunks}
        after: dict[str, tuple[int, WriterSummary]] = {}
        # Each chunk gets a unique key, so a resend is idempotent.
        puts: list[Simple] = []
        for name, points in chunks:
            begin = self._keys.metric(identity, name, points[0].step // WINDOW_STEPS)
            puts.append(Put(begin + hexadecimal(await self._db.serial()), encode(points)))
            writer, known = after.get(name) or before[name] or (await self._db.serial(), None)
            new = summarize(name, points)
            after[name] = writer, new if known is None else merge_summaries(known, new)
        old: dict[bytes, None] = {}
        new_entries: dict[bytes, None] = {}
        for name, (writer, summary) in after.items():
            puts.append(Put(self._keys.summary(identity, name, writer), encode(summary)))
            new_entries |= self._summaries.index_entries(identity, writer, summary)
            if (earlier := before[name]) is not None:
                old |= self._summaries.index_entries(identity, *earlier)
        entries: list[Simple] = [Put(key, b"") for key in new_entries if key not in old]
        stale: list[Simple] = [Delete(key) for key in old if key not in new_entries]
        if len(puts) + len(entries) + len(stale) <= WRITES_MAX:
            groups = [[*puts, *entries, *stale]]
        else:
            groups = [entries[at : at + WRITES_MAX] for at in range(0, len(entries), WRITES_MAX)]
            groups += [puts, *(stale[at : at + WRITES_MAX] for at in range(0, len(stale), WRITES_MAX))]
        at = 0
        for group in groups:
            revision = await self.write_owned(identity, group, fence, chunks=puts[0] in group)
            if revision is None:
                return False
            at = revision if puts[0] in group else at
        if at:
            for name, (writer, summary) in after.items():
                dated = msgspec.structs.replace(summary, revision=summary.revision or at)
                self._written[identity, name] = writer, dated
            while len(self._written) > SUMMARIES_MAX:
                del self._written[next(iter(self._written))]
        return True

    async def write_owned(
        self, identity: int, writes: Sequence[Simple], fence: int | None, *, chunks: bool = False
    ) -> int | None:
        """Write on condition that the owner exists and was not resumed, and return the commit revision.

        Returns None if it was resumed, after dropping its cached summaries. Returns 0 if the request was resent: an
        earlier copy may still commit late, so no later write may build on this one. Raises `RunLost` if ``fence`` is
        stale, and `LayoutUpgraded` if the writes are of ``chunks`` and the store no longer takes any.
        """
        owner, fence_key = self._keys.object(identity), self._keys.fence(identity)
        sent, unanswered = 0, self._db.unanswered

        async def send() -> Any:
            nonlocal sent
            if chunks and self._db.layout >= LAYOUT_3:
                if sent and self._db.unanswered != unanswered:
                    raise MaybeCommitted("a response was lost while the store was upgraded; the points may be stored")
                raise LayoutUpgraded
            sent += 1
            conditions = (
                Compare(owner, "exists", "=", 1),
                Compare(self._keys.layout, "mod", "=", self._db.layout_revision),
                Compare(fence_key, "mod", "=", self._fences.get(identity, 0) if fence is None else fence),
            )
            return await self._db.store.execute(Transaction(conditions, tuple(writes), (Get(owner), Get(fence_key))))

        while True:
            response = await self._db.retry(send)
            assert isinstance(response, Transacted)
            self._db.observe(response.revision)
            if response.succeeded:
                return response.revision if sent == 1 else 0
            found, resumed = (each.item for each in response.results if isinstance(each, Got))
            if found is None:
                raise NotFound(f"there is no object {identity} to log metrics to")
            latest = 0 if resumed is None else resumed.mod_revision
            if fence is not None and fence != latest:
                raise resumed_elsewhere(identity)
            if fence is None and self._fences.get(identity, 0) != latest:
                self._fences[identity] = latest
                self.forget_summaries(identity)
                return None
            # Only the layout condition is left: check that the new layout is supported.
            self._db.check_layout(await self._db.get_key(self._keys.layout))

    def forget_summaries(self, identity: int) -> None:
        """Drop the cached summaries of an object's metrics."""
        for each in [each for each in self._written if each[0] == identity]:
            del self._written[each]

    async def metric_names(self, ref: Ref, *, at: int | None = None) -> list[str]:
        """Return the names of an object's metrics that have points."""
        identity = id_of(ref)
        revision = await self._db.at(at)
        chunked, (summaries,) = await asyncio.gather(
            self._chunk_names(identity, revision), self._summaries.read([identity], None, revision)
        )
        return sorted({*chunked, *(summary.name for summary in summaries)})

    async def _chunk_names(self, identity: int, revision: int) -> list[str]:
        """Return the names in the keys of chunks, since layout 1 has no summaries. It has no hashed names either."""
        begin = self._keys.metrics_of(identity)
        found: list[str] = []
        first, last = begin, begin[:-1] + b"0"
        # A page may hold many short metrics; the rest of a long one is skipped.
        while True:
            async for page in self._db.scan(first, last, revision, keys_only=True, page=NAMES_PAGE_KEYS):
                names = list(dict.fromkeys(item.key[len(begin) :].partition(b"\x00")[0] for item in page))
                break
            else:
                return found
            found += [name[1:].decode() for name in names if name.startswith(b"=")]
            first = begin + names[-1] + b"\x01"

    async def metric(
        self, ref: Ref, name: str, *, first: int | None = None, last: int | None = None, at: int | None = None
    ) -> AsyncIterator[Point]:
        """Yield the points of a metric in step order, from ``first`` (inclusive) to ``last`` (exclusive).

        Both bounds are optional. Points with the same step are in commit order, so the last one corrects the others.
        """
        identity = id_of(ref)
        validate_metric_name(name)
        first = -STEP_MAX if first is None else validate_step(first)
        last = STEP_MAX + 1 if last is None else validate_step(last)
        async for batch in self._series.batches(identity, name, await self._db.at(at), first, last):
            for point in batch:
                yield point

    async def curves(self, refs: Iterable[Ref], *, names: Iterable[str] | None = None, at: int | None = None) -> Curves:
        """Load all points of several objects' metrics: ``md.curves(runs, names=["loss"]).to_pandas()``."""
        revision = await self._db.at(at)
        only = None if names is None else as_tuple(names, "metrics")
        owners = [id_of(ref) for ref in as_tuple(refs, "objects")]

        async def read(owner: int, name: str) -> Curve:
            points = PackedPoints()
            async for batch in self._series.batches(owner, name, revision):
                points.extend(batch)
            return Curve(owner=owner, metric=name, points=cast("tuple[Point, ...]", points))  # `Curves` unpacks them

        wanted: list[tuple[int, str]] = []
        for begin in range(0, len(owners), CURVES_AT_ONCE):
            batch = owners[begin : begin + CURVES_AT_ONCE]
            logged = await asyncio.gather(*(self.metric_names(owner, at=revision) for owner in batch))
            for owner, known in zip(batch, logged, strict=True):
                wanted += [(owner, name) for name in (known if only is None else only) if only is None or name in known]
        curves: list[Curve] = []
        for begin in range(0, len(wanted), CURVES_AT_ONCE):
            curves.extend(await asyncio.gather(*(read(*pair) for pair in wanted[begin : begin + CURVES_AT_ONCE])))
        if sum(len(curve.points) for curve in curves) > UNPACKED_POINTS_MAX:
            return Curves(curves)
        return Curves(msgspec.structs.replace(curve, points=tuple(curve.points)) for curve in curves)


def validate_step(step: object) -> int:
    """Convert a whole number of any numeric type, or an array or tensor of one, to a step. Raises `InvalidValue`."""
    if type(step) is not int:
        with suppress(TypeError, ValueError, RuntimeError):  # it has several elements
            step = step.numpy() if hasattr(step, "numpy") and not hasattr(step, "item") else step  # TensorFlow
            step = step.item() if hasattr(step, "item") else step
        if not isinstance(step, int) and isinstance(step, Real | Decimal):
            if not math.isfinite(step) or step != math.floor(step):
                raise InvalidValue(f"a step must be a whole number, not {step}; log a fractional epoch as a metric")
            step = math.floor(step)
    return as_int(step, "a step", least=-STEP_MAX, most=STEP_MAX)


def validate_metric_name(name: object) -> str:
    return validate_text("the name of a metric", name, NAME_BYTES_MAX)


def validate_metric_value(name: str, value: object) -> float:
    """Convert a metric value to a float. Raises `InvalidValue`."""
    try:
        return float(value)  # type: ignore[arg-type]
    except (TypeError, ValueError, OverflowError, RuntimeError):  # PyTorch raises the last for a non-scalar
        raise InvalidValue(f"a value of the metric {name!r} must be a number, not a {type(value).__name__}") from None


def _to_points(name: str, given: Sequence[Any]) -> list[Point]:
    try:
        return list(starmap(Point, msgspec.convert(given, list[_PlainPoint])))
    except msgspec.ValidationError:
        return [_to_point(name, point) for point in given]


def _to_point(name: str, given: Any) -> Point:
    parts = (given.step, given.value, given.time_ms) if isinstance(given, Point) else _parts(given)
    if len(parts) not in {2, 3}:
        raise InvalidValue(f"a point of {name!r} must be (step, value) or (step, value, time_ms)")
    step, value, *time = parts
    return Point(validate_step(step), validate_metric_value(name, value), *(as_int(each, "time_ms") for each in time))


def _parts(given: Any) -> tuple[Any, ...]:
    try:
        return tuple(given)
    except TypeError:
        return ()
