"""Impact analysis: the runs and models downstream of a version, apart from those of its repaired successors."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from replica.datasets.interfaces import ANNOTATION, REPAIR, SPLIT
from replica.metadata.assets.stages import ACTIVE_STAGES, stage_of
from replica.metadata.backend import Backend
from replica.metadata.batching import map_concurrently
from replica.metadata.errors import InvalidValue
from replica.metadata.model import (
    DATASET_REFERENCE_TYPE,
    DETAILS_PROPERTY,
    LOGGED_MODEL_TYPE,
    MODEL_STAGE_TAG,
    MODEL_TYPE,
    PURGED,
    RESERVED,
    AnyObject,
    Artifact,
    Edge,
    Execution,
    Ref,
    TypeDef,
)
from replica.metadata.query.candidates import EDGE_BATCH
from replica.metadata.query.lineage import NODES_MAX, LineageWalker
from replica.metadata.results import Lineage
from replica.metadata.storage.keys import ALIAS, EdgeCode

VIA_MAX: Final = 8
"""Of a longer path, only the end is named."""

_Paths = dict[int, tuple[str, ...]]
"""The objects that a traversal has reached, each with the names of the artifacts on its way."""


class Consumer(msgspec.Struct, frozen=True, kw_only=True):
    """A run or a model that used a version. ``via`` names the packages and other artifacts between them."""

    id: int
    name: str
    state: str
    via: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()
    stage: str = ""
    """``Staging``, ``Production`` or empty."""

    @property
    def promotions(self) -> tuple[str, ...]:
        """The stage, if any, and the aliases."""
        return (self.stage, *self.aliases) if self.stage else self.aliases


class Impact(msgspec.Struct, frozen=True, kw_only=True):
    """What used a version. Models with a stage or an alias come first, and otherwise the newest."""

    version: str
    models: tuple[Consumer, ...]
    runs: tuple[Consumer, ...]
    repairs: tuple[str, ...]
    """The names of the version's repaired successors."""
    repaired_models: tuple[Consumer, ...]
    """Those that used a repaired successor, and not the version itself."""
    repaired_runs: tuple[Consumer, ...]
    complete: bool
    """False if ``nodes_max`` stopped the search."""
    revision: int


