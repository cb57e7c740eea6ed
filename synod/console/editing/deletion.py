"""Permanent deletion from the console: a dry run to confirm, then the deletion and its result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from synod.console.artifacts.scope import removable_locations
from synod.console.rendering import render_page
from synod.console.web.forms import local_path, read_form, referring_path
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.space.collector import Policy
from synod.metadata.maintenance.space.deleter import delete_selection
from synod.metadata.maintenance.space.planner import Scope
from synod.metadata.maintenance.space.reports import describe_deletion
from synod.metadata.model import AnyObject, is_deleted
from synod.metadata.storage.file_paths import to_location

_TABLES: Final = {"execution": "/runs", "artifact": "/artifacts", "context": "/experiments"}


async def delete_object(request: Request) -> Response:
    """Delete the run, experiment or artifact that the URL names."""
    form = await read_form(request)
    target = await request.state.visitor.metadata.get(request.path_params["id"])
    back = local_path(form["next"]) if "next" in form else referring_path(request)
    return await delete_permanently(request, form, [target], _TABLES[target.kind] if "confirmed" in form else back)


async def delete_permanently(
    request: Request, form: Mapping[str, str], targets: Sequence[AnyObject], back: str
) -> Response:
    """Show what a deletion would remove, or apply it if the form is confirmed. Outputs that are in use stay."""
    metadata: AsyncMetadata = request.state.visitor.metadata

    async def select(revision: int) -> list[int]:
        # Runs are deleted from the view "Deleted", so one that was restored meanwhile stays.
        current = await metadata.backend.reader.objects_at([target.id for target in targets], revision)
        return [obj.id for obj in current if obj is not None and (obj.kind != "execution" or is_deleted(obj))]

    # Any writer can set a URI, and the console's access to storage is not the visitor's.
    root = request.app.state.artifacts
    policy = Policy(
        roots=(to_location(root.uri),), allows=await removable_locations(root, metadata.keys.prefix.decode())
    )
    scope = Scope(cascade=targets[0].kind == "context", keep="models" if form.get("keep") == "models" else "used")
    report = await delete_selection(metadata.backend, select, scope, policy, dry_run="confirmed" not in form)
    return render_page(
        request,
        "deletion.html",
        targets=targets,
        report=report,
        lines=[*describe_deletion(report), *report.errors],
        every="all" in form,
        keep=scope.keep,
        back=back,
    )
