"""The console's detail page for a run, artifact or experiment: properties, metrics and related objects."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from synod.console.pages.attempts import show_attempts
from synod.console.pages.metric_search import has_curve, search_metrics
from synod.console.pages.query_params import integer_param
from synod.console.pages.relatives import RunRelatives, read_relatives
from synod.console.pages.run_list import read_best_runs
from synod.console.pages.run_models import RunModels, tabulate_models
from synod.console.rendering import build_url, object_url, redirect, render_page
from synod.console.tables.columns import FORK_TAGS, SYSTEM_TAGS, is_internal, note_tag
from synod.console.tables.related import for_display, read_summaries
from synod.metadata import AsyncMetadata, Edge, Execution, TypeDef
from synod.metadata.assets.checks import decode_checks
from synod.metadata.model import FILE_TYPE, LATER_FAILURE_TAG, AnyObject, MetricSummary, is_model_version
from synod.metadata.model.homes import choose_home
from synod.metadata.query.plan import RelatedData
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.keys import type_number
from synod.metadata.tracking.capture.logs import tracebacks_of

NEIGHBOURS_MAX: Final = 200
"""Related objects that are listed under one heading; the rest are counted."""

EDGE_HEADINGS: Final = {
    ("input", True): "Used by",
    ("input", False): "Inputs",
    ("output", True): "Outputs",
    ("output", False): "Produced by",
    ("dependency", True): "Dependents",
    ("dependency", False): "Dependencies",
    ("member", True): "Experiments",
    ("member", False): "Members",
    ("part", True): "Part of",
    ("part", False): "Child runs",
    ("parent", True): "Parents",
    ("parent", False): "Contains",
}
"""The heading for each kind of edge, seen from its source (True) and from its target."""


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """The related objects under one heading, with their roles."""

    title: str
    items: list[tuple[str, AnyObject]]
    more: int


NO_GROUP: Final = Group(title="", items=[], more=0)


async def show(request: Request) -> Response:
    """Render an object's page."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    identity = request.path_params["id"]
    at = integer_param(request, "at", 0) or None
    revision = await metadata.backend.db.at(at)
    found = await metadata.get(identity, at=revision)
    if request.url.path != object_url(found):
        return redirect(request, build_url(object_url(found), {"at": at}), status=307)
    if isinstance(found, Execution) and "attempt" in request.query_params:
        return await show_attempts(request, found, revision, at)
    edges, summaries, aliases, tags, params, types = await asyncio.gather(
        metadata.edges(identity, at=revision),
        read_summaries(metadata, [identity], revision),
        _aliases(metadata, found, revision),
        metadata.tags(identity, at=revision),
        metadata.params(identity, at=revision),
        metadata.backend.types.types_at(revision),
    )
    relatives = RunRelatives()
    if isinstance(found, Execution):
        relatives = await read_relatives(metadata, found, tags, types, revision)
    edges, files = _without_files(found, edges, types)
    groups = {group.title: group for group in await _groups(metadata, found, edges, revision)}
    contexts = [context for _, context in groups.get("Experiments", NO_GROUP).items]
    outputs = groups.get("Outputs", NO_GROUP)
    models = await _read_models(request, outputs, edges, revision)
    if tabulated := {version.id for version in models.versions}:
        others = [(role, other) for role, other in outputs.items if other.id not in tabulated]
        groups["Outputs"] = msgspec.structs.replace(outputs, items=others)
    shown = for_display([found], {identity: RelatedData(tags=tags, params=params)})[identity]
    properties = found.custom | found.properties
    return render_page(
        request,
        "object.html",
        title=found.label,
        of=found,
        groups=[group for group in groups.values() if group.items or group.more],
        outputs=outputs,
        producers=[run for _, run in groups.get("Produced by", NO_GROUP).items],
        models=models,
        files=files,
        aliases=aliases,
        checks=decode_checks(tags),
        experiment=choose_home(contexts) or min(contexts, key=lambda each: each.id, default=None),
        relatives=relatives,
        mlflow_id=found.mlflow_id if isinstance(found, Execution) else "",
        params=shown.params,
        properties={name: value for name, value in properties.items() if not is_internal(f"custom.{name}")},
        revision=revision,
        at=at,
        **_tag_sections(tags, relatives),
        **await _metric_section(request, found, summaries[identity], types, revision, is_fork=bool(relatives.source)),
    )


