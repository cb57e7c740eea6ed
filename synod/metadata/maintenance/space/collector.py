"""Removal of the files that no artifact needs.

For each file group the collector reads the records, *condemns* the group on condition that they are unchanged and that
no backup holds a pin, removes the files, and deletes the records. Every new reference requires that there is no
condemnation, so either the reference or the condemnation fails. The records go last, so any step can be interrupted.

An upload's path is never written again, and its condemnation stays as a tombstone. Other paths can be, so their
condemnation is a lock under the collector's lease.

No lock outlasts a request to an object store: the collector may be paused before it sends one, and a driver resends a
DELETE whose first copy is still under way, and reports success. So there each path is *retired* before its removal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import msgspec

from replica.client import AsyncLease, Compare, Delete, KeyValue, Put, Unchanged
from replica.client.errors import Compacted, SynodError
from replica.files.atomic_files import TEMPORARY_PREFIX
from replica.kv.operations import Transacted, Transaction, prefix_end
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.garbage import FileGroup, Garbage
from synod.metadata.maintenance.space.reports import Deletion, Progress, Reason, Size, ignore_progress
from synod.metadata.model import Artifact
from synod.metadata.objects.adoptions import Adoptions
from synod.metadata.objects.file_registry import UNREGISTERED, Release, has_brought, path_of, reference_of
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.file_access import StoreAccess, is_in_roots
from synod.metadata.storage.file_paths import PARENTS, FilePath, parse_path
from synod.metadata.storage.holds import ScopedLease
from synod.metadata.storage.keys import trailing_id
from synod.metadata.storage.transaction import OPERATIONS_MAX

if TYPE_CHECKING:
    from synod.metadata.storage.claims import Claim, ClaimReader
    from synod.metadata.storage.file_storage import StoredDirectory, StoredFile

GROUPS_IN_FLIGHT: Final = 32
DELETES_MAX: Final = OPERATIONS_MAX - 2
LOCK_TTL_S: Final = 30.0
ERRORS_MAX: Final = 20


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """Which garbage is removed, and how its storage is reached; see `AsyncMetadata.gc`."""

    roots: tuple[str, ...]
    """As `FilePath.root`. Files without a registration are looked for only here."""
    storage_options: Mapping[str, Any] | None = None
    before_ms: int | None = None
    """The start of the grace period, if there is one."""
    unregistered: bool = False
    legacy: bool = False
    adopt: tuple[str, ...] | None = None
    """The stores whose files count as this store's. None stands for its recorded adoptions, read if needed."""
    gone: tuple[str, ...] = ()
    """The copies of this store whose claims no longer count."""
    allows: Callable[[str], bool] | None = None
    """Says whether a location may be touched, for a server that acts on behalf of a client."""


class Survey(msgspec.Struct, kw_only=True):
    """What a scan of all artifacts and of the roots adds to the records, by file group."""

    references: dict[bytes, dict[int, str]] = {}
    """Includes the artifacts from before layout 3, which have no reference keys."""
    unregistered: dict[bytes, Garbage] = {}
    live_runs: set[str] = set()
    """The ids and external ids of the runs that may be uploading, or whose uploads may have no artifacts."""


