"""Writes the objects of an import as its plan says, with their tags and parameters.

The transaction that creates an object also records its uid, so a repeated import finds it.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from replica.client.errors import TooLarge
from synod.metadata.assets.stages import ACTIVE_STAGES
from synod.metadata.model import (
    CANCELED,
    DETAILS_PROPERTY,
    DRAFT,
    EXPERIMENT,
    MODEL_STAGE_TAG,
    MODEL_TYPE,
    PUBLISHED,
    PURGED,
    REGISTERED_MODEL_TYPE,
    RESERVED,
    RUNNING,
    AnyObject,
    Artifact,
    Asset,
    Context,
    Execution,
    Version,
)
from synod.metadata.model.errors import AlreadyExists, InvalidValue
from synod.metadata.model.identifiers import PARENT_TAG
from synod.metadata.objects.params import put_params
from synod.metadata.objects.tags import TAGS_MAX, split_tags
from synod.metadata.objects.writer import new_object
from synod.metadata.runs.attempts.forks import SOURCE_TAG
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.attempts.records import CREATOR
from synod.metadata.runs.lifecycle.experiments import add_former_names
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.codec import encode
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.tracking.recorder import validate_params
from synod.metadata.transfer.attempts import source_attempts
from synod.metadata.transfer.matching import uid_of
from synod.metadata.transfer.plan import Decision, is_mlflow_upload, label_of
from synod.metadata.transfer.planner import ImportPlanner
from synod.metadata.transfer.provenance import Provenance, decode_provenance, inherited
from synod.metadata.transfer.records import ObjectRecord, unescape_floats
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.staging import StagedRecords
from synod.metadata.uploads.files import upload_id

TAGS_WITH_OBJECT: Final = TAGS_MAX // 2
"""Tags that are written in the transaction that creates their object; the others follow."""

PARAM_WRITES_AT_ONCE: Final = 8

DECISIONS_MAX: Final = 16
"""How often an object is planned again while other clients take its name or number."""

_OBJECT_OPERATIONS: Final = 7
"""An object, the keys of its provenance, and an index entry or a reference to its files."""

_SHARED_OPERATIONS: Final = 16
"""The conditions on the layout and the types, and the audit record."""

_CLASSES: Final[dict[str, Any]] = {"artifact": Artifact, "execution": Execution, "context": Context}

Relocate = Callable[[ObjectRecord], ObjectRecord]
"""Returns a record with the addresses that its files have here."""


class ObjectLoader:
    """Imports objects. In a dry run it only counts them."""

    def __init__(
        self,
        metadata: AsyncMetadata,
        source: StagedRecords,
        planner: ImportPlanner,
        report: ImportReport,
        relocate: Relocate,
    ) -> None:
        self._metadata, self._backend, self._keys = metadata, metadata.backend, metadata.keys
        self._source, self._planner, self._decisions = source, planner, planner.plan.decisions
        self._report, self._relocate = report, relocate

    async def load(self, batch: Sequence[ObjectRecord]) -> None:
        """Import objects, in as few transactions as they fit."""
        report = self._report
        if not report.dry_run:
            await self._add_all([record for record in batch if self._decisions[record.id].action == "add"])
        for record in batch:
            decision = self._decisions[record.id]
            (report.added if decision.action == "add" else report.there)[f"{record.kind}s"] += 1
            report.conflicts += decision.conflicts
            report.renamed += decision.renamed
            if not report.dry_run:
                await self._complete(record, decision)
            elif decision.action == "add":
                report.planned.append(label_of(decision.apply(record)))
        with_params = [record for record in batch if record.params]
        new = [record for record in with_params if self._decisions[record.id].action == "add"]
        await map_concurrently(self._add_params, new, PARAM_WRITES_AT_ONCE)
        for record in with_params:  # one at a time, because several may be merged into one object
            if self._decisions[record.id].action != "add":
                await self._add_params(record)
        if not report.dry_run:
            await self._remember([record for record in batch if self._decisions[record.id].remember])

    async def link_forks(self) -> None:
        """Give the forks that were added before their sources the ids that those have here."""
        run_ids = self._planner.plan.run_ids
        for fork, source in self._source.fork_sources.items():
            decision = self._decisions.get(fork)
            if self._report.dry_run or decision is None or not decision.id or source not in run_ids:
                continue
            if (await self._metadata.tags(decision.id)).get(SOURCE_TAG) == source:
                await self._backend.tags.tag(decision.id, {SOURCE_TAG: run_ids[source]})

    async def _add_all(self, records: Sequence[ObjectRecord]) -> None:
        for name in dict.fromkeys(record.type for record in records):
            await self._backend.types.define_built_in(name)
        with suppress(AlreadyExists, InvalidValue):
            for group in _by_transaction(records):
                await self._create_batch(group)
            return
        # Rare: the store has changed since the plan was made, or the source contradicts itself.
        for record in (record for record in records if not self._decisions[record.id].id):
            for left in reversed(range(DECISIONS_MAX)):
                try:
                    if (await self._planner.decide_again(record, self.localize(record))).action == "add":
                        await self._create_batch([record])
                    break
                except AlreadyExists:
                    if not left:
                        raise

    def localize(self, record: ObjectRecord) -> ObjectRecord:
        """Replace what holds only in the source: addresses, and the ids of runs in MLflow's fields."""
        record, run_ids = self._relocate(record), self._planner.plan.run_ids
        if is_mlflow_upload(record):
            run = self._decisions.get(self._source.producers.get(record.id, ""))
            record = replace(record, external_id=upload_id(run.id if run else 0, record.name or "", record.uri))
        for tag in (PARENT_TAG, SOURCE_TAG):
            if (other := record.tags.get(tag)) in run_ids:
                record = replace(record, tags=record.tags | {tag: run_ids[other]})
        if isinstance(details := record.custom.get(DETAILS_PROPERTY), dict) and record.type.startswith(RESERVED):
            for field in ("run_id", "source_run_id"):
                if isinstance(old := details.get(field), str) and old in run_ids:
                    details = details | {field: run_ids[old]}
                    if str(details.get("source")).startswith(f"runs:/{old}"):
                        details["source"] = details["source"].replace(old, run_ids[old], 1)
            record = replace(record, custom=record.custom | {DETAILS_PROPERTY: details})
        return record

    async def _create_batch(self, records: Sequence[ObjectRecord]) -> None:
        """Create objects in one transaction, splitting the batch in half if it is too large."""
        db, keys = self._backend.db, self._keys
        serials = {record.id: (await db.serial(), await db.serial()) for record in records}
        copy_keys = [keys.copies(uid_of(self._source, record)) for record in records]

        async def build(txn: TransactionBuilder) -> None:
            assets: dict[str, Asset] = {}
            copies: dict[bytes, list[bytes]] = {}
            for record, key in zip(records, copy_keys, strict=True):
                decision = self._decisions[record.id]
                if key not in copies:
                    copies[key] = await self._read_copies(txn, key, record)
                created = await self._create(txn, decision.apply(self.localize(record)), serials[record.id], assets)
                decision.id = created.id  # later records of the batch may refer to it
                self._planner.plan.note_names(record, created)
                lacks_tags = len(record.tags) > TAGS_WITH_OBJECT
                provenance = Provenance(
                    uid_of(self._source, record),
                    inherited(record.attempts),
                    is_updated=record.is_updated,
                    is_imported=True,
                    lacks_tags=lacks_tags,
                    knows_resumes=record.kind == "execution" and bool(record.uid),
                )
                for attempt in source_attempts(record) if record.attempts else ():
                    if attempt.id == CREATOR:  # the others are recorded with their points
                        txn.put(keys.attempt(created.id, attempt.key), encode(attempt))
                decision.provenance = provenance
                copies[key].append(b"%d" % created.id)
                txn.put(key, b" ".join(copies[key]))
                txn.put(keys.provenance(created.id), encode(provenance))
                txn.put(keys.origin(self._source.origin, record.id), b"%d" % created.id)  # see `matching`
            for asset in assets.values():
                txn.put(keys.asset(asset.id), encode(replace(asset, revision=0)))

        try:
            await db.transact("import", build, prefetch=copy_keys)
        except (TooLarge, AlreadyExists, InvalidValue) as error:
            for record in records:
                self._decisions[record.id].id = 0
            if len(records) == 1 or not isinstance(error, TooLarge):
                raise
            await self._create_batch(records[: len(records) // 2])
            await self._create_batch(records[len(records) // 2 :])

    async def _read_copies(self, txn: TransactionBuilder, key: bytes, record: ObjectRecord) -> list[bytes]:
        """Return the ids of the other objects with a record's uid. Raises `AlreadyExists` if one is new."""
        if (item := await txn.get(key)) is None:
            return []
        if item.mod_revision > self._planner.matched_at(record):
            raise AlreadyExists("another import of the same records is in progress")
        return [identity for identity in item.value.split() if await txn.peek(self._keys.object(int(identity)))]

    async def _create(
        self, txn: TransactionBuilder, record: ObjectRecord, serials: tuple[int, int], assets: dict[str, Asset]
    ) -> AnyObject:
        backend = self._backend
        typedef = await backend.types.type_in(txn, record.kind, record.type)
        more: dict[str, Any] = {"uri": record.uri, "digest": record.digest} if record.kind == "artifact" else {}
        created: AnyObject = new_object(
            _CLASSES[record.kind],
            typedef,
            serials[0],
            name=f"{record.asset}@draft-{serials[0]}" if record.asset and not record.version else record.name,
            external_id=record.external_id,
            properties=unescape_floats(record.properties),
            custom=unescape_floats(record.custom),
            create_time_ms=record.create_time_ms,
            exact=True,  # an export or a backup comes back whole, and the readers of other sources mask secrets
            **more,
        )
        created = replace(created, update_time_ms=record.update_time_ms or created.update_time_ms)
        if isinstance(created, Execution):
            ran = record.state == RUNNING
            created = replace(
                created,
                state=CANCELED if ran else record.state or created.state,
                error="it was running when it was exported" if ran else record.error,
            )
        elif isinstance(created, Artifact):
            created = replace(created, state=record.state or created.state, version=record.version)
            if record.asset:
                created = await self._add_to_asset(txn, created, record.asset, serials[1], assets)
        elif created.type == REGISTERED_MODEL_TYPE and created.name not in assets:  # it may have no versions
            name = created.name or ""
            with suppress(InvalidValue):  # an asset of another kind has the name, and the versions are renamed
                assets[name] = await backend.assets.ensure_asset(txn, "model", name, serials[1])
        await backend.writer.create(txn, typedef, created, imported=True)
        for tag, value in itertools.islice(record.tags.items(), TAGS_WITH_OBJECT):
            if tag != MODEL_STAGE_TAG or not active_stage(record):
                backend.tags.write_tag(txn, created.id, tag, None, value)
        if isinstance(created, Artifact) and created.state == PURGED:
            txn.put(self._keys.tombstone(created.id))
        return created

    async def _add_to_asset(
        self, txn: TransactionBuilder, created: Artifact, name: str, serial: int, assets: dict[str, Asset]
    ) -> Artifact:
        kind: Any = created.type.removeprefix(RESERVED)
        asset = assets.get(name) or await self._backend.assets.ensure_asset(txn, kind, name, serial)
        if (version := Version.parse_stored(created.version)) is not None:
            key, taken = self._keys.version(asset.id, version), f"there is a version {created.version} of {name!r}"
            await txn.require_absent(key, lambda _: AlreadyExists(taken))
            txn.put(key, b"%d" % created.id)
            asset = replace(asset, count=asset.count + 1)
            if (last := Version.parse_stored(asset.last)) is None or version > last:
                asset = replace(asset, last=created.version, last_id=created.id)
        elif created.state == DRAFT:
            txn.put(self._keys.draft(asset.id, created.id))
        assets[name] = asset
        return replace(created, asset=asset.id, properties=created.custom)

    async def _complete(self, record: ObjectRecord, decision: Decision) -> None:
        """Add the tags that an object has never had, and the names that it has had in the source."""
        provenance = decision.provenance
        if record.former_names and record.type == EXPERIMENT:
            await add_former_names(self._backend, decision.id, record.former_names)
        if decision.action == "merge":
            await self._add_tags(decision.id, record.tags)
        if provenance is None:
            return
        if provenance.lacks_tags:
            await self._add_tags(decision.id, dict(itertools.islice(record.tags.items(), TAGS_WITH_OBJECT, None)))
        knows_resumes = provenance.knows_resumes and bool(record.uid)
        if not provenance.lacks_tags and knows_resumes == provenance.knows_resumes:
            return

        async def build(txn: TransactionBuilder) -> None:
            item = await txn.get(key := self._keys.provenance(decision.id))
            stored = Provenance(provenance.uid) if item is None else decode_provenance(item.value)
            txn.put(key, encode(replace(stored, knows_resumes=knows_resumes, lacks_tags=False)))

        await self._backend.db.transact(None, build, reading=True)

    async def _add_tags(self, identity: int, tags: dict[str, str]) -> None:
        ours = await self._metadata.tags(identity) if tags else {}
        missing = {name: value for name, value in tags.items() if name not in ours and name != MODEL_STAGE_TAG}
        for group in split_tags(missing) if missing else ():

            async def build(txn: TransactionBuilder, group: dict[str, str] = group) -> None:
                await txn.require_object(self._keys, identity)
                await self._backend.tags.write_tags(txn, identity, group)

            await self._backend.db.transact("import", build)

    async def _add_params(self, record: ObjectRecord) -> None:
        """Add the missing parameters; an earlier import may have been interrupted."""
        decision = self._decisions[record.id]
        ours = {} if decision.action == "add" else await self._metadata.params(decision.id)
        if decision.provenance is not None and decision.provenance.is_resumed and record.params.keys() - ours.keys():
            history = await RunHistory.read(self._backend, decision.id, await self._metadata.revision())
            ours = history.params(source_attempts(record)[-1].id) | ours  # a later attempt may have replaced them
        missing = {name: unescape_floats(value) for name, value in record.params.items() if name not in ours}
        if not self._report.dry_run:  # not `log_params`: a logged model has parameters too
            await put_params(self._backend.db, "import", decision.id, validate_params(missing, mask_secrets=False))
        self._report.added += Counter(parameters=len(missing))
        self._report.there += Counter(parameters=len(record.params) - len(missing))

    async def _remember(self, records: Sequence[ObjectRecord]) -> None:
        ids = {self._keys.copies(uid_of(self._source, record)): self._decisions[record.id].id for record in records}

        async def build(txn: TransactionBuilder) -> None:
            for key, identity in ids.items():
                item = await txn.get(key)
                txn.put(key, b" ".join(dict.fromkeys([*(item.value.split() if item else ()), b"%d" % identity])))

        if ids:  # two operations each
            await self._backend.db.transact(None, build, prefetch=list(ids))


def _by_transaction(records: Sequence[ObjectRecord]) -> Iterator[list[ObjectRecord]]:
    """Group records by an estimate of their conditions and writes, since building too large a transaction is slow."""
    group: list[ObjectRecord] = []
    operations = 0
    for record in records:
        claims = (record.name is not None) + (record.external_id is not None) + 2 * bool(record.asset)
        own = _OBJECT_OPERATIONS + bool(record.attempts) + 2 * (claims + min(len(record.tags), TAGS_WITH_OBJECT))
        if group and operations + own > OPERATIONS_MAX - _SHARED_OPERATIONS:
            yield group
            group, operations = [], 0
        group.append(record)
        operations += own
    if group:
        yield group


def active_stage(record: ObjectRecord) -> str | None:
    """Return the stage of a model version that is in staging or production."""
    stage = record.tags.get(MODEL_STAGE_TAG)
    return stage if stage in ACTIVE_STAGES and (record.type, record.state) == (MODEL_TYPE, PUBLISHED) else None
