"""Form parsing for the console, with a size limit and a CSRF check."""

from __future__ import annotations

import hmac
from typing import Final
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.requests import Request

FORM_BYTES_MAX: Final = 64 << 10


async def read_form(request: Request) -> dict[str, str]:
    """Return a form's fields. Raises `HTTPException` if it is too large or lacks the visitor's CSRF token."""
    content = bytearray()
    async for part in request.stream():
        content += part
        if len(content) > FORM_BYTES_MAX:
            raise HTTPException(413, f"Nothing was changed: a form has at most {FORM_BYTES_MAX} bytes")
    try:
        fields = dict(parse_qsl(content.decode("ascii"), keep_blank_values=True, errors="strict", max_num_fields=100))
    except ValueError:
        raise HTTPException(400, "Nothing was changed: the form cannot be read") from None
    if not hmac.compare_digest(fields.pop("form_key", "").encode(), request.state.visitor.form_key.encode()):
        raise HTTPException(403, "Nothing was changed: the form has expired or came from another site. Reload the page")
    # Browsers send every line break as CRLF.
    return {name: text.replace("\r\n", "\n") for name, text in fields.items()}


def local_path(text: str) -> str:
    """Return ``text`` if it is a path within the console, else the home page. Prevents open redirects."""
    return text if text.startswith("/") and not text.startswith(("//", "/\\")) and text.isprintable() else "/runs"
