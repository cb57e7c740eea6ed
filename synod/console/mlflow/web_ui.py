"""Serves MLflow's web UI from the static files of an installed ``mlflow`` package, which is never imported."""

from __future__ import annotations

import re
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

from replica.client.errors import InvalidArgument
from replica.extras import install_packages_command

UI_PATH: Final = "/mlflow-ui"
"""Without a trailing slash, so that the UI's relative URLs lead to the API."""

PAGE_POLICY: Final = (
    "default-src 'none'; script-src 'self' 'unsafe-eval'; worker-src 'self' blob:; connect-src 'self' blob: data:; "
    "img-src 'self' data: blob:; media-src 'self' data: blob:; font-src 'self' data:; manifest-src 'self'; "
    "style-src 'self' 'unsafe-inline'; frame-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
)
"""No inline script runs. The parallel coordinates plot compiles its WebGL calls with ``eval``."""

PREVIEW_POLICY: Final = (
    "sandbox allow-scripts; default-src https: data: blob: 'unsafe-inline' 'unsafe-eval'; frame-ancestors 'self'"
)
"""An HTML artifact runs in an opaque origin. Plotly's figures, for example, load their library from a CDN."""

_PREVIEW_PAGE: Final = """<!doctype html><script>
onmessage = async ({ source, data }) => {
  if (source !== parent) return;
  document.write(await data.text());
  document.close();
};
</script>"""

_OWN_SCRIPTS: Final = (
    '<script src="static/mlflow-previews.js"></script><script src="static/mlflow-defaults.js"></script>'
)
_BUILD: Final = "server/js/build"
_HASHED_NAME: Final = re.compile(r"\.[0-9a-f]{8,}\.")


def find_build(directory: str) -> Path:
    """Return the UI's static files in a directory, or else in this environment. Raises `InvalidArgument`."""
    if directory:
        root = Path(directory).expanduser()
        packages = [root, root / "mlflow", root / "Lib/site-packages/mlflow", *root.glob("lib/*/site-packages/mlflow")]
        builds = [root, *(package / _BUILD for package in packages)]
    else:
        spec = find_spec("mlflow")
        builds = [Path(spec.origin).parent / _BUILD] if spec and spec.origin else []
    for build in builds:
        if (build / "index.html").is_file() and (build / "asset-manifest.json").is_file():
            return build
    raise InvalidArgument(
        f"MLflow's web UI is not in {directory or 'this environment'} (mlflow-skinny has none). Give --mlflow-ui the "
        f"directory of an environment that has mlflow, or install it here: {install_packages_command(['mlflow'])}"
    )


class WebUi:
    """The page and the static files of one build of the UI."""

    def __init__(self, build: Path) -> None:
        self._build = build
        index = (build / "index.html").read_text(encoding="utf-8")
        self._index = index.replace("<script", f"{_OWN_SCRIPTS}<script", 1)

    @property
    def public_routes(self) -> list[BaseRoute]:
        """The routes that hold no data, and need no sign-in."""
        files = GZipMiddleware(_CachedFiles(directory=self._build), compresslevel=1)
        return [Mount("/static-files", files), Route(f"{UI_PATH}/preview", _preview)]

    async def page(self, request: Request) -> Response:
        """Return the UI's only page."""
        await request.state.visitor.metadata.revision()  # a visitor who must sign in gets the form
        return HTMLResponse(self._index, headers={"content-security-policy": PAGE_POLICY})


class _CachedFiles(StaticFiles):
    async def get_response(self, path: str, scope: Scope) -> Response:
        response = await super().get_response(path, scope)
        response.headers["cache-control"] = "max-age=31536000, immutable" if _HASHED_NAME.search(path) else "no-cache"
        return response


async def _preview(_request: Request) -> Response:
    return HTMLResponse(_PREVIEW_PAGE, headers={"content-security-policy": PREVIEW_POLICY})
