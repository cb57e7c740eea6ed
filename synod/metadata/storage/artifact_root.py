"""Finds the artifact root of a store, and how this process reaches it.

A location that the caller or the environment names comes first, then the root that a cluster has recorded, and last a
directory in the user's home. The recorded root is reached through its consoles, unless this machine proves that it sees
the same directory: a console writes random bytes into the root's probe file, and the client reads them there.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from replica.client import AsyncStore
from replica.client.artifact_roots import RootRecord, console_url_problem, has_roots, read_root, write_root
from replica.client.errors import Unavailable
from replica.system.platforms import native_path, now
from synod.metadata.model.errors import InvalidValue, logger
from synod.metadata.storage.addresses import ROOT_VARIABLE, root_uri
from synod.metadata.storage.file_paths import to_location

if TYPE_CHECKING:
    from synod.datasets.content.storage.console_client import ConsoleRoute
    from synod.datasets.content.storage.console_files import ConsoleFiles

CONSOLE_VARIABLE: Final = "SYNOD_CONSOLE"
"""URLs, separated by commas, that replace those in the record."""

PROBE_FILE: Final = ".synod-probe"
PROBE_TIMEOUT_S: Final = 10.0

REFRESH_S: Final = 60.0
"""How long a connection relies on the record that it has read, and on a proof."""


class RootAccess(NamedTuple):
    """Where files go, and the storage options with which they are read and written."""

    root: str
    """From `RootLocator.locate`, a URI with a final slash."""
    options: Mapping[str, Any] | None


class RootLocator:
    """The artifact root of one store. Methods raise `Unavailable` if the record was never read, and cannot be."""

    def __init__(self, store: AsyncStore, prefix: str) -> None:
        self._store, self._prefix = store, prefix
        self._record: RootRecord | None = None
        self._read_at = -REFRESH_S
        self._files: ConsoleFiles | None = None
        self._direct: set[bool] = set()
        """The values of ``write`` for which the root is used directly."""

    @property
    def is_cluster(self) -> bool:
        """False for a local or embedded store, which has no record."""
        return has_roots(self._store)

    @property
    def is_known(self) -> bool:
        """True if the methods do not depend on an answer of the cluster."""
        return self._record is not None or not self.is_cluster

    def require_cluster(self) -> None:
        """Raise `InvalidValue` unless the store can have a record."""
        if not self.is_cluster:
            raise InvalidValue(f"only a cluster records an artifact root; for this store, set {ROOT_VARIABLE}")

    async def recorded(self, *, refresh: bool = True) -> RootRecord | None:
        """Return the store's record, if it has one. Takes no consensus round."""
        if self.is_cluster and (self._record is None or (refresh and now() - self._read_at >= REFRESH_S)):
            try:
                self._record = await read_root(self._store, self._prefix)
            except Unavailable:
                if self._record is None:
                    raise
            self._read_at, self._direct = now(), set()
        return self._record if self._record is not None and self._record.root else None

    async def record(self, record: RootRecord) -> None:
        """Replace the store's record. Raises `PermissionDenied` unless the caller administers the whole cluster."""
        if problem := record.problem():
            raise InvalidValue(problem)
        self.require_cluster()
        await write_root(self._store, self._prefix, record)
        self._record, self._read_at, self._direct = record, now(), set()

    async def upload_target(
        self, location: str, storage_options: Mapping[str, Any] | None, *, refresh: bool = True
    ) -> RootAccess:
        """Like `locate`, for the files of a run. A named location needs no request; a private one warns."""
        if (access := named_target(location, storage_options)) is None:
            access = await self.locate(None, storage_options, write=True, refresh=refresh)
            self.warn_if_private(access.root, ROOT_VARIABLE)
        return access

    async def locate(
        self,
        artifacts: str | os.PathLike[str] | None = None,
        storage_options: Mapping[str, Any] | None = None,
        *,
        write: bool = False,
        refresh: bool = True,
    ) -> RootAccess:
        """Return the root for new files, and options that reach the recorded root too.

        Args:
            artifacts: the location that the caller has named, if any.
            write: the options are for writing or removing files.
            refresh: False avoids a request to the cluster if the record was read before.
        """
        named = os.fspath(artifacts or "") or os.environ.get(ROOT_VARIABLE)
        if (record := await self.recorded(refresh=refresh)) is None:
            return RootAccess(root_uri(named), storage_options)
        root = root_uri(named) if named else record.root
        if named and root == record.root:
            return RootAccess(root, storage_options)
        return RootAccess(root, await self._options_for(record, storage_options, write=write))

    async def direct_root(
        self, artifacts: str | os.PathLike[str] | None = None, storage_options: Mapping[str, Any] | None = None
    ) -> str:
        """Like `locate`, for writing at any path, which no console allows. Raises `InvalidValue`."""
        from synod.filestore.sources import Source

        root, options = await self.locate(artifacts, storage_options, write=True)
        if root.startswith("file:") and Source(root, options).console is not None:
            raise InvalidValue(
                f"this writes into the artifact root {root} itself, and no console confirms that this is the same "
                f"directory. Run it where the root is, with --artifacts {to_location(root)}"
            )
        return root

    def warn_if_private(self, directory: str, variable: str) -> None:
        """Warn, once in a process, that files of a cluster without a record are about to go to the home directory."""
        if self._record == RootRecord() and not next(_warning_count(self._store.url, self._prefix)):
            logger.warning(
                "this store has no artifact root, so its files go to %s, which other machines and the console may not "
                "see. Record one with `synod md root --console URL`, or set %s",
                to_location(directory),
                variable,
            )

    def route(self, root: str, consoles: tuple[str, ...]) -> ConsoleRoute:
        """Return the route to a root with this connection's credential."""
        from synod.datasets.content.storage.console_client import ConsoleRoute

        options = self._store.options.port_options()
        return ConsoleRoute(
            root=root,
            consoles=consoles,
            cluster=cluster_name(self._store),
            prefix=self._prefix,
            token=options.token,
            tls_authority=options.tls_authority,
        )

    async def _options_for(
        self, record: RootRecord, given: Mapping[str, Any] | None, *, write: bool
    ) -> Mapping[str, Any] | None:
        from synod.datasets.content.storage.console_files import ConsoleFiles
        from synod.filestore.sources import CONSOLE_OPTION

        route = self.route(record.root, consoles_of(record))
        if not record.root.startswith("file:") and (given or not route.consoles):
            return given  # a bucket has the same name everywhere, and the caller has its own access
        if self._files is None or self._files.client.route != route:
            self._files, self._direct = ConsoleFiles(route), set()
        files = self._files
        if write in self._direct or (_has_directory(route) and await asyncio.to_thread(_sees_root, files, write=write)):
            self._direct.add(write)
            return given
        return {**(given or {}), CONSOLE_OPTION: files}


