"""The choice of an HTTP proxy for file transfers.

It is opt-in, because many machines name a proxy that does not reach their own network.
"""

from __future__ import annotations

import base64
import os
import urllib.request
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from replica.client.transport.tls import is_loopback
from synod.filestore.errors import ContentError

PROXY_VARIABLE: Final = "SYNOD_USE_PROXY"


class Proxy(NamedTuple):
    """A forward proxy, and the headers that only it receives."""

    host: str
    port: int
    headers: dict[str, str]


def proxy_for(url: str) -> Proxy | None:
    """Return the proxy for a request, if there is one and it is enabled. Raises `ContentError`."""
    setting = _configured_proxy(url) if _is_enabled() else ""
    if not setting:
        return None
    with suppress(ValueError):
        parts, headers = urlsplit(setting if "://" in setting else f"http://{setting}"), {}
        if parts.username is not None:
            credential = f"{unquote(parts.username)}:{unquote(parts.password or '')}".encode()
            headers["Proxy-Authorization"] = f"Basic {base64.b64encode(credential).decode()}"
        if parts.scheme == "http" and parts.hostname:
            return Proxy(parts.hostname, parts.port or 80, headers)
    variable = f"{urlsplit(url).scheme.upper()}_PROXY"  # its value may hold a password
    raise ContentError(f"nothing was sent: with {PROXY_VARIABLE}, {variable} must be http://[USER:PASSWORD@]HOST:PORT")


def proxy_hint(url: str) -> str:
    """Return what to append to the reason of a failed connection."""
    if proxy := proxy_for(url):
        return f", through the proxy {proxy.host}:{proxy.port}"
    return f"; to use this machine's HTTP proxy, set {PROXY_VARIABLE}=1" if _configured_proxy(url) else ""


def _is_enabled() -> bool:
    return os.environ.get(PROXY_VARIABLE, "").lower() not in {"", "0", "false", "no", "off"}


def _configured_proxy(url: str) -> str:
    parts = urlsplit(url)
    if parts.scheme != "https" and is_loopback(parts.netloc):
        return ""  # the request may have a token in plain text
    setting = urllib.request.getproxies().get(parts.scheme, "")
    return "" if not setting or urllib.request.proxy_bypass(parts.netloc) else setting
