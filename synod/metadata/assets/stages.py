"""The stages of a model's versions. ``Archived`` is the state ``ARCHIVED``; the active stages are a tag."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from synod.metadata.model import ACTIVE_STAGES as ACTIVE_STAGES  # noqa: PLC0414
from synod.metadata.model import ARCHIVED, MODEL_STAGE_TAG, PURGED, Artifact, Asset
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.tags import decode_tag
from synod.metadata.storage.database import Database
from synod.metadata.storage.index_keys import entry_owner
from synod.metadata.storage.keys import type_number
from synod.metadata.storage.listing_cache import count_keys, written_keys, written_objects

NO_STAGE: Final = "None"
ARCHIVED_STAGE: Final = "Archived"
STAGES: Final = (NO_STAGE, *ACTIVE_STAGES, ARCHIVED_STAGE)


def stage_of(version: Artifact, stage_tag: str | None) -> str:
    """Return the stage of a version."""
    if version.state == ARCHIVED:
        return ARCHIVED_STAGE
    return stage_tag if stage_tag in ACTIVE_STAGES else NO_STAGE


class VersionStage(NamedTuple):
    """The number and the stage of a version. A deleted version has an empty stage."""

    number: int
    stage: str


class StageListing:
    """The `Listing` of one model's versions."""

    def __init__(self, db: Database, reader: ObjectReader, asset: Asset) -> None:
        self.db, self._reader = db, reader
        versions = db.keys.version_list(asset.id)
        self.bounds = versions, prefix_end(versions)
        index = db.keys.value_index(type_number(asset.last_id), f"tag:{MODEL_STAGE_TAG}")
        self._index = index, prefix_end(index)

    def id_of(self, item: KeyValue) -> int:
        return int(item.value)

    async def load(self, ids: Sequence[int], revision: int) -> list[VersionStage]:
        versions, tags = await asyncio.gather(
            self._reader.read_stored(ids, revision),
            self.db.fetch_all([self.db.keys.tag(identity, MODEL_STAGE_TAG) for identity in ids], revision),
        )
        return [
            VersionStage(int(version.version), stage_of(version, decode_tag(tag)))
            if isinstance(version, Artifact) and version.state != PURGED
            else VersionStage(0, "")
            for version, tag in zip(versions, tags, strict=True)
        ]

    async def outdated(self, entries: Mapping[int, VersionStage], since: int, revision: int) -> set[int]:
        # The native API can change the stage tag without writing the version. The tag's index shows that.
        ids, tagged, count_before, count = await asyncio.gather(
            written_objects(self.db, entries, since, revision),
            written_keys(self.db, self._index, since, revision),
            count_keys(self.db, self._index, since),
            count_keys(self.db, self._index, revision),
        )
        ids.update(entry_owner(item.key) for item in tagged)
        if count != count_before + len(tagged):  # a tag was removed
            ids.update(identity for identity, entry in entries.items() if entry.stage in ACTIVE_STAGES)
        return ids
