"""The order of a table's rows when nested runs are folded under their parents."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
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
    parents = {run: own[0] for run, own in edges.items() if own}
    by_id = {run.id: run for run in runs}
    if absent := set(parents.values()) - by_id.keys():
        by_id |= {run.id: run for run in await metadata.objects_at(absent, revision) if run is not None}
    children = defaultdict[int, list[int]](list)
    for child, parent in parents.items():
        children[parent].append(child)
    rows: dict[int, NestedRow] = {}
    for run in runs:
        root, visited = run.id, set[int]()
        while root not in rows and root not in visited and parents.get(root) in by_id:
            visited.add(root)
            root = parents[root]
        pending = [(root, 0, 0)]
        while pending:
            identity, parent, depth = pending.pop()
            if identity not in rows:
                rows[identity] = NestedRow(by_id[identity], parent, depth, len(children[identity]))
                pending += [(child, identity, depth + 1) for child in reversed(children[identity])]
    return list(rows.values())
