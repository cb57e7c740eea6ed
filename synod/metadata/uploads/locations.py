"""Translation between MLflow's artifact URIs and the real locations of files."""

from __future__ import annotations

import os
import re
from typing import Final
from urllib.parse import quote, unquote, unquote_plus

from synod.filestore.drivers import is_chained
from synod.filestore.sources import absolute_uri, local_path
from synod.metadata.model import Artifact, detail_of
from synod.metadata.model.identifiers import PROXY

OBJECT_STORES: Final = ("s3://", "gs://", "gcs://", "abfs://", "az://")
"""Locations that MLflow and fsspec spell alike."""

_PROXY: Final = re.compile(r"mlflow-artifacts:(?://[^/]*)?/*", re.IGNORECASE)
_PROXY_URL: Final = re.compile(r"https?://[^?#]*?/api/2\.0/mlflow-artifacts/artifacts/+([^?#]*)", re.IGNORECASE)


def proxied_path(uri: str) -> str | None:
    """Return the path under the artifact root that a URI names, or None if it does not use the proxy."""
    match = _PROXY.match(uri)
    return None if match is None else unquote(uri[match.end() :]).rstrip("/")


def served_path(uri: str) -> str | None:
    """Like `proxied_path`, and also for the HTTP URL of a proxy, which may be another server's."""
    match = _PROXY_URL.fullmatch(uri)
    return proxied_path(uri) if match is None else unquote(match[1]).rstrip("/")


def proxied_uri(path: str) -> str:
    """The inverse of `proxied_path`. It escapes little, because MLflow's client lists a path without decoding it."""
    return PROXY + re.sub(r"[%?#;\x00-\x1f]", lambda match: quote(match[0]), path)


def to_proxied(uri: str) -> str:
    """Return a proxy's HTTP URL as an ``mlflow-artifacts:`` URI, and any other URI as it is.

    The URL may be another server's. Only a request for its path, or an upload there, shows that it is this one's.
    """
    return proxied_uri(served_path(uri) or "") if _PROXY_URL.fullmatch(uri) else uri


def served_uri(model: Artifact) -> str:
    """Return a logged model's URI. One at a proxy's HTTP URL has none until it moves; see `to_proxied`."""
    return model.uri or proxied_uri(served_path(detail_of(model.custom, "artifact_uri")) or "")


def has_relative_part(uri: str) -> bool:
    """Return True if a URI has a ``.`` or ``..`` component or a zero byte, however often it is decoded."""
    while (decoded := unquote_plus(uri)) != uri:
        uri = decoded
    return "\0" in uri or not {".", ".."}.isdisjoint(re.split(r"[/\\?#;]|:(?=\.)", uri))


def is_inside(path: str | os.PathLike[str], directory: str | os.PathLike[str]) -> bool:
    """Return True if a local path lies in a directory, after following symbolic links."""
    real = os.path.realpath(directory)
    return os.path.commonpath((real, os.path.realpath(path))) == real


class Locations:
    """The URIs of one artifact root, which is a directory or an fsspec URL."""

    def __init__(self, root: str) -> None:
        self.root = absolute_uri(root, directory=True)
        self._local = local_path(self.root)

    def to_native(self, uri: str) -> str:
        """Return the real location of a directory, or an empty string if only MLflow's client can resolve it."""
        if has_relative_part(uri) or ("::" in uri and is_chained(self.root)):
            return ""
        if (path := proxied_path(uri)) is not None:
            return f"{self.root}{path if self._local is None else quote(path)}/" if path else ""
        if uri.startswith(("/", "file:/", *OBJECT_STORES)):
            return (f"file://{quote(uri)}" if uri.startswith("/") else uri).rstrip("/") + "/"
        return ""

    def to_mlflow(self, uri: str) -> str:
        """Return the URI from which MLflow's client downloads a native model, which it expects to be a directory."""
        if not uri.startswith(self.root):
            return uri
        # A logged file is alone in its directory.
        path = uri.removeprefix(self.root).rpartition("/")[0]
        return proxied_uri(unquote(path) if self._local else path) if path else uri

    def escapes(self, uri: str) -> bool:
        """Return True if a proxied URI leaves the root through a symbolic link."""
        path = proxied_path(uri)
        return path is not None and self._local is not None and not is_inside(self._local / path, self._local)
