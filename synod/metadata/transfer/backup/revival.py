"""Brings back deleted models and purged versions, in place, so that they keep their ids, numbers and lineage.

A version is revived if the restore undoes the deletion that purged it: it names the model, or covers the run. The cause
stays in the version's tombstone until then, so an interrupted restore can be repeated.
"""

from __future__ import annotations

from functools import partial

from synod.metadata.assets.renaming import RETIRED, restored_name, retired_name
from synod.metadata.assets.versions import PURGED_WITH_MODEL, PURGED_WITH_RUN
from synod.metadata.backend import Backend
from synod.metadata.legacy.guesses import guess_purge_causes
from synod.metadata.model import (
    ARCHIVED,
    MODEL_STAGE_TAG,
    PUBLISHED,
    PURGED,
    REGISTERED_MODEL_TYPE,
    Artifact,
    Asset,
    asset_name_of,
)
from synod.metadata.objects.tags import decode_tag
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.transfer.objects import Relocate
from synod.metadata.transfer.planner import ImportPlanner
from synod.metadata.transfer.records import ObjectRecord, unescape_floats
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.staging import StagedRecords


class Reviver:
    """The revivals of one restore: `plan` them, and then call `revive_models` and `revive_versions`.

    Args:
        models: the names that the caller has selected.
        revive_purged: also revive the versions that were purged for any other cause.
    """

    def __init__(
        self,
        backend: Backend,
        source: StagedRecords,
        planner: ImportPlanner,
        report: ImportReport,
        *,
        models: tuple[str, ...],
        revive_purged: bool,
    ) -> None:
        self._backend, self._keys, self._source = backend, backend.keys, source
        self._planner, self._plan, self._report = planner, planner.plan, report
        self._models, self._revive_purged = models, revive_purged
        self._names: dict[int, str] = {}
        """The assets to rename, in order."""
        self._archived: list[int] = []
        """The versions that a model's deletion has archived instead, because they were in use."""
        self._purged: set[str] = set()
        """The ids in the source of the versions to revive."""

    async def plan(self) -> None:
        """Decide what comes back, once the planner has matched the objects. It only reads."""
        backend, decisions = self._backend, self._plan.decisions
        matched = (record for record in self._planner.selected() if record.id in decisions)
        records = {
            decisions[each.id].id: each for each in matched if each.version or each.type == REGISTERED_MODEL_TYPE
        }
        if not records:
            return
        revision = await backend.db.revision()
        versions = await backend.assets.artifacts(records, revision)
        assets = {asset.name: asset for asset in await backend.assets.assets(at=revision)}
        deleted = {asset.id: asset for asset in assets.values() if RETIRED.search(asset.name)}
        described = {record.name for record in records.values() if not record.version}
        holders = {records[version.id].asset: version.asset for version in versions}
        for name in self._models:
            if holders.get(name) in deleted and name not in self._plan.asset_names and not RETIRED.search(name):
                self._plan_model(deleted.pop(holders[name]), name, assets.get(name), has_context=name in described)
        causes = await self._read_causes([each.id for each in versions if each.state == PURGED], revision)
        for version in versions:
            record = records[version.id]
            if record.state == PURGED or RETIRED.search(record.asset):
                continue
            if version.state == PURGED:
                if version.asset in deleted or not self._undoes(causes[version.id], record):
                    self._report.revivable.append(record.name or "")
                    continue
                self._purged.add(record.id)
            elif version.asset in self._names and (version.state, record.state) == (ARCHIVED, PUBLISHED):
                self._archived.append(version.id)
            else:
                continue
            model = self._names.get(version.asset, asset_name_of(version))
            decisions[record.id].is_revived, decisions[record.id].conflicts = True, []
            self._plan.version_names[f"{record.asset}/{record.version}"] = f"{model}/{version.version}"
            self._report.revived.append(f"{model}@{version.version}")

    def _plan_model(self, asset: Asset, name: str, namesake: Asset | None, *, has_context: bool) -> None:
        if namesake is not None and has_context and not namesake.count:
            # A restore that did not name the model has brought back only its description, as a model without versions.
            self._names[namesake.id] = retired_name(namesake)
        elif namesake is not None:
            self._plan.asset_names[name] = restored_name(name, asset)
            self._report.renamed.append(
                f"the model {name} is {restored_name(name, asset)} here, as another has its name"
            )
        self._names[asset.id] = self._plan.asset_names.get(name, name)

    async def _read_causes(self, ids: list[int], revision: int) -> dict[int, bytes]:
        items = await self._backend.db.fetch_all([self._keys.tombstone(each) for each in ids], revision)
        unknown = {item.mod_revision for item in items if item and not item.value}
        guesses = await guess_purge_causes(self._backend.db, self._backend.types, unknown, revision) if unknown else {}
        tombstones = zip(ids, items, strict=True)
        return {each: item.value or guesses.get(item.mod_revision, b"") for each, item in tombstones if item}

    def _undoes(self, cause: bytes, version: ObjectRecord) -> bool:
        if self._revive_purged:
            return True
        if cause == PURGED_WITH_MODEL:
            return version.asset in self._models
        return cause == PURGED_WITH_RUN and self._planner.is_selected(self._source.producers.get(version.id, ""))

    def needs_files(self, source_id: str) -> bool:
        """Return True for a version whose files are restored as if it were new."""
        return source_id in self._purged

    async def revive_models(self) -> None:
        """Give deleted models their names back. Call it before objects are added under those names."""
        backend = self._backend
        for identity in self._archived:
            await backend.db.transact("import", partial(self._write_unarchived, identity), reading=True)
        for identity, name in self._names.items():
            await backend.models.transact("import", partial(self._write_name, identity, name))
        if self._names:
            await backend.renamer.finish()

    async def revive_versions(self, localize: Relocate) -> None:
        """Give purged versions their content back. Call it before aliases and stages are imported."""
        for record in self._planner.selected() if self._purged else ():
            if record.id in self._purged:
                await self._backend.db.transact("import", partial(self._write_version, localize(record)), reading=True)

    async def _write_name(self, identity: int, name: str, txn: TransactionBuilder) -> None:
        await txn.get(self._keys.asset(identity))
        (asset,) = await self._backend.assets.read_assets([identity], txn.revision)
        is_taken_over = RETIRED.search(name) and asset.count  # by a new version, so the next rename is refused
        if asset.name != name and not is_taken_over:
            await self._backend.renamer.rename(txn, asset, name)

    async def _write_unarchived(self, identity: int, txn: TransactionBuilder) -> None:
        version = await self._backend.assets.read_artifact(txn, identity)
        if version.state == ARCHIVED:
            await self._remove_stage(txn, version)
            await self._backend.assets.rewrite(txn, version, state=PUBLISHED)

    async def _write_version(self, record: ObjectRecord, txn: TransactionBuilder) -> None:
        version = await self._backend.assets.read_artifact(txn, self._plan.decisions[record.id].id)
        if version.state == PURGED:
            await self._remove_stage(txn, version)
            txn.delete(self._keys.tombstone(version.id))
            content = {"uri": record.uri, "digest": record.digest, "custom": unescape_floats(record.custom)}
            await self._backend.assets.rewrite(txn, version, state=record.state, **content)

    async def _remove_stage(self, txn: TransactionBuilder, version: Artifact) -> None:
        """Remove the tag that has outlived the purge, so that the import's rules decide about the version's stage."""
        stage = decode_tag(await txn.get(self._keys.tag(version.id, MODEL_STAGE_TAG)))
        if stage is not None:
            self._backend.tags.write_tag(txn, version.id, MODEL_STAGE_TAG, stage, None)
