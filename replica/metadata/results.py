"""Result types of queries: pages, lineage graphs, histories and metrics. Notebooks display each as a table."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, SupportsIndex, overload

import msgspec

from replica.metadata.model import AnyObject, Edge, MetricSummary, Point
from replica.metadata.rendering import tables
from replica.output import printable

if TYPE_CHECKING:
    import pandas as pd


class Page(msgspec.Struct, frozen=True, kw_only=True):
    """One page of `find` results, as of ``revision``. ``next`` is the token for the following page, or None."""

    items: tuple[AnyObject, ...]
    revision: int
    next: str | None = None

    def __iter__(self) -> Any:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)

    def __getitem__(self, index: int) -> AnyObject:
        return self.items[index]

    def __repr__(self) -> str:
        more = ", and there are more" if self.next is not None else ""
        return f"<Page of {len(self.items)} at revision {self.revision}{more}>"

    def to_pandas(self, *, partial: bool = False) -> pd.DataFrame:
        """Return a DataFrame indexed by id, with a column for each property.

        Warns if there are more rows, unless ``partial``.
        """
        frame = tables.to_frame(_object_rows(self.items))
        return tables.mark_incomplete(frame, self._omitted(), warn=not partial)

    def _repr_html_(self) -> str:
        return tables.html_table(_object_rows(self.items), self._omitted())

    def _omitted(self) -> str:
        if self.next is None:
            return ""
        return "There are more matches: raise limit=, pass next as page=, or use find_all() or synod.runs()."


class Lineage(msgspec.Struct, frozen=True, kw_only=True):
    """A lineage subgraph, as of ``revision``. ``cut`` holds the nodes at which a limit stopped the traversal."""

    root: int
    direction: str
    nodes: dict[int, AnyObject]
    edges: tuple[Edge, ...]
    depth: dict[int, int]
    cut: frozenset[int]
    revision: int

    def __repr__(self) -> str:
        root, more = printable(self.nodes[self.root].label), ", and there are more" if self.cut else ""
        return f"<Lineage of {root}: {len(self.nodes)} objects, {len(self.edges)} edges{more}>"

    def to_pandas(self, *, partial: bool = False) -> pd.DataFrame:
        """Return a DataFrame with a row for each edge.

        Warns if there are more rows, unless ``partial``.
        """
        frame = tables.to_frame(self._rows(), index=None)
        return tables.mark_incomplete(frame, self._omitted(), warn=not partial)

    def _repr_html_(self) -> str:
        return tables.html_table(self._rows(), self._omitted())

    def _omitted(self) -> str:
        if not self.cut:
            return ""
        return "There are more edges: a limit stopped the traversal at the nodes in cut."

    def _rows(self) -> list[tables.Row]:
        return [
            {
                "source": self.nodes[each.source].label,
                "kind": each.kind,
                "role": each.role,
                "target": self.nodes[each.target].label,
                "source_id": each.source,
                "target_id": each.target,
            }
            for each in self.edges
        ]


class History(msgspec.Struct, frozen=True, kw_only=True):
    """The states of one object, newest first. ``complete`` is False if older ones were compacted or left out."""

    states: tuple[AnyObject, ...]
    complete: bool

    def __repr__(self) -> str:
        older = "" if self.complete else ", and older ones that are not shown"
        return f"<History of {len(self.states)} states{older}>"

    def to_pandas(self, *, partial: bool = False) -> pd.DataFrame:
        """Return a DataFrame indexed by revision.

        Warns if there are more rows, unless ``partial``.
        """
        frame = tables.to_frame(_object_rows(self.states), index="revision")
        return tables.mark_incomplete(frame, self._omitted(), warn=not partial)

    def _repr_html_(self) -> str:
        return tables.html_table(_object_rows(self.states), self._omitted())

    def _omitted(self) -> str:
        if self.complete:
            return ""
        return "There were more states: older ones are beyond the limit, or were compacted."


class Summaries(dict[int, dict[str, MetricSummary]]):
    """Metric summaries, by object id and metric name."""

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame by id, with the columns ``NAME`` (the last value), ``NAME.step``, ``.min`` and
        ``.max``.
        """
        return tables.to_frame(_metric_rows(self))

    def _repr_html_(self) -> str:
        return tables.html_table(_metric_rows(self))


