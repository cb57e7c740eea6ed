"""Finds this store's own copies in the source of an import.

A copy is ours if the store has the object that its uid names. If it does not, the original was deleted, or it belongs
to another store. The copy's marks say which. Those of releases up to 0.10.0 do not, so such a copy counts as ours if
one of those releases has exported this store to the same server.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from synod.metadata.assets.models import is_registered
from synod.metadata.mlflow.importer.copies import marks
from synod.metadata.mlflow.importer.copies.marks import STORE_TAG, UID_TAG, ExportRecord
from synod.metadata.mlflow.importer.job import ImportJob, is_name
from synod.metadata.mlflow.importer.source import Row
from synod.metadata.model import AnyObject, Artifact, Asset, Execution
from synod.metadata.model.identifiers import MODEL_PREFIX
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.exporter import origin_of

DELETED_HERE: Final = "copies from this store's export, whose originals were deleted here"

STORE_DIGITS: Final = 16

AUDIT_SLACK_MS: Final = 1000
"""How far an object's creation time may be from that of the audit record of its creation."""

_UID: Final = re.compile(r"([^\0]+?)-(-?[0-9]{1,19})", re.DOTALL)
_NATIVE_ID: Final = re.compile(r"[0-9]{1,18}")


class _Unclaimed(NamedTuple):
    """A copy without an original here, which does not name its store."""

    table: str
    key: object
    uid: str


async def identify_store(metadata: AsyncMetadata, revision: int) -> str:
    """Return the name by which a store marks its copies. It takes no write, and survives the restore of a cluster."""
    return (await origin_of(metadata, revision))[:STORE_DIGITS]


