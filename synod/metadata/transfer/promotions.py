"""Imports aliases and stages. One that the store has ever set is its decision, and stays, also if it was withdrawn.

The history shows whether it was ever set. For releases that keep none, the sign is a call in the audit log that no
current alias explains.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from replica.text.asset_names import rename_asset, split_name
from synod.metadata.assets.aliases import decode_stamp, validate_alias
from synod.metadata.assets.ordering import Stamp
from synod.metadata.assets.promotion_log import StageMove
from synod.metadata.assets.references import LATEST
from synod.metadata.assets.stages import NO_STAGE, stage_of
from synod.metadata.legacy.guesses import UnrecordedPromotions
from synod.metadata.model import DRAFT, MODEL_STAGE_TAG, PUBLISHED, PURGED, Artifact
from synod.metadata.model.clocks import is_later
from synod.metadata.objects.tags import decode_tag
from synod.metadata.storage.batching import batched
from synod.metadata.storage.pin_records import PointerName
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.objects import active_stage
from synod.metadata.transfer.plan import Decision, ImportPlan
from synod.metadata.transfer.records import AliasRecord, ObjectRecord
from synod.metadata.transfer.report import ImportReport

VERSIONS_PER_TRANSACTION: Final = 24

_ADDED: Final = "added"
_THERE: Final = "there"


class PromotionLoader:
    """Imports aliases and stages, once their targets are in the store."""

    def __init__(self, metadata: AsyncMetadata, plan: ImportPlan, report: ImportReport) -> None:
        self._backend, self._keys = metadata.backend, metadata.keys
        self._plan, self._report = plan, report
        self._stages: dict[tuple[str, str], list[tuple[str, Decision]]] = defaultdict(list)
        """The versions in each stage of each model, oldest first."""
        self._states: dict[str, str] = {}
        """The versions that are to be added in a state that allows no alias."""
        self._unrecorded = UnrecordedPromotions(metadata.backend.db)

    def note_version(self, record: ObjectRecord) -> None:
        """Note an object's stage. Call it for each object before the other methods."""
        decision = self._plan.decisions[record.id]
        final = decision.apply(record)
        if final.state in {DRAFT, PURGED}:
            self._states[record.id] = final.state
        if stage := active_stage(record):
            self._stages[self._plan.asset_names.get(record.asset, record.asset), stage].append(
                (final.name or "", decision)
            )

    async def load_alias(self, record: AliasRecord) -> None:
        """Set an alias that the store has never had."""
        report, backend = self._report, self._backend
        if (decision := self._plan.decisions.get(record.target)) is None:
            report.left_out["aliases of what was not brought along"] += 1
            return
        alias = validate_alias(rename_asset(record.alias, self._plan.asset_names))
        name, word = split_name(alias)

        async def build(txn: TransactionBuilder) -> str:
            await backend.db.pins.policy_for_update(txn)
            if await backend.db.pins.is_protected(PointerName.parse(alias), txn.revision):
                current = (await backend.promotions.pointer(alias, None, txn.revision)).target
                return _THERE if current == decision.id else "is protected here, and stays as it is"
            if (item := await txn.get(self._keys.alias(alias))) is not None:
                await self._write_stamp(alias, decision.id, record, txn)
                return _THERE if int(item.value) == decision.id else "points elsewhere here, and stays"
            target = await self._read_target(txn, decision)
            if (state := target.state if target else self._states.get(record.target)) in {DRAFT, PURGED}:
                return f"is left out: {target.label if target else 'its target'} is {state}"
            owner = await txn.get(self._keys.asset_name(name)) if name else None
            histories = [(0, alias), *([(int(owner.value), word)] if owner else [])]
            for asset, text in histories:
                if await txn.get_prefix(self._keys.promotion_history(asset, text, is_stage=False)):
                    return "was withdrawn here, and stays so"
            asset, is_new = int(owner.value) if owner else 0, decision.action == "add" or decision.is_revived
            if not is_new and await self._unrecorded.may_have_withdrawn_alias(decision.id, asset, txn.revision):
                return "may have been withdrawn here by an earlier release, and is left out"
            if not report.dry_run:
                stamp = Stamp(record.time_ms, record.spool) if record.time_ms else None
                await backend.aliases.write_alias(
                    txn, alias, decision.id, stamp=stamp, requested_at=0, clock=record.clock
                )
            return _ADDED

        outcome = await backend.db.transact("import", build, reading=True)
        if outcome in {_ADDED, _THERE}:
            (report.added if outcome == _ADDED else report.there)["aliases"] += 1
            return
        report.conflicts.append(f"the alias {record.alias!r} {outcome}")
        if outcome.startswith("points"):
            report.left_out["aliases that point at something else here"] += 1

    async def _read_target(self, txn: TransactionBuilder, decision: Decision) -> Artifact | None:
        """Return an object as it is here, or None if a dry run has not added or revived it."""
        if not decision.id or (decision.is_revived and self._report.dry_run):
            return None
        return await self._backend.assets.read_artifact(txn, decision.id)

    async def load_withdrawal(self, record: AliasRecord) -> None:
        """Import the stamp of a withdrawn alias, so that an older spool does not set it here either."""
        name, word = split_name(record.alias)
        if word != LATEST or name not in self._plan.existing_assets:  # a model that lives on here keeps its name
            alias = rename_asset(record.alias, self._plan.asset_names)
            await self._backend.db.transact(None, partial(self._write_stamp, alias, None, record), reading=True)

    async def _write_stamp(self, alias: str, target: int | None, record: AliasRecord, txn: TransactionBuilder) -> None:
        """Take the source's stamp if it is the later one, and the alias has the same target in both stores."""
        current, item = await txn.get(self._keys.alias(alias)), await txn.get(self._keys.alias_stamp(alias))
        if (int(current.value) if current else None) != target or self._report.dry_run or not record.time_ms:
            return
        if item is None or is_later(record.clock, decode_stamp(item.value).clock):
            stamp = Stamp(record.time_ms, record.spool)
            self._backend.aliases.write_stamp(txn, alias, target, stamp, requested_at=0, clock=record.clock)

    async def load_stages(self) -> None:
        """Put versions in the stages that their models have never used here."""
        for (model, stage), versions in self._stages.items():
            own = {decision.id for _, decision in versions} - {0}
            # The newest version holds the stage, so it goes first, and an interruption leaves the right one there.
            for batch in batched(reversed(versions), VERSIONS_PER_TRANSACTION):
                build = partial(self._write_stage, model, stage, batch, own)
                self._report.conflicts += await self._backend.db.transact("import", build, reading=True)

    async def _write_stage(
        self, model: str, stage: str, batch: Sequence[tuple[str, Decision]], own: set[int], txn: TransactionBuilder
    ) -> list[str]:
        """Move the versions that may be moved, and return the conflicts. ``own`` have the stage in the source."""
        backend, keys = self._backend, self._keys
        holder, is_unused = None, True
        if (owner := await txn.get(keys.asset_name(model))) is not None:
            asset = await backend.assets.asset(model, at=txn.revision)
            holder = await backend.promotion_log.newest_in_stage(asset.id, asset.last_id, stage, txn.revision)
            history = await txn.get_prefix(keys.promotion_history(int(owner.value), stage, is_stage=True))
            is_unused = holder is None and not history
        conflicts, moves = [], []
        is_protected = await backend.db.pins.is_protected(PointerName.parse(model, stage), txn.revision)
        for name, decision in batch:
            version = await self._read_target(txn, decision)
            tag = decode_tag(await txn.get(keys.tag(decision.id, MODEL_STAGE_TAG))) if version else None
            if version is not None and (version.state != PUBLISHED or stage_of(version, tag) == stage):
                continue  # another state is reported with the object
            number = int(version.version if version else split_name(name).suffix)
            is_new = decision.action == "add" or decision.is_revived
            is_allowed = is_unused or (
                is_new and holder is not None and holder.id in own and int(holder.version) > number
            )
            if tag is None and is_allowed and not is_new:
                is_allowed = not await self._unrecorded.may_have_left_stage(decision.id)
            if tag is None and is_allowed and not is_protected:
                moves += [StageMove(version, NO_STAGE, stage)] if version else []
                continue
            kept = f"; {holder.name} holds that stage" if holder else ""
            kept += "; the stage is protected" if is_protected else ""
            conflicts.append(f"{version.name if version else name} is in {stage} in the source, but not here{kept}")
        if not self._report.dry_run:
            for move in moves:
                backend.tags.write_tag(txn, move.version.id, MODEL_STAGE_TAG, None, stage)
                txn.touched[move.version.id] = None
            await backend.promotion_log.record_stages(txn, moves)
        return conflicts
