"""Decides which web pages may call MLflow's API: only the console's own, and only if it serves MLflow's UI."""

from __future__ import annotations

from typing import Final

from starlette.datastructures import Headers

from synod.metadata.mlflow.api.errors import MlflowError

_CODE_DESTINATIONS: Final = frozenset({"script", "worker", "sharedworker", "serviceworker", "style"})
"""An uploaded file has the console's origin, so the content security policy would let a page load it as code."""


def check_page_access(headers: Headers, *, serves_ui: bool) -> bool:
    """Return True for a request from one of the console's pages, and False for one from no web page.

    Raises `MlflowError` for any other. Over plain HTTP browsers send no `Sec-Fetch-Site`, and a page can withhold its
    referrer. Its GET then counts as a program's, so the session cookie is ignored.
    """
    site, page = headers.get("sec-fetch-site"), headers.get("origin", headers.get("referer"))
    if site is None and page is not None:
        is_own = page.lower().split("/")[2:3] == [headers.get("host", "").lower()]
    else:
        is_own = site == "same-origin"
    if serves_ui and is_own and headers.get("sec-fetch-dest") not in _CODE_DESTINATIONS:
        return True
    if site in {None, "none"} and "origin" not in headers:
        return False
    raise MlflowError(
        "PERMISSION_DENIED", "No web page but this console's MLflow UI can call this API. Nothing was changed."
    )