def named_target(location: str, storage_options: Mapping[str, Any] | None) -> RootAccess | None:
    """Return the location for new files that the caller or the environment has named, if any."""
    named = location or os.environ.get(ROOT_VARIABLE)
    return RootAccess(named, storage_options) if named else None


def describe_overridden_root(record: RootRecord | None) -> str:
    """Return a backup's problem if the environment names another root than a store has recorded, or else ""."""
    named = os.environ.get(ROOT_VARIABLE)
    if not named or record is None or record.root in {"", root_uri(named)}:
        return ""
    return (
        f"{ROOT_VARIABLE} is {named}, but the store's artifact root is {to_location(record.root)}. A backup would lack "
        f"files of MLflow's runs and traces that are only there. Unset {ROOT_VARIABLE}, or if both are the same "
        "storage, pass it as --artifacts"
    )


def cluster_name(store: AsyncStore) -> str:
    """Return a cluster's identity without the suffix that a restore adds, since the files stay where they are."""
    return store.cluster.partition("+")[0]


def consoles_of(record: RootRecord) -> tuple[str, ...]:
    """Return the URLs at which this process reaches the consoles of a root."""
    urls = tuple(filter(None, map(str.strip, os.environ.get(CONSOLE_VARIABLE, "").split(","))))
    if problem := next(filter(None, map(console_url_problem, urls)), ""):
        raise InvalidValue(f"{CONSOLE_VARIABLE}: {problem}")
    return urls or record.consoles


def _has_directory(route: ConsoleRoute) -> bool:
    return route.root.startswith("file:") and os.path.isdir(native_path(to_location(route.root)))


def _sees_root(files: ConsoleFiles, *, write: bool) -> bool:
    """Return True if the directory of the root's name on this machine may be used as the root. Blocks."""
    from synod.datasets.content.storage.console_client import ConsolesUnavailable
    from synod.filestore.errors import ContentError

    route = files.client.route
    probe = Path(native_path(to_location(route.root)), PROBE_FILE)
    if not route.consoles:
        return os.path.exists(probe)  # `synod md root` has written it
    try:
        expected = files.call("GET", "root", "/", rounds=1, timeout_s=PROBE_TIMEOUT_S)["probe"]
    except ConsolesUnavailable:
        return not write and os.path.exists(probe)  # reading does no harm, and a backup needs no console
    except ContentError:
        return False
    with suppress(OSError, ValueError):
        # The console could neither write into the directories of another user, nor remove their files.
        is_own = not hasattr(os, "geteuid") or probe.stat().st_uid == os.geteuid()
        return bool(expected) and probe.read_text() == expected and (is_own or not write)
    return False


@functools.cache
def _warning_count(_url: str, _prefix: str) -> Iterator[int]:
    return itertools.count()
