"""Lineage queries: breadth-first traversal of the inputs and outputs around an object, at one revision."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import compress
from typing import Final, Literal, TypeAlias

import msgspec

from replica.kv.operations import prefix_end
from synod.metadata.backend import Backend
from synod.metadata.model import AnyObject, Edge, Execution, Ref
from synod.metadata.model.arguments import as_int, as_text, id_of, one_of
from synod.metadata.model.results import HOPS, NODES_MAX, Lineage
from synod.metadata.query.candidates import EDGE_BATCH, CandidateScanner
from synod.metadata.query.finder import Finder
from synod.metadata.runs.attempts.forks import read_forks, read_sources
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.id_scan import has_keys
from synod.metadata.storage.keys import EdgeCode

FORK_ROLE: Final = "fork"

Direction: TypeAlias = Literal["up", "down", "both"]
_EDGE_CODES: Final[Mapping[str, tuple[bytes, ...]]] = {
    "up": (EdgeCode.UPSTREAM,),
    "down": (EdgeCode.DOWNSTREAM,),
    "both": (EdgeCode.DOWNSTREAM, EdgeCode.UPSTREAM),
}


class _Graph(msgspec.Struct):
    """The subgraph that a traversal has found so far."""

    revision: int
    nodes_max: int
    nodes: dict[int, AnyObject]
    depth: dict[int, int]
    edges: dict[tuple[int, int, str], Edge] = {}
    cut: set[int] = set()


class LineageWalker:
    """Traverses the lineage graph."""

    def __init__(self, backend: Backend, finder: Finder, candidates: CandidateScanner) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._reader = backend.reader
        self._finder = finder
        self._candidates = candidates

    async def lineage(
        self,
        ref: Ref,
        *,
        direction: Direction = "both",
        hops: int = HOPS,
        stop: str = "",
        at: int | None = None,
        nodes_max: int = NODES_MAX,
    ) -> Lineage:
        """Return what an object was derived from (``up``) and what was derived from it (``down``).

        ``both`` goes up and down from the object, and does not include its siblings. A fork is derived from its source:
        their edge is a ``dependency`` with the role ``fork``.

        Args:
            hops: the maximum distance in edges. An artifact is two hops from the inputs of the run that produced it.
            stop: a filter; matching nodes are included but not expanded.
            nodes_max: the maximum number of nodes. The result's ``cut`` lists the nodes at which a limit was reached.
        """
        one_of(direction, "a direction", _EDGE_CODES)
        hops, nodes_max = as_int(hops, "hops"), as_int(nodes_max, "nodes_max", least=1, most=NODES_MAX)
        root = id_of(ref)
        revision, stop = await self._db.at(at), as_text("a filter", stop)
        stopping = await self._finder.build_plan(None, None, stop, "id", revision) if stop.strip() else None
        graph = _Graph(revision, nodes_max, {root: await self._reader.get(root, at=revision)}, {root: 0})
        for code in _EDGE_CODES[direction]:
            frontier, seen = [root], {root}
            for hop in range(hops + 1):
                if stopping is not None:
                    ends = await self._candidates.apply_filter(stopping, [graph.nodes[each] for each in frontier])
                    stopped = {each.id for each in ends}
                    frontier = [each for each in frontier if each not in stopped]
                if not frontier:
                    break
                if hop == hops:
                    more = await map_concurrently(partial(self._has_edges, code, revision), frontier, EDGE_BATCH)
                    graph.cut.update(compress(frontier, more), await self._fork_edges(graph, frontier, code))
                    break
                frontier = await self._expand(graph, frontier, code, seen)
                for each in frontier:
                    graph.depth.setdefault(each, hop + 1)
        edges, cut = tuple(graph.edges.values()), frozenset(graph.cut)
        return Lineage(
            root=root,
            direction=direction,
            nodes=graph.nodes,
            edges=edges,
            depth=graph.depth,
            cut=cut,
            revision=revision,
        )

    async def _expand(self, graph: _Graph, frontier: list[int], code: bytes, seen: set[int]) -> list[int]:
        """Add the edges of the frontier to the graph, and return the nodes that they newly reach."""
        nodes, edges, revision = graph.nodes, graph.edges, graph.revision
        reached: dict[int, None] = {}
        for batch in batched(frontier, EDGE_BATCH):
            stored, forks = await asyncio.gather(
                asyncio.gather(*(self._reader.read_edges(each, code, revision) for each in batch)),
                self._fork_edges(graph, batch, code),
            )
            read = [[*found, *forks.get(each, ())] for each, found in zip(batch, stored, strict=True)]
            for each, edge in ((each, edge) for each, found in zip(batch, read, strict=True) for edge in found):
                other = edge.target if edge.source == each else edge.source
                if other not in seen and other not in reached:
                    if len(nodes) + len(reached) >= graph.nodes_max:
                        graph.cut.add(each)
                        continue
                    reached[other] = None
                edges[edge.source, edge.target, edge.kind] = edge
        seen.update(reached)
        new = [each for each in reached if each not in nodes]
        for each, found in zip(new, await self._reader.objects_at(new, revision), strict=True):
            if found is not None:
                nodes[each] = found
                continue
            # A staged output: its edges are written before it is published.
            del reached[each]
            for key in [edge for edge in edges if each in edge[:2]]:
                del edges[key]
        return list(reached)

    async def _fork_edges(self, graph: _Graph, ids: Sequence[int], code: bytes) -> dict[int, list[Edge]]:
        """Return the edges from runs to their sources, or to their forks. Tags record those, not the store's edges."""
        runs = [run for run in map(graph.nodes.get, ids) if isinstance(run, Execution)]
        is_upstream = code == EdgeCode.UPSTREAM
        if is_upstream:
            sources = await read_sources(self._backend, [run.id for run in runs], graph.revision)
        else:
            sources = await read_forks(self._backend, runs, graph.revision)
        edges: dict[int, list[Edge]] = {}
        for fork, source in sources.items():
            edge = Edge(source=source, target=fork, kind="dependency", role=FORK_ROLE)
            edges.setdefault(fork if is_upstream else source, []).append(edge)
        return edges

    async def _has_edges(self, code: bytes, revision: int, identity: int) -> bool:
        prefix = self._keys.edges_of(identity, code)
        return await has_keys(self._db, prefix, prefix_end(prefix), revision)
