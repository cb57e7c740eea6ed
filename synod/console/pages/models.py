"""The console's model registry: models, and their versions with stages, aliases and the producing runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from synod.console.pages.query_params import integer_param
from synod.console.rendering import render_page
from synod.console.tables.columns import SYSTEM_METRICS, SYSTEM_TAGS
from synod.console.tables.related import read_summaries
from synod.metadata import Artifact, Asset, AsyncMetadata, Execution, NotFound, ProtectionRule
from synod.metadata.assets.models import ModelHead
from synod.metadata.assets.stages import ACTIVE_STAGES, stage_of
from synod.metadata.index.definitions import Partition
from synod.metadata.index.view import View
from synod.metadata.metrics.ranking import METRICS_SHOWN, rank_metrics
from synod.metadata.model import DESCRIPTION_TAG, MODEL_STAGE_TAG
from synod.metadata.query.indexed_models import IndexedModels
from synod.metadata.runs.scores.ordering import (
    describe_doubt,
    ordered_metric,
    sort_versions,
)
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.keys import EdgeCode

T = TypeVar("T")

PER_PAGE: Final = 50

MOVES_MAX: Final = 3200
"""Moves that the page of a history shows at most."""

METRIC_CHOICES_MAX: Final = 200

NEWEST: Final = "-version"


class ModelVersion(msgspec.Struct, frozen=True, kw_only=True):
    """A version of a model, with what is stored beside it."""

    artifact: Artifact
    stage: str
    description: str
    aliases: dict[str, str]
    """The displayed name of each alias, by its full name."""


class VersionPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of a model's versions that are not deleted."""

    listed: list[ModelVersion]
    promoted: list[ModelVersion]
    """Those of the other pages that have an alias or an active stage, newest first."""
    total: int
    revision: int
    doubt: str
    """A warning about the order, if it needs one."""


async def models(request: Request) -> Response:
    """List the models, or the versions of one whose name cannot appear in a URL path."""
    if name := request.query_params.get("name", ""):
        return await _render_model(request, name)
    metadata: AsyncMetadata = request.state.visitor.metadata
    search, skipped = request.query_params.get("search", ""), integer_param(request, "skip", 0)
    backend, indexed, text = metadata.backend, IndexedModels(metadata.backend), search.strip().casefold()

    async def read_page(view: View) -> tuple[list[int], int, int]:
        entries = await view.entries()
        names = await view.values(indexed.name, entries)
        found = sorted((name, entry.key) for name, entry in zip(names, entries, strict=True) if text in name.casefold())
        return [identity for _, identity in found[skipped : skipped + PER_PAGE]], len(found), view.revision

    ids, total, revision = await _read_index(metadata, [indexed.all], await metadata.revision(), read_page)
    heads = await backend.models.heads(await backend.assets.read_assets(ids, revision), revision)

    async def row(head: ModelHead) -> tuple[Asset, str, list[ModelVersion]]:
        page = await _versions(metadata, head.asset, revision, slice(1))
        return head.asset, head.tags.get(DESCRIPTION_TAG, ""), page.listed + page.promoted

    return render_page(
        request,
        "models.html",
        title="Models",
        rows=await asyncio.gather(*map(row, heads)),
        rules=await _rules(metadata, revision),
        search=search,
        skipped=skipped,
        total=total,
        per_page=PER_PAGE,
        revision=revision,
    )


async def model(request: Request) -> Response:
    """List the versions of one model, newest first."""
    return await _render_model(request, request.path_params["name"])


