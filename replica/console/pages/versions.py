"""Data sets, annotations, splits, packages and models with their versions, aliases, and who uses them."""

from __future__ import annotations

import asyncio

from starlette.requests import Request
from starlette.responses import Response

from replica.console.rendering import page
from replica.metadata import AsyncMetadata


async def assets(request: Request) -> Response:
    """All that has versions, or those of a name that no path can hold."""
    if name := request.query_params.get("name", ""):
        return await _of(request, name)
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    found, aliases = await asyncio.gather(metadata.assets(at=revision), metadata.aliases(at=revision))
    targets = await metadata.objects_at(list(aliases.values()), revision)
    pointing = [(name, target) for name, target in zip(aliases, targets, strict=True) if target is not None]
    return page(request, "assets.html", title="Versions", assets=found, aliases=pointing, revision=revision)


async def versions(request: Request) -> Response:
    """The versions of one asset, the newest first."""
    return await _of(request, request.path_params["name"])


async def _of(request: Request, name: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    asset = await metadata.asset(name, at=revision)
    published, drafts = await asyncio.gather(metadata.versions(name, at=revision), metadata.drafts(name, at=revision))
    items = [*drafts[::-1], *published[::-1]]
    aliases = await asyncio.gather(*(metadata.aliases(each, at=revision) for each in items))
    edges = await asyncio.gather(*(metadata.edges(each, at=revision) for each in items))
    users = [sum(edge.source == each.id for edge in some) for each, some in zip(items, edges, strict=True)]
    return page(
        request,
        "versions.html",
        title=asset.name,
        asset=asset,
        rows=list(zip(items, map(sorted, aliases), users, strict=True)),
        revision=revision,
    )
