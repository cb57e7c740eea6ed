"""Result types of queries: pages, lineage graphs, histories and metrics. Notebooks display each as a table."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, SupportsIndex, overload

import msgspec

from replica.text.output import printable
from replica.text.plurals import counted
from synod.metadata.model import AnyObject, Edge, Execution, MetricSummary, Point, display

if TYPE_CHECKING:
    import pandas as pd

LIMIT: Final = 100
"""The default page size."""

HISTORY_MAX: Final = 1000
"""The default number of states in a history."""

HOPS: Final = 10
"""The default depth of a lineage graph."""

NODES_MAX: Final = 100_000
"""Maximum number of nodes in a lineage graph."""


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

        Unless ``partial``, raises `InvalidValue` if a default limit has left rows out.
        """
        frame = display.to_frame(_object_rows(self.items))
        is_default_limit = len(self.items) == LIMIT
        return display.mark_incomplete(frame, self._omitted(), is_accepted=partial or not is_default_limit)

    def _repr_html_(self) -> str:
        return display.html_table(_object_rows(self.items), self._omitted())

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
        return f"<Lineage of {root}: {counted(len(self.nodes), 'object')}, {counted(len(self.edges), 'edge')}{more}>"

    def to_pandas(self, *, partial: bool = False) -> pd.DataFrame:
        """Return a DataFrame with a row for each edge.

        Unless ``partial``, raises `InvalidValue` if a default limit has left rows out.
        """
        frame = display.to_frame(self._rows(), index=None)
        is_default_limit = max(self.depth.values()) == HOPS or len(self.nodes) == NODES_MAX
        return display.mark_incomplete(frame, self._omitted(), is_accepted=partial or not is_default_limit)

    def _repr_html_(self) -> str:
        return display.html_table(self._rows(), self._omitted())

    def _omitted(self) -> str:
        if not self.cut:
            return ""
        return "There are more edges: a limit stopped the traversal at the nodes in cut."

    def _rows(self) -> list[display.Row]:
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
    is_compacted: bool = False
    """True if the store has no older states than these, although the object had some."""

    def __repr__(self) -> str:
        older = "" if self.complete else ", and older ones that are not shown"
        return f"<History of {counted(len(self.states), 'state')}{older}>"

    def to_pandas(self, *, partial: bool = False) -> pd.DataFrame:
        """Return a DataFrame indexed by revision.

        Unless ``partial``, raises `InvalidValue` if a default limit or a compaction has left rows out.
        """
        frame = display.to_frame(_object_rows(self.states), index="revision")
        is_chosen = len(self.states) != HISTORY_MAX and not self.is_compacted
        return display.mark_incomplete(frame, self._omitted(), is_accepted=partial or is_chosen)

    def _repr_html_(self) -> str:
        return display.html_table(_object_rows(self.states), self._omitted())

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
        return display.to_frame(_metric_rows(self))

    def _repr_html_(self) -> str:
        return display.html_table(_metric_rows(self))


class RunAttempt(msgspec.Struct, frozen=True, kw_only=True):
    """One launch of a run, with the name, parameters and state that the run had at its end."""

    number: int
    """From 1. It grows if the spool of an earlier attempt arrives."""
    name: str | None
    state: str
    """``UNKNOWN`` if a client of 0.5.0 or earlier made the next attempt, and so kept nothing of this one."""
    error: str
    params: dict[str, Any]
    step: int | None
    """Its ``step=``, from which it has hidden the points of the earlier attempts."""
    first_step: int | None
    """The step at which it continued."""
    time_ms: int
    """When it started; adjusted if the clocks of the hosts contradict the order of the attempts."""
    media: dict[str, str]
    """The URIs of its hidden images, figures, tables and histograms by name, until `gc` frees them."""


class ForkSource(msgspec.Struct, frozen=True, kw_only=True):
    """Where a fork started."""

    run: Execution | None
    """None if the source was deleted, or is not in this store."""
    step: int


class Curve(msgspec.Struct, frozen=True, kw_only=True):
    """All points of one metric of one object."""

    owner: int
    metric: str
    points: tuple[Point, ...]


