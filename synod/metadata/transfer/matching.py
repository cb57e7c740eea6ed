"""Finds the objects of a source that a store already has, whatever they are called there now.

Ids and names only yield candidates. A candidate is the record's object if it has the record's uid (`provenance`) or,
where an earlier release made a copy without one, the record's immutable fields. Contrary evidence overrules both.

The candidates are the objects that are listed under the uid, that have the id in the uid, or that have the source's id,
the external id or a run's name. The immutable fields are the type, the creation time and the external id. Contrary
evidence is a different first attempt, digest of a published draft or template, or different fields in objects that were
never updated.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from synod.metadata.legacy.guesses import guess_copy
from synod.metadata.model import (
    DELETED_PROPERTY,
    DETAILS_PROPERTY,
    DRAFT,
    REPEATED_NAMES,
    RUNNING,
    AnyObject,
    Artifact,
    Execution,
    TypeDef,
)
from synod.metadata.model.identifiers import is_external_run_id
from synod.metadata.objects.tags import PROMPT_TAGS
from synod.metadata.runs.attempts.rollback import stand_in_id
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.exporter import origin_of
from synod.metadata.transfer.plan import Decision, is_mlflow_upload, label_of
from synod.metadata.transfer.provenance import Provenance, derive_uid, native_id, read_provenance
from synod.metadata.transfer.records import ObjectRecord, escape_floats
from synod.metadata.transfer.staging import StagedRecords

Types = dict[tuple[str, str], TypeDef]
"""By kind and name."""

STAYS_DELETED: Final = "and stays so; restore it in the console, or gc will collect it"


class Matcher:
    """Matches the records of one source with the objects of a store."""

    def __init__(self, metadata: AsyncMetadata, source: StagedRecords, types: Types) -> None:
        self._metadata, self._keys = metadata, metadata.keys
        self._source, self._types = source, types
        self.own_origin = ""
        self.doubts: dict[str, str] = {}
        """For a record that has an object's uid and yet differs from it, the line for the report."""

    async def match(self, batch: Sequence[ObjectRecord]) -> dict[str, tuple[Decision, AnyObject]]:
        """Return the objects that the store has, by their ids in the source."""
        metadata = self._metadata
        revision = await metadata.revision()
        self.own_origin = self.own_origin or await origin_of(metadata, revision)
        candidates = await self._candidates(batch, revision)
        ids = sorted({identity for own in candidates.values() for _, identity in own})
        objects = {obj.id: obj for obj in await metadata.backend.reader.objects_at(ids, revision) if obj is not None}
        provenance = await read_provenance(metadata.backend, self.own_origin, list(objects.values()), revision)
        matches = {}
        for record in batch:
            for way, identity in candidates[record.id]:
                here = objects.get(identity)
                if here is None or not await self._is_evidence(way, record, here, provenance[identity]):
                    continue
                if await self._is_contradicted(record, here, provenance[identity]):
                    if way not in {"external id", "name"}:
                        doubt = f"{label_of(record)} and {here.label} were created alike, and differ; both are kept"
                        self.doubts[record.id] = doubt
                    continue
                remember = way not in {"uid", "birth"}
                decision = Decision(action="keep", id=identity, remember=remember, provenance=provenance[identity])
                decision.conflicts = _kept_differences(record, here)
                matches[record.id] = decision, here
                break
        return matches

    async def _candidates(self, batch: Sequence[ObjectRecord], revision: int) -> dict[str, list[tuple[str, int]]]:
        """Return the ids that each record leads to, and how. The strongest evidence comes first."""
        keys, source = self._keys, self._source
        origins = source.origin, *source.former_origins
        lookups: list[tuple[str, str, bytes]] = []
        for record in batch:
            lookups.append((record.id, "uid", keys.copies(uid_of(source, record))))
            lookups += [(record.id, "origin", keys.origin(origin, record.id)) for origin in origins]
            if record.external_id is not None and record.kind != "context" and not is_mlflow_upload(record):
                lookups.append((record.id, "external id", keys.external(record.external_id)))
            elif record.kind == "execution":  # its training may have outlived a restore, and created it again
                lookups.append((record.id, "external id", keys.external(stand_in_id(record.id, record.create_time_ms))))
            if record.kind == "execution" and (key := name_key(self._metadata, self._types, record)):
                lookups.append((record.id, "name", key))
        items = await self._metadata.backend.db.fetch_all([key for _, _, key in lookups], revision)
        found: dict[str, list[tuple[str, int]]] = {}
        for record in batch:
            found[record.id] = [("birth", born)] if (born := native_id(uid_of(source, record))) else []
        for (source_id, way, _), item in zip(lookups, items, strict=True):
            found[source_id] += [(way, int(identity)) for identity in item.value.split()] if item else []
        for record in batch:
            if source.origin == self.own_origin and (identity := native_id(record.id)):
                found[record.id].append(("id", identity))
        return found

    async def _is_evidence(self, way: str, record: ObjectRecord, here: AnyObject, provenance: Provenance) -> bool:
        if (here.kind, here.type) != (record.kind, record.type):
            return False
        if way in {"uid", "birth"}:
            return way == "uid" or provenance.uid == uid_of(self._source, record)
        external_id = None if is_mlflow_upload(record) else record.external_id  # an import derives another
        uids = {record.uid, derive_uid(self._source.origin, record)}
        is_copy = guess_copy(
            way,
            here,
            create_time_ms=record.create_time_ms,
            external_id=external_id,
            digest=record.digest,
            has_other_uid=bool(record.uid) and provenance.uid not in uids,
            has_recorded_uid=provenance.is_imported,
        )
        if is_copy and way == "name":
            params = escape_floats(await self._metadata.params(here.id))
            return not differing(record.params, params) and not differing(record.properties, here.properties)
        return is_copy

    async def _is_contradicted(self, record: ObjectRecord, here: AnyObject, provenance: Provenance) -> bool:
        """Return True if something that cannot change differs, as when two copies have each published one draft."""
        keys = [{each.key for each in attempts} for attempts in (record.attempts, provenance.attempts)]
        creators = {attempt.key for attempt in (*record.attempts, *provenance.attempts) if attempt.step is None}
        if len(creators) > 1 and keys[0].isdisjoint(keys[1]):
            return True
        has_other_digest = isinstance(here, Artifact) and _digests_differ(record, here)
        # Other versions are born published, and their files may be uploaded again.
        may_have_been_draft = record.external_id is None and DETAILS_PROPERTY not in record.custom
        if record.asset and record.state != DRAFT:
            template = {name: text for name, text in record.tags.items() if name in PROMPT_TAGS}
            if (may_have_been_draft and has_other_digest) or (
                template and differing(template, await self._metadata.tags(here.id))
            ):
                return True
        times = {record.create_time_ms, record.update_time_ms, here.create_time_ms, here.update_time_ms}
        is_updated = len(times) > 1 or record.is_updated or provenance.is_updated
        if is_updated or is_external_run_id(record.external_id or ""):
            return False
        # Neither was ever updated, and an import changes a name only by adding a suffix.
        stems = {(name or "").partition("~")[0] for name in (record.name, here.name)}
        has_other_name = len(stems) > 1 and not record.asset
        return has_other_digest or has_other_name or bool(differing(record.properties, here.properties))


