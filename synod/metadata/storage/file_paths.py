"""The paths under which Synod writes files, and the *file group* that a URI points into. No I/O.

A file group is a directory with a unique name. It is recognized in any URI, so records about it depend on no root.

| Kind | Path in the root | Holds |
| --- | --- | --- |
| ``upload`` | ``stores/STORE/RUN/UPLOAD`` | one logged file, model or data frame; written once |
| ``mlflow`` | ``EXPERIMENT/RUN/artifacts``, ``EXPERIMENT/models/MODEL/artifacts`` | what MLflow's clients upload |
| ``legacy`` | ``models/NAME-DIGEST``, ``runs/RUN/NAME-DIGEST`` | an upload of an earlier release; stores share it |
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from functools import lru_cache
from typing import Final, Literal, NamedTuple, TypeAlias
from urllib.parse import unquote

GroupKind: TypeAlias = Literal["upload", "mlflow", "legacy"]

STORES: Final = "stores"
PINNED: Final = f"{STORES}/protected-"
UNASSIGNED: Final = "unassigned"
"""Ends the directory name for uploads of runs that have not reached their store yet."""

STORE_ID: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}")
GROUP_BYTES: Final = 32

PARENTS: Final = b"0" * GROUP_BYTES
"""Takes the place of the group in a reference to a directory that holds several groups."""

_MLFLOW: Final = r"(?:models/)?(?P<name>(?:m-)?[0-9a-f]{32})/artifacts"
_PATTERNS: Final[tuple[tuple[GroupKind, str], ...]] = (
    ("upload", STORES + r"/(?P<store>[0-9a-f]{16}-[0-9a-z]{1,16})/[0-9a-z]+/(?P<name>[dfm]-[0-9a-f]{32})"),
    ("mlflow", rf"(?:{STORES}/[0-9a-z-]+/)?[0-9]+/{_MLFLOW}"),
    ("legacy", r"(?P<name>(?:models|runs/[0-9a-f]{32})/[^/]+-[0-9a-f]{16})"),
    ("mlflow", _MLFLOW),  # in an experiment with an artifact location of its own
    ("legacy", r"(?P<name>[^/]+-[0-9a-f]{16}\.parquet)"),
)
_GROUPS: Final = tuple((kind, re.compile(rf"(?<=/){pattern}(?=/|\Z)")) for kind, pattern in _PATTERNS)
_HEXADECIMAL: Final = re.compile(r"[0-9a-f]{16}")
_PARENT: Final = re.compile(rf"/({STORES}/[0-9a-f]{{16}}-[0-9a-z]{{1,16}}(?:/[0-9a-z]+)?|runs/[0-9a-f]{{32}})\Z")
_MLFLOW_OWNER: Final = re.compile(r"/[0-9]+/(?:models/m-)?[0-9a-f]{32}\Z")
_PINNED: Final = re.compile(rf"/{PINNED}[0-9a-f]{{16}}(?:/([^/]*)|\Z)", re.IGNORECASE)  # some file systems ignore case
_WILDCARD: Final = re.compile(r"/[^/*?[]*[*?[]")


class Reference(NamedTuple):
    """The files that a URI keeps alive."""

    group: bytes
    path: str
    """Within the group, or for `PARENTS` within the root."""


class FilePath(NamedTuple):
    """A URI, split at its file group. The parts are not percent-encoded."""

    kind: GroupKind
    name: str
    """The unique part of the group's path."""
    store: str
    """The store id in the path of an upload; otherwise empty."""
    root: str
    """A local path or a URL, with a final slash."""
    directory: str
    """The group's path in the root."""
    inner: str
    """The path within the group; empty for all of it."""

    @property
    def group(self) -> bytes:
        """The group's id in keys."""
        return hash_path(f"{self.store}/{self.name}")

    @property
    def is_in_run_directory(self) -> bool:
        """True if the group holds what MLflow's clients upload for a run, rather than for a logged model."""
        return self.kind == "mlflow" and not self.name.startswith("m-")


