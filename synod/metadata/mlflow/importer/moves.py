"""The files of an ``mlruns`` directory that was moved, copied or mounted elsewhere. MLflow records absolute paths."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from synod.metadata.mlflow.importer.source import SourceDatabase
from synod.metadata.storage.file_paths import STORES
from synod.metadata.traces.model import LOCATION_TAG
from synod.metadata.uploads.locations import has_relative_part, proxied_path

TRASH: Final = ".trash"
"""Where the file store moves a deleted experiment, without changing its URIs."""

_DEFAULT_LAYOUT: Final = re.compile(r"(.*)/([0-9]+/(?:models/|traces/)?[\w-]+/artifacts)")


class MovedFiles:
    """Maps the URIs of a source to where their files are now: in a file store, or beside a database at ``path``."""

    def __init__(self, source: SourceDatabase, path: Path | None) -> None:
        self.roots: dict[str, Path] = {}
        """The present directory for each recorded one."""
        if path is None:
            return
        path = path.resolve()
        for uri in _artifact_uris(source):
            match = _DEFAULT_LAYOUT.fullmatch(_to_path(uri))
            if match is None or match[1] in self.roots:
                continue
            root = path if path.is_dir() else path.parent / match[1].rpartition("/")[2]
            # The file store also creates an empty directory for a run whose files go elsewhere.
            if _has_entries(_find(root, match[2])):
                self.roots[match[1]] = root

    def locate(self, uri: object) -> str:
        """Return the present URI of a recorded one."""
        recorded = _to_path(text := str(uri or ""))
        for old, root in self.roots.items():
            if recorded.startswith(f"{old}/") and not has_relative_part(inner := recorded[len(old) :].lstrip("/")):
                found = _find(root, inner)
                unmoved = os.path.isabs(recorded) and os.path.realpath(recorded) == os.path.realpath(found)
                left_behind = _has_entries(Path(recorded)) and not _has_entries(found)
                return text if unmoved or left_behind else found.as_uri()
        return text


def has_moved(stored: str, present: str, recorded: object) -> bool:
    """Return True if the URI that an earlier import ``stored`` must follow files that were since moved or copied."""
    if (path := proxied_path(stored)) is not None:  # it follows only into a team's directory
        return not path.startswith(f"{STORES}/") and (proxied_path(present) or "").startswith(f"{STORES}/")
    return stored != present and (present != recorded or f"/{TRASH}/" in stored)


def _artifact_uris(source: SourceDatabase) -> Iterator[str]:
    yield from (str(row["artifact_uri"]) for row in source.scan("runs"))
    yield from (str(row["artifact_location"]) for row in source.scan("logged_models"))
    yield from (str(row["value"]) for row in source.scan("trace_tags", key=LOCATION_TAG))


def _to_path(uri: str) -> str:
    """Return the path of a local URI from any operating system; empty for another URI."""
    if uri.startswith("file:"):
        uri = unquote(uri.removeprefix("file:").removeprefix("//"))
    elif re.match(r"[\w+-]{2,}:", uri):
        return ""
    return "" if "\0" in uri else uri.replace("\\", "/").rstrip("/")


def _find(root: Path, inner: str) -> Path:
    return root / TRASH / inner if os.path.isdir(root / TRASH / inner.partition("/")[0]) else root / inner


def _has_entries(directory: Path) -> bool:
    try:
        with os.scandir(directory) as entries:
            return any(entries)
    except OSError:
        return False
