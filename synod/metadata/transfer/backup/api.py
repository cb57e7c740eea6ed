"""Backup and restore, built on `AsyncMetadata` as export and import are. Each loads its implementation when called.

`Metadata` offers both as methods with these signatures, hence the name of the first parameter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from synod.metadata.maintenance.file_methods import Location, to_root
from synod.metadata.model.arguments import as_int, as_tuple
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.artifact_root import describe_overridden_root
from synod.metadata.store import AsyncMetadata

if TYPE_CHECKING:
    from synod.metadata.transfer.backup.creation import BackupReport
    from synod.metadata.transfer.backup.restoration import RestoreReport


async def backup(
    self: AsyncMetadata,
    destination: Location,
    *,
    artifacts: Location | None = None,
    include: Iterable[Location] = (),
    verify: bool = False,
    storage_options: Mapping[str, Any] | None = None,
    progress: Callable[[int, int], None] | None = None,
    scrub_bytes: int | None = None,
) -> BackupReport:
    """Add a snapshot of the metadata and its files to a directory or URL. Only what is new there is copied.

    A file that cannot be read stops nothing, so look at the result's ``problems``.

    Args:
        artifacts: the artifact root; by default ``SYNOD_ARTIFACTS``, the recorded one, or a local directory.
        include: further directories or URLs. The files that artifacts name in them are saved too.
        verify: read all copies that the backup already has, and replace damaged ones.
        scrub_bytes: otherwise, do so for a rotating share of this size: by default 1 GiB, and for 0 none.
        storage_options: passed to fsspec, for the backup and the root.
        progress: called with the bytes done and the total.

    Raises:
        ContentError: the backup cannot be written. Its earlier snapshots are unchanged.
    """
    from synod.metadata.transfer.backup.creation import SnapshotWriter
    from synod.metadata.transfer.backup.repository import Repository
    from synod.metadata.transfer.backup.scrubbing import SCRUB_BYTES

    limit = SCRUB_BYTES if scrub_bytes is None else as_int(scrub_bytes, "scrub_bytes", least=0)
    root, options = await self.backend.db.artifact_root.locate(artifacts and to_root(artifacts), storage_options)
    recorded = await self.backend.db.artifact_root.recorded(refresh=False)
    if not artifacts and (problem := describe_overridden_root(recorded)):
        raise InvalidValue(problem)
    roots = [root, *map(to_root, as_tuple(include, "include"))]
    repository = Repository(destination, storage_options)
    return await SnapshotWriter(self, repository, roots, options, verify=verify).run(progress, limit)


async def restore(
    self: AsyncMetadata,
    source: Location,
    *,
    snapshot: str | None = None,
    artifacts: Location | None = None,
    storage_options: Mapping[str, Any] | None = None,
    progress: Callable[[int, int], None] | None = None,
    dry_run: bool = False,
    runs: str | int | Iterable[str | int] = (),
    experiments: str | int | Iterable[str | int] = (),
    models: str | Iterable[str] = (),
    revive_purged: bool = False,
) -> RestoreReport:
    """Add the objects and files of a `backup` that this store and its artifact root lack.

    Existing objects are merged as by an import. Repeat the call to continue after an interruption. ``snapshot`` is
    by default the newest, and the other arguments are those of `backup`.

    Args:
        dry_run: change nothing, and return what would be added, renamed, skipped and in conflict.
        runs: restore only these, by their names or ids in the backup, with their outputs and child runs.
        experiments: likewise, with their runs and traces.
        models: likewise, by name, with their versions. A deleted model comes back only if it is named here.
        revive_purged: also bring back the versions that were purged singly or by ``keep=``. Those that were purged with
            their run or model come back with it anyway.

    Raises:
        ContentError: the backup's metadata is missing or damaged, or the root cannot be written. Nothing was added.
        NotFound: the snapshot has no such run, experiment or model. Nothing was added.
    """
    from synod.metadata.transfer.backup.repository import Repository
    from synod.metadata.transfer.backup.restoration import SnapshotRestorer
    from synod.metadata.transfer.selection import Selection

    repository = source if isinstance(source, Repository) else Repository(source, storage_options)
    root = await self.backend.db.artifact_root.direct_root(artifacts and to_root(artifacts), storage_options)
    restorer = SnapshotRestorer(self, repository, to_root(root), storage_options)
    return await restorer.run(
        snapshot, progress, Selection.of(runs, experiments, models), dry_run=dry_run, revive_purged=revive_purged
    )
