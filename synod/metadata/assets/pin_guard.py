"""Applies the protection to every transaction that changes the registry, whichever API built it.

A maintainer's transaction gains the changes of the pins. A writer's is refused, which keeps the store's keys in step
with the pins. Security does not depend on that: the replicas deny a writer the protected keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from synod.metadata.assets.aliases import AliasStore
from synod.metadata.assets.models import ModelStore
from synod.metadata.assets.pin_editor import PinEditor
from synod.metadata.assets.request_order import RequestOrder
from synod.metadata.assets.version_copier import VersionCopier
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import ACTIVE_STAGES, PURGED, Artifact, asset_name_of
from synod.metadata.model.errors import Protected, pinned_version
from synod.metadata.objects.claimant import Claimant
from synod.metadata.storage.database import Database
from synod.metadata.storage.pin_records import (
    AliasMove,
    AssetRename,
    PinRecord,
    PinTarget,
    PointerName,
    ProtectionPolicy,
    StageAssignment,
    VersionChange,
)
from synod.metadata.storage.transaction import TransactionBuilder

DROPPED_WITH_MODEL_MAX: Final = 24
"""Pinned versions whose records fit the transaction that renames or deletes their model."""


class PinGuard:
    """Checks the `TransactionBuilder.registry_changes` of one store."""

    def __init__(
        self,
        db: Database,
        assets: AssetStore,
        aliases: AliasStore,
        models: ModelStore,
        copier: VersionCopier,
        *,
        claimant: Claimant,
    ) -> None:
        self._db, self._pins = db, db.pins
        self._assets, self._aliases, self._models = assets, aliases, models
        self.copier, self.claimant = copier, claimant
        self._order = RequestOrder(db, aliases)

    async def editor(self, txn: TransactionBuilder) -> PinEditor:
        """Return an editor for a transaction that changes only pins."""
        policy = await self._pins.policy_for_update(txn) or ProtectionPolicy()
        return PinEditor(self._db, self.copier, self.claimant, txn, policy)

    async def apply(self, txn: TransactionBuilder) -> None:
        """Add the changes of pins to a transaction. Raises `Protected`, `Superseded`, `WrongState`, `InvalidValue`."""
        if await self._pins.policy_for_update(txn) is None:
            return
        editor, changes = await self.editor(txn), txn.registry_changes
        for change in changes:
            if isinstance(change, AliasMove):
                await self._order.order_alias(txn, change)
                await self._move_alias(editor, change, txn)
            elif isinstance(change, AssetRename):
                await self._rename(editor, change, txn.revision)
        assignments = [await _as_pinned(editor, change) for change in changes if isinstance(change, StageAssignment)]
        if assignments:
            await self._order.order_stages(txn, assignments)
            for stage in ACTIVE_STAGES:
                await self._assign_stage(editor, stage, assignments, txn)
        for change in changes:  # last, since the moves may have released their versions
            if isinstance(change, VersionChange):
                await self._change_version(editor, change)

    async def unpinned_members(self, name: PointerName, revision: int) -> list[PinTarget]:
        """Return the versions that the writers' keys give a pointer."""
        if not name.is_stage:
            item = await self._db.get_key(self._db.keys.alias(name.label), revision)
            ids = [] if item is None else [int(item.value)]
        else:
            asset = await self._models.find(name.model, revision)
            stages = {} if asset is None else await self._models.stages(asset, revision)
            ids = sorted((each for each in stages if stages[each].stage == name.word), key=stages.__getitem__)
        return [_to_target(version) for version in await self._assets.artifacts(ids, revision)]

    async def _move_alias(self, editor: PinEditor, move: AliasMove, txn: TransactionBuilder) -> None:
        name, revision = PointerName.parse(move.alias), txn.revision
        if await self._pins.is_protected(name, revision):
            await self._pins.require_maintainer(f"move the protected alias {name.label}")
            pin = await self._pins.pin(name, revision) or PinRecord(name=name)
            if move.target != pin.target:
                members = [] if move.target is None else [PinTarget(move.target, "", "")]
                await editor.move(
                    pin, members, move.requested_at or txn.arrival.revision or None, is_rollback=move.is_rollback
                )

    async def _assign_stage(
        self, editor: PinEditor, stage: str, assignments: Sequence[StageAssignment], txn: TransactionBuilder
    ) -> None:
        """Apply the assignments to one stage. The last is the one that the caller has named."""
        name, revision = PointerName.parse(asset_name_of(assignments[-1].version), stage), txn.revision
        if not await self._pins.is_protected(name, revision):
            return
        pin = await self._pins.pin(name, revision)
        before = {each.id: each for each in (pin.members if pin else await self.unpinned_members(name, revision))}
        members = dict(before)
        for version, assigned, *_ in assignments:
            if assigned == stage:
                members.setdefault(version.id, _to_target(version))
            else:
                members.pop(version.id, None)
        if members == before:
            return
        await self._pins.require_maintainer(f"move versions into or out of the protected stage {name.label}")
        ordered = sorted(members.values(), key=lambda member: int(member.version))
        is_chosen = pin is None or any(newest.id == assignments[-1].version.id for newest in ordered[-1:])
        rolled_back = assignments[-1].rolled_back
        if rolled_back not in {"", stage} and members.keys() - before.keys():
            # Only the history says where a version came from, and writers can change that.
            raise _refusal(f"the rollback would move a version into the protected stage {name.label}", "set the stages")
        await editor.move(
            pin or PinRecord(name=name),
            ordered,
            txn.arrival.revision or None,
            is_chosen=is_chosen,
            is_rollback=rolled_back == stage,
        )

    async def _change_version(self, editor: PinEditor, change: VersionChange) -> None:
        record = await editor.record(change.id)
        if record is None:
            return
        if not change.state or (record.holders and change.state == PURGED):
            raise pinned_version(record.artifact.name)
        if record.holders and change.state != record.artifact.state:
            await self._pins.require_maintainer(f"change {record.artifact.name}, which is {record.holders[0].label}")
            editor.rewrite(change.id, record.with_fields(state=change.state))

    async def _rename(self, editor: PinEditor, change: AssetRename, revision: int) -> None:
        """Remove the pins of a model that loses its name. No rename moves a protected pointer."""
        asset, pins = change.asset, await self._pins.pins(revision, change.asset.name)
        used = [
            PointerName(asset.name, word) for word in await self._aliases.aliases_of(asset.id, asset.name, revision)
        ]
        if asset.kind == "model":
            stages = {entry.stage for entry in (await self._models.stages(asset, revision)).values()}
            used += [PointerName.parse(asset.name, stage) for stage in ACTIVE_STAGES if stage in stages]
        protected = [name for name in used if await self._pins.is_protected(name, revision)]
        if change.name is not None:
            renamed = [name._replace(model=change.name) for name in used]
            protected += [name for name in renamed if await self._would_protect(name, asset.kind, revision)]
        protected += [pin.name for pin in pins if pin.members]
        if protected and change.name is not None:
            raise _refusal(f"the rename would move {protected[0].label}, which is protected", "unset that first")
        numbers = await self._db.read_prefix(self._pins.keys.numbers_of(asset.name), revision)
        if protected or numbers:
            await self._pins.require_maintainer(f"rename or delete {asset.name!r}, which has pinned versions")
            if len(numbers) > DROPPED_WITH_MODEL_MAX:
                raise _refusal(
                    f"{asset.name!r} has {len(numbers)} pinned versions", "run `synod md gc --grace 0` first"
                )
            for pin in pins:
                await editor.remove(pin)
            for item in numbers:
                await editor.drop(int(item.value))

    async def _would_protect(self, name: PointerName, kind: str, revision: int) -> bool:
        """Return True if a pointer with a free name is protected once an asset of that kind has the name."""
        rules = await self._pins.rules_for(name, revision)
        if kind != "model" and rules and all(rule.models_only for rule in rules):
            return await self._db.get_key(self._pins.keys.pin(name), revision) is not None
        return await self._pins.is_protected(name, revision)


async def _as_pinned(editor: PinEditor, assignment: StageAssignment) -> StageAssignment:
    """Take a pinned version's model and number from its record, which no writer has changed."""
    record = await editor.record(assignment.version.id)
    return assignment if record is None else assignment._replace(version=record.artifact)


def _to_target(version: Artifact) -> PinTarget:
    return PinTarget(version.id, version.version, version.digest)


def _refusal(reason: str, advice: str) -> Protected:
    error = Protected(reason)
    error.advice = advice
    return error