def uid_of(source: StagedRecords, record: ObjectRecord) -> str:
    """Return the uid of an unchanged record. That of an earlier release's export is taken to be born in its source."""
    return record.uid or derive_uid(source.origin, record)


def name_key(metadata: AsyncMetadata, types: Types, record: ObjectRecord) -> bytes | None:
    """Return the key of the object that has a record's name, unless no object can be in its way."""
    typedef = types.get((record.kind, record.type))
    if typedef is None or record.name is None or record.type in REPEATED_NAMES or record.asset:
        return None
    return metadata.keys.name(typedef.number, record.name)


def differing(theirs: Mapping[str, object], ours: Mapping[str, object]) -> list[str]:
    """Return the names that have different values in a record and here."""
    return [name for name in theirs if name in ours and escape_floats(ours[name]) != theirs[name]]


def _digests_differ(record: ObjectRecord, here: Artifact) -> bool:
    return bool(record.digest and here.digest) and record.digest != here.digest


def _kept_differences(record: ObjectRecord, here: AnyObject) -> list[str]:
    lines = []
    if isinstance(here, Artifact | Execution) and record.state not in {"", here.state, RUNNING}:
        lines.append(f"{here.label} stays {here.state}; it is {record.state} in the source")
    if isinstance(here, Artifact) and here.digest != record.digest:
        lines.append(f"{here.label} has other content here, and keeps it")
    if DELETED_PROPERTY in here.custom and DELETED_PROPERTY not in record.custom:
        lines.append(f"{here.label} is marked as deleted here, {STAYS_DELETED}")
    return lines
