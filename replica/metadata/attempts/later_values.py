"""The values that an attempt has logged at a version's step after it saved that version.

The upload of those points also leaves a *note* of them in the run's archive, by the version's external id. That takes
no further round, and works before a version in the background has been registered. The attempt's next version, or its
end, moves the notes into the versions. Until then readers apply them, so nothing depends on that move.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from replica.client import KeyValue
from replica.metadata.backend import Backend
from replica.metadata.model import PURGED, Artifact
from replica.metadata.storage.codec import encode
from replica.metadata.storage.keys import ArchiveSection
from replica.metadata.storage.transaction import TransactionBuilder

LaterValues: TypeAlias = dict[str, dict[str, float]]
"""Values by the external id of their version, and by metric."""

MOVED_MAX: Final = 8
"""The versions, and the notes, that one transaction changes beside its own work."""

LOOKED_UP_MAX: Final = 64

_decode_note: Final = msgspec.msgpack.Decoder(LaterValues).decode


def notes_of(backend: Backend, run: int) -> bytes:
    """Return the prefix of a run's notes."""
    return backend.keys.archive(run, ArchiveSection.LATER_VALUES)


def merge_notes(notes: Iterable[KeyValue]) -> LaterValues:
    """Return the last value of each metric, given notes in the order of their keys."""
    merged: LaterValues = {}
    for note in notes:
        for external_id, values in _decode_note(note.value).items():
            merged.setdefault(external_id, {}).update(values)
    return merged


def with_later_values(version: Artifact, later: LaterValues) -> Artifact:
    """Return a version as it will be stored."""
    values = later.get(version.external_id or "")
    return replace(version, metrics=version.metrics | values) if values and version.state != PURGED else version


async def move_notes(backend: Backend, txn: TransactionBuilder, run: int, new: str = "") -> dict[str, float]:
    """Move some notes into the versions that exist. Returns the values for the one that the caller is registering."""
    keys = backend.keys
    notes = await txn.get_prefix(notes_of(backend, run))
    later = merge_notes(notes)
    waiting = [external_id for external_id in later if external_id != new][:LOOKED_UP_MAX]
    await txn.prefetch(map(keys.external, waiting))
    registered = [(each, int(item.value)) for each in waiting if (item := await txn.peek(keys.external(each)))]
    moved = dict(registered[:MOVED_MAX])
    await txn.prefetch(map(keys.object, moved.values()))
    for identity in moved.values():
        version = await backend.assets.read_artifact(txn, identity)
        if version.state != PURGED:
            await backend.writer.replace(txn, version, with_later_values(version, later))
    done = {new, *moved}
    # The oldest notes go first, so that those which stay for a version still end with its last values.
    for note in [each for each in notes if not done.isdisjoint(_decode_note(each.value))][:MOVED_MAX]:
        if rest := {each: values for each, values in _decode_note(note.value).items() if each not in done}:
            txn.put(note.key, encode(rest))
        else:
            txn.delete(note.key)
    return later.get(new, {})
