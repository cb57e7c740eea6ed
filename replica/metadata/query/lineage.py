"""Lineage: what an object was made from, and what was made of it, at one revision."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

from replica.kv.operations import prefix_end
from replica.metadata.arguments import as_int, as_text, id_of, one_of
from replica.metadata.errors import NotFound
from replica.metadata.model import AnyObject, Edge, Ref
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.query.candidates import EDGE_BATCH, CandidateScanner
from replica.metadata.query.finder import Finder
from replica.metadata.results import Lineage
from replica.metadata.storage.database import Database

NODES_MAX: Final = 100_000
"""Nodes in one lineage; what lies beyond is cut, and said to be."""

Direction: TypeAlias = Literal["up", "down", "both"]
_EDGE_CODES: Final[Mapping[str, tuple[bytes, ...]]] = {"up": (b"u",), "down": (b"d",), "both": (b"d", b"u")}


class LineageWalker:
    """Traverses the lineage graph."""

    def __init__(self, db: Database, reader: ObjectReader, finder: Finder, candidates: CandidateScanner) -> None:
        self._db, self._keys = db, db.keys
        self._reader = reader
        self._finder = finder
        self._candidates = candidates

    async def lineage(
        self,
        ref: Ref,
        *,
        direction: Direction = "both",
        hops: int = 10,
        stop: str = "",
        at: int | None = None,
        nodes_max: int = NODES_MAX,
    ) -> Lineage:
        """What an object was made from (``up``), and what was made of it (``down``), breadth first, at one revision.

        Args:
            hops: edges between the object and the farthest shown; an execution is a hop between its artifacts.
            stop: a filter; nodes of which it holds are shown, and not gone beyond.
            nodes_max: nodes shown; ``cut`` names those beyond which there is more.

        ``both`` follows one direction from the object up and one down, not the siblings.
        """
        one_of(direction, "a direction", _EDGE_CODES)
        hops, nodes_max = as_int(hops, "hops"), as_int(nodes_max, "nodes_max", least=1, most=NODES_MAX)
        root = id_of(ref)
        revision, stop = await self._db.at(at), as_text("a filter", stop)
        stopping = await self._finder.build_plan(None, None, stop, "id", revision) if stop.strip() else None
        (found,) = await self._reader.objects_at([root], revision)
        if found is None:
            raise NotFound(f"there is no object {root} at revision {revision}")
        nodes: dict[int, AnyObject] = {root: found}
        depth = {root: 0}
        edges: dict[tuple[int, int, str], Edge] = {}
        cut: set[int] = set()
        for code in _EDGE_CODES[direction]:
            frontier, seen = [root], {root}
            for hop in range(hops + 1):
                if stopping is not None:
                    ends = {
                        each.id
                        for each in await self._candidates.apply_filter(stopping, [nodes[each] for each in frontier])
                    }
                    frontier = [each for each in frontier if each not in ends]
                if not frontier:
                    break
                if hop == hops:
                    for begin in range(0, len(frontier), EDGE_BATCH):
                        some = frontier[begin : begin + EDGE_BATCH]
                        more = await asyncio.gather(*(self._has_edges(each, code, revision) for each in some))
                        cut.update(each for each, there in zip(some, more, strict=True) if there)
                    break
                frontier = await self._expand(
                    frontier=frontier,
                    code=code,
                    revision=revision,
                    nodes=nodes,
                    depth=depth,
                    edges=edges,
                    seen=seen,
                    cut=cut,
                    hop=hop,
                    nodes_max=nodes_max,
                )
        return Lineage(
            root=root,
            direction=direction,
            nodes=nodes,
            edges=tuple(edges.values()),
            depth=depth,
            cut=frozenset(cut),
            revision=revision,
        )

    async def _expand(
        self,
        *,
        frontier: list[int],
        code: bytes,
        revision: int,
        nodes: dict[int, AnyObject],
        depth: dict[int, int],
        edges: dict[tuple[int, int, str], Edge],
        seen: set[int],
        cut: set[int],
        hop: int,
        nodes_max: int,
    ) -> list[int]:
        """One hop: the edges of all nodes of the front, and the nodes at their ends that are new."""
        reached: dict[int, None] = {}
        for begin in range(0, len(frontier), EDGE_BATCH):
            some = frontier[begin : begin + EDGE_BATCH]
            read = await asyncio.gather(*(self._reader.read_edges(each, code, revision) for each in some))
            for each, edge in ((each, edge) for each, found in zip(some, read, strict=True) for edge in found):
                other = edge.target if edge.source == each else edge.source
                if other not in seen and other not in reached:
                    if len(nodes) + len(reached) >= nodes_max:
                        cut.add(each)
                        continue
                    reached[other] = None
                edges[edge.source, edge.target, edge.kind] = edge
        seen.update(reached)
        new = [each for each in reached if each not in nodes]
        for each, found in zip(new, await self._reader.objects_at(new, revision), strict=True):
            if found is not None:
                nodes[each] = found
                continue
            # An output that is staged and not yet published: its edges are written before it is.
            del reached[each]
            for key in [key for key in edges if each in key[:2]]:
                del edges[key]
        for each in reached:
            depth.setdefault(each, hop + 1)
        return list(reached)

    async def _has_edges(self, identity: int, code: bytes, revision: int) -> bool:
        prefix = self._keys.edges_of(identity, code)
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, keys_only=True, page=1):
            return bool(page)
        return False
