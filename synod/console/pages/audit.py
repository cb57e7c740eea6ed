"""The console's audit log page."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from synod.console.pages.query_params import integer_param
from synod.console.rendering import render_page
from synod.metadata import AsyncMetadata
from synod.metadata.storage.audit import latest_records

ROWS: Final = 100


async def trail(request: Request) -> Response:
    """Render one page of the audit log, newest first."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    before = integer_param(request, "before", 0)
    revision = await metadata.revision()
    records, more = await latest_records(metadata.backend.db, ROWS, before=before or None, at=revision)
    touched = list(dict.fromkeys(identity for each in records for identity in each.objects))
    objects = dict(zip(touched, await metadata.backend.reader.objects_at(touched, revision), strict=True))
    return render_page(
        request,
        "audit.html",
        title="Audit log",
        records=records,
        objects=objects,
        more=more,
        first_page=not before,
        revision=revision,
    )