class ImpactReader:
    """Answers which runs and models used a version."""

    def __init__(self, backend: Backend, walker: LineageWalker) -> None:
        self._backend, self._walker = backend, walker

    async def impact(self, ref: Ref, *, at: int | None = None, nodes_max: int = NODES_MAX) -> Impact:
        """Return the runs and models that used a version, also through packages, derived data, models and forks.

        Using only its annotations or splits counts too, unless they were used with another version of the data.
        So does a data set that MLflow's client logged under the version's name, such as ``iris@1.0.0``, and the
        logged model from which it was registered.

        Raises:
            InvalidValue: it is not an artifact.
        """
        graph = await self._read_downstream(ref, at, nodes_max)
        version = graph.nodes[graph.root]
        if not isinstance(version, Artifact):
            raise InvalidValue(f"{version.label} is not an artifact, so nothing can have used it")
        notes = {each.id for each in graph.nodes.values() if each.type in {ANNOTATION, SPLIT} - {version.type}}
        readers = list({edge.target for edge in graph.edges if edge.source in notes})
        sources = await map_concurrently(partial(self._read_sources, graph.revision), readers, EDGE_BATCH)
        with_sibling = {
            reader
            for reader, found in zip(readers, sources, strict=True)
            if version.asset and any(each.asset == version.asset and each.id != version.id for each in found)
        }
        affected, repaired, repairs = _partition(graph, notes, with_sibling)
        models, runs = await self._describe(graph, affected)
        repaired_models, repaired_runs = await self._describe(graph, repaired)
        return Impact(
            version=_name(version),
            models=models,
            runs=runs,
            repairs=tuple(_name(graph.nodes[each]) for each in repairs),
            repaired_models=repaired_models,
            repaired_runs=repaired_runs,
            complete=not graph.cut,
            revision=graph.revision,
        )

    async def _read_downstream(self, ref: Ref, at: int | None, nodes_max: int) -> Lineage:
        """Return the downstream lineage, with the uses that no edge records."""
        walk = partial(self._walker.lineage, direction="down", hops=NODES_MAX)
        graph = await walk(ref, at=at, nodes_max=nodes_max)
        nodes, edges, cut = dict(graph.nodes), list(graph.edges), set(graph.cut)

        async def attach(source: int, target: int) -> None:
            if target not in nodes:
                if len(nodes) >= nodes_max:
                    cut.add(source)
                    return
                more = await walk(target, at=graph.revision, nodes_max=nodes_max - len(nodes))
                nodes.update(more.nodes)
                edges.extend(more.edges)
                cut.update(more.cut)
            edges.append(Edge(source=source, target=target, kind="dependency"))

        reference_types: list[TypeDef] = []
        visited: set[int] = set()
        while sources := [each for each in nodes.values() if each.id not in visited]:
            visited.update(nodes)
            if not reference_types and any(map(_is_data_version, sources)):
                types = await self._backend.types.types_at(graph.revision, "artifact")
                reference_types = [each for each in types if each.name == DATASET_REFERENCE_TYPE]
            found = await map_concurrently(partial(self._read_implied, graph, reference_types), sources, EDGE_BATCH)
            for source, targets in zip(sources, found, strict=True):
                for target in targets:
                    await attach(source.id, target)
        return msgspec.structs.replace(graph, nodes=nodes, edges=tuple(edges), cut=frozenset(cut))

    async def _read_implied(self, graph: Lineage, reference_types: list[TypeDef], node: AnyObject) -> list[int]:
        """Return the ids of what depends on an object without an edge: its uses through MLflow."""
        reader = self._backend.reader
        if _is_data_version(node):
            return sorted(await reader.ids_by_name(reference_types, [_name(node)], graph.revision))
        # The logged model of a later version is in the graph already, as an output of the same run.
        if node.id != graph.root or DETAILS_PROPERTY not in node.custom:
            return []
        sources = await reader.neighbours(node, EdgeCode.DEPENDENCIES, graph.revision, Artifact)
        logged = [each.id for each in sources if each.type == LOGGED_MODEL_TYPE]
        consumers = await reader.neighbour_ids(logged, EdgeCode.CONSUMERS, graph.revision)
        return [run for runs in consumers.values() for run in runs]

    async def _read_sources(self, revision: int, identity: int) -> list[Artifact]:
        """Return an object's inputs or dependencies, and the parts of the packages among them."""
        reader = self._backend.reader
        edges = await reader.read_edges(identity, EdgeCode.UPSTREAM, revision)
        sources = await self._backend.assets.artifacts([edge.source for edge in edges], revision)
        for package in [each for each in sources if each.type == RESERVED + "package"]:
            sources += await reader.neighbours(package, EdgeCode.DEPENDENCIES, revision, Artifact)
        return sources

    async def _describe(self, graph: Lineage, paths: _Paths) -> tuple[tuple[Consumer, ...], tuple[Consumer, ...]]:
        """Return the models and the runs among some objects."""
        db, revision = self._backend.db, graph.revision
        nodes = sorted((graph.nodes[each] for each in paths), key=lambda each: (-each.created, -each.id))
        models = [each for each in nodes if isinstance(each, Artifact) and _is_model(each)]
        tags = await self._backend.tags.tags_at([each.id for each in models], revision)

        async def describe(model: Artifact) -> Consumer:
            aliases = await db.read_prefix(db.keys.edges_of(model.id, ALIAS), revision)
            stage = stage_of(model, tags[model.id].get(MODEL_STAGE_TAG))
            return Consumer(
                id=model.id,
                name=_name(model),
                state=model.state,
                via=paths[model.id],
                aliases=tuple(item.value.decode() for item in aliases),
                stage=stage if stage in ACTIVE_STAGES else "",
            )

        described = await map_concurrently(describe, models, EDGE_BATCH)
        runs = [each for each in nodes if isinstance(each, Execution)]
        return (
            tuple(sorted(described, key=lambda each: (each.stage != "Production", not each.promotions))),
            tuple(Consumer(id=each.id, name=_name(each), state=each.state, via=paths[each.id]) for each in runs),
        )


def _partition(graph: Lineage, notes: set[int], with_sibling: set[int]) -> tuple[_Paths, _Paths, list[int]]:
    """Return what used the root, what used only its repairs, and these repairs.

    ``notes`` are the annotations and splits, and ``with_sibling`` their readers that have another version of the data.
    """
    nodes, root = graph.nodes, graph.root

    def is_repair(_: int, target: int) -> bool:
        return REPAIR in nodes[target].custom and nodes[target].type == nodes[root].type

    repairs = _reach(graph, root, is_repair)
    with_repair = _reach(graph, root, lambda source, target: source != root or target in repairs)
    with_repaired_data = {edge.target for edge in graph.edges if edge.source in repairs}

    def is_use(source: int, target: int) -> bool:
        has_other_data = target in with_sibling or target in with_repaired_data
        return target not in repairs and not (source in notes and has_other_data)

    affected = _reach(graph, root, is_use)
    return affected, {each: path for each, path in with_repair.items() if each not in affected}, list(repairs)


def _reach(graph: Lineage, start: int, follows: Callable[[int, int], bool]) -> _Paths:
    """Return the shortest paths from an object along some of the edges."""
    targets = defaultdict(list)
    for edge in graph.edges:
        if follows(edge.source, edge.target):
            targets[edge.source].append(edge.target)
    paths: _Paths = {start: ()}
    queue = deque([start])
    while queue:
        source = graph.nodes[queue.popleft()]
        path = paths[source.id]
        if source.id != start and isinstance(source, Artifact) and source.type != DATASET_REFERENCE_TYPE:
            path = (*path, _name(source))[-VIA_MAX:]
        for target in targets[source.id]:
            if target not in paths:
                paths[target] = path
                queue.append(target)
    del paths[start]
    return paths


def _is_data_version(node: AnyObject) -> bool:
    return isinstance(node, Artifact) and bool(node.asset) and node.type != MODEL_TYPE


def _is_model(artifact: Artifact) -> bool:
    """Return True for a model version, a logged model, or an artifact of a user's type such as ``Model``."""
    return artifact.type.lower().endswith("model") and artifact.state != PURGED


def _name(node: AnyObject) -> str:
    return node.name or node.label