class OwnCopies:
    """The copies of this store's objects. A copy's key is its id, a model's name, or a version's name and number."""

    def __init__(self, job: ImportJob) -> None:
        self._job, self._source = job, job.source
        self._store = ""
        self._originals: dict[tuple[str, str], int] = {}
        self._unclaimed: list[_Unclaimed] = []
        self._has_earlier_export = False

    def __bool__(self) -> bool:
        return bool(self._originals)

    def original(self, table: str, key: object) -> int | None:
        """Return the id of a copy's original, which for a model is an asset; 0 if it is deleted; None for no copy."""
        return self._originals.get((table, str(key)))

    def record(self, tags: Mapping[str, str]) -> ExportRecord:
        """Return what this store's exports have written to the entity with these tags."""
        return ExportRecord(self._store, tags)

    def split_tags(self, table: str, tags: Mapping[str, str]) -> tuple[dict[str, str], ExportRecord]:
        """Return the storable tags and the record of an entity that is no copy of ours, and count the rows.

        An export may have written to it all the same. The tags that an earlier release has derived are in no record.
        """
        record, kept = self.record(tags), marks.without_marks(tags)
        if UID_TAG not in tags:
            kept = {key: kept[key] for key in kept if not marks.is_derived_tag(key) or record.has(f"tags.{key}")}
        self._job.imported(table, len(tags) - len(kept))
        return self._job.storable(table, kept), record

    async def find(self) -> None:
        """Recognize all copies. Without any, this reads only the store's name."""
        job, source = self._job, self._source
        self._store = await identify_store(job.metadata, await job.metadata.revision())
        await job.each(source.scan("experiment_tags", key=UID_TAG), self._find_experiment)
        await job.each(source.scan("tags", key=UID_TAG), self._find_run)
        await job.each(source.scan("logged_model_tags", tag_key=UID_TAG), self._find_logged_model)
        await job.each(source.scan("registered_model_tags", key=UID_TAG), self._find_model)
        if self._unclaimed and (self._has_earlier_export or await self._has_deleted_unclaimed()):
            self._originals |= {(each.table, str(each.key)): 0 for each in self._unclaimed}
            job.report.notes.append(
                f"{len(self._unclaimed)} of the copies from an export by release 0.10.0 or earlier have no original "
                "here, and count as deleted. If they are another store's, repeat that store's export, and import again"
            )
        # A reference to a deleted run keeps that run's id, or it would look as if MLflow had changed it.
        for tag in source.scan("tags", key=marks.RUN_ID_TAG) if self else ():
            if self.original("runs", tag["run_uuid"]) == 0:
                source.original_run_ids[tag["run_uuid"]] = str(tag["value"])

    async def _find_experiment(self, tag: Row) -> None:
        key = tag["experiment_id"]
        found = await self._resolve(str(tag["value"]), "context")
        self._note("experiments", key, self._source.pairs("experiment_tags", experiment_id=key), found)

    async def _find_run(self, tag: Row) -> None:
        key, uid = tag["run_uuid"], str(tag["value"])
        row = self._source.first("runs", run_uuid=key)
        if row is None or not marks.is_run_copy(uid, row["start_time"]):
            return
        if isinstance(found := await self._resolve(uid, "execution"), Execution):
            self._source.original_run_ids[key] = found.mlflow_id
        # What was imported before, and is the only one here, goes on being imported.
        if found or not await self._job.by_external_id(str(key)):
            self._note("runs", key, self._source.pairs("tags", run_uuid=key), found)

    async def _find_logged_model(self, tag: Row) -> None:
        key, found = tag["model_id"], await self._resolve(str(tag["tag_value"]), "artifact")
        tags = self._source.pairs("logged_model_tags", "tag_key", "tag_value", model_id=key)
        if found or not await self._job.by_external_id(f"{MODEL_PREFIX}{key}"):
            self._note("logged_models", key, tags, found)

    async def _find_model(self, tag: Row) -> None:
        job, name = self._job, str(tag["name"])
        if (row := self._source.first("registered_models", name=name)) is None:
            return
        tags = self._source.pairs("registered_model_tags", name=name)
        named = await self._resolve_model(tags.get(marks.NAME_TAG, name), tags[UID_TAG])
        asset = await self._find_versions(name, named) or named  # either side may have renamed it
        if tags[UID_TAG] == str(row["creation_time"]) and STORE_TAG not in tags:
            return  # it was imported from there, and only some of its versions are copies
        is_live = asset is not None and is_registered(asset)
        if is_live or not await job.read(job.origin_key("model", name, row["creation_time"])):
            self._note("registered_models", name, tags, asset)
            if asset is not None and not is_live:
                self._originals["registered_models", name] = 0

    async def _find_versions(self, name: str, named: Asset | None) -> Asset | None:
        """Recognize the versions of a model, and return the asset of their originals."""
        job, tags, seen, asset = self._job, self._source.version_tags(name), set(), 0
        for row in sorted(self._source.rows("model_versions", name=name), key=lambda each: each["version"]):
            own = tags.get(row["version"], {})
            if (uid := own.get(UID_TAG)) is None or uid in seen or not marks.is_version_copy(str(row["source"])):
                continue
            seen.add(uid)
            found = await self._resolve(uid, "artifact") or await self._resolve_restored(named, row["version"], uid)
            if isinstance(found, Artifact) and found.asset and asset in {0, found.asset}:
                asset = found.asset
                self._note("model_versions", (name, row["version"]), own, found)
        value = await job.read(job.keys.asset(asset)) if asset else None
        return None if value is None else msgspec.msgpack.decode(value, type=Asset)

    async def _resolve_restored(self, asset: Asset | None, number: int, uid: str) -> Artifact | None:
        """Find a version to which `synod md restore` has given another id."""
        backend = self._job.backend
        found = await backend.assets.numbered(asset.id, str(number), backend.db.newest_revision) if asset else None
        return found if found and uid.endswith(f"-{found.create_time_ms}") else None

    async def _resolve_model(self, name: str, uid: str) -> Asset | None:
        models, revision = self._job.backend.models, self._job.backend.db.newest_revision
        if not is_name(name) or (asset := await models.find(name, revision)) is None:
            return None
        (head,) = await models.heads([asset], revision)
        created_ms = head.context.create_time_ms if head.context else await models.created_ms(asset, revision)
        return asset if str(created_ms) == uid else None

    async def _resolve(self, uid: str, kind: str) -> AnyObject | None:
        if (match := _UID.fullmatch(uid)) is None:
            return None
        candidates = [await self._job.by_external_id(match[1])]
        if _NATIVE_ID.fullmatch(match[1]):
            candidates.append(await self._job.stored(int(match[1])))
        return next(
            (each for each in candidates if each and (each.kind, each.create_time_ms) == (kind, int(match[2]))), None
        )

    def _note(self, table: str, key: object, tags: Mapping[str, str], original: AnyObject | Asset | None) -> None:
        if original is not None:
            self._originals[table, str(key)] = original.id
            self._has_earlier_export |= STORE_TAG not in tags
        elif tags.get(STORE_TAG) == self._store or (STORE_TAG not in tags and self.record(tags).exists):
            self._originals[table, str(key)] = 0
        elif STORE_TAG not in tags and not any(each.startswith(marks.RECORD_TAGS) for each in tags):
            self._unclaimed.append(_Unclaimed(table, key, tags[UID_TAG]))

    async def _has_deleted_unclaimed(self) -> bool:
        """Return True if the audit log has the creation of an unclaimed copy's original, which is gone."""
        matches = filter(None, (_UID.fullmatch(each.uid) for each in self._unclaimed))
        times = {int(match[1]): int(match[2]) for match in matches if _NATIVE_ID.fullmatch(match[1])}
        async for record in self._job.metadata.audit():
            for identity in times.keys() & record.objects:
                if abs(record.time_ms - times[identity]) <= AUDIT_SLACK_MS and not await self._job.stored(identity):
                    return True
        return False
