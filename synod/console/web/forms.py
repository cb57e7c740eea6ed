"""Form parsing for the console, with a size limit and a CSRF check."""

from __future__ import annotations

from typing import Final
from urllib.parse import parse_qsl, urlsplit

from starlette.datastructures import ImmutableMultiDict
from starlette.exceptions import HTTPException
from starlette.requests import Request

from synod.console.web.middleware import unverified_origin
from synod.console.web.teams import base_of

FORM_BYTES_MAX: Final = 64 << 10
FIELDS_MAX: Final = 1100
"""Enough for a table's longest page, all selected."""


async def read_form(request: Request, *, names_objects: bool = True) -> ImmutableMultiDict[str, str]:
    """Return a form's fields. Raises `HTTPException` if it is too large or lacks the visitor's CSRF token.

    A form that ``names_objects`` also expires when the cluster is restored.
    """
    _check_origin(request)
    content = bytearray()
    async for part in request.stream():
        content += part
        if len(content) > FORM_BYTES_MAX:
            raise HTTPException(413, f"Nothing was changed: a form has at most {FORM_BYTES_MAX} bytes")
    try:
        pairs = parse_qsl(content.decode("ascii"), keep_blank_values=True, errors="strict", max_num_fields=FIELDS_MAX)
    except ValueError:
        raise HTTPException(400, "Nothing was changed: the form cannot be read") from None
    visitor, form_key = request.state.visitor, dict(pairs).get("form_key", "")
    if not visitor.owns_form(form_key) or (names_objects and not await visitor.is_current_form(form_key)):
        raise HTTPException(403, "Nothing was changed: the form has expired or came from another site. Reload the page")
    # Browsers send every line break as CRLF.
    return ImmutableMultiDict([(name, text.replace("\r\n", "\n")) for name, text in pairs])


def _check_origin(request: Request) -> None:
    """Reject an anonymous write from a host name that is not allowed.

    Behind a proxy that replaces `Host`, a DNS rebinding attack can obtain an anonymous CSRF token. It has no store
    token, so sign-in and signed-in visitors need no such check.
    """
    host = unverified_origin(request.headers)
    if host is None or host in request.app.state.settings.hosts:
        return
    if not host or not (request.state.visitor.signed_in or request.url.path == "/sign-in"):
        raise HTTPException(
            403,
            "Nothing was changed: the request comes from another site. If that is this console behind a proxy, "
            f"start the console with --allow-host {host or 'NAME'}",
        )


def referring_path(request: Request) -> str:
    """Return the path and query of the page that a form came from, without the base path."""
    try:
        parts = urlsplit(request.headers.get("referer", ""))
    except ValueError:
        return "/runs"
    path = parts.path.removeprefix(base_of(request))
    return local_path(path + (f"?{parts.query}" if parts.query else ""))


def local_path(text: str) -> str:
    """Return ``text`` if it is a path within the console, else the home page. Prevents open redirects."""
    return text if text.startswith("/") and not text.startswith(("//", "/\\")) and text.isprintable() else "/runs"
