"""The identity of an object across stores: its *uid*.

Copies of a store allocate the same serial numbers, so an id identifies nothing outside its store. A uid is the id under
which the object was created, with a hash of the store's origin and of the object's immutable fields. It is derived when
needed, so objects of every release have one. An import changes the id, and so stores the uid in a key of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.model import AnyObject, Execution
from synod.metadata.model.identifiers import MODEL_PREFIX
from synod.metadata.runs.attempts.records import CREATOR, NO_FENCE, SUPERSEDED, StoredAttempt, decode_attempt
from synod.metadata.storage.file_paths import hash_path
from synod.metadata.transfer.records import AttemptNote, ObjectRecord

UNKNOWN_STEP: Final = -(1 << 62)
"""The step of a resume that an earlier release did not record. It may have discarded any point."""

_ID_DIGITS_MAX: Final = 16


class Provenance(msgspec.Struct, frozen=True, omit_defaults=True):
    """Where an object comes from."""

    uid: str
    attempts: list[AttemptNote] = []
    """The attempts of a run. The stored record has only those in other stores."""
    is_updated: bool = False
    """It has been changed since its creation. The stored record says so only for changes in other stores."""
    is_imported: bool = False
    """The uid is that of an object in another store."""
    lacks_tags: bool = False
    """The import has not yet written the tags that did not fit the object's transaction."""
    is_resumed: bool = False
    """It has more than one attempt in this store. Not in the stored record."""
    knows_resumes: bool = False
    """Every source of this run's points has listed its attempts. Exports of 0.4.0 and earlier do not."""


decode_provenance: Final = msgspec.msgpack.Decoder(Provenance).decode


def derive_uid(origin: str, obj: AnyObject | ObjectRecord) -> str:
    """Return the uid of an object that was created in the store with this origin."""
    external_id = (obj.external_id or "").removeprefix(MODEL_PREFIX)  # an import from MLflow may remove the prefix
    digest = hash_path(f"{origin}\0{obj.id}\0{obj.type}\0{obj.create_time_ms}\0{external_id}")[:24].decode()
    return f"{native_id(str(obj.id))}-{digest}"


def native_id(text: str) -> int:
    """Return the id in a record's id or uid, or 0 if it is not of a Synod store."""
    digits = text.partition("-")[0]
    return int(digits) if digits.isascii() and digits.isdecimal() and len(digits) <= _ID_DIGITS_MAX else 0


def inherited(attempts: Iterable[AttemptNote]) -> list[AttemptNote]:
    """Return the attempts that a copy of their run has to remember."""
    return [attempt for attempt in attempts if attempt.step != UNKNOWN_STEP]


async def read_provenance(
    backend: Backend, origin: str, objects: Sequence[AnyObject], revision: int
) -> dict[int, Provenance]:
    """Return the provenance of objects of the store with this origin, by id. The reads are concurrent."""
    db, keys = backend.db, backend.keys
    runs = [obj for obj in objects if isinstance(obj, Execution)]
    items, fences, attempts = await asyncio.gather(
        db.fetch_all([keys.provenance(obj.id) for obj in objects], revision),
        db.fetch_all([keys.fence(run.id) for run in runs], revision),
        db.fetch_prefixes([keys.attempt(run.id, "") for run in runs], revision),
    )
    found = {
        obj.id: Provenance(derive_uid(origin, obj)) if item is None else decode_provenance(item.value)
        for obj, item in zip(objects, items, strict=True)
    }
    for obj in (obj for obj in objects if obj.revision != obj.created):
        found[obj.id] = msgspec.structs.replace(found[obj.id], is_updated=True)
    for run, fence, stored in zip(runs, fences, attempts, strict=True):
        records = [decode_attempt(item.value) for item in stored]
        notes = {note.key: note for note in (*found[run.id].attempts, *_own_attempts(run, fence, records))}
        is_resumed = fence is not None or any(attempt.id != CREATOR for attempt in records)
        found[run.id] = msgspec.structs.replace(found[run.id], attempts=list(notes.values()), is_resumed=is_resumed)
    return found


def _own_attempts(run: Execution, fence: KeyValue | None, records: Sequence[StoredAttempt]) -> list[AttemptNote]:
    stored = [each for each in records if (each.fence != SUPERSEDED or each.imported) and each.key != CREATOR]
    attempts = []
    for attempt in stored:
        if attempt.fence == NO_FENCE:
            attempts.append(AttemptNote(attempt.key, None, attempt.time_ms))
        elif (step := attempt.first_step if attempt.step is None else attempt.step) is not None:
            attempts.append(AttemptNote(attempt.key, step, attempt.time_ms))
    if fence is not None and all(attempt.fence in {NO_FENCE, SUPERSEDED} for attempt in stored):
        attempts.append(AttemptNote(f"fence-{fence.version}", UNKNOWN_STEP, run.update_time_ms))
    return attempts