@dataclass(init=False, repr=False, eq=False)
class PackedCurve:
    """Stands in for a `Curve` inside `Curves`, with its points in three arrays, at 24 bytes each.

    msgspec reads the items of a list and the fields of a struct directly, but those of a dataclass as attributes. So
    this class can make its ``points`` when an encoder asks for them.
    """

    owner: int
    metric: str
    points: tuple[Point, ...]

    def __init__(self, owner: int, metric: str) -> None:
        self.owner, self.metric = owner, metric
        self.steps, self.values, self.times = array("q"), array("d"), array("q")

    def extend(self, points: Sequence[Point]) -> None:
        """Append points."""
        self.steps.fromlist([point.step for point in points])
        self.values.fromlist([point.value for point in points])
        self.times.fromlist([point.time_ms for point in points])

    def unpack(self) -> Curve:
        """Return the curve."""
        return Curve(owner=self.owner, metric=self.metric, points=self.points)

    def __getattr__(self, name: str) -> tuple[Point, ...]:
        if name != "points":
            raise AttributeError(name)
        return tuple(map(Point, self.steps, self.values, self.times))

    def __getitem__(self, name: str) -> object:
        return getattr(self, name)  # for `msgspec.convert`

    def __repr__(self) -> str:
        return f"Curve(owner={self.owner}, metric={self.metric!r}, points=<{len(self.steps)} points>)"


def _unpacking(name: str) -> Any:
    """Return a method of `list` that first unpacks the curves, because it would read them directly."""

    def method(*operands: Any, **options: Any) -> Any:
        for operand in operands:
            if isinstance(operand, Curves):
                operand[:] = list(operand)
        return getattr(list, name)(*operands, **options) if hasattr(list, name) else NotImplemented

    return wraps(getattr(list, name, method))(method)


class Curves(list[Curve]):
    """The metric curves of several objects.

    A large result holds each as a `PackedCurve`, from which `to_pandas` builds its frame, until it is accessed.
    """

    @overload
    def __getitem__(self, index: SupportsIndex) -> Curve: ...

    @overload
    def __getitem__(self, index: slice) -> list[Curve]: ...

    def __getitem__(self, index: SupportsIndex | slice) -> Curve | list[Curve]:
        if isinstance(index, slice):
            return [self[at] for at in range(len(self))[index]]
        curve: Curve | PackedCurve = super().__getitem__(index)
        if isinstance(curve, PackedCurve):
            curve = self[index] = curve.unpack()
        return curve

    def __iter__(self) -> Iterator[Curve]:
        return (self[at] for at, _ in enumerate(super().__iter__()))

    def pop(self, index: SupportsIndex = -1, /) -> Curve:
        """Remove and return a curve."""
        curve = self[index]
        del self[index]
        return curve

    copy, sort, count, index, remove = map(_unpacking, ("copy", "sort", "count", "index", "remove"))
    __add__, __radd__, __mul__, __rmul__ = map(_unpacking, ("__add__", "__radd__", "__mul__", "__rmul__"))
    __eq__, __ne__, __contains__, __reversed__ = map(_unpacking, ("__eq__", "__ne__", "__contains__", "__reversed__"))

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame with a row for each point."""
        stored: list[Curve | PackedCurve] = list(super().__iter__())
        if not any(isinstance(curve, PackedCurve) for curve in stored):
            frame = display.to_frame(self._rows(), index=None)
            return frame if len(frame) else frame.reindex(columns=["id", "metric", "step", "value", "time_ms"])
        try:
            import numpy as np
            import pandas as pd
        except ImportError:
            raise display.missing_pandas() from None
        curves = list(map(_pack, stored))
        sizes = [len(curve.steps) for curve in curves]
        # As objects, the rows share their metric's name instead of each holding a copy.
        names = np.array([curve.metric for curve in curves], object).repeat(sizes)
        columns = {
            "id": np.array([curve.owner for curve in curves]).repeat(sizes),
            "metric": pd.Series(names, dtype=object, copy=False),
            "step": np.concatenate([np.frombuffer(curve.steps, "i8") for curve in curves]),
            "value": np.concatenate([np.frombuffer(curve.values, "f8") for curve in curves]),
            "time_ms": np.concatenate([np.frombuffer(curve.times, "i8") for curve in curves]),
        }
        return pd.DataFrame(columns, copy=False)

    def _repr_html_(self) -> str:
        return display.html_table(self._rows())

    def _rows(self) -> list[display.Row]:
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


def _pack(curve: Curve | PackedCurve) -> PackedCurve:
    if isinstance(curve, PackedCurve):
        return curve
    packed = PackedCurve(curve.owner, curve.metric)
    packed.extend(curve.points)
    return packed


def _object_rows(objects: Iterable[AnyObject]) -> list[display.Row]:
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


def _metric_rows(summaries: Mapping[int, Mapping[str, MetricSummary]]) -> list[display.Row]:
    rows: list[display.Row] = []
    for identity, metrics in summaries.items():
        row: dict[str, Any] = {"id": identity}
        for name, each in metrics.items():
            row |= {name: each.last, f"{name}.step": each.step, f"{name}.min": each.min, f"{name}.max": each.max}
        rows.append(row)
    return rows
