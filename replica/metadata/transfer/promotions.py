"""Imports aliases and stages. One that the store has ever set is its decision, and stays, also if it was withdrawn."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from replica.metadata.assets.aliases import validate_alias
from replica.metadata.assets.promotion_log import StageMove
from replica.metadata.assets.stages import NO_STAGE, stage_of
from replica.metadata.batching import batched
from replica.metadata.model import DRAFT, MODEL_STAGE_TAG, PUBLISHED, PURGED
from replica.metadata.objects.tags import decode_tag
from replica.metadata.storage.keys import ALIAS
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.store import AsyncMetadata
from replica.metadata.transfer.objects import active_stage
from replica.metadata.transfer.plan import Decision, ImportPlan
from replica.metadata.transfer.records import AliasRecord, ObjectRecord
from replica.metadata.transfer.report import ImportReport

VERSIONS_PER_TRANSACTION: Final = 24

_STAGE_ACTIONS: Final = frozenset({"tag", "transition model version"})
_ADDED: Final = "added"
_THERE: Final = "there"


class PromotionLoader:
    """Imports aliases and stages, once their targets are in the store."""

    def __init__(self, metadata: AsyncMetadata, plan: ImportPlan, report: ImportReport) -> None:
        self._metadata, self._backend, self._keys = metadata, metadata.backend, metadata.keys
        self._plan, self._report = plan, report
        self._stages: dict[tuple[str, str], list[tuple[str, Decision]]] = defaultdict(list)
        """The versions in each stage of each model, oldest first."""
        self._states: dict[str, str] = {}
        """The versions that are to be added in a state that allows no alias."""
        self._unrecorded: dict[int, list[tuple[str, int]]] | None = None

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
        name, at, word = record.alias.rpartition("@")
        name = self._plan.asset_names.get(name, name)
        alias = validate_alias(name + at + word)

        async def build(txn: TransactionBuilder) -> str:
            if (item := await txn.get(self._keys.alias(alias))) is not None:
                return _THERE if int(item.value) == decision.id else "points elsewhere here, and stays"
            target = await backend.assets.read_artifact(txn, decision.id) if decision.id else None
            if (state := target.state if target else self._states.get(record.target)) in {DRAFT, PURGED}:
                return f"is left out: {target.label if target else 'its target'} is {state}"
            owner = await txn.get(self._keys.asset_name(name)) if name else None
            histories = [(0, alias), *([(int(owner.value), word)] if owner else [])]
            for asset, text in histories:
                if await txn.get_prefix(self._keys.promotion_history(asset, text, is_stage=False)):
                    return "was withdrawn here, and stays so"
            if await self._may_have_withdrawn_alias(decision, int(owner.value) if owner else 0, txn.revision):
                return "may have been withdrawn here by an earlier release, and is left out"
            if not report.dry_run:
                await backend.aliases.write_alias(txn, alias, decision.id)
            return _ADDED

        outcome = await backend.db.transact("import", build, reading=True)
        if outcome in {_ADDED, _THERE}:
            (report.added if outcome == _ADDED else report.there)["aliases"] += 1
            return
        report.conflicts.append(f"the alias {record.alias!r} {outcome}")
        if outcome.startswith("points"):
            report.left_out["aliases that point at something else here"] += 1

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
        for name, decision in batch:
            version = await backend.assets.read_artifact(txn, decision.id) if decision.id else None
            tag = decode_tag(await txn.get(keys.tag(decision.id, MODEL_STAGE_TAG)))
            if version is not None and (version.state != PUBLISHED or stage_of(version, tag) == stage):
                continue  # another state is reported with the object
            number = int(version.version if version else name.rpartition("@")[2])
            is_allowed = is_unused or (
                decision.action == "add" and holder is not None and holder.id in own and int(holder.version) > number
            )
            if tag is None and is_allowed and not await self._may_have_left_stage(decision):
                moves += [StageMove(version, NO_STAGE, stage)] if version else []
                continue
            kept = f"; {holder.name} holds that stage" if holder else ""
            conflicts.append(f"{version.name if version else name} is in {stage} in the source, but not here{kept}")
        if not self._report.dry_run:
            for move in moves:
                backend.tags.write_tag(txn, move.version.id, MODEL_STAGE_TAG, None, stage)
                txn.touched[move.version.id] = None
            await backend.promotion_log.record_stages(txn, moves)
        return conflicts

    async def _may_have_left_stage(self, decision: Decision) -> bool:
        calls = [] if decision.action == "add" else (await self._unrecorded_calls()).get(decision.id, [])
        return any(action in _STAGE_ACTIONS for action, _ in calls)

    async def _may_have_withdrawn_alias(self, decision: Decision, asset: int, revision: int) -> bool:
        """Return True if a call moved an alias of the target or its asset without a record, and did not set it."""
        if decision.action == "add":
            return False
        db, calls = self._backend.db, await self._unrecorded_calls()
        versions = await db.read_prefix(self._keys.version_list(asset), revision) if asset else []
        targets = [each for each in {decision.id, *(int(item.value) for item in versions)} if each in calls]
        aliases = await db.fetch_prefixes([self._keys.edges_of(target, ALIAS) for target in targets], revision)
        explained = {item.mod_revision for items in aliases for item in items}
        return any(action == "alias" and at not in explained for target in targets for action, at in calls[target])

    async def _unrecorded_calls(self) -> dict[int, list[tuple[str, int]]]:
        """Return the action and revision of the calls that may have promoted an object, but left no history.

        Releases up to 0.4.0 keep no history of aliases and stages, so only the audit log shows what they did.
        """
        if self._unrecorded is None:
            calls = defaultdict(list)
            async for record in self._metadata.audit():
                if not record.promoted and (record.action == "alias" or record.action in _STAGE_ACTIONS):
                    for identity in record.objects:
                        calls[identity].append((record.action, record.revision))
            self._unrecorded = dict(calls)
        return self._unrecorded
