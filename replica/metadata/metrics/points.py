"""Metrics: many points, appended in batches, read by ranges of steps.

Points stand in chunks of up to `CHUNK_POINTS` under the execution or artifact they belong to. A chunk lies within one
window of `keys.WINDOW_STEPS` steps, which stands in its key, so a range of steps is a range of keys; and its key ends
in a number that nobody else has, so appends never conflict, and one that is sent twice is there once. All chunks of a
batch that fit one transaction come to be together, on condition that the owner is there.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

import msgspec

from replica.client import Compare, Delete, Get, Put
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, Got, Simple, Transacted, Transaction
from replica.metadata.arguments import as_dict, as_int, as_tuple, id_of
from replica.metadata.errors import InvalidValue, NotFound, RunLost
from replica.metadata.metrics.summaries import SummaryStore, WriterSummary, combine_writers, merge_summaries, summarize
from replica.metadata.model import NAME_BYTES_MAX, Point, Ref
from replica.metadata.results import Curve, Curves
from replica.metadata.storage.codec import encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import WINDOW_STEPS, hexadecimal, validate_text

METRIC_NAME_BYTES_MAX: Final = NAME_BYTES_MAX
CHUNK_POINTS: Final = 1000
CHUNKS_MAX: Final = 100
"""Chunks in one transaction."""

WRITES_MAX: Final = TRANSACTION_OPERATIONS_MAX - 5
"""Writes beside the conditions and the questions why they did not hold."""

SUMMARIES_MAX: Final = 10_000
"""Metrics whose summaries a program remembers; for others it begins anew."""

NAMES_PAGE_KEYS: Final = 64

STEP_MAX: Final = (1 << 48) - 1

_points = msgspec.msgpack.Decoder(list[Point])


_Chunk: TypeAlias = tuple[str, bytes, list[Point]]
"""Points of a metric, and what their key begins with."""

_CommittedPoint: TypeAlias = tuple[int, int, Point]
"""A point with its step, and the revision at which it took effect."""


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
        """Append points to the metrics of an execution or artifact; returns how many.

        A point is ``(step, value)`` or ``(step, value, time_ms)``. Up to `CHUNKS_MAX` chunks take effect together;
        a larger batch part by part, so that an error may leave the first parts there.

        Raises:
            NotFound: there is no such object; nothing was appended.
        """
        return await self.append_points(id_of(ref), metrics, None)

    async def append_points(self, identity: int, metrics: Mapping[str, Any], fence: int | None) -> int:
        """As `log_metrics`; with ``fence``, for a run that nobody has resumed since that revision. Raises `RunLost`."""
        chunks: list[_Chunk] = []
        count = 0
        for name, given in as_dict(metrics, "metrics").items():
            validate_metric_name(name)
            windows: dict[int, list[Point]] = {}
            for each in as_tuple(given, "points"):
                point = _to_point(name, each)
                windows.setdefault(point.step // WINDOW_STEPS, []).append(point)
                count += 1
            for window, some in sorted(windows.items()):
                some.sort(key=_place if all(each.time_ms for each in some) else _step)
                begin = self._keys.metric(identity, name, window)
                chunks += [(name, begin, some[at : at + CHUNK_POINTS]) for at in range(0, len(some), CHUNK_POINTS)]
        await self._db.open()
        for at in range(0, len(chunks), CHUNKS_MAX):
            while not await self._append(identity, chunks[at : at + CHUNKS_MAX], fence):
                pass
        return count

    async def _append(self, identity: int, chunks: Sequence[_Chunk], fence: int | None) -> bool:
        """Chunks with the summaries that they change, together; and the indexes of those, if they fit in.

        Where they do not, what is new in the indexes comes before, and what is old goes behind: in between, and if this
        program dies there, they hold too much, which does no harm. False if the run has been resumed, which may have
        taken points away that the summaries know: then these are built anew.
        """
        # A summary is written by one call at a time: others that append meanwhile begin summaries of their own.
        before = {name: self._written.pop((identity, name), None) for name, _, _ in chunks}
        after: dict[str, tuple[int, WriterSummary]] = {}
        # Keys of its own, so that sending it again changes nothing.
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
                self._written[identity, name] = (
                    writer,
                    msgspec.structs.replace(summary, revision=summary.revision or at),
                )
            while len(self._written) > SUMMARIES_MAX:
                del self._written[next(iter(self._written))]
        return True

    async def write_owned(self, identity: int, writes: Sequence[Simple], fence: int | None) -> int | None:
        """Write on condition that the owner is there, and not resumed since. Returns the revision.

        None: it was resumed; what this program remembers of its metrics is forgotten. 0: it had to be sent more than
        once. Then an earlier sending may still take effect, late, and nothing may build upon what was written.

        Raises:
            RunLost: it was resumed since ``fence``.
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
            answer = await self._db.retry(send)
            assert isinstance(answer, Transacted)
            self._db.observe(answer.revision)
            if answer.succeeded:
                return answer.revision if sent == 1 else 0
            found, resumed = (each.item for each in answer.results if isinstance(each, Got))
            if found is None:
                raise NotFound(f"there is no object {identity} to have metrics")
            latest = 0 if resumed is None else resumed.mod_revision
            if fence is not None and fence != latest:
                raise RunLost(f"execution {identity} was resumed by another program, and goes on there")
            if fence is None and self._fences.get(identity, 0) != latest:
                self._fences[identity] = latest
                self.forget_summaries(identity)
                return None
            # The layout has been raised: is it still one that this package knows?
            self._db.check_layout(await self._db.get_key(self._keys.layout))

    def forget_summaries(self, identity: int) -> None:
        """What was written of an object's metrics is no longer what this program remembers."""
        for each in [each for each in self._written if each[0] == identity]:
            del self._written[each]

    async def metric_names(self, ref: Ref, *, at: int | None = None) -> list[str]:
        """The metrics of an object that have points."""
        identity = id_of(ref)
        revision = await self._db.at(at)
        begin = self._keys.metrics + hexadecimal(identity) + b"/"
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
        """The name that stands in a key; a long one does as its hash, and in full in the summaries."""
        if part[:1] == b"=":
            return part[1:].decode()
        prefix = self._keys.summaries_of(identity) + part + b"\x00"
        return next(iter(combine_writers(await self._db.read_prefix(prefix, revision))))

    async def metric(
        self, ref: Ref, name: str, *, first: int | None = None, last: int | None = None, at: int | None = None
    ) -> AsyncIterator[Point]:
        """Points with steps from ``first`` to before ``last``, in order of steps; one window is held at a time.

        Left out, they are the first and the last there are.

        The points of a step that was logged more than once stand as they took effect: the last one corrects the others.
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
        window, held = b"", list[_CommittedPoint]()
        async for page in self._db.scan(low, high, revision, page=64):
            for item in page:
                here = item.key[:-16]
                if here != window:
                    for point in _sorted_between(held, first, last):
                        yield point
                    window, held = here, []
                held += [(each.step, item.create_revision, each) for each in _points.decode(item.value)]
        for point in _sorted_between(held, first, last):
            yield point

    async def curves(self, refs: Iterable[Ref], *, names: Iterable[str] | None = None, at: int | None = None) -> Curves:
        """All points of the metrics of some objects, held at once: ``md.curves(runs, names=["loss"]).to_pandas()``."""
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
    """A step. Raises `InvalidValue`."""
    return as_int(step, "a step", least=-STEP_MAX, most=STEP_MAX)


def validate_metric_name(name: object) -> str:
    """The name of a metric. Raises `InvalidValue`."""
    return validate_text("the name of a metric", name, METRIC_NAME_BYTES_MAX)


def validate_metric_value(name: str, value: object) -> float:
    """A value of a metric. Raises `InvalidValue`."""
    try:
        return float(value)  # type: ignore[arg-type]
    except (TypeError, ValueError, OverflowError, RuntimeError):  # PyTorch raises the last, for many values at once
        raise InvalidValue(f"a value of the metric {name!r} is one number, not a {type(value).__name__}") from None


def _to_point(name: str, given: Any) -> Point:
    parts = (given.step, given.value, given.time_ms) if isinstance(given, Point) else _parts(given)
    if len(parts) not in {2, 3}:
        raise InvalidValue(f"a point of {name!r} is (step, value) or (step, value, time_ms)")
    step, value, *time = parts
    return Point(validate_step(step), validate_metric_value(name, value), *(as_int(each, "time_ms") for each in time))


def _parts(given: Any) -> tuple[Any, ...]:
    try:
        return tuple(given)
    except TypeError:
        return ()


def _sorted_between(points: list[_CommittedPoint], first: int, last: int | None) -> list[Point]:
    """In order of steps, and for one step in the order of revisions; times are of clocks that differ, or not given."""
    bound = math.inf if last is None else last
    return [each for _, _, each in sorted((each for each in points if first <= each[0] < bound), key=_logged)]


def _logged(each: _CommittedPoint) -> tuple[int, int]:
    return each[:2]


def _place(point: Point) -> tuple[int, int]:
    return point.step, point.time_ms


def _step(point: Point) -> int:
    return point.step
