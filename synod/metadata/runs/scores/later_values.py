"""The values that an attempt has logged at a version's step after it saved that version.

The upload of those points also leaves a *note* of them in the run's archive, by the version's external id. That takes
no further round, and works before a version in the background has been registered. The attempt's next version, or its
end, moves the notes into the versions. Until then readers apply them, so nothing depends on that move.

A note maps subjects to numbers by metric. Beside those of `legacy.readings`, the subjects are:

- ``ID``: the values at the step of the version with that external id;
- ``ID disputed``: the metrics that it has lost again (`pairing`);
- ``ID curves``: its `NEXT_STEP_PROPERTY`, if only a value after the save has shown that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.legacy.readings import MODEL_SUBJECT, with_noted_readings
from synod.metadata.model import PURGED, Artifact, MetricOrigin, has_stated_scores
from synod.metadata.runs.attempts.cut_off import NEXT_STEP_PROPERTY
from synod.metadata.storage.codec import encode
from synod.metadata.storage.keys import ArchiveSection, EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder

LaterValues: TypeAlias = dict[str, dict[str, float]]
"""Values by subject, and by metric."""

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


def note_disputed(notes: LaterValues, external_id: str, names: Iterable[str]) -> None:
    """Add that a version has no value of these metrics after all."""
    for name in names:
        notes.setdefault(f"{external_id} disputed", {})[name] = 1.0


def note_next_step(notes: LaterValues, external_id: str, step: int) -> None:
    """Add a version's `NEXT_STEP_PROPERTY`."""
    notes[f"{external_id} curves"] = {NEXT_STEP_PROPERTY: step}


def _version_of(subject: str) -> str:
    return subject.partition(" ")[0]


def with_later_values(version: Artifact, later: LaterValues) -> Artifact:
    """Return a version as it will be stored."""
    if not later or version.state == PURGED:
        return version
    identity = version.external_id or ""
    if steps := later.get(f"{identity} curves"):
        custom = version.custom | {NEXT_STEP_PROPERTY: int(steps[NEXT_STEP_PROPERTY])}
        version = replace(version, custom=custom, properties=custom)
    received, disputed = later.get(identity, {}), later.get(f"{identity} disputed", {})
    metrics = {name: value for name, value in (version.metrics | received).items() if name not in disputed}
    origins: dict[str, MetricOrigin] = version.metric_origins | dict.fromkeys(received, "logged")
    if has_stated_scores(version):
        return replace(version, metrics=metrics, metric_origins={name: origins[name] for name in metrics})
    # A version of release 0.8.0 or earlier has no origins.
    return with_noted_readings(
        replace(version, metrics=metrics, metric_origins=version.metric_origins and origins), later
    )


async def store_choice(backend: Backend, run: int, notes: LaterValues, progress: Callable[[], None]) -> None:
    """Store the reading that the end of an old spool has chosen (`legacy.readings`) in its run's versions."""

    async def rewrite(ids: Sequence[int], txn: TransactionBuilder) -> None:
        await txn.prefetch(map(backend.keys.object, ids))
        for identity in ids:
            if await txn.peek(backend.keys.object(identity)):
                version = await backend.assets.read_artifact(txn, identity)
                if (chosen := with_later_values(version, notes)) is not version:
                    await backend.writer.replace(txn, version, chosen)

    outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, await backend.db.revision(), Artifact)
    changed = [each.id for each in outputs if each.asset and with_later_values(each, notes).custom != each.custom]
    for start in range(0, len(changed), MOVED_MAX):
        await backend.db.transact("log model", partial(rewrite, changed[start : start + MOVED_MAX]))
        progress()


async def move_notes(
    backend: Backend, txn: TransactionBuilder, run: int, new: str = "", carried: LaterValues | None = None
) -> LaterValues:
    """Move some notes into the versions that exist. Returns all, for the ``new`` one that the caller is registering.

    The notes that its record has ``carried`` go first, since the retention that follows needs them.
    """
    keys = backend.keys
    notes = await txn.get_prefix(notes_of(backend, run))
    later = dict(carried or {})
    for subject, values in merge_notes(notes).items():
        later[subject] = later.get(subject, {}) | values
    waiting = [each for each in dict.fromkeys(map(_version_of, later)) if each not in {new, MODEL_SUBJECT}][
        :LOOKED_UP_MAX
    ]
    await txn.prefetch(map(keys.external, waiting))
    registered = [(each, int(item.value)) for each in waiting if (item := await txn.peek(keys.external(each)))]
    moved = dict(registered[:MOVED_MAX])
    await txn.prefetch(map(keys.object, moved.values()))
    for identity in moved.values():
        version = await backend.assets.read_artifact(txn, identity)
        if version.state != PURGED:
            await backend.writer.replace(txn, version, with_later_values(version, later))
    done = {subject for subject in later if _version_of(subject) in {new, *moved}}
    # The oldest notes go first, so that those which stay for a version still end with its last values.
    for note in [each for each in notes if not done.isdisjoint(_decode_note(each.value))][:MOVED_MAX]:
        if rest := {each: values for each, values in _decode_note(note.value).items() if each not in done}:
            txn.put(note.key, encode(rest))
        else:
            txn.delete(note.key)
    return later
