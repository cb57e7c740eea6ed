"""Decides which addresses a store may read or delete, by the store's rights and never by the caller's.

Every writer of a store can put any address into its records. Backups, promotions, exports and `gc` then follow those
records with an administrator's rights, or with the files of an operator's machine in reach. So they ask here first.

| An address | belongs to |
| --- | --- |
| under ``stores/TAG…`` of any root | the stores with the key prefix of that tag, which no record can change |
| in another directory that Synod or MLflow has named | the store that has registered files there; else any |
| elsewhere in the artifact root | any store that is not a team's |
| anywhere else | no store. It may be copied if the operator includes it, or if the record knows its digest |

What counts is where a file really is, after ``..`` and symbolic links. The functions that take a `Source` block.
"""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote

from replica.access.teams import ROOT_PREFIX
from replica.client.errors import PermissionDenied
from replica.system.platforms import native_path
from synod.metadata.model import RESERVED, Artifact
from synod.metadata.storage.database import Database
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.storage.file_paths import (
    STORE_ID,
    STORES,
    UNASSIGNED,
    FilePath,
    parse_path,
    pinned_directory,
    prefix_tag,
    to_location,
)
from synod.metadata.storage.keys import Keys

if TYPE_CHECKING:  # that package is imported only to transfer files
    from synod.filestore.sources import Source

_STORE_DIRECTORY: Final = re.compile(
    rf"/{STORES}/(?:protected-)?(?P<tag>[0-9a-f]{{16}})(?:-(?P<suffix>[^/]*))?(?=/|\Z)",
    re.IGNORECASE,  # some file systems ignore case
)


class StoreAccess:
    """The rights of the stores with one key prefix.

    Args:
        included: the URIs of further directories that the operator has allowed.
    """

    def __init__(self, prefix: str, included: Sequence[str] = ()) -> None:
        self.is_team = prefix.startswith(ROOT_PREFIX)
        self.included = included
        self._prefix, self._tag = prefix, prefix_tag(prefix)

    def owns_store(self, store: str) -> bool:
        """Return True for the id of a store with this key prefix: this one, its original, or a copy."""
        return STORE_ID.fullmatch(store) is not None and store.startswith(self._tag)

    def is_foreign(self, file: Source) -> bool:
        """Return True for a file of another key prefix. Only including that store's own directory overrides it."""
        if not self._has_other_tag(resolve(file)):
            return False
        return not any(_STORE_DIRECTORY.search(root) and _lies_in(root, file) for root in self.included)

    def is_own_upload(self, uri: str, root: str) -> bool:
        """Return True if Synod has written to an address in the artifact root for this store, as far as paths tell."""
        path = path_in(root, uri) or ""
        if path.startswith((f"{STORES}/{self._tag}", pinned_directory(self._prefix))):
            return True
        return not self.is_team and parse_path(f"/{path}") is not None

    def may_upload(self, path: str, *, is_root_shared: bool) -> bool:
        """Return True if all writers of the store may use a new directory of MLflow's at a path in the root."""
        if is_root_shared or path.partition("/")[0].casefold() == STORES:
            return path.startswith(f"{STORES}/{self._tag}")
        return not self._has_other_tag(f"/{path}")

    def may_read(self, file: Source, root: str) -> bool:
        """Return True if a file or directory may be read whatever it holds. See also `ForeignFileFinder`."""
        if self.is_foreign(file):
            return False
        if any(_lies_in(each, file) for each in self.included):
            return True
        location = resolve(file)
        if _lies_in(root, file):
            return not self.is_team or _is_managed(location)
        return not is_indirect(file.uri) and _is_managed(location)  # a client's own root

    def may_read_known(self, file: Source) -> bool:
        """Return True if a file may be read, provided that it is passed on only if it has its recorded digest.

        The writer who has recorded that digest has had the file, as when data is registered in place.
        """
        return not (self.is_foreign(file) or is_indirect(file.uri))

    def may_delete(self, directory: Source, roots: Iterable[str], adopted: Collection[str] = ()) -> bool:
        """Return True unless the path of a directory shows that this store has not written it, whatever a record says.

        ``adopted`` are the ids of the stores whose own directories count as this store's.
        """
        if is_indirect(directory.uri) and not any(_lies_in(root, directory) for root in roots):
            return False  # its path does not tell what fsspec opens
        locations = {posixpath.normpath(to_location(directory.uri)), resolve(directory)}
        return all(self._may_have_written(location, adopted) for location in locations)

    def _may_have_written(self, location: str, adopted: Collection[str]) -> bool:
        directory = _STORE_DIRECTORY.search(location)
        if directory is None:
            return not self.is_team
        if not self._has_other_tag(location) or f"{directory['tag']}-{directory['suffix']}" in adopted:
            return True
        return not self.is_team and directory["suffix"] == UNASSIGNED  # a spool may be synced to another prefix

    def _has_other_tag(self, location: str) -> bool:
        directory = _STORE_DIRECTORY.search(location)
        return directory is not None and f"{directory['tag'].lower()}-" != self._tag


