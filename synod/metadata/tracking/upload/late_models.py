"""Registers the files and models of a spool, which may arrive after newer ones or later changes of their aliases.

A late model moves an alias only if it is provably newer (`alias_changes`). Versions are numbered on arrival, so it does
become ``latest``. Both cases are reported. So is a protected alias, which only a maintainer's live run moves, and an
alias that a job names after its run was cancelled.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from synod.metadata.assets.ordering import AliasChange, Stamp, sort_outputs
from synod.metadata.assets.references import LATEST
from synod.metadata.backend import Backend
from synod.metadata.model import (
    CANCELED,
    FILE_TYPE,
    MODEL_TYPE,
    SOURCE_NAME_PROPERTY,
    Artifact,
    Execution,
    OutputPosition,
    now_ms,
)
from synod.metadata.model.errors import InvalidValue, NotFound, StaleRevision, WrongState
from synod.metadata.runs.attempts.media import DEFAULT_STEP_PROPERTY
from synod.metadata.runs.attempts.records import StoredAttempt
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.runs.lifecycle.states import require_owned_run
from synod.metadata.runs.scores.later_values import move_notes
from synod.metadata.runs.scores.retention import awaits_score, find_best
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.pin_records import PointerName
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.artifacts.files import validate_artifact_name
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import LoggedFile, as_version, model_with_later_values
from synod.metadata.tracking.upload.alias_changes import read_later_changes

LATE_MS: Final = 5000
"""A live run's model that has waited longer than this is late for the changes that were made while it waited."""

SPOOL_DIGITS: Final = 8
"""How much of a spool's key a position and a stamp keep."""


class RunOutputs(msgspec.Struct):
    """What a process's two uploaders, for records and for files, both know about its models."""

    withheld: dict[str, str] = {}
    """For each alias that was not moved, the external id of the last model that was logged with it."""
    has_notes: bool = False
    """Values that follow their version have been uploaded. Otherwise no transaction looks for their notes."""
    warned: set[str] = set()

    def warn_once(self, text: str) -> None:
        """Log a warning of retention, unless it was logged before."""
        if text not in self.warned:
            self.warned.add(text)
            logger.warning("%s", text)


