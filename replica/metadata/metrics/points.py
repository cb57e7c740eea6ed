"""Metric points: appended in batches, and read by step range.

Points are stored under their execution or artifact, in chunks of up to `CHUNK_POINTS`. A chunk lies within one window
of `WINDOW_STEPS` steps, which is part of its key, so a step range is a key range. The key ends in a unique serial
number, so appends never conflict and resends are idempotent. The chunks that fit one transaction commit together, on
condition that their owner exists.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from operator import attrgetter, itemgetter
from typing import Any, Final, TypeAlias

import msgspec

from replica.client import Compare, Delete, Get, Put
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, Got, Simple, Transacted, Transaction
from replica.metadata.arguments import as_dict, as_int, as_tuple, id_of
from replica.metadata.errors import InvalidValue, NotFound, resumed_elsewhere
from replica.metadata.metrics.summaries import SummaryStore, WriterSummary, combine_writers, merge_summaries, summarize
from replica.metadata.model import NAME_BYTES_MAX, Point, Ref
from replica.metadata.results import Curve, Curves
from replica.metadata.storage.codec import decode_points, encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import WINDOW_STEPS, hexadecimal, validate_text

CHUNK_POINTS: Final = 1000
CHUNKS_MAX: Final = 100
"""Maximum number of chunks in one transaction."""

WRITES_MAX: Final = TRANSACTION_OPERATIONS_MAX - 5
"""Writes in one transaction, which leaves space for its conditions and failure reads."""

SUMMARIES_MAX: Final = 10_000
"""Summaries that a client caches. For an evicted metric it starts a new writer summary."""

NAMES_PAGE_KEYS: Final = 64

STEP_MAX: Final = (1 << 48) - 1


_Chunk: TypeAlias = tuple[str, bytes, list[Point]]
"""A metric's name, the key prefix of the chunk, and its points."""

_CommittedPoint: TypeAlias = tuple[int, int, Point]
"""A point's step, its commit revision, and the point."""


