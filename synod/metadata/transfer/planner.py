"""Makes the plan of an import. It only reads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from typing import Final

import msgspec

from synod.metadata.assets.media_names import step_of
from synod.metadata.assets.models import is_prompt
from synod.metadata.assets.renaming import RETIRED, restored_name
from synod.metadata.model import (
    DELETED_PROPERTY,
    FILE_TYPE,
    PUBLISHED,
    REGISTERED_MODEL_TYPE,
    RESERVED,
    AnyObject,
    Artifact,
    Asset,
    Execution,
    Version,
)
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.lifecycle.belongings import TREATMENTS, Belonging
from synod.metadata.storage.batching import batched
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.attempts import MediaFilter, is_resumed
from synod.metadata.transfer.conflicts import ConflictResolver, suffix_of
from synod.metadata.transfer.matching import STAYS_DELETED, Matcher, Types
from synod.metadata.transfer.plan import Decision, ImportPlan, label_of, mlflow_run_id
from synod.metadata.transfer.records import ObjectRecord
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.selection import Scope
from synod.metadata.transfer.staging import StagedRecords

BATCH_OBJECTS: Final = 256


class ImportPlanner:
    """Plans the import of one source. See `ConflictResolver` for ``with_files``."""

    def __init__(
        self, metadata: AsyncMetadata, source: StagedRecords, scope: Scope | None, with_files: Collection[str]
    ) -> None:
        self._metadata, self._source = metadata, source
        self._scope, self._with_files = scope, with_files
        self.plan = ImportPlan()
        self.types: Types = {}
        """Those that the store has, with the properties that the import adds to them."""
        self._revisions: dict[str, int] = {}
        self._hidden_media: dict[str, MediaFilter] = {}
        self._discarded: set[str] = set()
        """The media of steps that a resume has repeated here."""
        self._counterparts: dict[str, list[int | str]] = {}
        """For each asset of the source, the assets here that hold its objects, by id or by name."""

    def is_selected(self, source_id: str) -> bool:
        """Return True if an object is to be imported, and not only linked to."""
        return (self._scope is None or source_id in self._scope.objects) and source_id not in self._discarded

    def selected(self) -> Iterator[ObjectRecord]:
        """Yield the objects that are to be imported."""
        return (record for record in self._source.read(ObjectRecord) if self.is_selected(record.id))

    async def run(self, report: ImportReport, on_matched: Callable[[], Awaitable[None]] | None = None) -> ImportPlan:
        """Decide about every selected object. The report gets the lines about assets.

        ``on_matched`` may change the plan for the objects that the store has, before the others are decided.
        """
        plan, scope = self.plan, self._scope
        self._revisions[""] = await self._read_types()
        matcher = Matcher(self._metadata, self._source, self.types)
        # All objects are matched, because one that is not selected may show what its model is called here.
        for batch in batched(self._source.read(ObjectRecord), BATCH_OBJECTS):
            matches = await matcher.match(batch)
            for record in (record for record in batch if record.id in matches):
                await self._note_match(record, *matches[record.id])
        self._leave_out_discarded_media(report)
        await self._name_assets(report)
        if on_matched is not None:
            await on_matched()
        resolver = self._resolver()
        is_recovery = scope is not None or self._source.origin == matcher.own_origin
        unmatched = (record for record in self._source.read(ObjectRecord) if record.id not in plan.decisions)
        for batch in batched((record for record in unmatched if self.is_selected(record.id)), BATCH_OBJECTS):
            for record, decision in zip(batch, await resolver.decide(batch), strict=True):
                decision.conflicts += [matcher.doubts[record.id]] if record.id in matcher.doubts else []
                if is_recovery and decision.action == "add" and DELETED_PROPERTY in record.custom:
                    decision.conflicts.append(f"{label_of(record)} is marked as deleted in the source, {STAYS_DELETED}")
                plan.decisions[record.id] = decision
        if scope is not None:
            linked = scope.neighbours - self._discarded
            neighbours = (record for record in self._source.read(ObjectRecord) if record.id in linked)
            for batch in batched((record for record in neighbours if record.id not in plan.decisions), BATCH_OBJECTS):
                decisions = zip(batch, await self._resolver().decide(batch), strict=True)
                plan.decisions |= {record.id: decision for record, decision in decisions if decision.action != "add"}
            self._report_missing_sources(report)
        return plan

    def _report_missing_sources(self, report: ImportReport) -> None:
        """Count the selected forks that read their beginning from a run which is neither selected nor here."""
        sources = Counter(source for fork, source in self._source.fork_sources.items() if self.is_selected(fork))
        for record in self._source.read(ObjectRecord) if sources else ():
            if record.kind == "execution" and record.id not in self.plan.decisions:
                forks = sources[mlflow_run_id(record)]
                report.left_out += Counter({TREATMENTS["backup"][Belonging.SHARED_CURVES]: forks})

    async def decide_again(self, record: ObjectRecord, final: ObjectRecord) -> Decision:
        """Decide about an object that another client has got in the way of. ``final`` has its addresses here."""
        self._revisions[record.id] = await self._read_types()
        if matches := await Matcher(self._metadata, self._source, self.types).match([record]):
            await self._note_match(record, *matches[record.id])
        else:
            (self.plan.decisions[record.id],) = await self._resolver().decide([final], is_final=True)
        return self.plan.decisions[record.id]

    def matched_at(self, record: ObjectRecord) -> int:
        """Return a revision at which the store did not have a record's object."""
        return self._revisions.get(record.id, self._revisions[""])

    def _resolver(self) -> ConflictResolver:
        return ConflictResolver(self._metadata, self._source, self.plan, self.types, self._with_files)

    async def _read_types(self) -> int:
        revision = await self._metadata.revision()
        self.types = {
            (typedef.kind, typedef.name): typedef for typedef in await self._metadata.backend.types.types_at(revision)
        }
        for record in self._source.types:
            if (here := self.types.get((record.kind, record.name))) and not record.name.startswith(RESERVED):
                merged = msgspec.structs.replace(here, properties=record.properties | here.properties)
                self.types[record.kind, record.name] = merged
        return revision

    async def _note_match(self, record: ObjectRecord, decision: Decision, here: AnyObject) -> None:
        self.plan.decisions[record.id] = decision
        self.plan.note_names(record, here)
        if isinstance(here, Execution) and decision.provenance and is_resumed(record, decision.provenance):
            history = await RunHistory.read(self._metadata.backend, here.id, await self._metadata.revision())
            self._hidden_media[record.id] = MediaFilter(record, history, decision.provenance)
        if record.asset and isinstance(here, Artifact):
            self._counterparts.setdefault(record.asset, []).append(here.asset)
            if here.state == PUBLISHED and (number := Version.parse_stored(record.version)):
                newest = self.plan.newest_versions
                newest[here.asset] = max(newest.get(here.asset, (number, "")), (number, here.version))
        elif record.type == REGISTERED_MODEL_TYPE and record.name and here.name:
            self._counterparts.setdefault(record.name, []).insert(0, here.name)

    def _leave_out_discarded_media(self, report: ImportReport) -> None:
        for record in self._source.read(ObjectRecord) if self._hidden_media else ():
            run = self._source.producers.get(record.id, "")
            step = step_of(record.name, record.custom) if record.type == FILE_TYPE else None
            if step is None or run not in self._hidden_media:
                continue
            self.plan.media.setdefault(run, set()).add(record.name or "")
            if record.id not in self.plan.decisions and self._hidden_media[run].hides(record, step):
                report.left_out += Counter({"media that were discarded here": int(self.is_selected(record.id))})
                self._discarded.add(record.id)

    async def _name_assets(self, report: ImportReport) -> None:
        """Follow the assets that either store has renamed, and rename those whose name is of another kind here."""
        if not self._source.assets:
            return
        assets: dict[int | str, Asset] = {}
        for asset in await self._metadata.assets():
            assets[asset.id] = assets[asset.name] = asset
            self.plan.existing_assets.add(asset.name)
        used = self._source.assets if self._scope is None else {record.asset for record in self.selected()}
        namesakes = [assets[name] for name in self._source.assets if name in assets]
        heads = await self._metadata.backend.models.heads(namesakes, await self._metadata.revision())
        kinds_here = {head.asset.name: "prompt" if is_prompt(head.tags) else head.asset.kind for head in heads}
        for name, stored_kind in self._source.assets.items():
            kind = "prompt" if name in self._source.prompts else stored_kind
            counterparts = [assets[each] for each in self._counterparts.get(name, ()) if each in assets]
            if (renamed := _renamed(name, counterparts)) is not None:
                self.plan.asset_names[name] = renamed
                report.renamed += [f"the {kind} {name} is {renamed} here"] * (name in used)
            elif kinds_here.get(name, kind) != kind and assets[name] not in counterparts:
                renamed = self.plan.asset_names[name] = f"{name}~{suffix_of(self._source)}"
                conflict = f"{name} is a {kinds_here[name]} here and a {kind} in the import; imported as {renamed}"
                report.conflicts += [conflict] * (name in used)


def _renamed(name: str, counterparts: Sequence[Asset]) -> str | None:
    """Return an asset's other name here: that of the asset with its newest version. Deleted ones do not count."""
    for asset in counterparts:
        if asset.name == restored_name(name, asset):
            return asset.name
    names = [asset.name for asset in counterparts if not RETIRED.search(asset.name)]
    return names[-1] if names and name not in names and not RETIRED.search(name) else None
