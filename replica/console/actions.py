"""The console's write actions (aliases, tags, notes, archiving): one transaction each, authorized as the visitor."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.console.forms import read_form, referring_path
from replica.console.rendering import redirect
from replica.metadata import AsyncMetadata
from replica.metadata.objects.tags import NOTE

Action = Callable[[AsyncMetadata, int, dict[str, str]], Awaitable[object]]


async def apply_action(request: Request) -> Response:
    """Apply a submitted form, and redirect to the page that it came from."""
    fields = await read_form(request)
    action = ACTIONS.get(request.path_params["what"])
    if action is None:
        raise HTTPException(404, "Nothing was changed: unknown action")
    await action(request.state.visitor.metadata, request.path_params["id"], fields)
    return redirect(request, referring_path(request))


async def _alias(metadata: AsyncMetadata, identity: int, fields: dict[str, str]) -> None:
    await metadata.alias(fields.get("alias", "").strip(), identity)


async def _remove_alias(metadata: AsyncMetadata, identity: int, fields: dict[str, str]) -> None:
    await metadata.alias(fields.get("alias", ""), None, if_current=identity)


async def _archive(metadata: AsyncMetadata, identity: int, _fields: dict[str, str]) -> None:
    await metadata.archive(identity)


async def _unarchive(metadata: AsyncMetadata, identity: int, _fields: dict[str, str]) -> None:
    await metadata.unarchive(identity)


async def _tag(metadata: AsyncMetadata, identity: int, fields: dict[str, str]) -> None:
    await metadata.tag(identity, {fields.get("name", "").strip(): fields.get("value", "")})


async def _remove_tag(metadata: AsyncMetadata, identity: int, fields: dict[str, str]) -> None:
    await metadata.tag(identity, {fields.get("name", ""): None})


async def _note(metadata: AsyncMetadata, identity: int, fields: dict[str, str]) -> None:
    await metadata.tag(identity, {NOTE: fields.get("text", "").strip() or None})


ACTIONS: Final[dict[str, Action]] = {
    "alias": _alias,
    "remove-alias": _remove_alias,
    "archive": _archive,
    "unarchive": _unarchive,
    "tag": _tag,
    "remove-tag": _remove_tag,
    "note": _note,
}