class PackedPoints(Sequence[Point]):
    """Points in three arrays, at 24 bytes each. It compares, slices and concatenates like a tuple of them."""

    def __init__(self) -> None:
        self.steps, self.values, self.times = array("q"), array("d"), array("q")

    def extend(self, points: Sequence[Point]) -> None:
        """Append points."""
        if isinstance(points, PackedPoints):
            self.steps += points.steps
            self.values += points.values
            self.times += points.times
        else:
            self.steps.fromlist([point.step for point in points])
            self.values.fromlist([point.value for point in points])
            self.times.fromlist([point.time_ms for point in points])

    def __len__(self) -> int:
        return len(self.steps)

    def __iter__(self) -> Iterator[Point]:
        return map(Point, self.steps, self.values, self.times)

    @overload
    def __getitem__(self, index: int) -> Point: ...

    @overload
    def __getitem__(self, index: slice) -> tuple[Point, ...]: ...

    def __getitem__(self, index: int | slice) -> Point | tuple[Point, ...]:
        if isinstance(index, slice):
            return tuple(map(Point, self.steps[index], self.values[index], self.times[index]))
        return Point(self.steps[index], self.values[index], self.times[index])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, tuple | PackedPoints) and tuple(self) == tuple(other)

    def __hash__(self) -> int:
        return hash(tuple(self))

    def __add__(self, other: Iterable[Point]) -> tuple[Point, ...]:
        return (*self, *other)

    def __radd__(self, other: Iterable[Point]) -> tuple[Point, ...]:
        return (*other, *self)

    def __repr__(self) -> str:
        return f"<{len(self)} points>"


class Curve(msgspec.Struct, frozen=True, kw_only=True):
    """All points of one metric of one object."""

    owner: int
    metric: str
    points: tuple[Point, ...]


class Curves(list[Curve]):
    """The metric curves of several objects.

    A large result holds `PackedPoints`, from which `to_pandas` builds its frame. Accessing a curve makes them a tuple.
    """

    @overload
    def __getitem__(self, index: SupportsIndex) -> Curve: ...

    @overload
    def __getitem__(self, index: slice) -> list[Curve]: ...

    def __getitem__(self, index: SupportsIndex | slice) -> Curve | list[Curve]:
        if isinstance(index, slice):
            return list(map(_unpack, super().__getitem__(index)))
        return _unpack(super().__getitem__(index))

    def __iter__(self) -> Iterator[Curve]:
        return map(_unpack, super().__iter__())

    def __reversed__(self) -> Iterator[Curve]:
        return map(_unpack, super().__reversed__())

    def pop(self, index: SupportsIndex = -1, /) -> Curve:
        """Remove and return a curve."""
        return _unpack(super().pop(index))

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame with a row for each point."""
        curves = list(super().__iter__())
        if all(isinstance(curve.points, tuple) for curve in curves):
            return tables.to_frame(self._rows(), index=None)
        try:
            import numpy as np
            import pandas as pd
        except ImportError:
            raise tables.missing_pandas() from None
        points, sizes = PackedPoints(), [len(curve.points) for curve in curves]
        for curve in curves:
            points.extend(curve.points)
        # As objects, the rows share their metric's name instead of each holding a copy.
        names = np.array([curve.metric for curve in curves], object).repeat(sizes)
        owners = np.array([curve.owner for curve in curves]).repeat(sizes)
        columns = {"id": owners, "metric": pd.Series(names, dtype=object, copy=False)}
        numbers: dict[str, array[Any]] = {"step": points.steps, "value": points.values, "time_ms": points.times}
        arrays = {name: np.frombuffer(part, "f8" if name == "value" else "i8") for name, part in numbers.items()}
        return pd.DataFrame({**columns, **arrays}, copy=False)

    def _repr_html_(self) -> str:
        return tables.html_table(self._rows())

    def _rows(self) -> list[tables.Row]:
        return [
            {
                "id": each.owner,
                "metric": each.metric,
                "step": point.step,
                "value": point.value,
                "time_ms": point.time_ms,
            }
            for each in self
            for point in each.points
        ]


def _unpack(curve: Curve) -> Curve:
    msgspec.structs.force_setattr(curve, "points", tuple(curve.points))  # equal, and with the same hash
    return curve


def _object_rows(objects: Iterable[AnyObject]) -> list[tables.Row]:
    return [
        {
            "id": each.id,
            "type": each.type,
            "name": each.name,
            "state": getattr(each, "state", None),
            "create_time": datetime.fromtimestamp(each.create_time_ms / 1000, UTC),
            "revision": each.revision,
            **{f"properties.{name}": value for name, value in each.properties.items()},
            **{f"custom.{name}": value for name, value in each.custom.items() if not getattr(each, "asset", 0)},
        }
        for each in objects
    ]


def _metric_rows(summaries: Mapping[int, Mapping[str, MetricSummary]]) -> list[tables.Row]:
    rows: list[tables.Row] = []
    for identity, metrics in summaries.items():
        row: dict[str, Any] = {"id": identity}
        for name, each in metrics.items():
            row |= {name: each.last, f"{name}.step": each.step, f"{name}.min": each.min, f"{name}.max": each.max}
        rows.append(row)
    return rows
