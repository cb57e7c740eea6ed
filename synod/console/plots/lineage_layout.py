"""Layered layout of a lineage graph, from left to right with few edge crossings.

This is the simplest form of the method of Sugiyama, Tagawa and Toda (1981): each node goes one column right of its last
predecessor, and a few alternating sweeps sort each column by the mean position of the nodes' neighbours.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from synod.metadata import Lineage
from synod.metadata.model import AnyObject

WIDTH: Final = 190
HEIGHT: Final = 46
GAP_X: Final = 70
GAP_Y: Final = 18
MARGIN: Final = 12
SWEEPS: Final = 4


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """A node and its position in pixels."""

    of: AnyObject
    x: float
    y: float
    more: bool
    """Whether the node has neighbours that are not drawn."""


class Line(msgspec.Struct, frozen=True, kw_only=True):
    """An edge: its SVG path, its role, and the position of the role's label."""

    path: str
    role: str
    dashed: bool
    x: float
    y: float


class Drawing(msgspec.Struct, frozen=True, kw_only=True):
    """The laid-out graph and its size in pixels."""

    nodes: list[Node]
    lines: list[Line]
    width: float
    height: float


def arrange(found: Lineage) -> Drawing:
    """Lay out a lineage graph."""
    predecessors: dict[int, list[int]] = {each: [] for each in found.nodes}
    successors: dict[int, list[int]] = {each: [] for each in found.nodes}
    for edge in found.edges:
        predecessors[edge.target].append(edge.source)
        successors[edge.source].append(edge.target)
    column = _columns(predecessors, successors)
    columns: list[list[int]] = [[] for _ in range(max(column.values()) + 1)]
    for node in sorted(found.nodes):
        columns[column[node]].append(node)
    for sweep in range(SWEEPS):
        _sort(columns if sweep % 2 == 0 else columns[::-1], predecessors if sweep % 2 == 0 else successors)
    tallest = max(map(len, columns))
    places = {
        node: (
            MARGIN + at * (WIDTH + GAP_X),
            MARGIN + (row + (tallest - len(some)) / 2) * (HEIGHT + GAP_Y),
        )
        for at, some in enumerate(columns)
        for row, node in enumerate(some)
    }
    return Drawing(
        nodes=[Node(of=found.nodes[node], x=x, y=y, more=node in found.cut) for node, (x, y) in places.items()],
        lines=[
            _line(places[edge.source], places[edge.target], edge.role, dashed=edge.kind == "dependency")
            for edge in found.edges
        ],
        width=2 * MARGIN + len(columns) * (WIDTH + GAP_X) - GAP_X,
        height=2 * MARGIN + tallest * (HEIGHT + GAP_Y) - GAP_Y,
    )


def _columns(predecessors: Mapping[int, list[int]], successors: Mapping[int, list[int]]) -> dict[int, int]:
    """Assign each node a column after all its predecessors. Nodes on a cycle keep the column that they have reached."""
    waiting = {node: len(some) for node, some in predecessors.items()}
    column = dict.fromkeys(predecessors, 0)
    ready = [node for node, count in waiting.items() if not count]
    placed = set(ready)
    while ready:
        node = ready.pop()
        for other in successors[node]:
            column[other] = max(column[other], column[node] + 1)
            waiting[other] -= 1
            if not waiting[other] and other not in placed:
                placed.add(other)
                ready.append(other)
    return column


def _sort(columns: list[list[int]], neighbours: Mapping[int, list[int]]) -> None:
    """Sort each column by the mean position of its nodes' neighbours in earlier columns."""
    place: dict[int, float] = {}
    for some in columns:
        middle = {
            node: sum(near) / len(near) if (near := [place[each] for each in neighbours[node] if each in place]) else at
            for at, node in enumerate(some)
        }
        some.sort(key=lambda node: middle[node])
        place |= {node: at - len(some) / 2 for at, node in enumerate(some)}


def _line(source: tuple[float, float], target: tuple[float, float], role: str, *, dashed: bool) -> Line:
    x1, y1 = source[0] + WIDTH, source[1] + HEIGHT / 2
    x2, y2 = target[0], target[1] + HEIGHT / 2
    bend = (x2 - x1) / 2
    path = f"M{x1:g},{y1:g} C{x1 + bend:g},{y1:g} {x2 - bend:g},{y2:g} {x2:g},{y2:g}"
    return Line(path=path, role=role, dashed=dashed, x=(x1 + x2) / 2, y=(y1 + y2) / 2 - 4)
