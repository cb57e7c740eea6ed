"""The order of a table's rows when nested runs are folded under their parents.

Suppose that a page is sorted as ``fold-2, other, fold-1``, and that the parent of both folds, ``study``, is on another
page. The rows are then ``study, fold-2, fold-1, other``: a family stands where its first member stood, and siblings
keep the page's order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

from synod.metadata import AsyncMetadata
from synod.metadata.model import AnyObject
from synod.metadata.storage.keys import EdgeCode


class NestedRow(NamedTuple):
    """A run and its place in the tree."""

    run: AnyObject
    parent: int = 0
    depth: int = 0
    children: int = 0


async def nest_runs(metadata: AsyncMetadata, runs: Sequence[AnyObject], revision: int) -> list[NestedRow]:
    """Return a page's runs depth first, with those of their parents that are not on the page."""
    edges = await metadata.backend.reader.neighbour_ids([run.id for run in runs], EdgeCode.PARENT_RUN, revision)
    parent_of = {run: parents[0] for run, parents in edges.items() if parents}
    by_id = {run.id: run for run in runs}
    if off_page := set(parent_of.values()) - by_id.keys():
        by_id |= {
            run.id: run for run in await metadata.backend.reader.objects_at(off_page, revision) if run is not None
        }
    return _fold([run.id for run in runs], parent_of, by_id)


def _fold(page: Sequence[int], parent_of: Mapping[int, int], by_id: Mapping[int, AnyObject]) -> list[NestedRow]:
    """Order the runs of a page. ``by_id`` lacks the parents that were deleted."""
    children_of = defaultdict[int, list[int]](list)
    for child, parent in parent_of.items():
        children_of[parent].append(child)
    rows: dict[int, NestedRow] = {}
    for run in page:
        if run in rows:
            continue
        stack = [(_find_root(run, parent_of, by_id), 0, 0)]
        while stack:
            identity, parent, depth = stack.pop()
            if identity not in rows:  # a cycle of parents leads back to its root
                rows[identity] = NestedRow(by_id[identity], parent, depth, len(children_of[identity]))
                stack += [(child, identity, depth + 1) for child in reversed(children_of[identity])]
    return list(rows.values())


def _find_root(run: int, parent_of: Mapping[int, int], known: Container[int]) -> int:
    """Return a run's highest known ancestor. Users' tags can make a cycle, whose first run then counts as the root."""
    visited = set[int]()
    while run not in visited and run in parent_of and parent_of[run] in known:
        visited.add(run)
        run = parent_of[run]
    return run
