"""Impact analysis: the runs and models downstream of a version, apart from those of its repaired successors.

It reads the version's downstream lineage, and adds the uses that no stored edge shows: a run's parent and children, the
records of deleted runs, files and frames with a version's digest, and what MLflow's client logged by name.
`impact_paths` then decides which objects count.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TypeAlias

import msgspec

from synod.datasets.interfaces import ANNOTATION, SPLIT
from synod.metadata.assets.stages import ACTIVE_STAGES, stage_of
from synod.metadata.backend import Backend
from synod.metadata.model import (
    DATASET_REFERENCE_TYPE,
    DETAILS_PROPERTY,
    LOGGED_MODEL_TYPE,
    MODEL_STAGE_TAG,
    PURGED,
    RESERVED,
    AnyObject,
    Artifact,
    Edge,
    EdgeKind,
    Execution,
    Ref,
    TypeDef,
)
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.model.results import NODES_MAX, Lineage
from synod.metadata.objects.input_records import (
    DIGESTED_PREFIX,
    OF_CHILD,
    PUBLISHED_IN_TAG,
    PUBLISHED_TYPES,
    input_key,
    input_tag,
    is_data_version,
    run_key,
)
from synod.metadata.query.candidates import EDGE_BATCH
from synod.metadata.query.copies import is_copy_of, read_same_files
from synod.metadata.query.impact_paths import DELETED_RUN, TO_CHILD, TO_PARENT, GraphFacts, Paths, find_uses, name_of
from synod.metadata.query.lineage import LineageWalker
from synod.metadata.query.untraced import describe_frame_uses, describe_orphans, describe_unversioned_uses
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.index_keys import entry_owner
from synod.metadata.storage.keys import ALIAS, EdgeCode, trailing_id

_ByDigest: TypeAlias = dict[str, list[Artifact]]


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
    unfollowed: tuple[str, ...] = ()
    """A sentence about each place where there may be further uses, such as a model whose run is unknown."""


class ImpactReader:
    """Answers which runs and models used a version."""

    def __init__(self, backend: Backend, walker: LineageWalker) -> None:
        self._backend, self._walker = backend, walker

    async def impact(self, ref: Ref, *, at: int | None = None, nodes_max: int = NODES_MAX) -> Impact:
        """Return the runs and models that used a version, also through packages, derived data, models and forks.

        It follows a run to its children and its parent, to the versions that were published inside it, and through
        the records that a deleted run has left. Using only its annotations or splits counts too, unless they were used
        with another version of the data. So does a data set that MLflow's client logged under the version's name, such
        as ``iris@1.0.0``, and the logged model from which it was registered. MLflow's copies of a model version use it.
        A file or a frame that a run has logged as its input stands for the versions that have its digest.

        Raises:
            InvalidValue: it is not an artifact.
        """
        graph, types, digested = await self._read_downstream(ref, at, nodes_max)
        version = graph.nodes[graph.root]
        if not isinstance(version, Artifact):
            raise InvalidValue(f"{version.label} is not an artifact, so nothing can have used it")
        affected, repaired, repairs = find_uses(graph, await self._read_facts(graph, version))
        references = [each for same in digested.values() for each in same]
        unversioned, orphans, frames = await asyncio.gather(
            describe_unversioned_uses(self._backend, types, version, graph.revision),
            describe_orphans(self._backend, types, version, {version.id, *affected}, graph.revision, most=nodes_max),
            describe_frame_uses(
                self._backend, references, version, {*affected, *repaired}, graph.revision, most=nodes_max
            ),
        )
        ends = [f"the search reached its limit at {name_of(graph.nodes[each])}" for each in sorted(graph.cut)]
        models, runs = await self._describe(graph, affected)
        repaired_models, repaired_runs = await self._describe(graph, repaired)
        return Impact(
            version=name_of(version),
            models=models,
            runs=runs,
            repairs=tuple(name_of(graph.nodes[each]) for each in repairs),
            repaired_models=repaired_models,
            repaired_runs=repaired_runs,
            complete=not graph.cut,
            revision=graph.revision,
            unfollowed=(*unversioned, *orphans, *ends, *frames),
        )

    async def _read_facts(self, graph: Lineage, version: Artifact) -> GraphFacts:
        """Read what else the objects downstream of a version have used."""
        annotations = {each.id for each in graph.nodes.values() if each.type in {ANNOTATION, SPLIT} - {version.type}}
        readers = list({edge.target for edge in graph.edges if edge.source in annotations})
        sources = await map_concurrently(partial(self._read_sources, graph.revision), readers, EDGE_BATCH)
        with_other_version = {
            reader
            for reader, found in zip(readers, sources, strict=True)
            if version.asset and any(each.asset == version.asset and each.id != version.id for each in found)
        }
        children = list({edge.target for edge in graph.edges if edge.kind == TO_CHILD})
        inputs = await self._backend.reader.neighbour_ids(children, EdgeCode.INPUTS, graph.revision)
        return GraphFacts(annotations, with_other_version, {run for run in children if inputs[run]})

    async def _read_downstream(
        self, ref: Ref, at: int | None, nodes_max: int
    ) -> tuple[Lineage, list[TypeDef], _ByDigest]:
        """Return the downstream lineage with the uses that it omits, the store's types, and its files and frames."""
        walk = partial(self._walker.lineage, direction="down", hops=NODES_MAX)
        graph = await walk(ref, at=at, nodes_max=nodes_max)
        types, digested = await asyncio.gather(
            self._backend.types.types_at(graph.revision, None), self._read_digested(graph.revision)
        )
        nodes, edges, cut = dict(graph.nodes), list(graph.edges), set(graph.cut)

        async def attach(edge: Edge) -> None:
            if edge.target not in nodes:
                if len(nodes) >= nodes_max:
                    cut.add(edge.source)
                    return
                try:
                    more = await walk(edge.target, at=graph.revision, nodes_max=nodes_max - len(nodes))
                except NotFound:  # its tags outlast a deleted object for a moment
                    return
                nodes.update(more.nodes)
                edges.extend(more.edges)
                cut.update(more.cut)
            edges.append(edge)

        visited: set[int] = set()
        while sources := [each for each in nodes.values() if each.id not in visited]:
            visited.update(nodes)
            found = await map_concurrently(partial(self._read_implied, graph, types, digested), sources, EDGE_BATCH)
            await map_concurrently(attach, [edge for implied in found for edge in implied], EDGE_BATCH)
        return msgspec.structs.replace(graph, nodes=nodes, edges=tuple(edges), cut=frozenset(cut)), types, digested

    async def _read_digested(self, revision: int) -> _ByDigest:
        """Return the files and frames that runs have logged as inputs, by digest, which has no index."""
        items = await self._backend.db.read_prefix(self._backend.keys.external(DIGESTED_PREFIX), revision)
        found: _ByDigest = {}
        for each in await self._backend.reader.read_stored([int(item.value) for item in items], revision):
            if isinstance(each, Artifact) and each.type == DATASET_REFERENCE_TYPE and each.digest:
                found.setdefault(each.digest, []).append(each)
        return found

    async def _read_implied(
        self, graph: Lineage, types: list[TypeDef], digested: _ByDigest, node: AnyObject
    ) -> list[Edge]:
        """Return edges to what depends on an object outside the lineage. `space.provenance` mirrors these paths."""
        if isinstance(node, Execution):
            return await self._read_relatives(node, types, graph.revision)
        if not isinstance(node, Artifact) or not (node.id == graph.root or is_data_version(node)):
            return []
        by_mlflow, recorded = await asyncio.gather(
            self._read_mlflow_uses(node, types, graph.revision), self._read_recorded_uses(node, types, graph.revision)
        )
        by_digest = [each.id for each in digested.get(node.digest, [])] if is_data_version(node) else []
        return [Edge(source=node.id, target=each, kind="dependency") for each in by_mlflow + by_digest] + recorded

    async def _read_relatives(self, run: Execution, types: list[TypeDef], revision: int) -> list[Edge]:
        """Return edges to a run's children, its parent, and the versions that were published inside it."""
        db, keys = self._backend.db, self._backend.keys
        published = [each.number for each in types if each.name in PUBLISHED_TYPES]
        prefixes = [keys.edges_of(run.id, EdgeCode.CHILD_RUNS), keys.edges_of(run.id, EdgeCode.PARENT_RUN)]
        prefixes += [keys.tagged_with(number, PUBLISHED_IN_TAG, run_key(run)) for number in published]
        children, parents, *versions = await db.fetch_prefixes(prefixes, revision)
        edge = partial(Edge, source=run.id)
        edges = [edge(target=entry_owner(item.key), kind="output") for items in versions for item in items]
        edges += [edge(target=trailing_id(item.key), kind=TO_PARENT) for item in parents]
        return edges + [edge(target=trailing_id(item.key), kind=TO_CHILD) for item in children]

    async def _read_recorded_uses(self, artifact: Artifact, types: list[TypeDef], revision: int) -> list[Edge]:
        """Return edges to the objects that a deleted run had linked to an artifact."""
        lookups: list[tuple[int, str, EdgeKind]] = []
        for key in filter(None, (input_key(artifact), artifact.digest if is_data_version(artifact) else "")):
            lookups += [(each.number, key, "dependency") for each in types if each.kind != "context"]
            lookups += [(each.number, key + OF_CHILD, TO_PARENT) for each in types if each.kind == "execution"]
        prefixes = [
            self._backend.keys.tagged_with(number, input_tag(value.removesuffix(OF_CHILD)), value)
            for number, value, _ in lookups
        ]
        return [
            Edge(source=artifact.id, target=entry_owner(item.key), kind=kind, role=DELETED_RUN)
            for (_, _, kind), items in zip(
                lookups, await self._backend.db.fetch_prefixes(prefixes, revision), strict=True
            )
            for item in items
        ]

    async def _read_mlflow_uses(self, artifact: Artifact, types: list[TypeDef], revision: int) -> list[int]:
        reader = self._backend.reader
        if is_data_version(artifact):
            references = [each for each in types if each.name == DATASET_REFERENCE_TYPE]
            return sorted(await reader.ids_by_name(references, [name_of(artifact)], revision))
        # This is the root. The logged model of a later version is in the graph already, as an output of the same run.
        others = await read_same_files(self._backend, artifact, revision)
        copies = [each.id for each in others if is_copy_of(each, artifact)]
        if DETAILS_PROPERTY not in artifact.custom:
            return copies
        # MLflow's client records the evaluation of a copy on the logged model of its original.
        logged: list[Artifact] = []
        for version in (artifact, *(each for each in others if is_copy_of(artifact, each))):
            sources = await reader.neighbours(version, EdgeCode.DEPENDENCIES, revision, Artifact)
            logged += [each for each in sources if each.type == LOGGED_MODEL_TYPE]
        consumers = await reader.neighbour_ids([each.id for each in logged], EdgeCode.CONSUMERS, revision)
        recorded = [edge.target for each in logged for edge in await self._read_recorded_uses(each, types, revision)]
        return [run for runs in consumers.values() for run in runs] + recorded + copies

    async def _read_sources(self, revision: int, identity: int) -> list[Artifact]:
        """Return an object's inputs or dependencies, and the parts of the packages among them."""
        reader = self._backend.reader
        edges = await reader.read_edges(identity, EdgeCode.UPSTREAM, revision)
        sources = await self._backend.assets.artifacts([edge.source for edge in edges], revision)
        for package in [each for each in sources if each.type == RESERVED + "package"]:
            sources += await reader.neighbours(package, EdgeCode.DEPENDENCIES, revision, Artifact)
        return sources

    async def _describe(self, graph: Lineage, paths: Paths) -> tuple[tuple[Consumer, ...], tuple[Consumer, ...]]:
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
                name=name_of(model),
                state=model.state,
                via=paths[model.id],
                aliases=tuple(item.value.decode() for item in aliases),
                stage=stage if stage in ACTIVE_STAGES else "",
            )

        described = await map_concurrently(describe, models, EDGE_BATCH)
        runs = [each for each in nodes if isinstance(each, Execution)]
        return (
            tuple(sorted(described, key=lambda each: (each.stage != "Production", not each.promotions))),
            tuple(Consumer(id=each.id, name=name_of(each), state=each.state, via=paths[each.id]) for each in runs),
        )


def _is_model(artifact: Artifact) -> bool:
    """Return True for a model version, a logged model, or an artifact of a user's type such as ``Model``."""
    return artifact.type.lower().endswith("model") and artifact.state != PURGED