@lru_cache(maxsize=256)  # an upload asks 36 times
def hash_path(path: str) -> bytes:
    """Return 32 hexadecimal digits that stand for a path in a key."""
    return hashlib.sha256(path.encode(errors="surrogatepass")).hexdigest()[:GROUP_BYTES].encode()


def to_location(uri: str) -> str:
    """Return a ``file:`` URI as a path, and the URL of an object store as it is."""
    if uri.startswith(("file:", "mlflow-artifacts:")):
        return unquote(re.sub(r"^file:(?://(?:localhost)?)?", "", uri))
    return uri


@lru_cache(maxsize=256)  # an upload asks 16 times
def parse_path(uri: str) -> FilePath | None:
    """Return the file group that a URI points into, or None if there is none."""
    if not _HEXADECIMAL.search(uri) or _PINNED.search(uri):
        return None
    location = to_location(uri)
    for kind, pattern in _GROUPS:
        if match := pattern.search(location):
            names = [name for name in location[match.end() :].split("/") if name not in {"", "."}]
            if ".." in names:
                return None
            store = match.groupdict().get("store", "")
            return FilePath(kind, match["name"], store, location[: match.start()], match[0], "/".join(names))
    return None


@lru_cache(maxsize=256)
def parse_reference(uri: str, *, literal: bool) -> Reference | None:
    """Return what a URI may need: part of a group, or the directory of a run or a store. It may be too much.

    Unless it is ``literal``, a URI with wildcards needs the directory above the first.
    """
    if not _HEXADECIMAL.search(uri):
        return None
    location = posixpath.normpath("/" + to_location(uri))
    if not literal and (digits := _HEXADECIMAL.search(location)):
        path = parse_path(location)  # the root may have such characters in its name
        if wildcard := _WILDCARD.search(location, len(path.root + path.directory) if path else digits.end()):
            location = location[: wildcard.start()]
    if path := parse_path(location):
        return Reference(path.group, path.inner)
    if parent := _PARENT.search(location):
        return Reference(PARENTS, parent[1])
    path = parse_path(f"{location}/artifacts") if _MLFLOW_OWNER.search(location) else None
    return Reference(path.group, "") if path else None


def enclosing_paths(inner: str) -> list[str]:
    """Return a path within a group and all directories above it, starting with the group itself."""
    names = inner.split("/") if inner else []
    return ["/".join(names[:depth]) for depth in range(len(names) + 1)]


def prefix_tag(prefix: str) -> str:
    """Return the start of the id of every store under a key prefix. No key that a client can write changes it."""
    return hash_path(prefix)[:16].decode() + "-"


def confined_directory(prefix: str) -> str:
    """Return the directory for the runs and models of MLflow's clients that the team with a key prefix can reach."""
    return f"{STORES}/{prefix_tag(prefix)}mlflow/"


def pinned_directory(prefix: str) -> str:
    """Return the directory for the copies of the versions that the protected aliases of a store point at."""
    return f"{PINNED}{prefix_tag(prefix).removesuffix('-')}/"


def is_pinned(uri: str) -> bool:
    """Return True if a URI lies in the `pinned_directory` of any store."""
    return _PINNED.search(posixpath.normpath(to_location(uri))) is not None


def pinned_copy(uri: str) -> str:
    """Return the name of the copy in a `pinned_directory` that holds a URI, or an empty string."""
    match = _PINNED.search(uri)
    return (match and match[1]) or ""


def pinned_root(uri: str) -> str:
    """Return the artifact root of a pinned copy's URI."""
    return uri.partition(PINNED)[0]


def upload_directory(store: str, run: int | str, upload: str) -> str:
    """Return the path in the root of a new upload. ``upload`` is ``f-``, ``m-`` or ``d-`` and 32 random digits."""
    return f"{STORES}/{store}/{run}/{upload}"
