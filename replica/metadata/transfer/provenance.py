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
from replica.metadata.backend import Backend
from replica.metadata.identifiers import MODEL_PREFIX
from replica.metadata.lifecycle.attempts import SUPERSEDED, StoredAttempt
from replica.metadata.lifecycle.resume import NO_FENCE
from replica.metadata.model import AnyObject, Execution
from replica.metadata.storage.file_paths import hash_path
from replica.metadata.transfer.records import ObjectRecord, RunAttempt

UNKNOWN_STEP: Final = -(1 << 62)
"""The step of a resume that an earlier release did not record. It may have discarded any point."""

_ID_DIGITS_MAX: Final = 16


class Provenance(msgspec.Struct, frozen=True, omit_defaults=True):
    """Where an object comes from."""

    uid: str
    attempts: list[RunAttempt] = []
    """The attempts of a run. The stored record has only those in other stores."""
    is_updated: bool = False
    """It has been changed since its creation. The stored record says so only for changes in other stores."""
    is_imported: bool = False
    """The uid is that of an object in another store."""
    lacks_tags: bool = False
    """The import has not yet written the tags that did not fit the object's transaction."""


decode_provenance: Final = msgspec.msgpack.Decoder(Provenance).decode
_decode_attempt: Final = msgspec.msgpack.Decoder(StoredAttempt).decode


def derive_uid(origin: str, obj: AnyObject | ObjectRecord) -> str:
    """Return the uid of an object that was created in the store with this origin."""
    external_id = (obj.external_id or "").removeprefix(MODEL_PREFIX)  # an import from MLflow may remove the prefix
    digest = hash_path(f"{origin}\0{obj.id}\0{obj.type}\0{obj.create_time_ms}\0{external_id}")[:24].decode()
    return f"{native_id(str(obj.id))}-{digest}"


def native_id(text: str) -> int:
    """Return the id in a record's id or uid, or 0 if it is not of a Synod store."""
    digits = text.partition("-")[0]
    return int(digits) if digits.isascii() and digits.isdecimal() and len(digits) <= _ID_DIGITS_MAX else 0


def inherited(attempts: Iterable[RunAttempt]) -> list[RunAttempt]:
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
        if own := _own_attempts(run, fence, stored):
            found[run.id] = msgspec.structs.replace(found[run.id], attempts=[*found[run.id].attempts, *own])
    return found


def _own_attempts(run: Execution, fence: KeyValue | None, items: Sequence[KeyValue]) -> list[RunAttempt]:
    stored = [attempt for item in items if (attempt := _decode_attempt(item.value)).fence != SUPERSEDED]
    attempts = []
    for attempt in stored:
        if attempt.fence == NO_FENCE:
            attempts.append(RunAttempt(attempt.key, None, attempt.time_ms))
        elif (step := attempt.first_step if attempt.step is None else attempt.step) is not None:
            attempts.append(RunAttempt(attempt.key, step, attempt.time_ms))
    if fence is not None and all(attempt.fence == NO_FENCE for attempt in stored):
        attempts.append(RunAttempt(f"fence-{fence.version}", UNKNOWN_STEP, run.update_time_ms))
    return attempts
