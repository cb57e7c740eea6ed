"""Who did what, the newest first."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from replica.console.pages.asked import whole
from replica.console.rendering import page
from replica.metadata import AsyncMetadata
from replica.metadata.storage.audit import latest_records

ROWS: Final = 100


async def trail(request: Request) -> Response:
    """The trail of the store, page by page."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    before = whole(request, "before", 0)
    revision = await metadata.revision()
    records, more = await latest_records(metadata.backend.db, ROWS, before=before or None, at=revision)
    touched = list(dict.fromkeys(identity for each in records for identity in each.objects))
    objects = dict(zip(touched, await metadata.objects_at(touched, revision), strict=True))
    return page(
        request,
        "audit.html",
        title="What happened",
        records=records,
        objects=objects,
        more=more,
        first_page=not before,
        revision=revision,
    )
