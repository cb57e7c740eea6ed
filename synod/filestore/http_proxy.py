"""The choice of an HTTP proxy for file transfers.

It is opt-in, because many machines name a proxy that does not reach their own network.
"""

from __future__ import annotations

import os
import urllib.request
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from replica.text.addresses import is_loopback
from synod.filestore.errors import ContentError

PROXY_VARIABLE: Final = "SYNOD_USE_PROXY"


def proxy_for(url: str) -> str:
    """Return the URL of the proxy for a request, if there is one and it is enabled. Raises `ContentError`."""
    setting = _configured_proxy(url) if _is_enabled() else ""
    if not setting:
        return ""
    proxy = setting if "://" in setting else f"http://{setting}"
    with suppress(ValueError):
        if (parts := urlsplit(proxy)).scheme == "http" and parts.hostname and parts.port != 0:
            return proxy
    variable = f"{urlsplit(url).scheme.upper()}_PROXY"  # its value may hold a password
    raise ContentError(f"nothing was sent: with {PROXY_VARIABLE}, {variable} must be http://[USER:PASSWORD@]HOST:PORT")


def proxy_hint(url: str) -> str:
    """Return what to append to the reason of a failed connection."""
    if proxy := proxy_for(url):
        return f", through the proxy {urlsplit(proxy).netloc.rpartition('@')[2]}"
    return f"; to use this machine's HTTP proxy, set {PROXY_VARIABLE}=1" if _configured_proxy(url) else ""


def _is_enabled() -> bool:
    return os.environ.get(PROXY_VARIABLE, "").lower() not in {"", "0", "false", "no", "off"}


def _configured_proxy(url: str) -> str:
    parts = urlsplit(url)
    if parts.scheme != "https" and is_loopback(parts.netloc):
        return ""  # the request may have a token in plain text
    setting = urllib.request.getproxies().get(parts.scheme, "")
    return "" if not setting or urllib.request.proxy_bypass(parts.netloc) else setting
