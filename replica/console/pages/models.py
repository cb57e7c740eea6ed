"""The console's model registry: models, and their versions with stages, aliases and the producing runs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from replica.console.columns import SYSTEM_METRICS, SYSTEM_TAGS
from replica.console.pages.query_params import integer_param
from replica.console.related import read_summaries
from replica.console.rendering import render_page
from replica.metadata import Artifact, Asset, AsyncMetadata, Execution, NotFound, UnknownType
from replica.metadata.mlflow.models.mapping import DESCRIPTION_TAG, STAGE_TAG, stage_of, visible_tags
from replica.metadata.mlflow.models.reader import is_registered
from replica.metadata.model import PURGED, REGISTERED_MODEL_TYPE
from replica.metadata.storage.keys import ALIAS, EDGE_CODES

PER_PAGE: Final = 50

METRICS_MAX: Final = 4
"""Metrics of the producing runs that the table of versions shows."""


class ModelVersion(msgspec.Struct, frozen=True, kw_only=True):
    """A version of a model, with what is stored beside it."""

    artifact: Artifact
    stage: str
    description: str
    aliases: dict[str, str]
    """The displayed name of each alias, by its full name."""


async def models(request: Request) -> Response:
    """List the models, or the versions of one whose name cannot appear in a URL path."""
    if name := request.query_params.get("name", ""):
        return await _render_model(request, name)
    metadata: AsyncMetadata = request.state.visitor.metadata
    search, skipped = request.query_params.get("search", ""), integer_param(request, "skip", 0)
    revision = await metadata.revision()
    assets = [
        each
        for each in await metadata.assets(kind="model", at=revision)
        if is_registered(each) and search.strip().casefold() in each.name.casefold()
    ]

    async def row(asset: Asset) -> tuple[Asset, str, list[ModelVersion]]:
        tags, versions = await asyncio.gather(
            _model_tags(metadata, asset, revision), _versions(metadata, asset, revision)
        )
        return asset, tags.get(DESCRIPTION_TAG, ""), versions

    return render_page(
        request,
        "models.html",
        title="Models",
        rows=await asyncio.gather(*map(row, assets[skipped : skipped + PER_PAGE])),
        search=search,
        skipped=skipped,
        total=len(assets),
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
    tags, versions = await asyncio.gather(_model_tags(metadata, asset, revision), _versions(metadata, asset, revision))
    listed = versions[skipped : skipped + PER_PAGE]
    runs = await asyncio.gather(*(_producer(metadata, each.artifact, revision) for each in listed))
    summaries = await read_summaries(metadata, list({run.id: None for run in runs if run}), revision)
    metrics = dict.fromkeys(name for some in summaries.values() for name in some if not name.startswith(SYSTEM_METRICS))
    return render_page(
        request,
        "model.html",
        title=asset.name,
        asset=asset,
        description=tags.pop(DESCRIPTION_TAG, ""),
        tags={each.key: each.value for each in visible_tags(tags) if not each.key.startswith(SYSTEM_TAGS)},
        rows=[(each, run, summaries[run.id] if run else {}) for each, run in zip(listed, runs, strict=True)],
        metrics=list(metrics)[:METRICS_MAX],
        more_metrics=max(0, len(metrics) - METRICS_MAX),
        skipped=skipped,
        total=len(versions),
        per_page=PER_PAGE,
        revision=revision,
    )


async def _model_tags(metadata: AsyncMetadata, asset: Asset, revision: int) -> dict[str, str]:
    try:
        return await metadata.tags(await metadata.by_name(REGISTERED_MODEL_TYPE, asset.name, at=revision), at=revision)
    except (NotFound, UnknownType):
        return {}  # the model was only logged natively


async def _versions(metadata: AsyncMetadata, asset: Asset, revision: int) -> list[ModelVersion]:
    """Return the versions that are not deleted, newest first."""
    artifacts: Sequence[Artifact] = await metadata.versions(asset.name, at=revision)
    artifacts = [each for each in reversed(artifacts) if each.state != PURGED]
    tags, aliases = await asyncio.gather(
        metadata.tags_at([each.id for each in artifacts], revision),
        metadata.fetch_behind([metadata.keys.edges_of(each.id, ALIAS) for each in artifacts], revision),
    )
    return [
        ModelVersion(
            artifact=each,
            stage=stage_of(each, tags[each.id].get(STAGE_TAG)),
            description=tags[each.id].get(DESCRIPTION_TAG, ""),
            aliases={(name := item.value.decode()): _short_alias(asset, name) for item in items},
        )
        for each, items in zip(artifacts, aliases, strict=True)
    ]


def _short_alias(asset: Asset, alias: str) -> str:
    return alias.removeprefix(asset.name) if alias.startswith(f"{asset.name}@") else alias


async def _producer(metadata: AsyncMetadata, version: Artifact, revision: int) -> Execution | None:
    runs = await metadata.backend.reader.neighbours(version, EDGE_CODES["output"][1], revision, Execution)
    return runs[0] if runs else None
