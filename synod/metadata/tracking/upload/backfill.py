"""Backfill: the upload of an attempt's spool after a later attempt has resumed the run.

Its points wait in the archive until `late_attempts` merges them. Nothing that the later attempts wrote is replaced.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from synod.metadata.assets.media_names import STEP_PROPERTY
from synod.metadata.backend import Backend
from synod.metadata.model import FILE_TYPE, LATE_PROPERTY, RUN_TYPE, TRACEBACK_TAGS, Artifact, asset_name_of
from synod.metadata.objects.params import read_params, write_params
from synod.metadata.runs.attempts.history import encode_params
from synod.metadata.runs.attempts.late_attempts import CurveMerge, merge_late_attempts
from synod.metadata.runs.attempts.media import DEFAULT_STEP_PROPERTY, write_hidden_media
from synod.metadata.runs.attempts.records import (
    CREATOR,
    NO_FENCE,
    Outcome,
    StoredAttempt,
    decode_attempt,
    read_attempts,
)
from synod.metadata.runs.attempts.starter import place_late_outputs, replaces_training
from synod.metadata.runs.lifecycle.records import End, Header
from synod.metadata.storage.codec import encode
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.recorder import SIGNAL_TAG
from synod.metadata.tracking.spooling.records import LoggedFile, Params, Record, Tags


class Backfill(msgspec.Struct, frozen=True, kw_only=True):
    """Filters the records of a superseded attempt by what its run had at one revision."""

    backend: Backend
    header: Header
    """With the run's current fencing token, and the attempt's first step."""
    attempt: StoredAttempt
    merge: CurveMerge
    params: set[str] | None
    """The names that later attempts have used; None if one of them has replaced the parameters."""
    tags: set[str]
    files: set[str]
    """The names that later attempts have used."""
    create_time_ms: int
    """Places its files and models among those of the other attempts."""

    def hides(self, record: LoggedFile) -> bool:
        """Return True for media of a step that later attempts have repeated."""
        is_default = DEFAULT_STEP_PROPERTY in record.properties
        return record.step is not None and self.merge.hides(self.attempt.id, record.step, is_default=is_default)

    async def write_hidden(self, record: LoggedFile, txn: TransactionBuilder) -> None:
        """Keep such media under the attempt."""
        custom = record.properties | {STEP_PROPERTY: record.step}
        file = Artifact(id=0, type=FILE_TYPE, name=record.name, uri=record.uri, digest=record.digest, custom=custom)
        await write_hidden_media(self.backend, txn, self.header.id, self.attempt.id, file)

    async def write(self, record: Params | End, txn: TransactionBuilder) -> None:
        """Keep parameters or the result under the attempt. The run gets the parameters that it lacks."""
        keys, run = self.backend.keys, self.header.id
        if isinstance(record, Params):
            for key, value in encode_params(self.attempt.id, record.values, txn.revision).items():
                txn.put(keys.archive(run, key), value)
            if self.params is not None:
                missing = {name: value for name, value in record.values.items() if name not in self.params}
                write_params(self.backend.db, txn, run, missing)
        elif item := await txn.get(keys.attempt(run, self.attempt.key)):
            stored = decode_attempt(item.value)
            name = None if stored.outcome is None else stored.outcome.name
            txn.put(item.key, encode(replace(stored, outcome=Outcome(name, record.state, record.error))))

    def filter_record(self, record: Record) -> Record:
        """Return what is to be applied of tags, inputs and files."""
        match record:
            case Tags(values):
                return Tags({name: value for name, value in values.items() if name not in self.tags})
            case LoggedFile():
                return replace(record, keep=0, properties=record.properties | {LATE_PROPERTY: self.attempt.time_ms})
        return record


def can_backfill(header: Header) -> bool:
    """Return True for a process of ``start_run``. One of ``md.execution`` publishes nothing once it is fenced."""
    is_tracked = header.begin is not None and header.begin.type == RUN_TYPE
    return header.attempt is not None or (is_tracked and header.turn == NO_FENCE)


async def plan_backfill(backend: Backend, header: Header, progress: Callable[[], None]) -> Backfill | None:
    """Give a spool's attempt its place, and return its backfill; None if it has no successor."""
    if not can_backfill(header):
        return None
    run, owner = header.id, CREATOR if header.attempt is None else header.attempt.owner
    while True:
        (fence,), revision = await backend.db.snapshot([backend.keys.fence(run)])
        attempts = await read_attempts(backend, run, revision)
        if not any(attempt.pending or (attempt.floating and attempt.first_step is None) for attempt in attempts):
            break
        await merge_late_attempts(backend, run, progress)
    position = next((at for at, attempt in enumerate(attempts) if attempt.key == owner), len(attempts))
    later = attempts[position + 1 :]
    if not later or (header.attempt is None and fence is None):
        return None
    own, name = attempts[position], (await backend.reader.get(run, at=revision)).name
    params = set((await read_params(backend.db, [run], revision))[run])
    own_name = name if own.outcome is None else own.outcome.name
    is_replaced = any(replaces_training(each.step, name, own_name, has_params=bool(params)) for each in later)
    outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
    create_time_ms, newer = place_late_outputs(own, later, outputs)
    turn = 0 if fence is None else fence.mod_revision
    return Backfill(
        backend=backend,
        header=replace(
            header, turn=turn, attempt=header.attempt and replace(header.attempt, first_step=own.first_step)
        ),
        attempt=own,
        merge=CurveMerge(attempts, attempts),
        params=None if is_replaced else params,
        tags={SIGNAL_TAG, *TRACEBACK_TAGS, *(await backend.tags.tags_at([run], revision))[run]},
        files={asset_name_of(output) if output.asset else output.name for output in newer if output.name},
        create_time_ms=create_time_ms,
    )