class OutputRegistrar:
    """Registers one run's files and models. With ``replay``, all of them are late."""

    def __init__(self, report: Callable[[str], object], shared: RunOutputs, *, replay: bool) -> None:
        self._report, self._replay = report, replay
        self._uncommitted: dict[str, str] = {}
        self._notes: dict[str, str] = {}
        """The last report about each alias or model; empty if there is nothing to report."""
        self._shared, self._withheld = shared, shared.withheld

    async def write(
        self, backend: Backend, txn: TransactionBuilder, header: Header, record: LoggedFile, aside: str, **fields: Any
    ) -> None:
        """Add a file, or a model's next version, to a transaction. For a model, call `note_committed` if it commits.

        Args:
            aside: if a later attempt has used the record's name, the name of the file that it becomes instead, so that
                it is not the latest checkpoint. A model that moves an alias or is the run's best is still a version.
        """
        name, run, latest = record.name, header.id, f"{record.name}@{LATEST}"
        if record.model and (self._shared.has_notes or record.checkpoint.notes):
            later = await move_notes(backend, txn, run, record.external_id, record.checkpoint.notes)
            record = model_with_later_values(record, later)
            fields["properties"] = record.properties
        fields |= await self._read_fields(backend, txn, header, record)
        own, seen = self._own_change(header, record, txn.arrival.revision)
        is_late = self._replay or now_ms() - record.time_ms > LATE_MS
        changed, newer = dict[str, str](), None
        # However short its wait was, a model must not undo a promotion that was made meanwhile.
        if record.model and (is_late or own.requested_at):
            changed, newest = await read_later_changes(backend, txn, header, record, own, seen=seen)
            newer = newest if is_late else None
        is_released = latest in changed
        aliases = [alias for alias in record.aliases if alias not in changed and not is_released]
        refusals = await self._find_refusals(backend, txn, header, record, aliases, own=own, is_late=is_late)
        aliases = [alias for alias in aliases if alias not in refusals]
        self._uncommitted = {}
        is_version = record.model
        if is_version and aside and not aliases:
            is_version = await _is_best(backend, run, record, fields.get("position"), txn.revision)
        if not is_version:
            if SOURCE_NAME_PROPERTY in record.properties and not aside:
                await self._rename_hidden(backend, txn, run, record)
            await backend.models.write_output(txn, run, aside or name, None, **fields)
            return
        fields["properties"] = fields["properties"] | _describe_default_step(record)
        requested_at = own.requested_at if is_late or own.requested_at else None
        fields |= {"stamp": own.stamp, "requested_at": requested_at, "clock": own.clock}
        version = (await backend.models.write_output(txn, run, name, aliases, **fields)).name
        self._uncommitted = dict.fromkeys([*record.aliases, latest], "")
        withheld = [alias for alias in record.aliases if alias not in aliases]
        self._uncommitted |= _explain_withheld(
            run, record, version, withheld, refusals, changed=changed, store_flags=backend.store_flags
        )
        if newer and (aside or not await txn.peek(backend.keys.edge_at(run, EdgeCode.OUTPUTS, newer.id))):
            self._uncommitted[name] = (
                f"run {run}: {name} and {name}@latest now name this run's model, although it was logged before "
                f"{newer.name} was registered. To serve a chosen version, use its number or an alias"
            )
        elif is_released:
            self._uncommitted[latest] = (
                f"run {run}: {name} and {name}@latest now name this run's model, although a model called {name} "
                f"{changed[latest]} deleted or renamed after it was logged. "
                "Delete this one too if it must not be served"
            )

    async def _rename_hidden(self, backend: Backend, txn: TransactionBuilder, run: int, record: LoggedFile) -> None:
        """Give a name of its own to the file from another source that a record would hide.

        ``log_artifact(path, "plots")`` names a directory in MLflow, and a file here. A loop may also log each new
        checkpoint as ``last``. So the name goes on meaning the last file, and the earlier one stays in view.
        """
        outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, txn.revision, Artifact)
        namesakes = [each for each in sort_outputs(outputs) if (each.type, each.name) == (FILE_TYPE, record.name)]
        source = namesakes[-1].custom.get(SOURCE_NAME_PROPERTY) if namesakes else None
        if source in {None, record.properties[SOURCE_NAME_PROPERTY]}:
            return
        with suppress(InvalidValue, NotFound):  # the name is too long, or the file has just been deleted
            name = validate_artifact_name(f"{record.name}-{source}")
            hidden = await backend.assets.read_artifact(txn, namesakes[-1].id)
            await backend.writer.replace(txn, hidden, msgspec.structs.replace(hidden, name=name))
        self._shared.warn_once(
            f"run {run}: {record.name!r} names the last file that was logged under it, and earlier ones are renamed to "
            f"'{record.name}-FILE'. For a directory, pass directory={record.name!r}; to replace files, keep=1"
        )

    def _own_change(self, header: Header, record: LoggedFile, arrival: int) -> tuple[AliasChange, int]:
        """Return when a record was logged, and the revision of this store that its process had seen, or 0."""
        spool = header.key
        stamp = Stamp(logged_ms(header, record), spool[:SPOOL_DIGITS])
        seen = 0 if self._replay or header.restored_ms else record.revision  # it may be another store's
        if arrival and not (seen and record.is_connected):  # it has waited for its pinned copy
            return AliasChange(stamp, arrival - 1, record.clock), arrival - 1
        return AliasChange(stamp, seen if record.is_connected else 0, record.clock), seen

    async def _find_refusals(
        self,
        backend: Backend,
        txn: TransactionBuilder,
        header: Header,
        record: LoggedFile,
        aliases: list[str],
        *,
        own: AliasChange,
        is_late: bool,
    ) -> dict[str, str]:
        """Return the aliases that a model may not move, each with the reason."""
        if aliases and await _follows_cancellation(backend, txn, header, own, is_late=is_late):
            return dict.fromkeys(aliases, "its run was cancelled")
        return await self._check_protected(backend, txn, record, aliases)

    async def _check_protected(
        self, backend: Backend, txn: TransactionBuilder, record: LoggedFile, aliases: list[str]
    ) -> dict[str, str]:
        """Return why each protected alias stays. A replayed spool may be a writer's, whichever client uploads it."""
        pins = backend.db.pins
        protected = [alias for alias in aliases if await pins.is_protected(PointerName.parse(alias), txn.revision)]
        if not protected:
            return {}
        if self._replay or not await pins.is_maintainer():
            return {alias: f"{alias} is protected and needs a maintainer" for alias in protected}
        fields = {name: getattr(record, name) for name in ("name", "uri", "digest", "external_id")}
        try:
            await backend.pin_guard.copier.copy_files(
                txn, Artifact(id=0, type=MODEL_TYPE, custom=record.properties, **fields)
            )
        except WrongState as error:
            return dict.fromkeys(protected, error.reason)
        return {}

    async def _read_fields(
        self, backend: Backend, txn: TransactionBuilder, header: Header, record: LoggedFile
    ) -> dict[str, Any]:
        """Return the position, the step and the metrics of a record's artifact."""
        if not record.time_ms:
            return {}
        attempt, checkpoint = header.attempt, record.checkpoint
        attempt_ms, rank, spool = 0, attempt.launch.rank if attempt else 0, header.key
        for key in attempt_keys(backend, header):
            if item := txn.cached(key) or await txn.peek(key):  # its time never changes, so it needs no condition
                attempt_ms = msgspec.msgpack.decode(item.value, type=StoredAttempt).time_ms
        position = OutputPosition(attempt_ms, rank, txn.revision, record.time_ms, spool[:SPOOL_DIGITS], self._replay)
        step = checkpoint.step
        if step is not None and checkpoint.relative:
            step = None if attempt is None or attempt.first_step is None else attempt.first_step + step
        return {
            "position": position,
            "step": step,
            "metrics": checkpoint.metrics,
            "metric_origins": checkpoint.origins,
            "is_best": checkpoint.is_best,
        }

    def note_committed(self, record: LoggedFile) -> None:
        """Note that the last `write` has taken effect. Only a replay defers its reports to `flush`."""
        for alias in record.aliases:
            if self._uncommitted.get(alias):
                self._withheld[alias] = record.external_id
            else:
                self._withheld.pop(alias, None)
        self._notes |= self._uncommitted
        self._uncommitted = {}
        if not self._replay:
            self.flush()

    def is_protected(self, output: Artifact) -> bool:
        """Return True if ``keep=`` must spare a version, because the user may still move an alias to it."""
        return output.external_id in self._withheld.values()

    def flush(self) -> None:
        """Report what the models since the last call have left unchanged or displaced."""
        notes, self._notes = self._notes, {}
        for note in filter(None, notes.values()):
            self._report(note)


