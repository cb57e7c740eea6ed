"""HTTP responses for artifact files. A browser never runs their content in the console's origin."""

from __future__ import annotations

import asyncio
import mimetypes
import re
from typing import Final
from urllib.parse import quote

from starlette.responses import Response, StreamingResponse

from replica.console.artifacts.root import ArtifactRoot, read_chunks

IMAGE_TYPES: Final = frozenset({"image/png", "image/jpeg", "image/gif", "image/webp", "image/bmp", "image/svg+xml"})
"""The types that keep their name, so that ``<img>`` can show them. An SVG image runs no script there."""

HEADERS: Final = {
    "content-security-policy": "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:",
    "x-content-type-options": "nosniff",
    "cross-origin-resource-policy": "same-origin",
    "accept-ranges": "bytes",
}

DOWNLOAD: Final = "attachment"

_RANGE: Final = re.compile(r"bytes=([0-9]{0,18})-([0-9]{0,18})")


def image_type(name: str) -> str | None:
    """Return the media type of an image file, and None for any other file."""
    media_type, compression = mimetypes.guess_type(f"file.{name.rpartition('.')[2]}")
    return media_type if media_type in IMAGE_TYPES and compression is None else None


async def file_response(root: ArtifactRoot, path: str, *, name: str = "", byte_range: str = "") -> Response:
    """Stream a file as a download. ``byte_range`` is the request's ``Range`` header. Raises as `ArtifactRoot`."""
    file, size = await asyncio.to_thread(root.open, path)
    name = (name or path).rpartition("/")[2]
    headers = {**HEADERS, "content-disposition": f"{DOWNLOAD}; filename*=UTF-8''{quote(name, safe='')}"}
    start, end, status = 0, size, 200
    if (requested := _RANGE.fullmatch(byte_range)) and any(requested.groups()):
        first, last = requested.groups()
        start = int(first) if first else max(0, size - int(last))
        end = min(size, int(last) + 1) if first and last else size
        if start >= end:
            file.close()
            return Response(status_code=416, headers={"content-range": f"bytes */{size}"})
        status, headers["content-range"] = 206, f"bytes {start}-{end - 1}/{size}"
    headers["content-length"] = str(end - start)
    media_type = image_type(name) or "application/octet-stream"
    return StreamingResponse(read_chunks(file, start, end), status, headers, media_type)