class NamedFiles(NamedTuple):
    """The files at an address, and the root that holds them."""

    uri: str
    root: str
    files: Sequence[Source]


class ForeignFileFinder:
    """Finds the files that belong to stores with other key prefixes, also where their paths do not tell.

    A directory of MLflow's outside ``stores/`` is foreign if this store has registered no file in it, and either
    another store has, or this one names only a directory above it. A team's uploads go to its own directories, so for a
    team another store's registration always decides.

    Args:
        scan: read all registrations once, for a caller that asks about most files of the store.
        known_revision: a revision that the caller has read at. Looking there for the store's own registrations takes
            no consensus round. Those that it lacks, and all of other stores, are read at the newest revision.
    """

    def __init__(self, db: Database, access: StoreAccess, *, scan: bool = False, known_revision: int = 0) -> None:
        self._db, self._access, self._scan, self._known_revision = db, access, scan, known_revision
        self._registered: dict[bytes, set[bytes]] = {}
        """The groups of each store that was scanned, by its prefix."""
        self._prefixes: list[str] = []

    async def find(self, listings: Sequence[NamedFiles], others: AsyncIterator[list[str]] | None = None) -> set[str]:
        """Return the URIs of foreign files. ``others`` yields the store's addresses, if the listings lack some."""
        foreign, shared, unnamed = await asyncio.to_thread(self._classify, listings)
        if not shared:
            return foreign
        unclaimed = await self._find_unregistered(set(shared))
        unnamed &= unclaimed
        if unnamed and others is not None:
            async for uris in others:
                unnamed -= _named_groups(uris)
        if doubtful := (set(shared) if self._access.is_team else unclaimed) - unnamed:
            self._prefixes = self._prefixes or await find_prefixes(self._db.store)
            for keys in map(Keys, self._prefixes):
                if keys.prefix != self._db.keys.prefix:
                    with suppress(PermissionDenied):
                        unnamed |= await self._registered_among(keys, doubtful)
        return foreign.union(uri for group in unnamed for uri in shared[group])

    def _classify(self, listings: Sequence[NamedFiles]) -> tuple[set[str], dict[bytes, list[str]], set[bytes]]:
        """Return the foreign URIs in ``stores/``, the URIs in MLflow's groups, and the groups that no address names."""
        foreign: set[str] = set()
        shared: defaultdict[bytes, list[str]] = defaultdict(list)
        in_root: set[bytes] = set()
        for _, root, files in listings:
            top = _resolve_root(root) if files else ""
            for file in files:
                if _STORE_DIRECTORY.search(location := resolve(file)):
                    if self._access.is_foreign(file):
                        foreign.add(file.uri)
                elif root not in self._access.included and (path := _shared_directory(location)):
                    shared[path.group].append(file.uri)
                    if path.root == top:
                        in_root.add(path.group)
        return foreign, shared, in_root - _named_groups(listing.uri for listing in listings)

    async def _find_unregistered(self, groups: set[bytes]) -> set[bytes]:
        """Return the groups that this store has not registered."""
        if self._known_revision:
            groups = groups - await self._registered_at(self._db.keys, groups, self._known_revision)
        return groups and groups - await self._registered_among(self._db.keys, groups)

    async def _registered_at(self, keys: Keys, groups: set[bytes], revision: int) -> set[bytes]:
        read = self._db.read_prefix
        return {group for group in groups if await read(keys.registrations + group, revision, keys_only=True)}

    async def _registered_among(self, keys: Keys, groups: set[bytes]) -> set[bytes]:
        db = self._db
        if not self._scan:
            return await self._registered_at(keys, groups, await db.revision())
        if keys.prefix not in self._registered:
            pages = db.scan_prefix(keys.registrations, await db.revision(), keys_only=True)
            self._registered[keys.prefix] = {keys.file_group(item.key) async for page in pages for item in page}
        return groups & self._registered[keys.prefix]


def path_in(root: str, uri: str) -> str | None:
    """Return the decoded path of a URI in a root, without a final slash, or None if it lies outside."""
    top, location = to_location(root), to_location(uri).removesuffix("/") + "/"
    path = location.removeprefix(top).removesuffix("/")
    return path if location.startswith(top) and ".." not in path.split("/") and "\0" not in path else None


