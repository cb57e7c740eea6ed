"""Result types of queries: pages, lineage graphs, histories and metrics. Notebooks display each as a table."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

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

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame indexed by id, with a column for each property."""
        return tables.to_frame(_object_rows(self.items))

    def _repr_html_(self) -> str:
        return tables.html_table(_object_rows(self.items))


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
        return (
            f"<Lineage of {printable(self.nodes[self.root].label)}: {len(self.nodes)} objects, {len(self.edges)} edges>"
        )

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame with a row for each edge."""
        return tables.to_frame(self._rows(), index=None)

    def _repr_html_(self) -> str:
        return tables.html_table(self._rows())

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

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame indexed by revision."""
        return tables.to_frame(_object_rows(self.states), index="revision")

    def _repr_html_(self) -> str:
        return tables.html_table(_object_rows(self.states))


class Summaries(dict[int, dict[str, MetricSummary]]):
    """Metric summaries, by object id and metric name."""

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame by id, with the columns ``NAME`` (the last value), ``NAME.step``, ``.min`` and
        ``.max``.
        """
        return tables.to_frame(_metric_rows(self))

    def _repr_html_(self) -> str:
        return tables.html_table(_metric_rows(self))


class Curve(msgspec.Struct, frozen=True, kw_only=True):
    """All points of one metric of one object."""

    owner: int
    metric: str
    points: tuple[Point, ...]


class Curves(list[Curve]):
    """The metric curves of several objects."""

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame with a row for each point."""
        return tables.to_frame(self._rows(), index=None)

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
