"""The frame in which uploaded Plotly figures are drawn. It has an origin of its own, and cannot use the network.

Its page passes it plotly.js and the figures as messages, so it needs no cookie either.
"""

from __future__ import annotations

import base64
import functools
import hashlib

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from synod.console.rendering import HERE


async def figure_frame(_request: Request) -> Response:
    """Return the frame's document, which is the same for every visitor."""
    document, policy = _document()
    return HTMLResponse(document, headers={"content-security-policy": policy, "x-dns-prefetch-control": "off"})


@functools.cache
def _document() -> tuple[str, str]:
    script = (HERE / "static" / "figure-frame.js").read_text(encoding="utf-8")
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    policy = (
        f"sandbox allow-scripts; default-src 'none'; script-src 'sha256-{digest}' 'unsafe-eval'; "
        "style-src 'unsafe-inline'; img-src data: blob:; form-action 'none'; frame-ancestors 'self'; base-uri 'none'"
    )
    head = '<!doctype html><meta charset="utf-8"><meta name="color-scheme" content="light dark"><title>Figures</title>'
    return f"{head}<body><script>{script}</script>", policy
