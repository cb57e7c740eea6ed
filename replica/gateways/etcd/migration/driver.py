"""Runs a migration between etcd and Synod: stage, verify, check, write and verify again."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Final

from replica.kv.history_origin import REVISION_GAP
from replica.kv.operations import ImportPhase

from . import importer, replay
from .accounts import copy_accounts
from .etcd import Etcd, EtcdCallError
from .model import KEY_SHOWN_BYTES, Accounts, MigrationCounts, MigrationError, Progress, Report
from .snapshot import Snapshot
from .staging import Source, Stage
from .synod import Synod

TTL_MIN_S: Final = 2
"""The shortest lease that etcd grants. A lease that ended while its keys were read gets this, so they expire too."""

NO_CHECKSUM: Final = (
    "the file has no SHA-256, so damage inside a value cannot be detected. The database of an etcd that was killed, or "
    "still runs, may lack its last writes"
)


async def migrate(
    source: Source,
    target: Synod | Etcd,
    progress: Progress,
    *,
    gap: int = REVISION_GAP,
    dry_run: bool = False,
    skip_users: bool = False,
    allow_anonymous: bool = False,
) -> Report:
    """Copy all keys and leases into an empty target, or resume an interrupted copy.

    Args:
        gap: revisions that a Synod target skips. With 0, a watch that had reached the source's revision continues.
        dry_run: stop after the checks.
        skip_users: leave out the users and roles, which only a Synod target with a total order receives.
        allow_anonymous: copy a source that requires authentication into a target that does not.

    Raises:
        MigrationError: its message says what state the target is in.
        SynodError: Synod refused or did not answer before anything was written.
    """
    into = await target.as_target() if isinstance(target, Synod) else target
    resumed_revision = await importer.revision_to_resume(into) if isinstance(into, Synod) else 0
    try:
        with closing(Stage()) as stage:
            await _load(source, stage, resumed_revision)
            await source.verify(stage)
            if not allow_anonymous:
                await _require_protection(source, target)
            warnings = _complete_leases(stage)
            report = Report(
                keys=stage.count(),
                leases=len(stage.leases),
                source_revision=stage.revision,
                accounts=Accounts() if skip_users else await source.accounts(),
                warnings=warnings,
            )
            if isinstance(source, Snapshot) and not source.checksummed:
                report.warnings.append(NO_CHECKSUM)
            if isinstance(target, Synod):
                importer.check(stage, leases=isinstance(into, Synod))
            if isinstance(into, Synod):
                if not resumed_revision:
                    await importer.check_leases(stage, into)
                report.warnings += importer.lease_warnings(stage)
                if not skip_users:
                    if resumed_revision:
                        await importer.check_source(into, stage.fingerprint())
                    await copy_accounts(into, report, dry_run=dry_run)
                if not dry_run:
                    await importer.write(stage, source, into, report, progress, gap=gap)
            else:
                report.resumed = await replay.check(stage, into)
                if not dry_run:
                    await replay.write(stage, into, report, progress)
                    report.note_source_revision(await source.current_revision())
            return report
    except sqlite3.Error as error:
        raise MigrationError(
            f"the temporary copy of the source failed: {error}. Point TMPDIR at a directory with enough free space and "
            f"run the command again"
        ) from None


async def _load(source: Source, stage: Stage, resumed_revision: int) -> None:
    try:
        await source.load(stage, resumed_revision)
    except EtcdCallError as error:
        if resumed_revision:
            raise MigrationError(
                f"the store holds an unfinished import of revision {resumed_revision}, which cannot be read from the "
                f"source: {error}\nNothing was changed. To start again, run {importer.ABANDON}"
            ) from None
        raise MigrationError(f"{error}; nothing was changed") from None


async def _require_protection(source: Source, target: Synod | Etcd) -> None:
    """Refuse a target that is open if the source is not. Passwords are not copied, so the copy cannot close it."""
    if await source.is_protected() and not await target.is_protected():
        command = "synod" if isinstance(target, Synod) else "etcdctl"
        raise MigrationError(
            "nothing was changed, because the source requires authentication and the target does not, so every client "
            f"could read the copy. Add the user root there, run `{command} auth enable`, and repeat this as root. For "
            "a copy that is open on purpose, pass --allow-anonymous"
        )


def _complete_leases(stage: Stage) -> list[str]:
    """Give the minimum TTL to leases that keys refer to but the source lacks. Return a warning if there are any."""
    ended = {lease: keys for lease, keys in stage.keys_per_lease().items() if lease not in stage.leases}
    for lease in stage.leases.keys() | ended.keys():
        stage.leases[lease] = max(stage.leases.get(lease, 0), TTL_MIN_S)
    if not ended:
        return []
    example = next(item.key for item in stage.by_key() if item.lease in ended)[:KEY_SHOWN_BYTES]
    warning = (
        f"{sum(ended.values())} keys, such as {example!r}, have leases that the source no longer has: they expire "
        f"{TTL_MIN_S} s after the migration"
    )
    return [warning]


async def move(source: Source, target: Synod | Etcd, told: Progress) -> MigrationCounts:
    """Run `migrate` with its defaults and return only the counts. ``told`` is the progress callback."""
    report = await migrate(source, target, told)
    return MigrationCounts(report.keys, report.leases, report.counted)


async def abandon(target: Synod) -> int | None:
    """Remove an unfinished import and open the empty store. Returns the number of its keys; None if there is none."""
    status = await target.import_status()
    if status.phase not in ImportPhase.OPEN:
        return None
    keys = status.keys
    while status.phase in ImportPhase.OPEN:
        status = await target.abort_import()
    return keys