async def _metric_section(
    request: Request,
    of: AnyObject,
    summaries: Mapping[str, MetricSummary],
    types: Sequence[TypeDef],
    revision: int,
    *,
    is_fork: bool,
) -> dict[str, Any]:
    """Choose the metrics to show: an object's own, or for an experiment without any, those of its best runs."""
    if of.kind == "context" and not summaries:
        listed = await read_best_runs(request, of.id, types, revision)
        metrics = search_metrics(request, listed.names, listed.metric)
        return {"listed": listed, "metrics": metrics, "curves": metrics.names}
    metrics = search_metrics(request, summaries)
    curves = [name for name in metrics.names if is_fork or has_curve(summaries[name])]
    return {"summaries": summaries, "metrics": metrics, "curves": curves}


async def _read_models(request: Request, outputs: Group, edges: Sequence[Edge], revision: int) -> RunModels:
    """Tabulate the models among the listed outputs, or among all outputs if the request sorts them."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    order = request.query_params.get("order", "")
    candidates: Sequence[AnyObject | None] = [other for _, other in outputs.items]
    if order and outputs.more:
        candidates = await metadata.backend.reader.objects_at(
            [edge.target for edge in edges if edge.kind == "output"], revision
        )
    versions = await VersionMetrics(metadata.backend).complete(list(filter(is_model_version, candidates)), revision)
    return tabulate_models(versions, order, NEIGHBOURS_MAX)


def _tag_sections(tags: dict[str, str], relatives: RunRelatives) -> dict[str, Any]:
    """Distribute an object's tags over the sections of its page, so that none is shown twice."""
    traceback = tracebacks_of(tags)
    later_failure = tags.pop(LATER_FAILURE_TAG, "")
    note = tags.pop(note_tag(tags), "")
    tags = {name: text for name, text in tags.items() if not is_internal(f"tags.{name}")}
    if relatives.source and relatives.source.run:
        tags = {name: text for name, text in tags.items() if not name.startswith(FORK_TAGS)}
    system = {name: tags.pop(name) for name in list(tags) if name.startswith(SYSTEM_TAGS)}
    return {"note": note, "traceback": traceback, "later_failure": later_failure, "tags": tags, "system_tags": system}


async def _aliases(metadata: AsyncMetadata, found: AnyObject, revision: int) -> list[str]:
    return sorted(await metadata.aliases(found, at=revision)) if found.kind == "artifact" else []


def _without_files(of: AnyObject, edges: list[Edge], types: Sequence[TypeDef]) -> tuple[list[Edge], int]:
    """Remove the edges to the logged files of a run or an experiment, which other pages list, and count them."""
    numbers = {each.number for each in types if each.name == FILE_TYPE}
    kept = [
        each
        for each in edges
        if not (each.source == of.id and type_number(each.target) in numbers and each.kind == "output")
        and not (each.target == of.id and type_number(each.source) in numbers and each.kind == "member")
    ]
    return kept, len(edges) - len(kept)


async def _groups(metadata: AsyncMetadata, of: AnyObject, edges: Sequence[Edge], revision: int) -> list[Group]:
    """Group an object's neighbours by their relation to it."""
    sorted_edges: dict[str, list[tuple[str, int]]] = {title: [] for title in EDGE_HEADINGS.values()}
    for edge in edges:
        here = edge.source == of.id
        sorted_edges[EDGE_HEADINGS[edge.kind, here]].append((edge.role, edge.target if here else edge.source))

    async def group(title: str, neighbours: list[tuple[str, int]]) -> Group:
        listed = sorted(neighbours, key=lambda neighbour: -neighbour[1])[:NEIGHBOURS_MAX]
        others = await metadata.backend.reader.objects_at([identity for _, identity in listed], revision)
        items = [(role, other) for (role, _), other in zip(listed, others, strict=True) if other is not None]
        return Group(title=title, items=items, more=len(neighbours) - len(listed))

    return await asyncio.gather(*(group(title, neighbours) for title, neighbours in sorted_edges.items() if neighbours))
