"""HTTP responses for artifact files. A browser never runs their content in the console's origin."""

from __future__ import annotations

import asyncio
import itertools
import mimetypes
import re
import unicodedata
import weakref
from collections.abc import Iterator
from typing import IO, Final
from urllib.parse import quote

from starlette.responses import Response

from synod.console.artifacts.root import ArtifactRoot
from synod.console.web.streaming import ClosingResponse
from synod.filestore.sources import STREAM_BYTES

IMAGE_TYPES: Final = frozenset({"image/png", "image/jpeg", "image/gif", "image/webp", "image/bmp", "image/svg+xml"})
"""The types that ``<img>`` can show. An SVG image runs no script there."""

HEADERS: Final = {
    "content-security-policy": "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:",
    "x-content-type-options": "nosniff",
    "cross-origin-resource-policy": "same-origin",
    "accept-ranges": "bytes",
}

DOWNLOAD: Final = "attachment"

_TEXT_EXTENSION: Final = re.compile(
    r"cf|cfg|cnf|conf|csv|env|err|hocon|ini|ipynb|js|jsonl?|log|md|mlmodel|mlproject|prop|properties|py3?|rst|toml|tsv"
    r"|txt|xml|ya?ml"
)
"""What MLflow's server sends as plain text."""

_SUBRESOURCE_TYPE: Final = re.compile(r"(java|ecma|j|live)script|/css|/wasm|xsl")
"""A page could load these, and the sandbox applies only to documents."""

_RANGE: Final = re.compile(r"bytes=([0-9]{0,18})-([0-9]{0,18})")


def image_type(name: str) -> str | None:
    """Return the media type of an image file, and None for any other file."""
    media_type, compression = mimetypes.guess_type(f"file.{name.rpartition('.')[2]}")
    return media_type if media_type in IMAGE_TYPES and compression is None else None


def content_type(name: str) -> str:
    """Return a file's media type as MLflow does, except that scripts and style sheets are plain text."""
    base = name.rpartition("/")[2].lower()
    guessed = mimetypes.guess_type(f"/{quote(base)}")[0] or "application/octet-stream"
    is_text = _TEXT_EXTENSION.fullmatch(base.rpartition(".")[2]) or _SUBRESOURCE_TYPE.search(guessed)
    return "text/plain" if is_text else guessed


def content_disposition(name: str) -> str:
    """Return the header that makes a browser save a file (RFC 6266), with an ASCII name for simple clients."""
    base = name.rpartition("/")[2]
    letters = "".join(each for each in unicodedata.normalize("NFKD", base) if not unicodedata.combining(each))
    plain = re.sub(r'[^ -~]|["%/\\]', "_", letters)
    header = f"{DOWNLOAD}; filename=" + (plain if re.fullmatch(r"[\w.+~-]+", plain) else f'"{plain}"')
    return header if plain == base else f"{header}; filename*=UTF-8''{quote(base, safe='')}"


async def file_response(root: ArtifactRoot, path: str, *, name: str = "", byte_range: str = "") -> Response:
    """Stream a file as a download. ``byte_range`` is the request's ``Range`` header. Raises as `ArtifactRoot`."""
    return await asyncio.to_thread(_open_response, root, path, name or path, byte_range)


def _open_response(root: ArtifactRoot, path: str, name: str, byte_range: str) -> Response:
    headers = {**HEADERS, "content-disposition": content_disposition(name), "content-type": content_type(name)}
    if headers["content-type"].startswith("text/"):
        headers["content-type"] += "; charset=utf-8"
    file, size = root.open(path)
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
    return _FileRange(file, start, end, status, headers)


class _FileRange(ClosingResponse):
    """A response that owns an open file, and closes it even if it is never sent."""

    def __init__(self, file: IO[bytes], start: int, end: int, status: int, headers: dict[str, str]) -> None:
        self._close_file = weakref.finalize(self, file.close)
        chunks = _read_chunks(file, start, end)
        first = next(chunks, b"")  # once the status is sent, a failing storage can only break the connection
        super().__init__(itertools.chain([first], chunks), status, headers)

    async def close(self) -> None:
        self._close_file()
        await super().close()


def _read_chunks(file: IO[bytes], start: int, end: int) -> Iterator[bytes]:
    file.seek(start)
    while start < end and (chunk := file.read(min(STREAM_BYTES, end - start))):
        start += len(chunk)
        yield chunk
