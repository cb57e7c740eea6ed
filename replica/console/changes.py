"""What visitors may change: each change is one transaction of the store, with the visitor's rights."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import urlsplit

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from replica.console.forms import checked_form, own_path
from replica.metadata import AsyncMetadata
from replica.metadata.objects.tags import NOTE

Change = Callable[[AsyncMetadata, int, dict[str, str]], Awaitable[object]]


async def change(request: Request) -> Response:
    """Carry out what a form asks for, and go back to the page that it stood on."""
    fields = await checked_form(request)
    carry_out = CHANGES.get(request.path_params["what"])
    if carry_out is None:
        raise HTTPException(404, "Nothing was changed: there is no such change")
    await carry_out(request.state.visitor.metadata, request.path_params["id"], fields)
    return RedirectResponse(return_address(request), status_code=303)


def return_address(request: Request) -> str:
    """The page that a form stood on."""
    parts = urlsplit(request.headers.get("referer", ""))
    return own_path(parts.path + (f"?{parts.query}" if parts.query else "")) if parts.path else "/runs"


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


CHANGES: Final[dict[str, Change]] = {
    "alias": _alias,
    "remove-alias": _remove_alias,
    "archive": _archive,
    "unarchive": _unarchive,
    "tag": _tag,
    "remove-tag": _remove_tag,
    "note": _note,
}