def find_root(artifact: Artifact, roots: Iterable[str]) -> str | None:
    """Return the root that holds an artifact's files: one of ``roots``, or any that Synod has written them to."""
    for root in roots:
        if path_in(root, artifact.uri):
            return root
    path = parse_path(artifact.uri) if artifact.type.startswith(RESERVED) and not is_indirect(artifact.uri) else None
    if path is None or not re.match(r"/|\w+://", path.root):
        return None
    return f"file://{quote(path.root)}" if path.root.startswith("/") else path.root


def require_inside(root: str, file: Source) -> Source:
    """Return a file that is named by its path in a root. Raises `UnsafeName` if it is really somewhere else."""
    from synod.filestore.drivers import is_chained
    from synod.filestore.errors import UnsafeName

    if (path := _local_path(file)) is None:
        if is_chained(root) and "::" in file.uri.removeprefix(root):
            raise UnsafeName(f"{file.uri} contains '::', which fsspec takes for a second location")
        return file
    top = native_path(to_location(root)) if file.path else _resolve_root(root)
    if not os.path.realpath(path).startswith(os.path.join(os.path.realpath(top), "")):
        raise UnsafeName(f"a symbolic link leads from {path} out of {to_location(root)}")
    return file


def leads_to_other_store(path: str, real: str) -> bool:
    """Return True if a path is really on the other side of the boundary of a key prefix's directory.

    What lies outside those directories may belong to any store, as the directories of MLflow's runs do.
    """
    named, found = (_STORE_DIRECTORY.search(f"/{each}") for each in (path, real))
    return (named and named["tag"].lower()) != (found and found["tag"].lower())


def require_same_store(location: str) -> None:
    """Raise `UnsafeName` if a symbolic link leads from a location out of its key prefix's directory. Blocks."""
    from synod.filestore.errors import UnsafeName

    if location.startswith("/"):
        real = os.path.realpath(native_path(location)).replace(os.sep, "/")
        if leads_to_other_store(location, real):
            raise UnsafeName(f"a symbolic link leads out of the store's directory, so the files stay in {real}")


def is_in_roots(location: str, roots: tuple[str, ...]) -> bool:
    """Return True if a directory lies in a root, and neither ``..`` nor a symbolic link leads out of it. Blocks."""
    if not location.startswith(roots) or ".." in location.split("/"):
        return False
    local_roots = tuple(os.path.join(os.path.realpath(native_path(root)), "") for root in roots if root.startswith("/"))
    return not location.startswith("/") or os.path.realpath(native_path(location)).startswith(local_roots)


def is_indirect(uri: str) -> bool:
    """Return True for an address on a web server, or one that makes fsspec open a second location."""
    from synod.filestore.drivers import is_chained
    from synod.filestore.sources import is_web

    return is_web(uri) or is_chained(uri)


def resolve(file: Source) -> str:
    """Return where a file really is: a path, or a URL with one slash after its scheme."""
    if (path := _local_path(file)) is None:
        return posixpath.normpath(to_location(file.uri))
    return os.path.realpath(path).replace(os.sep, "/")


def _local_path(file: Source) -> str | None:
    """Return the path of a file on this machine, also of one that is opened through fsspec's local driver."""
    if file.path is None and file.console is None and file.uri.startswith(("local://", "file://")):
        return file.filesystem()[1]
    return file.path


def _resolve_root(root: str) -> str:
    from synod.filestore.sources import Source

    return resolve(Source(root)).removesuffix("/") + "/"


def _lies_in(root: str, file: Source) -> bool:
    if file.path is None:  # also behind a console, where this machine's links mean nothing
        inner = path_in(root, file.uri)
        return inner is not None and not ("::" in inner and is_indirect(file.uri))
    return f"{resolve(file)}/".startswith(_resolve_root(root))


def _is_managed(location: str) -> bool:
    """Return True for a location in a directory whose name Synod or MLflow has chosen."""
    return _STORE_DIRECTORY.search(location) is not None or parse_path(location) is not None


def _named_groups(uris: Iterable[str]) -> set[bytes]:
    return {path.group for uri in uris if (path := _shared_directory(uri))}


def _shared_directory(uri: str) -> FilePath | None:
    """Return the MLflow directory that a URI points into, or whose run it names."""
    path = parse_path(uri) or parse_path(f"{uri.removesuffix('/')}/artifacts")
    return path if path and path.kind == "mlflow" else None
