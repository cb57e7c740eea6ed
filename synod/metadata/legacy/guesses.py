"""Guesses about what earlier releases wrote. They are consulted only where the fact was not recorded."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Final

import msgspec

from replica.kv.operations import prefix_end
from replica.text.asset_names import split_name
from synod.metadata.assets.promotion_log import decode_promotion
from synod.metadata.assets.versions import PURGED_WITH_MODEL, PURGED_WITH_RUN
from synod.metadata.model import (
    LOGGED_PROPERTY,
    AnyObject,
    Artifact,
    late_attempt,
)
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.audit import AuditLog
from synod.metadata.storage.database import Database
from synod.metadata.storage.identity import is_same_object
from synod.metadata.storage.keys import ALIAS, type_number
from synod.metadata.storage.transaction import TransactionBuilder

_STAGE_ACTIONS: Final = frozenset({"tag", "transition model version"})


def guess_output_orders(series: Sequence[Artifact], restored: Collection[int]) -> list[list[Artifact]]:
    """Return the orders in which outputs without positions may have been logged.

    They differ if a run was resumed under another clock, a rank had a backlog, or MLflow's client has overwritten a
    file. The commits of the ``restored`` outputs say nothing about their age.
    """
    by_time = _by_time(series)
    late = {output.id for output in by_time if late_attempt(output) or output.id in restored}
    commits = iter(sorted((output for output in by_time if output.id not in late), key=_commit_revision))
    by_commit = [output if output.id in late else next(commits) for output in by_time]
    return [by_time, by_commit, sorted(by_time, key=_logged_time)]


async def guess_restored_outputs(db: Database, series: Sequence[Artifact], revision: int) -> list[int]:
    """Return the outputs of a series that a restore has brought back. It reads only if times and commits disagree."""
    by_time = [output for output in _by_time(series) if not late_attempt(output)]
    if by_time == sorted(by_time, key=_commit_revision):
        return []
    items = await db.fetch_all([db.keys.provenance(output.id) for output in by_time], revision)
    uids = [None if item is None else msgspec.msgpack.decode(item.value)["uid"] for item in items]
    return list(_restored(by_time, [uid and uid.partition("-")[0].zfill(20) for uid in uids]))


def _by_time(outputs: Sequence[Artifact]) -> list[Artifact]:
    return sorted(outputs, key=lambda output: (output.create_time_ms, late_attempt(output), output.created))


def _restored(by_time: Sequence[Artifact], source_ids: Sequence[str | None]) -> Iterator[int]:
    """Yield the imported outputs that arrived after a newer one.

    Of two imported ones, the ids in the source must agree with the times, or the source's clocks were skewed.
    """
    for at, (output, source_id) in enumerate(zip(by_time, source_ids, strict=True)):
        newer = zip(by_time[at + 1 :], source_ids[at + 1 :], strict=True)
        if (
            source_id
            and _commit_revision(output) == output.created
            and any(
                other.created < output.created and (not other_id or other_id > source_id) for other, other_id in newer
            )
        ):
            yield output.id


def _commit_revision(output: Artifact) -> int:
    """Only the record of an upload is rewritten for new bytes. Others change too when an upload enters their files."""
    return output.created if output.asset or MANIFEST in output.custom else output.revision


def _logged_time(output: Artifact) -> float:
    logged = output.custom.get(LOGGED_PROPERTY)
    return logged if isinstance(logged, float) else output.create_time_ms / 1000


async def guess_alias_change(
    db: Database, reader: ObjectReader, txn: TransactionBuilder, asset: int, alias: str
) -> tuple[int, int]:
    """Return the time and the revision of the last change of an alias without a stamp, or zeros if it has had none."""
    keys = db.keys
    item = await txn.get(keys.alias(alias))
    time_ms, revision, target = 0, item.mod_revision if item else 0, int(item.value) if item else None
    # The moves from before the asset existed are in the history of no asset.
    for owner in (asset, 0) if asset else (0,):
        history = keys.promotion_history(owner, split_name(alias).suffix if owner else alias, is_stage=False)
        pages = db.scan(history, prefix_end(history), txn.revision, reverse=True, page=1)
        if page := await anext(pages, None):
            move = decode_promotion(page[0].value)
            time_ms, revision = move.logged_ms or move.time_ms, max(revision, page[0].mod_revision)
            if move.after == target:
                return time_ms, revision
            break
    # Release 0.4.0 records no move, but cannot have made one before its target existed.
    found = await reader.read_stored([target], txn.revision) if target else []
    return max([time_ms, *(each.create_time_ms for each in found if each is not None)]), revision


async def guess_purge_causes(db: Database, types: TypeCatalog, revisions: Collection[int], at: int) -> dict[int, bytes]:
    """Return the causes of the purges at some revisions, where the audit log shows a deletion of a model or a run."""
    causes: dict[int, bytes] = {}
    run_types = {typedef.number for typedef in await types.types_at(at) if typedef.kind == "execution"}
    async for record in AuditLog(db).audit(since=min(revisions), until=max(revisions) + 1, at=at):
        if record.action in {"delete registered model", "rename asset"}:
            causes[record.revision] = PURGED_WITH_MODEL
        elif record.action == "delete" and not run_types.isdisjoint(map(type_number, record.objects)):
            causes[record.revision] = PURGED_WITH_RUN
    return causes


class UnrecordedPromotions:
    """The changes of aliases and stages by releases up to 0.4.0, which only the audit log shows."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._calls: dict[int, list[tuple[str, int]]] | None = None

    async def may_have_left_stage(self, version: int) -> bool:
        """Return True if a call without a record may have changed a version's stage."""
        return any(action in _STAGE_ACTIONS for action, _ in (await self._read_calls()).get(version, []))

    async def may_have_withdrawn_alias(self, version: int, asset: int, revision: int) -> bool:
        """Return True if a call moved an alias of a version or its asset without a record, and did not set it."""
        db, calls = self._db, await self._read_calls()
        versions = await db.read_prefix(db.keys.version_list(asset), revision) if asset else []
        targets = [each for each in {version, *(int(item.value) for item in versions)} if each in calls]
        aliases = await db.fetch_prefixes([db.keys.edges_of(target, ALIAS) for target in targets], revision)
        explained = {item.mod_revision for items in aliases for item in items}
        return any(action == "alias" and at not in explained for target in targets for action, at in calls[target])

    async def _read_calls(self) -> dict[int, list[tuple[str, int]]]:
        """Return the action and the revision of such calls, by object."""
        if self._calls is None:
            calls = defaultdict(list)
            async for record in AuditLog(self._db).audit():
                if not record.promoted and (record.action == "alias" or record.action in _STAGE_ACTIONS):
                    for identity in record.objects:
                        calls[identity].append((record.action, record.revision))
            self._calls = dict(calls)
        return self._calls


def guess_copy(
    way: str,
    here: AnyObject,
    *,
    create_time_ms: int,
    external_id: str | None,
    digest: str,
    has_other_uid: bool,
    has_recorded_uid: bool,
) -> bool:
    """Return True if an object that no uid leads to is a copy of the one with these fields in an import's source.

    ``way`` says what has led to it: the ``origin`` of an earlier import, or its ``id``, ``external id`` or ``name``.
    """
    if way == "origin" and not create_time_ms:
        create_time_ms = here.create_time_ms
    if not is_same_object(here, create_time_ms=create_time_ms, external_id=external_id):
        return False
    if way in {"origin", "id"}:
        # Objects that were created in one millisecond may have swapped ids in the copies of a store.
        return not has_other_uid or (way == "origin" and not has_recorded_uid)
    return not isinstance(here, Artifact) or here.digest == digest
