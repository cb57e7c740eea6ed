"""Conflict resolution for an object that the store lacks, and whose name, external id or version it has.

- A context with the same name is merged, and so is an artifact with the same name and content.
- A different run with the same name is renamed ``name~ORIGIN``, and a different model version gets the next number.
- A different artifact with the same name is a *conflict*. It is imported separately, renamed or as a draft, so that its
  lineage stays correct.
- An external id that is taken is dropped. It never merges anything on its own.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence
from contextlib import suppress

import msgspec

from synod.metadata.model import (
    DELETED_PROPERTY,
    DRAFT,
    FIRST_VERSION,
    NAME_BYTES_MAX,
    REGISTERED_MODEL_TYPE,
    AnyObject,
    Artifact,
    Version,
    is_deleted,
)
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.objects.properties import validate_properties
from synod.metadata.objects.tags import PROMPT_TAGS
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.matching import Types, differing, name_key
from synod.metadata.transfer.plan import Decision, ImportPlan, is_mlflow_upload, label_of
from synod.metadata.transfer.records import ObjectRecord, unescape_floats
from synod.metadata.transfer.staging import StagedRecords


def suffix_of(source: StagedRecords) -> str:
    """Return the suffix of the names that an import has to change."""
    return hashlib.sha256(source.origin.encode()).hexdigest()[:6]


class ConflictResolver:
    """Decides about the records that match no object. It expects the versions that it has numbered to be added.

    Args:
        with_files: the records whose files are copied, so that their URIs say nothing about their content.
    """

    def __init__(
        self,
        metadata: AsyncMetadata,
        source: StagedRecords,
        plan: ImportPlan,
        types: Types,
        with_files: Collection[str],
    ) -> None:
        self._metadata, self._source, self._plan = metadata, source, plan
        self._types, self._with_files = types, with_files
        self._claimed = {decision.id for decision in plan.decisions.values()}
        """The objects that stand for another record of the source, which tells the two apart."""
        self._versions: dict[str, dict[Version, Artifact | None]] = {}
        """Those of each asset; None for one that is to be added."""
        self._uploads: tuple[int, dict[str | None, Artifact]] = (0, {})
        """Those of the run that was read last."""

    async def decide(self, batch: Sequence[ObjectRecord], *, is_final: bool = False) -> list[Decision]:
        """Decide about records. Unless they are final, the external ids of MLflow's uploads have yet to be derived."""
        metadata, batch = self._metadata, [self._in_own_asset(record) for record in batch]
        names = [name_key(metadata, self._types, record) for record in batch]
        externals = [
            metadata.keys.external(record.external_id)
            if record.external_id is not None and (is_final or not is_mlflow_upload(record))
            else None
            for record in batch
        ]
        keys = [key for key in (*names, *externals) if key is not None]
        items, revision = await metadata.backend.db.snapshot(keys) if keys else ([], 0)
        ids = {key: int(item.value) for key, item in zip(keys, items, strict=True) if item is not None}
        holders: dict[bytes | None, AnyObject | None] = {}
        holders.update(zip(ids, await metadata.backend.reader.objects_at(list(ids.values()), revision), strict=True))
        return [
            await self._decide(record, holders.get(name), holders.get(external))
            for record, name, external in zip(batch, names, externals, strict=True)
        ]

    def _in_own_asset(self, record: ObjectRecord) -> ObjectRecord:
        names = self._plan.asset_names
        if record.type == REGISTERED_MODEL_TYPE and record.name in names:
            return msgspec.structs.replace(record, name=names[record.name])
        return msgspec.structs.replace(record, asset=names[record.asset]) if record.asset in names else record

    async def _decide(self, record: ObjectRecord, named: AnyObject | None, external: AnyObject | None) -> Decision:
        label, number = label_of(record), Version.parse_stored(record.version) if record.asset else None
        if number is not None:
            named = (await self._versions_of(record.asset)).get(number)
        if merged := await self._merge(record, named, external):
            self._claimed.add(merged.id)
            return merged
        decision = Decision(action="add", changes={"name": record.name, "asset": record.asset})
        if external is not None:
            decision.changes["external_id"] = None
            decision.conflicts.append(
                f"{label}: {external.label} has its external id {record.external_id!r}; imported without"
            )
        if number is not None:
            await self._number(record, number, decision)
        elif named is not None:
            await self._rename(record, named, decision)
        self._move_misfits(record, decision)
        return decision

    async def _merge(
        self, record: ObjectRecord, named: AnyObject | None, external: AnyObject | None
    ) -> Decision | None:
        if record.kind == "context":
            return None if named is None else _merge_contexts(record, named)
        if is_mlflow_upload(record):
            return await self._same_upload(record)
        for other in (named, external):
            if not isinstance(other, Artifact) or other.type != record.type or other.id in self._claimed:
                continue
            if other is not named and (other.name != record.name or not (record.digest or record.uri)):
                continue
            # Two trainings that happen to produce the same bytes are still two versions.
            is_other_upload = len({record.external_id, other.external_id} - {None}) > 1
            if not is_other_upload and not await self._differences(record, other):
                return Decision(action="merge", id=other.id, remember=bool(other.version))
        return None

    async def _same_upload(self, record: ObjectRecord) -> Decision | None:
        """Find the file with the record's name in its run's directory here, which cannot hold another."""
        run = self._plan.decisions.get(self._source.producers.get(record.id, ""))
        if run is None or run.action == "add":
            return None
        if self._uploads[0] != run.id:
            outputs = await self._metadata.backend.reader.neighbours(run.id, EdgeCode.OUTPUTS, None, Artifact)
            self._uploads = run.id, {output.name: output for output in outputs if is_mlflow_upload(output)}
        if (here := self._uploads[1].get(record.name)) is None:
            return None
        conflicts = [f"{here.label} has other content here, and keeps it"] * (here.digest != record.digest)
        return Decision(action="keep", id=here.id, conflicts=conflicts)

    async def _differences(self, record: ObjectRecord, other: AnyObject) -> list[str]:
        """Return what tells a record's content from an object's."""
        found = []
        if isinstance(other, Artifact):
            if record.digest and other.digest:
                return ["digest"] if record.digest != other.digest else []
            if record.uri != other.uri or record.id in self._with_files:
                found.append("uri")
            tags = await self._metadata.tags(other.id) if record.asset else {}
            if any(tags.get(name) != record.tags.get(name) for name in PROMPT_TAGS if record.asset):
                found.append("template")
        return found + _differing_properties(record, other)

    async def _versions_of(self, asset: str) -> dict[Version, Artifact | None]:
        if asset not in self._versions:
            stored = []
            with suppress(NotFound):
                stored = await self._metadata.versions(asset)
            numbers = (Version.parse_stored(version.version) for version in stored)
            self._versions[asset] = {number: each for number, each in zip(numbers, stored, strict=True) if number}
        return self._versions[asset]

    async def _number(self, record: ObjectRecord, number: Version, decision: Decision) -> None:
        """Give a version its own number if that is free and leaves no gap, and otherwise the next."""
        versions, is_model = await self._versions_of(record.asset), "." not in record.version
        if not is_model and (other := versions.get(number)) is not None and other.id not in self._claimed:
            differences = ", ".join(await self._differences(record, other)) or "its external id"
            decision.changes |= {"state": DRAFT, "version": ""}
            decision.conflicts.append(f"{label_of(record)} differs in {differences}; imported as a draft")
            return
        last = next(reversed(versions), None)
        before = (
            last if last is None or last < number else max((each for each in versions if each < number), default=None)
        )
        successors = (
            {FIRST_VERSION}
            if before is None
            else {before.next("schema"), before.next("revision"), before.next("patch")}
        )
        original, first = number, next(iter(versions.values()), None)
        if number in versions or number not in successors:
            number = FIRST_VERSION if last is None else last.next("schema" if is_model else "revision")
        versions[number] = None
        if last is not None and number < last:
            versions[last] = versions.pop(last)  # the greatest stays at the end
        text = number.text("model" if is_model else "dataset")
        decision.changes |= {"name": f"{record.asset}@{text}", "version": text}
        if text != record.version:
            decision.renamed.append(f"{record.name} is {record.asset}@{text} here")
        newest, here = self._plan.newest_versions.get(first.asset if first else 0, (original, ""))
        if is_model and original < newest and (Version.parse_stored(here) or number) < number:
            decision.conflicts.append(
                f"{record.name} is older than {record.asset}@{newest.text('model')} in the source, but here it is "
                f"{record.asset}@{text} and that one is {record.asset}@{here}; do not rely on {record.asset}@latest"
            )

    async def _rename(self, record: ObjectRecord, other: AnyObject, decision: Decision) -> None:
        stem = (record.name or "").encode()[: NAME_BYTES_MAX - 32].decode(errors="ignore")
        name, number = f"{stem}~{suffix_of(self._source)}", 1
        with suppress(NotFound):
            while True:
                await self._metadata.by_name(record.type, name, kind=record.kind)
                number += 1
                name = f"{stem}~{suffix_of(self._source)}-{number}"
        decision.changes["name"] = name
        if record.kind == "execution":
            decision.renamed.append(f"{label_of(record)} is {record.type}:{name} here")
        else:
            differences = ", ".join(await self._differences(record, other)) or "its origin"
            decision.conflicts.append(f"{label_of(record)} differs in {differences}; imported as {record.type}:{name}")

    def _move_misfits(self, record: ObjectRecord, decision: Decision) -> None:
        """Move the values that do not match the local type to the custom properties."""
        if record.asset or (typedef := self._types.get((record.kind, record.type))) is None:
            return
        misfits = []
        for name, value in record.properties.items():
            try:
                validate_properties(typedef, {name: unescape_floats(value)}, exact=True)
            except InvalidValue:
                misfits.append(name)
        if misfits:
            decision.misfits = misfits
            decision.conflicts.append(
                f"{label_of(record)}: {', '.join(misfits)} has another type here; kept under custom"
            )


def _merge_contexts(record: ObjectRecord, other: AnyObject) -> Decision:
    decision = Decision(action="merge", id=other.id, remember=True)
    if differences := _differing_properties(record, other):
        decision.conflicts.append(
            f"{label_of(record)} differs in {', '.join(differences)}; merged, keeping the values here"
        )
    if is_deleted(other) and DELETED_PROPERTY not in record.custom:
        decision.conflicts.append(f"{other.label} is marked as deleted here; merged, and it stays so")
    return decision


def _differing_properties(record: ObjectRecord, other: AnyObject) -> list[str]:
    return differing(record.properties, other.properties) + differing(record.custom, other.custom)
