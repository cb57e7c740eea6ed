"""A team's directories in an artifact root. Their names follow from the team's, so no writer can add a path to them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from replica.access.teams import team_prefix
from replica.client import AsyncStore
from replica.client.artifact_roots import RootRecord
from synod.datasets.content.storage.console_files import LIST_TIMEOUT_S, ConsoleFiles
from synod.filestore import remote
from synod.filestore.errors import NoData
from synod.filestore.sources import Source
from synod.metadata.maintenance.file_methods import to_root
from synod.metadata.storage.addresses import ROOT_VARIABLE
from synod.metadata.storage.artifact_root import PROBE_FILE, RootLocator, consoles_of
from synod.metadata.storage.file_paths import STORES, parse_path, pinned_directory, prefix_tag, to_location
from synod.metadata.storage.file_storage import StoredDirectory


class FileUsage(NamedTuple):
    """A team's files in one root."""

    files: int = 0
    file_bytes: int = 0
    pinned_bytes: int = 0
    """The part of those that is kept for protected aliases."""


class DirectFiles:
    """The files of a store in a root that this process reaches. Methods block, and raise `ContentError`, `OSError`.

    Args:
        required: a path in a local root, without which the directory is not the root; None if it is known to be.
    """

    def __init__(self, root: str, prefix: str, required: str | None = None) -> None:
        self.root = root
        self._source, self._required = Source(root), required
        self._own, self._pinned = f"{STORES}/{prefix_tag(prefix)}", pinned_directory(prefix).removesuffix("/")

    def measure(self) -> FileUsage:
        """Count what is there, whether or not an object names it."""
        count, sizes = 0, {}
        for directory in self._directories():
            files = StoredDirectory(to_location(self.root), directory, None).files()
            count += len(files)
            sizes[directory] = sum(file.size for file in files.values())
        return FileUsage(count, sum(sizes.values()), sizes.get(self._pinned, 0))

    def list_groups(self, store_id: str) -> list[str]:
        """Return the directories of the file groups, and the top ones of other files, whose path lacks a store's id."""
        found = set()
        for directory in set(self._directories()) - {f"{STORES}/{store_id}", self._pinned}:
            for name, _ in StoredDirectory(to_location(self.root), directory, None).iter_files():
                path = parse_path(f"/{directory}/{name}")
                found.add(path.root[1:] + path.directory if path else directory)
        return sorted(found)

    def remove(self) -> None:
        """Delete them all. A symbolic link is removed, not followed."""
        for directory in self._directories():
            target = self._source.child(directory)
            if target.path is None:
                remote.remove_tree(target)
            else:
                _remove_local(target.path)

    def _directories(self) -> list[str]:
        top, names = self._source.path, []
        if top is None:
            listing = remote.list_directory(self._source.child(STORES))
            names = [info["name"].rstrip("/").rpartition("/")[2] for info in listing]
        elif self._required is not None and not os.path.exists(os.path.join(top, self._required)):
            raise NoData(f"this machine does not see the artifact root {self.root}")
        else:
            with suppress(FileNotFoundError):
                names = os.listdir(os.path.join(top, STORES))
        paths = {f"{STORES}/{name}" for name in names}
        return sorted(path for path in paths if path.startswith(self._own) or path == self._pinned)


class ServedFiles:
    """Like `DirectFiles`, through a console."""

    def __init__(self, console: ConsoleFiles, team: str) -> None:
        self.root = console.client.route.root
        self._console, self._params = console, {"team": team}

    def measure(self) -> FileUsage:
        """Count what is there."""
        answer = self._console.call("GET", "team", "/", self._params, timeout_s=LIST_TIMEOUT_S)
        return FileUsage(*(answer[field] for field in FileUsage._fields))

    def list_groups(self, store_id: str) -> list[str]:
        """See `DirectFiles.list_groups`."""
        params = self._params | {"list": "groups", "store": store_id}
        return list(self._console.call("GET", "team", "/", params, timeout_s=LIST_TIMEOUT_S)["groups"])

    def remove(self) -> None:
        """Delete them all. The console requires that the team's removal has begun."""
        self._console.call("DELETE", "team", "/", self._params, timeout_s=LIST_TIMEOUT_S)


async def locate_files(
    store: AsyncStore, team: str, named: Sequence[str] = (), record: RootRecord | None = None
) -> list[DirectFiles | ServedFiles]:
    """Return a team's files in the ``named`` roots, or else in the recorded one, or else in the environment's."""
    prefix, locator = team_prefix(team), RootLocator(store, team_prefix(team))
    if named:
        return [DirectFiles(root, prefix, required="") for root in dict.fromkeys(map(to_root, named))]
    record = record or await locator.recorded() or await RootLocator(store, "md/").recorded()
    if record is None:
        location = os.environ.get(ROOT_VARIABLE)
        return [DirectFiles(to_root(location), prefix)] if location else []
    if consoles_of(record):
        # The request names no store, since the team's may be gone.
        route = replace(locator.route(record.root, consoles_of(record)), prefix="")
        return [ServedFiles(ConsoleFiles(route), team)]
    return [DirectFiles(record.root, prefix, required=PROBE_FILE)]


def _remove_local(path: str) -> None:
    while os.path.lexists(path):
        with suppress(FileNotFoundError):  # garbage collection, or a repeated request, removes files too
            if os.path.isdir(path) and not os.path.islink(path):
                shutil.rmtree(path)
            else:
                os.unlink(path)
