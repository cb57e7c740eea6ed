"""The public calls that log and read the metric points of an execution or artifact, and the validation of points."""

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

from replica.kv.operations import Simple
from synod.metadata.metrics.appender import Appender
from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.guard import OwnerGuard
from synod.metadata.metrics.names import flatten_metric
from synod.metadata.metrics.rows import Series
from synod.metadata.metrics.series import STEP_MAX, ChunkSource, SeriesReader
from synod.metadata.metrics.summaries import SummaryStore
from synod.metadata.model import NAME_BYTES_MAX, Point, Ref
from synod.metadata.model.arguments import as_dict, as_int, as_tuple, id_of
from synod.metadata.model.errors import InvalidValue, RunLost
from synod.metadata.model.results import Curve, Curves, PackedCurve
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import validate_text

CURVES_AT_ONCE: Final = 16
"""Objects or metrics that `curves` reads concurrently."""

UNPACKED_POINTS_MAX: Final = 100_000
"""Up to this many points, `curves` returns tuples, which take six times the memory of arrays."""

_Step: TypeAlias = Annotated[int, msgspec.Meta(ge=-STEP_MAX, le=STEP_MAX)]
_PLAIN_POINTS: Final = {
    2: list[tuple[_Step, float]],
    3: list[tuple[_Step, float, Annotated[int, msgspec.Meta(ge=0, le=STEP_MAX)]]],
}
"""By their length, the points that msgspec can validate in bulk, which is ten times as fast."""


class PointStore:
    """Appends and reads metric points."""

    def __init__(
        self, db: Database, appender: Appender, summaries: SummaryStore, series: SeriesReader, chunks: ChunkSource
    ) -> None:
        self._db, self._appender = db, appender
        self._summaries, self._series, self._chunks = summaries, series, chunks
        self._fences: dict[int, int] = {}
        """The last fencing token seen for each resumed run."""

    async def log_metrics(
        self, ref: Ref, metrics: Mapping[str, Iterable[Point | tuple[int, float] | tuple[int, float, int]]]
    ) -> int:
        """Append points to the metrics of an execution or artifact, and return their number.

        A point is ``(step, value)`` or ``(step, value, time_ms)``. A small batch commits atomically: up to 100
        metrics with 1,000 points each. A larger one may take several transactions, so an error may leave it partly
        written.

        The last point of a metric of a model version becomes that version's score, in `Artifact.metrics`.

        Raises:
            NotFound: there is no such object; nothing was appended.
        """
        return await self.append_points(id_of(ref), metrics, None)

    async def append_points(self, identity: int, metrics: Mapping[str, Any], fence: int | None) -> int:
        """Like `log_metrics`, but raise `RunLost` if the fencing token is given and stale."""
        series: list[Series] = []
        for name, given in chain.from_iterable(starmap(flatten_metric, as_dict(metrics, "metrics").items())):
            if points := validate_points(name, given):
                points.sort(key=attrgetter("step", "time_ms") if all(each.time_ms for each in points) else by_step)
                series.append((name, points))
        await (self._appender.append(identity, series, fence) if series else self._db.open())
        return sum(len(points) for _, points in series)

    async def write_owned(self, identity: int, writes: Sequence[Simple], fence: int | None) -> int | None:
        """Write on condition that the owner exists and was not resumed, and return the commit revision.

        Returns 0 if the request was resent: an earlier copy may still commit late. Raises `RunLost` if ``fence`` is
        stale. Without one, it returns None if the owner was resumed since the last such call.
        """
        unanswered, expected = self._db.unanswered, self._fences.get(identity, 0) if fence is None else fence
        while True:
            guard = OwnerGuard(self._db, identity, expected)
            response, items = await guard.execute(writes)
            if response.succeeded:
                return response.revision if self._db.unanswered == unanswered else 0
            try:
                guard.check(items)
            except RunLost:
                if fence is not None:
                    raise
                self._fences[identity] = items[-1].mod_revision if items[-1] else 0
                return None

    async def metric_names(self, ref: Ref, *, at: int | None = None) -> list[str]:
        """Return the names of an object's metrics that have points."""
        identity = id_of(ref)
        revision = await self._db.at(at)
        chunked, (summaries,) = await asyncio.gather(
            self._chunks.names(identity, revision), self._summaries.read([identity], None, revision)
        )
        return sorted({*chunked, *(summary.name for summary in summaries)})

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
        """Load all points of several objects' own metrics."""
        revision = await self._db.at(at)
        only = None if names is None else as_tuple(names, "metrics")
        owners = [id_of(ref) for ref in as_tuple(refs, "objects")]

        async def read(owner: int, name: str) -> PackedCurve:
            curve = PackedCurve(owner, name)
            async for batch in self._series.batches(owner, name, revision):
                curve.extend(batch)
            return curve

        logged = await map_concurrently(lambda owner: self.metric_names(owner, at=revision), owners, CURVES_AT_ONCE)
        wanted: list[tuple[int, str]] = []
        for owner, known in zip(owners, logged, strict=True):
            wanted += [(owner, name) for name in (known if only is None else only) if only is None or name in known]
        curves = await map_concurrently(lambda pair: read(*pair), wanted, CURVES_AT_ONCE)
        if sum(len(curve.steps) for curve in curves) > UNPACKED_POINTS_MAX:
            return Curves(cast("list[Curve]", curves))  # it unpacks them
        return Curves(curve.unpack() for curve in curves)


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


def validate_points(name: str, given: Iterable[Any]) -> list[Point]:
    """Convert the points of a metric, and check its name. Raises `InvalidValue`."""
    validate_metric_name(name)
    if isinstance(given, Real):
        raise InvalidValue(f"the metric {name!r} takes a list of (step, value) pairs, such as [(0, {given})]")
    given = as_tuple(given, "points")
    plain = list(map(msgspec.structs.astuple, given)) if set(map(type, given)) == {Point} else given
    if plain and isinstance(plain[0], tuple | list) and (kind := _PLAIN_POINTS.get(len(plain[0]))):
        with suppress(msgspec.ValidationError):
            return list(starmap(Point, msgspec.convert(plain, kind)))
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