async def _render_model(request: Request, name: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    skipped = integer_param(request, "skip", 0)
    revision = await metadata.revision()
    asset = await metadata.asset(name, at=revision)
    if asset.kind != "model":
        raise NotFound(f"{name!r} is a {asset.kind}, not a model")
    order = request.query_params.get("order") or NEWEST
    sorted_by = ordered_metric(order)
    page = await _versions(metadata, asset, revision, slice(skipped, skipped + PER_PAGE), order)
    listed, revision = page.listed, page.revision
    (head,) = await metadata.backend.models.heads([asset], revision)
    runs = await asyncio.gather(*(_producer(metadata, each.artifact, revision) for each in listed))
    artifacts = [each.artifact for each in listed]
    unrecorded = {run.id: None for version, run in zip(artifacts, runs, strict=True) if run and not version.metrics}
    summaries = await read_summaries(metadata, list(unrecorded), revision)
    of_runs = {name for some in summaries.values() for name in some if not name.startswith(SYSTEM_METRICS)}
    ranked = rank_metrics(of_runs.union(*(version.metrics for version in artifacts)), sorted_by)
    artifacts = await VersionMetrics(metadata.backend).complete(artifacts, revision, ranked[:METRICS_SHOWN])
    metrics = rank_metrics(of_runs.union(*(version.metrics for version in artifacts)), sorted_by)
    promoted = page.promoted + [each for each in listed if each.aliases or each.stage in ACTIVE_STAGES]
    rows = []
    for each, version, run in zip(listed, artifacts, runs, strict=True):
        last_values = summaries[run.id] if run and not version.metrics else {}
        rows.append((msgspec.structs.replace(each, artifact=version), run, last_values))
    return render_page(
        request,
        "model.html",
        title=asset.name,
        asset=asset,
        description=head.tags.pop(DESCRIPTION_TAG, ""),
        tags={tag: text for tag, text in head.tags.items() if not tag.startswith(SYSTEM_TAGS)},
        rows=rows,
        rules=[rule for rule in await _rules(metadata, revision) if rule.model in {None, name}],
        pins=[pin for pin in await metadata.backend.db.pins.pins(revision, name) if pin.members],
        order=order,
        metrics=metrics[:METRICS_SHOWN],
        doubt=page.doubt,
        promoted=sorted(promoted, key=lambda each: (not each.aliases, -each.artifact.created)),
        more_metrics=metrics[METRICS_SHOWN:METRIC_CHOICES_MAX],
        skipped=skipped,
        total=page.total,
        per_page=PER_PAGE,
        revision=revision,
    )


async def promotions(request: Request) -> Response:
    """List the moves of an alias, of a stage, or of all those of a model, newest first."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    name, stage = request.query_params.get("name", ""), request.query_params.get("stage") or None
    limit, revision = min(integer_param(request, "limit", 0) or PER_PAGE, MOVES_MAX), await metadata.revision()
    moves = await metadata.promotions(name, stage=stage, limit=limit + 1, at=revision)
    last = {(move.name, move.stage): move for move in reversed(moves)}
    return render_page(
        request,
        "promotions.html",
        title=f"History of {name}/{stage}" if stage else f"History of {name}",
        name=name,
        stage=stage,
        rows=[(move, move is last[move.name, move.stage]) for move in moves[:limit]],
        more=4 * limit if limit < min(len(moves), MOVES_MAX) else 0,
        revision=revision,
    )


async def _versions(
    metadata: AsyncMetadata, asset: Asset, revision: int, page: slice, order: str = NEWEST
) -> VersionPage:
    indexed = IndexedModels(metadata.backend)

    async def read(view: View) -> tuple[list[int], list[int], int]:
        entries = await view.entries()
        numbers = dict(zip(entries, await view.values(indexed.version_number, entries), strict=True))
        entries = sorted(filter(numbers.get, entries), key=numbers.__getitem__, reverse=True)
        promoted = set(await view.filter(entries, indexed.promoted, bool))
        return [entry.key for entry in entries], [entry.key for entry in entries if entry in promoted], view.revision

    ordered, promoted, revision = await _read_index(metadata, [indexed.versions_of(asset.id)], revision, read)
    doubt = ""
    if order != NEWEST:
        every, metric = await metadata.backend.assets.artifacts(ordered[::-1], revision), ordered_metric(order)
        if order != "version":
            every = await VersionMetrics(metadata.backend).complete(every, revision, [metric] if metric else None)
        ordered, doubt = [version.id for version in sort_versions(every, order)], describe_doubt(every, metric)
    shown = ordered[page]
    ids = list(dict.fromkeys(shown + promoted))
    artifacts, tags, aliases = await asyncio.gather(
        metadata.backend.assets.artifacts(ids, revision),
        metadata.backend.tags.tags_at(ids, revision),
        metadata.backend.aliases.pointing_at(ids, revision),
    )
    artifacts = await metadata.backend.db.pins.with_copies(artifacts, revision)
    as_listed = [msgspec.structs.replace(each, name=f"{asset.name}@{each.version}") for each in artifacts]
    await metadata.backend.db.pins.correct_tags(as_listed, tags, revision)
    named: dict[int, dict[str, str]] = {}
    for alias, target in aliases.items():
        named.setdefault(target, {})[alias] = alias[len(asset.name) :] if alias.startswith(f"{asset.name}@") else alias
    versions = [
        ModelVersion(
            artifact=each,
            stage=stage_of(each, tags[each.id].get(MODEL_STAGE_TAG)),
            description=tags[each.id].get(DESCRIPTION_TAG, ""),
            aliases=named.get(each.id, {}),
        )
        for each in artifacts
    ]
    return VersionPage(
        listed=[each for each in versions if each.artifact.id in shown],
        promoted=[each for each in versions if each.artifact.id not in shown],
        total=len(ordered),
        revision=revision,
        doubt=doubt,
    )


async def _rules(metadata: AsyncMetadata, revision: int) -> Sequence[ProtectionRule]:
    policy = await metadata.backend.db.pins.policy(revision)
    return policy.rules if policy else ()


async def _read_index(
    metadata: AsyncMetadata, partitions: Sequence[Partition], revision: int, use: Callable[[View], Awaitable[T]]
) -> T:
    index = metadata.backend.index
    assert index is not None
    return await index.read(metadata.backend.db, partitions, revision, use)


async def _producer(metadata: AsyncMetadata, version: Artifact, revision: int) -> Execution | None:
    runs = await metadata.backend.reader.neighbours(version, EdgeCode.PRODUCERS, revision, Execution)
    return runs[0] if runs else None
