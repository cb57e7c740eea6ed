"""Imports a migration's staged keys into Synod, keeping their revisions (`replica.kv.importer`)."""

from __future__ import annotations

from typing import Final

from replica.client import SynodError
from replica.gateways.etcd.ranges import to_etcd_revision
from replica.kv import operations as kv
from replica.kv.history_origin import REVISION_GAP
from replica.kv.importer import problem_with
from replica.text.plurals import counted

from .model import MigrationError, Problems, Progress, Report
from .staging import Source, Stage, batches
from .synod import Synod

BATCH_BYTES: Final = 512 << 10
"""Keys and values in one import operation. A larger item is sent on its own."""

ABANDON: Final = "`synod migrate abandon`"

UNFINISHED: Final = (
    f"The import is unfinished, and the store refuses clients until it ends. Run the same command again to resume, or "
    f"{ABANDON} to empty the store"
)


async def revision_to_resume(target: Synod) -> int:
    """Return the source revision of an unfinished import, or 0 for an empty store. Otherwise raise `MigrationError`."""
    status = await target.import_status()
    if status.phase == kv.ImportPhase.LOADING:
        return status.source_revision + 1
    if status.phase == kv.ImportPhase.ABORTING:
        raise MigrationError(f"nothing was changed, because an earlier import is partly removed; run {ABANDON} again")
    if keys := await target.count():
        finished = status.phase == kv.ImportPhase.FINISHED
        earlier = f" (an import of revision {status.source_revision + 1} has finished here)" if finished else ""
        raise MigrationError(
            f"nothing was changed, because the target is not empty: it has {counted(keys, 'key')}{earlier}"
        )
    return 0


def check(stage: Stage, *, leases: bool) -> None:
    """Check everything against Synod's limits. Raises `MigrationError` with a list of what exceeds them."""
    problems = Problems()
    if stage.revision > kv.IMPORT_REVISION_MAX:
        problems.add(f"revision {stage.revision} is above {kv.IMPORT_REVISION_MAX}")
    if stage.leases and not leases:
        problems.add(f"there are {len(stage.leases)} leases, and the store's protocol has none")
    if len(stage.leases) > kv.LEASES_MAX:
        problems.add(f"there are {len(stage.leases)} leases, more than {kv.LEASES_MAX}")
    for lease in stage.leases:
        if lease <= 0:
            problems.add(f"lease {lease} has an id that is not positive")
    for lease, keys in stage.keys_per_lease().items():
        if keys > kv.LEASE_KEYS_MAX:
            problems.add(f"lease {lease} has {keys} keys, more than {kv.LEASE_KEYS_MAX}")
    for item in stage.by_key():
        if problem := problem_with(item, stage.revision):
            problems.add_key(item.key, problem)
        elif item.create_revision == 1:
            problems.add_key(item.key, "was created at revision 1, at which etcd is empty")
    problems.raise_any("nothing was changed, because Synod cannot hold the following; change them in the source")


async def check_leases(stage: Stage, target: Synod) -> None:
    """Check that the source's leases fit beside those of a target before its import. Raises `MigrationError`."""
    problems = Problems()
    existing = await target.leases()
    for lease in sorted(existing.keys() & stage.leases.keys()):
        problems.add(f"lease {lease} exists in both")
    if len(existing) + len(stage.leases) > kv.LEASES_MAX:
        problems.add(f"the target has {len(existing)} leases, and together there would be more than {kv.LEASES_MAX}")
    problems.raise_any("nothing was changed, because leases of the target are in the way; revoke them there")


def lease_warnings(stage: Stage) -> list[str]:
    """Return a warning if Synod shortens the time to live of any lease."""
    limit_s = kv.LEASE_TTL_MS_MAX // 1000
    count = sum(ttl_s > limit_s for ttl_s in stage.leases.values())
    return (
        [f"the time to live of {counted(count, 'lease')} is shortened to Synod's limit of {limit_s} s"] if count else []
    )


async def check_source(target: Synod, fingerprint: bytes) -> kv.ImportStatus:
    """Return the target's status. Raises `MigrationError` if it is importing another source."""
    status = await target.import_status()
    if status.phase == kv.ImportPhase.LOADING and status.source != fingerprint:
        raise MigrationError(
            f"nothing was changed, because the store holds an unfinished import of another source; resume with that "
            f"source, or run {ABANDON}"
        )
    return status


async def write(stage: Stage, source: Source, target: Synod, report: Report, progress: Progress, *, gap: int) -> None:
    """Import the keys after `check`, verify them, and open the store ``gap`` revisions further on."""
    fingerprint = stage.fingerprint()
    status = await check_source(target, fingerprint)
    try:
        status = await target.begin_import(fingerprint, stage.revision)
        report.resumed = done = status.keys
        await _import_leases(stage, target, fingerprint)
        progress(done, report.keys)
        for batch in batches(stage.by_key(done), kv.IMPORT_ITEMS_MAX, BATCH_BYTES):
            await target.import_keys(fingerprint, done, batch)
            done += len(batch)
            progress(done, report.keys)
        report.counted = await stage.compare(
            target.scan(to_etcd_revision(status.revision)), "the store differs from the source"
        )
        if stage.leases.keys() - (await target.leases()).keys():
            raise MigrationError("the store lacks some of the source's leases")
        gap = await _safe_gap(stage, source, report, gap)
        await _import_leases(stage, target, fingerprint)  # their time to live starts now
        report.revision = to_etcd_revision((await target.finish_import(fingerprint, done, gap)).revision)
    except SynodError as error:
        if status.phase != kv.ImportPhase.LOADING and not error.may_have_taken_effect:
            raise
        raise MigrationError(f"{error.reason}\n{UNFINISHED}") from error
    except MigrationError as error:
        raise MigrationError(f"{error}\n{UNFINISHED}") from None


async def _import_leases(stage: Stage, target: Synod, fingerprint: bytes) -> None:
    leases = list(stage.leases.items())
    for start in range(0, len(leases), kv.IMPORT_ITEMS_MAX):
        await target.import_leases(fingerprint, leases[start : start + kv.IMPORT_ITEMS_MAX])


async def _safe_gap(stage: Stage, source: Source, report: Report, gap: int) -> int:
    """Widen the gap if the source was written after it was read: clients that saw those writes must list again."""
    try:
        current = await source.current_revision()
    except MigrationError as error:
        report.warnings.append(f"whether the source was written after revision {stage.revision} is unknown: {error}")
        return max(gap, REVISION_GAP)
    return gap if report.note_source_revision(current) else max(gap, current - stage.revision + REVISION_GAP)
