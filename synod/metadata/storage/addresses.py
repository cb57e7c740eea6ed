"""Stored addresses: the location of an artifact's files, relative to an artifact root.

From layout 3 on, a file, model or data set inside the writer's artifact root is stored as its path in the root, and
the place where the root was. The clients of one store may have different roots, so a path alone would be ambiguous. A
reader resolves the path against its own root if the files have moved there, and otherwise against the recorded one.

Artifacts of users' types keep their URI as given. Only those can have an index of URIs, so no index depends on a root.

The stored form is ``00 PATH 00 ROOT``. It needs no other key to be decoded, so histories and watches resolve it too.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from replica.system.platforms import home, native_path

MARK: Final = "\0"
"""A relative address is ``MARK path MARK root``."""

ROOT_VARIABLE: Final = "SYNOD_ARTIFACTS"

_LOCAL: Final = "file:///"


def artifact_location() -> str:
    """``SYNOD_ARTIFACTS``, a directory or an fsspec URL; by default ``artifacts`` in the home directory."""
    return os.environ.get(ROOT_VARIABLE) or str(home() / "artifacts")


@contextmanager
def process_root(location: str | None) -> Iterator[None]:
    """Make a location, if one is given, the artifact root of the whole process. For a command's ``--artifacts``."""
    before = os.environ.get(ROOT_VARIABLE)
    os.environ[ROOT_VARIABLE] = location or before or ""
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(ROOT_VARIABLE, None)
        else:
            os.environ[ROOT_VARIABLE] = before


def root_uri(location: str | os.PathLike[str] | None = None) -> str:
    """Return the absolute URI, with a final slash, of a directory or URL; by default of this process's root."""
    text = os.fspath(location or artifact_location())
    if text.startswith("file:") and (parts := urlsplit(text)).netloc in {"", "localhost"}:
        text = unquote(parts.path)
    elif "://" in text:
        return text.removesuffix("/") + "/"
    return Path(native_path(text)).expanduser().resolve().as_uri().removesuffix("/") + "/"


def to_address(uri: str, roots: Iterable[str]) -> str:
    """Return the stored form of a URI: relative to the first of the roots that contains it."""
    for root in roots:
        if uri.startswith(root) and (path := uri.removeprefix(root)) and ".." not in unquote(path).split("/"):
            return f"{MARK}{path}{MARK}{root}"
    return f"{MARK}{uri}{MARK}" if uri.startswith(MARK) else uri


def split_address(address: str) -> tuple[str, str]:
    """Return the recorded root and the path of an address. An absolute one has an empty root."""
    path, mark, root = address[1:].rpartition(MARK)
    return (root, path) if mark and address.startswith(MARK) else ("", address)


def to_uri(address: str) -> str:
    """Resolve an address. If it was written under another directory than this process's root, that takes a stat."""
    root, path = split_address(address)
    if root.startswith(_LOCAL):
        own = own_root_uri()
        if own != root and own.startswith(_LOCAL) and _exists(own + path) and not _exists(root + path):
            return own + path
    return root + path


def own_root_uri() -> str:
    """Like `root_uri` for this process's root. An absolute path is resolved once."""
    location = artifact_location()
    return _cached_root_uri(location) if os.path.isabs(location) else root_uri(location)


_cached_root_uri: Final = functools.lru_cache(maxsize=8)(root_uri)


def _exists(uri: str) -> bool:
    return os.path.exists(native_path(unquote(uri.removeprefix("file://"))))
