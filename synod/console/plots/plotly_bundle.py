"""Serves plotly.js from the installed Python package."""

from __future__ import annotations

from pathlib import Path

from starlette.requests import Request
from starlette.responses import FileResponse, Response


async def plotly_script(_request: Request) -> Response:
    """Return the script, cacheable for a day."""
    import plotly

    return FileResponse(
        Path(plotly.__file__).parent / "package_data" / "plotly.min.js",
        media_type="text/javascript",
        headers={"cache-control": "private, max-age=86400"},
    )
