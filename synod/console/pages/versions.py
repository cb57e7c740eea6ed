"""The console's pages of versioned assets (models, data sets, packages) and their aliases."""

from __future__ import annotations

import asyncio

from starlette.requests import Request
from starlette.responses import Response

from synod.console.rendering import render_page
from synod.metadata import AsyncMetadata


async def assets(request: Request) -> Response:
    """List all assets, or the versions of one whose name cannot appear in a URL path."""
    if name := request.query_params.get("name", ""):
        return await _render_versions(request, name)
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    found, aliases = await asyncio.gather(metadata.backend.assets.with_latest(revision), metadata.aliases(at=revision))
    targets = await metadata.backend.reader.objects_at(list(aliases.values()), revision)
    pointing = [(name, target) for name, target in zip(aliases, targets, strict=True) if target is not None]
    verdicts = await metadata.backend.checks.verdicts((latest for _, latest in found if latest), revision)
    return render_page(
        request, "assets.html", title="Versions", assets=found, verdicts=verdicts, aliases=pointing, revision=revision
    )


async def versions(request: Request) -> Response:
    """List the versions of one asset, newest first."""
    return await _render_versions(request, request.path_params["name"])


async def _render_versions(request: Request, name: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    asset = await metadata.asset(name, at=revision)
    published, drafts = await asyncio.gather(metadata.versions(name, at=revision), metadata.drafts(name, at=revision))
    items = [*drafts[::-1], *published[::-1]]
    aliases = await asyncio.gather(*(metadata.aliases(each, at=revision) for each in items))
    edges = await asyncio.gather(*(metadata.edges(each, at=revision) for each in items))
    users = [sum(edge.source == each.id for edge in some) for each, some in zip(items, edges, strict=True)]
    return render_page(
        request,
        "versions.html",
        title=asset.name,
        asset=asset,
        rows=list(zip(items, map(sorted, aliases), users, strict=True)),
        verdicts=await metadata.backend.checks.verdicts(items, revision),
        revision=revision,
    )
