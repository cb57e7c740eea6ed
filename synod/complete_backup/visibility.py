"""Checks that the consoles see restored files. A directory or bucket of the root's name may be another one here."""

from __future__ import annotations

import os
from collections.abc import Collection
from typing import Final, NamedTuple

from msgspec.structs import replace

from replica.access.passwords import environment_token
from replica.access.teams import team_of_prefix
from replica.kv.artifact_roots import RootRecord
from replica.storage.data_directory import base_name
from replica.text.plurals import counted
from synod.datasets.content.storage.console_client import ConsoleRoute, ConsolesUnavailable
from synod.datasets.content.storage.console_files import ConsoleFiles
from synod.filestore.errors import ContentError, NoData
from synod.filestore.sources import Source
from synod.metadata.storage.artifact_root import PROBE_FILE, PROBE_TIMEOUT_S, consoles_of
from synod.metadata.storage.file_paths import STORES, to_location
from synod.metadata.transfer.backup.repository import BackupError

_ADVICE: Final = "Run this where the console's storage is mounted; with Compose, in the service `backup`"


class _Expectation(NamedTuple):
    """The files of one store, and a console that has answered for it."""

    prefix: str
    root: str
    paths: Collection[str]
    console: ConsoleFiles
    served_root: str
    has_written_probe: bool


class VisibilityCheck:
    """Asks the recorded consoles, with the credential in the environment. Methods block."""

    def __init__(self, cluster: str) -> None:
        self._cluster = base_name(cluster)
        self._expectations: list[_Expectation] = []
        self._silent: set[tuple[str, ...]] = set()
        self.warnings: list[str] = []
        """Why files could not be checked."""

    def expect(self, prefix: str, record: RootRecord, paths: Collection[str]) -> None:
        """Note the paths that a store needs in its root, and find a console for it."""
        consoles = consoles_of(record)
        if not (paths and consoles) or consoles in self._silent:
            return
        route = ConsoleRoute(
            root="",
            consoles=consoles,
            cluster=self._cluster,
            prefix=prefix,
            token=environment_token(),
            tls_authority=os.environ.get("SYNOD_TLS_AUTHORITY", ""),
        )
        try:
            console, answer = _connect(route)
        except ContentError as error:
            self._warn(record.root, error)
            if isinstance(error, ConsolesUnavailable) and not error.serves_another:
                self._silent.add(consoles)
            return
        self._expectations.append(
            _Expectation(prefix, record.root, paths, console, answer["root"], bool(answer["probe"]))
        )

    def require_same_directory(self) -> None:
        """Raise `BackupError` if a console lacks files, and has written its probe file into another directory."""
        for expected in self._expectations:
            directory = Source(expected.root).path
            if not (directory and expected.has_written_probe) or os.path.exists(os.path.join(directory, PROBE_FILE)):
                continue
            if self._find_missing(expected):
                raise BackupError(
                    f"no file was restored: the console serves {expected.served_root}, which is not this machine's "
                    f"{directory}. {_ADVICE}. To write here anyway, add --artifacts {to_location(expected.served_root)}"
                )

    def find_problems(self) -> list[str]:
        """Return a problem for each store whose console lacks files."""
        return [
            f"{each.prefix} the console does not see {counted(len(missing), 'file')} in {each.served_root}, such as "
            f"{min(missing)}. {_ADVICE}"
            for each in self._expectations
            if (missing := self._find_missing(each))
        ]

    def _find_missing(self, expected: _Expectation) -> set[str]:
        missing = set(expected.paths)
        try:
            for directory in set(map(_top_directory, expected.paths)):
                missing.difference_update(path[1:] for path in expected.console.find(f"/{directory}"))
            for path in sorted(missing):  # a listing follows no symbolic link
                if not _exists(expected.console, path):
                    break
                missing.remove(path)
        except ContentError as error:
            self._warn(expected.root, error)
            return set()
        return missing

    def _warn(self, root: str, error: ContentError) -> None:
        self.warnings.append(
            f"no console has confirmed that it sees the files in {root}: {error}. When the store and a console run, "
            "repeat this with an administrator's credentials"
        )


def _connect(route: ConsoleRoute) -> tuple[ConsoleFiles, dict[str, str]]:
    console = ConsoleFiles(route)
    try:
        return console, console.call("GET", "root", "/", rounds=1, timeout_s=PROBE_TIMEOUT_S)
    except NoData:  # the team's keys are not restored yet
        if not team_of_prefix(route.prefix):
            raise
        return _connect(replace(route, prefix="md/"))


def _exists(console: ConsoleFiles, path: str) -> bool:
    try:
        console.info(f"/{path}")
    except NoData:
        return False
    return True


def _top_directory(path: str) -> str:
    names = path.split("/")
    return "/".join(names[:2]) if names[0] == STORES else names[0]