def logged_ms(header: Header, record: LoggedFile) -> int:
    """Return when a model was logged. Release 0.4.0 recorded no time, so the start of its run stands in."""
    started = header.attempt or header.begin
    return record.time_ms or (started.time_ms if started else header.created_ms)


def attempt_keys(backend: Backend, header: Header) -> list[bytes]:
    """Return the key of the attempt that a process belongs to, unless no other attempt can precede it."""
    if header.attempt is not None:
        return [backend.keys.attempt(header.id, header.attempt.owner)]
    if header.guest_of:
        return [backend.keys.attempt(header.id, header.guest_of)]
    return [backend.keys.attempt(header.id, header.key)] if header.turn else []


async def _follows_cancellation(
    backend: Backend, txn: TransactionBuilder, header: Header, own: AliasChange, *, is_late: bool
) -> bool:
    """Return True if a run's own job has logged a model after the run was cancelled, which does not stop a process.

    The run's state at the model's revision decides, or for a short request its state now. If the process was
    disconnected, or that revision is compacted, only a job that has cancelled itself is known to have logged it before.
    """
    if header.from_guest:
        return False
    run = await require_owned_run(backend, txn, header)
    if run.state != CANCELED:
        return False
    if run.revision <= own.requested_at or not (own.requested_at or is_late):
        return True
    if own.requested_at:
        with suppress(StaleRevision):
            (then,) = await backend.reader.read_stored([run.id], own.requested_at)
            return isinstance(then, Execution) and then.state == CANCELED
    cursors = await backend.db.read_prefix(backend.keys.cursors_of(run.id), txn.revision)
    return all(cursor.mod_revision != run.revision for cursor in cursors)  # a log's `End` commits with its cursor


async def _is_best(
    backend: Backend, run: int, record: LoggedFile, position: OutputPosition | None, revision: int
) -> bool:
    """Return True if ``best=`` or ``keep_best=`` would spare a late attempt's model among the run's versions."""
    checkpoint = record.checkpoint
    if position is None or not (checkpoint.is_best or checkpoint.keep_best):
        return False
    versions = await VersionMetrics(backend).model_versions(record.name, run=run, at=revision)
    earlier = sum(1 for each in versions if each.position and each.position.attempt_ms <= position.attempt_ms)
    if checkpoint.is_best and not any(version.is_best for version in versions[earlier:]):
        return True
    versions.insert(earlier, own := as_version(record))
    return any(
        awaits_score(own, name) or own.id in find_best(versions, name, direction)
        for name, direction in checkpoint.keep_best.items()
    )


def _explain_withheld(
    run: int,
    record: LoggedFile,
    version: str | None,
    aliases: list[str],
    refusals: dict[str, str],
    *,
    changed: dict[str, str],
    store_flags: list[str],
) -> dict[str, str]:
    """Return a warning for each alias that was not moved to a new version."""
    warnings, name = {}, record.name
    since = "it was logged" if record.time_ms else "its run started"
    for alias in aliases:
        change = f"{alias} {changed.get(alias)} changed"
        if verb := changed.get(f"{name}@{LATEST}"):
            change = f"a model called {name} {verb} deleted or renamed"
        reason = refusals.get(alias, f"{change} after {since}")
        warnings[alias] = (
            f"run {run}: {version} is registered, but {reason}, so the alias stays as it "
            f"is. To move it: {shlex.join(['synod', 'md', 'alias', alias, version or '', *store_flags])}"
        )
    return warnings


def _describe_default_step(record: LoggedFile) -> dict[str, Any]:
    """Return the property by which a version follows its attempt's steps, if an earlier attempt arrives late."""
    return {DEFAULT_STEP_PROPERTY: record.checkpoint.step} if record.checkpoint.relative else {}