class PointStore:
    """Appends and reads metric points."""

    def __init__(self, db: Database, summaries: SummaryStore) -> None:
        self._db, self._keys = db, db.keys
        self._summaries = summaries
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
        chunks: list[_Chunk] = []
        count = 0
        for name, given in as_dict(metrics, "metrics").items():
            validate_metric_name(name)
            windows: dict[int, list[Point]] = {}
            for each in as_tuple(given, "points"):
                point = _to_point(name, each)
                windows.setdefault(point.step // WINDOW_STEPS, []).append(point)
                count += 1
            for window, points in sorted(windows.items()):
                points.sort(
                    key=attrgetter("step", "time_ms") if all(each.time_ms for each in points) else attrgetter("step")
                )
                begin = self._keys.metric(identity, name, window)
                chunks += [(name, begin, points[at : at + CHUNK_POINTS]) for at in range(0, len(points), CHUNK_POINTS)]
        await self._db.open()
        for at in range(0, len(chunks), CHUNKS_MAX):
            while not await self._append(identity, chunks[at : at + CHUNKS_MAX], fence):
                pass
        return count

    async def _append(self, identity: int, chunks: Sequence[_Chunk], fence: int | None) -> bool:
        """Write chunks atomically with their summaries, and with the summaries' index entries if those fit.

        Otherwise new index entries are written before and stale ones deleted after, so that even after a crash the
        index only has extra entries, which are harmless. Returns False if the run was resumed: points may have been
        removed, so the caller retries with new summaries.
        """
        # Take the summaries out of the cache, so that concurrent calls start summaries of their own.
        before = {name: self._written.pop((identity, name), None) for name, _, _ in chunks}
        after: dict[str, tuple[int, WriterSummary]] = {}
        # Each chunk gets a unique key, so a resend is idempotent.
        puts: list[Simple] = []
        for name, begin, points in chunks:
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
            revision = await self.write_owned(identity, group, fence)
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

    async def write_owned(self, identity: int, writes: Sequence[Simple], fence: int | None) -> int | None:
        """Write on condition that the owner exists and was not resumed, and return the commit revision.

        Returns None if it was resumed, after dropping its cached summaries. Returns 0 if the request was resent: an
        earlier copy may still commit late, so no later write may build on this one. Raises `RunLost` if ``fence`` is
        stale.
        """
        owner, fence_key = self._keys.object(identity), self._keys.fence(identity)
        sent = 0

        async def send() -> Any:
            nonlocal sent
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
        begin = self._keys.metrics_of(identity)
        found: list[str] = []
        first, last = begin, begin[:-1] + b"0"
        # A page may hold many short metrics; the rest of a long one is skipped.
        while True:
            async for page in self._db.scan(first, last, revision, keys_only=True, page=NAMES_PAGE_KEYS):
                names = list(dict.fromkeys(item.key[len(begin) :].partition(b"\x00")[0] for item in page))
                break
            else:
                return sorted(found)
            found += [await self._name_of(identity, name, revision) for name in names]
            first = begin + names[-1] + b"\x01"

    async def _name_of(self, identity: int, part: bytes, revision: int) -> str:
        """Decode a metric name from a key. A long name is hashed there, so it is read from the summaries."""
        if part[:1] == b"=":
            return part[1:].decode()
        prefix = self._keys.summaries_of(identity) + part + b"\x00"
        return next(iter(combine_writers(await self._db.read_prefix(prefix, revision))))

    async def metric(
        self, ref: Ref, name: str, *, first: int | None = None, last: int | None = None, at: int | None = None
    ) -> AsyncIterator[Point]:
        """Yield the points of a metric in step order, from ``first`` (inclusive) to ``last`` (exclusive).

        Both bounds are optional. Points with the same step are in commit order, so the last one corrects the others.
        One window is in memory at a time.
        """
        identity = id_of(ref)
        validate_metric_name(name)
        first = -STEP_MAX if first is None else validate_step(first)
        revision = await self._db.at(at)
        begin = self._keys.metric(identity, name)
        low = self._keys.metric(identity, name, first // WINDOW_STEPS)
        high = begin[:-1] + b"\x01"
        if last is not None:
            last = validate_step(last)
            high = min(high, self._keys.metric(identity, name, last // WINDOW_STEPS + 1))
        window, buffered = b"", list[_CommittedPoint]()
        async for page in self._db.scan(low, high, revision, page=64):
            for item in page:
                here = item.key[:-16]
                if here != window:
                    for point in _sorted_between(buffered, first, last):
                        yield point
                    window, buffered = here, []
                buffered += [(each.step, item.create_revision, each) for each in decode_points(item.value)]
        for point in _sorted_between(buffered, first, last):
            yield point

    async def curves(self, refs: Iterable[Ref], *, names: Iterable[str] | None = None, at: int | None = None) -> Curves:
        """Load all points of several objects' metrics: ``md.curves(runs, names=["loss"]).to_pandas()``."""
        revision = await self._db.at(at)
        only = None if names is None else as_tuple(names, "metrics")
        found = Curves()
        for owner in [id_of(each) for each in as_tuple(refs, "objects")]:
            known = await self.metric_names(owner, at=revision)
            for name in known if only is None else [each for each in only if each in known]:
                points = tuple([point async for point in self.metric(owner, name, at=revision)])
                found.append(Curve(owner=owner, metric=name, points=points))
        return found


def validate_step(step: object) -> int:
    return as_int(step, "a step", least=-STEP_MAX, most=STEP_MAX)


def validate_metric_name(name: object) -> str:
    return validate_text("the name of a metric", name, NAME_BYTES_MAX)


def validate_metric_value(name: str, value: object) -> float:
    """Convert a metric value to a float. Raises `InvalidValue`."""
    try:
        return float(value)  # type: ignore[arg-type]
    except (TypeError, ValueError, OverflowError, RuntimeError):  # PyTorch raises the last for a non-scalar
        raise InvalidValue(f"a value of the metric {name!r} must be a number, not a {type(value).__name__}") from None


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


def _sorted_between(points: list[_CommittedPoint], first: int, last: int | None) -> list[Point]:
    """Sort points by step, then by commit revision; timestamps may be missing or come from different clocks."""
    bound = math.inf if last is None else last
    return [each for _, _, each in sorted((each for each in points if first <= each[0] < bound), key=itemgetter(0, 1))]