class FileCollector:
    """One pass over file groups, which adds to a report.

    Args:
        deleted: artifacts that the caller has just deleted, or would. Their files get no grace period.
        survey: without one, only files whose references are all indexed are removed.
    """

    def __init__(
        self,
        backend: Backend,
        policy: Policy,
        report: Deletion,
        deleted: Sequence[Artifact],
        survey: Survey | None = None,
    ) -> None:
        self._db, self._keys, self._registry = backend.db, backend.keys, backend.files
        self._policy, self._report, self._survey = policy, report, survey
        self._access, self._adopted = StoreAccess(self._keys.prefix.decode()), set(policy.adopt or ())
        self._adoptions = Adoptions(backend.db, backend.files.identity) if policy.adopt is None else None
        self._deleted: dict[bytes, dict[int, Release | None]] = {}
        for artifact in deleted:
            if reference := reference_of(artifact):
                path = path_of(artifact)
                release = Release(artifact.uri, 0) if path and has_brought(artifact, path) else None
                self._deleted.setdefault(reference.group, {})[artifact.id] = release
        self._lease: AsyncLease | None = None
        self._granting = asyncio.Lock()
        self._cleanup = AsyncExitStack()
        self._failed_roots: set[str] = set()
        self._revision, self._pinned = 0, False
        self._needed_directories: set[str] = set()

    @cached_property
    def claims(self) -> ClaimReader:
        """The claims of the store's copies. Only a root that has files to remove is asked."""
        from synod.metadata.storage.claims import ClaimReader

        return ClaimReader(self._registry.identity, self._policy.storage_options, self._policy.gone)

    async def collect(self, groups: Iterable[bytes] = (), progress: Progress = ignore_progress) -> None:
        """Remove the garbage in these groups and in those of the deleted artifacts."""
        ids = sorted({*groups, *self._deleted} - {PARENTS})
        async with self._cleanup:
            for begin in range(0, len(ids), GROUPS_IN_FLIGHT):
                progress("collecting files", begin, len(ids))
                batch = await self._read(ids[begin : begin + GROUPS_IN_FLIGHT])
                await map_concurrently(lambda pair: self._collect(*pair), batch)

    async def _read(self, ids: list[bytes]) -> list[tuple[FileGroup, KeyValue | None]]:
        """Read the newest records of groups, each with its condemnation."""
        db, keys = self._db, self._keys
        condemnations, self._revision = await db.snapshot([*map(keys.condemnation, ids)])
        await self._registry.identity.read()
        pins, parents, *records = await db.fetch_prefixes(
            [keys.pins, keys.references_of(PARENTS), *(key for group in ids for key in keys.file_records_of(group))],
            self._revision,
        )
        self._pinned, groups = bool(pins), []
        self._needed_directories = self._needed_paths(PARENTS, parents)
        for group_id, registrations, releases, items in zip(
            ids, records[::3], records[1::3], records[2::3], strict=True
        ):
            group = FileGroup(group_id, registrations, releases)
            stored = {item.key for item in releases}
            for release in self._deleted.get(group_id, {}).values():
                # A new upload to the same path deletes the release.
                if (
                    release
                    and (path := parse_path(release.uri))
                    and (self._report.dry_run or self._keys.release(path) in stored)
                ):
                    group.add_release(release)
            group.references = self._needed_paths(group_id, items)
            groups.append(group)
        return list(zip(groups, condemnations, strict=True))

    def _needed_paths(self, group: bytes, references: list[KeyValue]) -> set[str]:
        paths = {trailing_id(item.key): item.value.decode() for item in references}
        if self._survey is not None:
            paths = self._survey.references.get(group, {}) | paths
        return {path for artifact, path in paths.items() if artifact not in self._deleted.get(group, ())}

    async def _collect(self, group: FileGroup, condemnation: KeyValue | None) -> None:
        garbage = list(group.garbage())
        # What is left of a registered upload after its removal is not Synod's.
        unregistered = group.is_unknown and (condemnation is None or condemnation.value == UNREGISTERED)
        if self._survey is not None and unregistered and group.id in self._survey.unregistered:
            garbage = [self._survey.unregistered[group.id]]
        if not (garbage := [entry for entry in garbage if self._is_candidate(entry)]):
            return
        # Records can name several places only after a move or a restore. The next pass takes the others.
        root, directory = garbage[0].path.root, garbage[0].path.directory
        garbage = [entry for entry in garbage if (entry.path.root, entry.path.directory) == (root, directory)]
        try:
            await self._collect_in_root(group, garbage, condemnation)
        except Exception as error:  # a file system's driver may raise anything
            if isinstance(error, SynodError):
                raise
            self._leave("unreachable", [0] * len(garbage))
            if len(self._report.errors) < ERRORS_MAX:
                self._report.errors.append(f"{root}{directory}: {error}")
            else:
                self._failed_roots.add(root)  # each failure may take a minute of retries

    async def _collect_in_root(self, group: FileGroup, garbage: list[Garbage], condemnation: KeyValue | None) -> None:
        located, identity = await asyncio.to_thread(self._locate, garbage), self._registry.identity
        if located is None:
            self._leave("unreachable", [0] * len(garbage))
            return
        directory, contents = located
        if self._adoptions is not None and any((entry.store or identity.original) != identity.id for entry in garbage):
            self._adopted |= await self._adoptions.read()
        roots, adopted = self._policy.roots, frozenset(self._adopted)
        may_delete = await asyncio.to_thread(self._access.may_delete, directory.source, roots, adopted)
        due: list[FilePath] = []
        sizes: dict[str, int] = {}
        for entry, files in zip(garbage, contents, strict=True):
            found = {name: file.size for name, file in files.items()}
            if reason := self._obstacle(
                entry, directory.location, may_delete=may_delete, empty=not files, condemned=condemnation is not None
            ):
                self._leave(reason, found.values())
            elif files and (claims := await self._find_claims(entry, directory, files)):
                self._report.note_claims(claims)
                self._leave("claimed", found.values())
            else:
                due.append(entry.path)
                sizes |= found
        if not due or self._report.dry_run or await self._remove_due(group, condemnation, directory, due, sizes):
            self._report.files.add(sizes.values())
        else:
            self._leave("deferred", sizes.values())

    async def _find_claims(
        self, entry: Garbage, directory: StoredDirectory, files: Mapping[str, StoredFile]
    ) -> list[Claim]:
        """Return the claims of the copies that may have inherited an entry."""
        # An upload is recorded after its last file. Its others may be hard links, which keep the times of older files.
        times = [file.time_ms for file in files.values()]
        stored_ms = max(times) if entry.path.kind == "upload" else min(times)
        recorded_ms = entry.registration.time_ms if entry.registration else None
        return await asyncio.to_thread(self.claims.covering, directory.root, stored_ms, recorded_ms)

    async def _remove_due(
        self,
        group: FileGroup,
        condemnation: KeyValue | None,
        directory: StoredDirectory,
        due: list[FilePath],
        sizes: Mapping[str, int],
    ) -> bool:
        """Remove files and then their records. Return False if the group could not be condemned."""
        lease = None if due[0].kind == "upload" else await self._lock_lease()
        if not (condemned_at := await self._condemn(group, condemnation, lease)):
            return False
        must_retire = due[0].kind == "mlflow" and directory.source.path is None
        held = Compare(self._keys.condemnation(group.id), "mod", "=", condemned_at)
        if must_retire and not await self._registry.retire(due[0], sizes, held):
            return False
        await asyncio.to_thread(_remove, directory, sizes, lease)
        await self._forget(group, due, condemned_at, unlock=lease is not None)
        return True

    def _is_candidate(self, entry: Garbage) -> bool:
        """Return False for what a live run may be uploading, and for files in a directory that a user named."""
        if entry.lies_below(self._needed_directories):
            return False
        if entry.unregistered:
            return self._survey is not None and self._survey.live_runs.isdisjoint(entry.path.directory.split("/")[-2:])
        if entry.path.kind == "legacy":
            return entry.path.root in self._policy.roots
        return bool(entry.store) or entry.path.root.startswith(self._policy.roots)

    def _locate(self, garbage: list[Garbage]) -> tuple[StoredDirectory, list[dict[str, StoredFile]]] | None:
        """Return a group's directory and each entry's files, or None if it is out of reach. Blocks."""
        from synod.metadata.storage.file_storage import StoredDirectory

        policy, path, empty = self._policy, garbage[0].path, None
        registered = any(entry.registration for entry in garbage)
        # Another machine may have the same directory at another path.
        moved = [root for root in policy.roots if registered and root.startswith("/") and path.root.startswith("/")]
        for root in dict.fromkeys([path.root, *moved]):
            directory = StoredDirectory(root, path.directory, policy.storage_options)
            allowed = policy.allows is None or policy.allows(directory.location)
            if (
                not allowed
                or root in self._failed_roots
                or not (registered or is_in_roots(directory.location, policy.roots))
            ):
                continue
            if files := directory.files(confirm=True):
                return directory, [
                    {} if self._is_users(entry) else _files_of(entry, directory, files) for entry in garbage
                ]
            if root == path.root and directory.is_mounted():
                empty = directory
        return None if empty is None else (empty, [{} for _ in garbage])

    def _is_users(self, entry: Garbage) -> bool:
        """Return True for a released path in this store's directory that the store did not write."""
        return not (entry.registration or entry.unregistered) and "" != entry.path.store == self._registry.identity.id

    def _obstacle(
        self, entry: Garbage, location: str, *, may_delete: bool, empty: bool, condemned: bool
    ) -> Reason | None:
        """Return why garbage has to stay for now, if it does."""
        policy, identity, survey = self._policy, self._registry.identity, self._survey
        store = entry.store or identity.original
        # A writer can forge the registration that names a store. Files without one are removed only on request.
        is_allowed = not entry.store or may_delete
        if not (is_allowed and (store == identity.id or store in self._adopted)):
            self._report.other_stores = sorted({*self._report.other_stores, store})
            return "foreign"
        recent = policy.before_ms is not None and entry.since_ms > policy.before_ms
        obstacles: dict[Reason, bool] = {
            "legacy": not (entry.store or empty or (policy.legacy and location.startswith(policy.roots))),
            "unregistered": entry.unregistered and not policy.unregistered,
            "deferred": survey is None and (empty or not entry.indexed),
            "grace": recent and not condemned,
            "pinned": self._pinned,
        }
        return next((reason for reason, applies in obstacles.items() if applies), None)

    def _leave(self, reason: Reason, sizes: Iterable[int]) -> None:
        for size in sizes:
            self._report.files_left.setdefault(reason, Size()).add([size])

    async def _lock_lease(self) -> AsyncLease:
        async with self._granting:
            if self._lease is None:
                self._lease = await self._cleanup.enter_async_context(ScopedLease(self._db.store, LOCK_TTL_S))
            return self._lease

    async def _condemn(self, group: FileGroup, earlier: KeyValue | None, lease: AsyncLease | None) -> int:
        """Condemn a group, and return the revision; 0 if its records have changed or another collector has it."""
        if earlier is not None:
            return 0 if earlier.lease else earlier.mod_revision
        key, value = self._keys.condemnation(group.id), UNREGISTERED if group.is_unknown else b""
        prefixes = (key, self._keys.pins, self._keys.references_of(PARENTS), *self._keys.file_records_of(group.id))
        conditions = tuple(Unchanged(prefix, prefix_end(prefix), self._revision) for prefix in prefixes)
        try:
            response = await self._db.execute(Transaction(conditions, (Put(key, value, lease.id if lease else 0),)))
        except Compacted:
            return 0
        assert isinstance(response, Transacted)
        return response.revision if response.succeeded else 0

    async def _forget(self, group: FileGroup, removed: list[FilePath], condemned_at: int, *, unlock: bool) -> None:
        """Delete the records of removed files."""
        condemnation = self._keys.condemnation(group.id)
        keys = [self._keys.registration(path) for path in removed]
        keys += map(self._keys.release, group.spent_releases({path.inner for path in removed}))
        keys += [condemnation] if unlock else []
        held = Compare(condemnation, "mod", "=", condemned_at)
        for batch in batched(keys, DELETES_MAX):
            await self._db.execute(Transaction((held,), tuple(map(Delete, batch))))


def _files_of(entry: Garbage, directory: StoredDirectory, files: Mapping[str, StoredFile]) -> dict[str, StoredFile]:
    """Return those files of a directory that Synod wrote for an entry."""
    inner, registration = entry.path.inner, entry.registration
    below = f"{inner}/" if inner else ""
    if inner in files:
        names = [inner]
    elif registration is None:
        names = [name for name in files if name.startswith(below)]
    else:
        manifest = below + registration.manifest
        names = [
            below + name for name in (directory.manifest_names(manifest) if manifest in files else registration.names)
        ]
    if entry.path.kind != "mlflow":
        names += filter(_is_internal, files)
    return {name: files[name] for name in names if name in files}


def _is_internal(name: str) -> bool:
    """Return True for an external manifest or a temporary file."""
    return f"/{TEMPORARY_PREFIX}" in f"/{name}"


def _remove(directory: StoredDirectory, sizes: Mapping[str, int], lease: AsyncLease | None) -> None:
    for internal in (False, True):  # a manifest goes after the files that it lists
        directory.remove((name for name in sizes if _is_internal(name) == internal), lease.check if lease else None)
    directory.remove_empty_directories()
