"""Import of records into a store, in batches, skipping what was imported before.

The transaction that creates an object also writes an origin key, which maps its id in the source to its id here. A
repeated import, after an interruption or by mistake, finds that key.
"""

from __future__ import annotations

import hashlib
import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from replica.client.errors import NotCommitted, TooLarge
from replica.metadata.assets.promotion_log import StageMove
from replica.metadata.assets.stages import NO_STAGE
from replica.metadata.assets.versions import next_version
from replica.metadata.batching import batched
from replica.metadata.errors import AliasMoved, AlreadyExists, InvalidValue, NotFound, WrongState
from replica.metadata.metrics.columns import by_step
from replica.metadata.metrics.points import validate_points
from replica.metadata.model import (
    CANCELED,
    DRAFT,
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
    AssetKind,
    Context,
    Execution,
    Version,
)
from replica.metadata.objects.params import put_params
from replica.metadata.objects.tags import TAGS_MAX
from replica.metadata.objects.writer import new_object
from replica.metadata.storage.codec import encode
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.store import AsyncMetadata
from replica.metadata.traces.store import TraceStore, open_traces
from replica.metadata.tracking.recorder import validate_params
from replica.metadata.transfer.conflicts import decide
from replica.metadata.transfer.exporter import origin_of
from replica.metadata.transfer.from_mlflow import MlflowSource, import_mlflow
from replica.metadata.transfer.records import (
    AliasRecord,
    AssetRecord,
    EdgeRecord,
    FormerOrigins,
    Header,
    LeftOut,
    ObjectRecord,
    PointsRecord,
    SourceRecord,
    TraceRecord,
    TypeRecord,
    unescape_floats,
)
from replica.metadata.transfer.report import ImportReport
from replica.metadata.transfer.traces import TraceLoader

_BATCH_SIZES: Final[dict[object, int]] = {ObjectRecord: 24, EdgeRecord: 40, TraceRecord: 64}
"""Records in one batch; other kinds are imported one at a time."""

_TAGS_WITH_OBJECT: Final = TAGS_MAX // 2
"""Tags that are written in the transaction that creates their object; the others follow."""

_CLASSES: Final[dict[str, Any]] = {"artifact": Artifact, "execution": Execution, "context": Context}


async def import_records(
    metadata: AsyncMetadata,
    records: Iterable[SourceRecord] | MlflowSource,
    *,
    progress: Callable[[int], object] = lambda _: None,
    traces: TraceStore | None = None,
) -> ImportReport:
    """Import records, or what `read_mlflow` names. ``progress`` receives the number read so far.

    ``traces`` says where the files of traces go, by default to the artifact root.

    Raises:
        AlreadyExists: another import of the same records is under way.
    """
    if isinstance(records, MlflowSource):
        return await import_mlflow(metadata, records, progress)
    importer = _Importer(metadata, traces)
    read = 0
    for kind, group in itertools.groupby(records, key=type):
        for batch in batched(group, _BATCH_SIZES.get(kind, 1)):
            await importer.import_batch(batch)
            read += len(batch)
            progress(read)
    await metadata.backend.merger.merge_idle(await metadata.revision())
    return importer.report


async def find_imported(
    metadata: AsyncMetadata, origin: str, sources: Sequence[str], *, same_store: bool
) -> dict[str, AnyObject]:
    """Return the objects that an import would skip, by their ids in the source. Deleted ones are imported again."""
    items, revision = await metadata.backend.db.snapshot([metadata.keys.origin(origin, source) for source in sources])
    ids = {source: int(source) for source in sources if same_store and source.isdecimal()}
    ids |= {source: int(item.value) for source, item in zip(sources, items, strict=True) if item is not None}
    objects = await metadata.objects_at(list(ids.values()), revision)
    return {source: obj for source, obj in zip(ids, objects, strict=True) if obj is not None}


class _Importer:
    """The state of one import."""

    def __init__(self, metadata: AsyncMetadata, traces: TraceStore | None) -> None:
        self._metadata, self._traces = metadata, traces
        self._trace_loader: TraceLoader | None = None
        self.report = ImportReport()
        self._origin = ""
        self._former_origins: tuple[str, ...] = ()
        self._same_store = False
        """True if the records were exported from this store, so that their ids are valid here."""
        self._ids: dict[str, int] = {}
        self._imported: set[int] = set()
        """The objects that this import created."""
        self._assets: dict[str, AssetKind] = {}
        self._asset_names: dict[str, str] = {}
        """New names of assets."""
        self._renumbered: set[str] = set()
        """Model versions that get the next free number."""

    async def import_batch(self, batch: Sequence[Any]) -> None:
        """Import records of one kind."""
        metadata, report = self._metadata, self.report
        match record := batch[0]:
            case ObjectRecord():
                await self._objects(batch)
            case EdgeRecord():
                await self._edges(batch)
            case TraceRecord():
                if self._trace_loader is None:
                    traces = self._traces or await open_traces(metadata.backend)
                    self._trace_loader = TraceLoader(traces, self._ids, report)
                await self._trace_loader.load(batch)
            case Header(origin=origin):
                self._origin = origin
                self._same_store = origin == await origin_of(metadata, await metadata.revision())
            case FormerOrigins(origins=origins):
                self._former_origins = origins
            case TypeRecord(name=name) if not name.startswith(RESERVED):
                await self._type(record)
            case AssetRecord():
                await self._asset(record)
            case PointsRecord():
                await self._points(record)
            case AliasRecord():
                await self._alias(record)
            case LeftOut(what=what, count=count):
                report.left_out[what] += count

    async def _type(self, record: TypeRecord) -> None:
        metadata, report = self._metadata, self.report
        here = next((each for each in await metadata.types(kind=record.kind) if each.name == record.name), None)
        (report.added if here is None else report.there)["types"] += 1
        ours = {} if here is None else here.properties
        clashes = [name for name, kind in record.properties.items() if ours.get(name, kind) != kind]
        for name in clashes:
            report.conflicts.append(
                f"property {name!r} of {record.name} is {ours[name]} here and {record.properties[name]} in the import"
            )
        await metadata.define_type(
            record.name,
            kind=record.kind,
            properties={name: kind for name, kind in record.properties.items() if name not in clashes},
            index=[name for name in record.index if name not in clashes],
            description=record.description,
            metrics=record.metrics | ({} if here is None else here.metrics),
        )

    async def _asset(self, record: AssetRecord) -> None:
        """Record an asset's kind, and rename it if its name belongs to an asset of another kind here."""
        name = record.name
        with suppress(NotFound):
            if (here := await self._metadata.asset(name)).kind != record.kind:
                name = self._asset_names[record.name] = f"{name}~{self._suffix}"
                self.report.conflicts.append(
                    f"{record.name} is a {here.kind} here and a {record.kind} in the import; imported as {name}"
                )
        self._assets[name] = record.kind

    @property
    def _suffix(self) -> str:
        """The suffix of the names that this import has to change."""
        return hashlib.sha256(self._origin.encode()).hexdigest()[:6]

    # --------------------------------------------------------------------------------------------------------- objects

    async def _imported_formerly(self, batch: Sequence[ObjectRecord]) -> dict[str, int]:
        """Return the local ids of the objects that have a former origin, and were created at the same time."""
        metadata = self._metadata
        pairs = [(each, metadata.keys.origin(origin, each.id)) for each in batch for origin in self._former_origins]
        if not pairs:
            return {}
        revision = await metadata.revision()
        items = await metadata.fetch_all([key for _, key in pairs], revision)
        found = [(each, int(item.value)) for (each, _), item in zip(pairs, items, strict=True) if item is not None]
        objects = await metadata.objects_at([identity for _, identity in found], revision)
        return {
            record.id: identity
            for (record, identity), here in zip(found, objects, strict=True)
            if here is not None and record.create_time_ms in {0, here.create_time_ms}
        }

    async def _objects(self, batch: Sequence[ObjectRecord]) -> None:
        sources = [record.id for record in batch]
        existing = await find_imported(self._metadata, self._origin, sources, same_store=self._same_store)
        known = {source: obj.id for source, obj in existing.items()}
        known |= await self._imported_formerly([each for each in batch if each.id not in known])
        self._ids |= known
        for record in batch:
            if record.id in known:
                self.report.there[f"{record.kind}s"] += 1
        fresh = [self._in_own_asset(each) for each in batch if each.id not in known]
        for record in fresh:
            await self._metadata.backend.types.define_built_in(record.type)
        try:
            if fresh:
                await self._create_batch(fresh)
        except (AlreadyExists, InvalidValue):
            # Rare, so the whole batch is tried first and only then each object is compared.
            for record in fresh:
                if record.id not in self._ids:
                    await self._merge(record)
        for record in batch:
            if record.params and record.id in self._ids:
                await self._params(self._ids[record.id], record.params)
            if len(record.tags) > _TAGS_WITH_OBJECT and record.id in self._ids:
                await self._tags(self._ids[record.id], record.tags)

    def _in_own_asset(self, record: ObjectRecord) -> ObjectRecord:
        asset = self._asset_names.get(record.asset)
        return (
            record if asset is None else msgspec.structs.replace(record, asset=asset, name=f"{asset}@{record.version}")
        )

    async def _merge(self, record: ObjectRecord) -> None:
        """Import one object that may collide with one here."""
        metadata, report = self._metadata, self.report
        decision = await decide(metadata, record, self._suffix)
        if decision.same_as is not None:
            identity = self._ids[record.id] = decision.same_as.id
            report.there[f"{record.kind}s"] += 1
            await self._tags(identity, record.tags)
        else:
            if decision.renumber:
                self._renumbered.add(record.id)
            await self._create_batch([decision.record])
            if decision.renumber:
                decision.renamed.append(f"{record.name} is {(await metadata.get(self._ids[record.id])).name} here")
        report.conflicts += decision.conflicts
        report.renamed += decision.renamed

    async def _tags(self, identity: int, tags: dict[str, str]) -> None:
        """Add the missing tags."""
        ours = await self._metadata.tags(identity)
        for group in batched([each for each in tags.items() if each[0] not in ours], _TAGS_WITH_OBJECT):
            await self._metadata.tag(identity, dict(group))

    async def _params(self, identity: int, params: dict[str, Any]) -> None:
        """Add the missing parameters; an earlier import may have been interrupted."""
        ours = {} if identity in self._imported else await self._metadata.params(identity)
        missing = {name: unescape_floats(value) for name, value in params.items() if name not in ours}
        # Not `log_params`: a logged model has parameters too.
        await put_params(self._metadata.backend.db, "import", identity, validate_params(missing, mask_secrets=False))
        self.report.added += Counter(parameters=len(missing))
        self.report.there += Counter(parameters=len(params) - len(missing))

    async def _create_batch(self, fresh: Sequence[ObjectRecord]) -> None:
        """Create objects in one transaction, splitting the batch in half if it is too large."""
        metadata = self._metadata
        origin_keys = [metadata.keys.origin(self._origin, record.id) for record in fresh]
        serials = {each.id: (await metadata.serial(), await metadata.serial()) for each in fresh}

        async def build(txn: TransactionBuilder) -> dict[str, int]:
            created: dict[str, int] = {}
            assets: dict[str, Asset] = {}
            staged: dict[str, list[StageMove]] = {}
            if txn.reading:
                await txn.prefetch(origin_keys)
            for record, origin_key in zip(fresh, origin_keys, strict=True):
                earlier = await txn.get(origin_key) if txn.reading else None
                taken = origin_key if earlier is None else metadata.keys.object(int(earlier.value))
                await txn.require_absent(taken, _concurrent_import)
                new = await self._create(txn, record, serials[record.id], assets)
                created[record.id] = new.id
                txn.put(origin_key, b"%d" % new.id)
                stage = dict(itertools.islice(record.tags.items(), _TAGS_WITH_OBJECT)).get(MODEL_STAGE_TAG)
                if stage and isinstance(new, Artifact) and (new.type, new.state) == (MODEL_TYPE, PUBLISHED):
                    staged.setdefault(record.asset, []).append(StageMove(new, NO_STAGE, stage))
            for moves in staged.values():
                await metadata.backend.promotion_log.record_stages(txn, moves)
            for asset in assets.values():
                txn.put(metadata.keys.asset(asset.id), encode(msgspec.structs.replace(asset, revision=0)))
            return created

        try:
            created = await metadata.backend.db.transact("import", build, reading=any(each.asset for each in fresh))
        except TooLarge:
            if len(fresh) == 1:
                raise
            await self._create_batch(fresh[: len(fresh) // 2])
            await self._create_batch(fresh[len(fresh) // 2 :])
            return
        self._ids |= created
        self._imported |= set(created.values())
        for record in fresh:
            self.report.added[f"{record.kind}s"] += 1

    async def _create(
        self, txn: TransactionBuilder, record: ObjectRecord, serials: tuple[int, int], assets: dict[str, Asset]
    ) -> AnyObject:
        metadata = self._metadata
        typedef = await metadata.backend.types.type_in(txn, record.kind, record.type)
        more: dict[str, Any] = {"uri": record.uri, "digest": record.digest} if record.kind == "artifact" else {}
        created: AnyObject = new_object(
            _CLASSES[record.kind],
            typedef,
            serials[0],
            name=f"{record.asset}@draft-{serials[0]}" if record.state == DRAFT and record.asset else record.name,
            external_id=record.external_id,
            properties=unescape_floats(record.properties),
            custom=unescape_floats(record.custom),
            create_time_ms=record.create_time_ms,
            **more,
        )
        created = msgspec.structs.replace(created, update_time_ms=record.update_time_ms or created.update_time_ms)
        if isinstance(created, Execution):
            ran = record.state == RUNNING
            created = msgspec.structs.replace(
                created,
                state=CANCELED if ran else record.state or created.state,
                error="it was running when it was exported" if ran else record.error,
            )
        elif isinstance(created, Artifact):
            created = msgspec.structs.replace(created, state=record.state or created.state, version=record.version)
            if record.asset:
                created = await self._version(txn, created, record, serials[1], assets)
        elif created.type == REGISTERED_MODEL_TYPE and created.name not in assets:  # it may have no versions
            name = created.name or ""
            with suppress(InvalidValue):  # an asset of another kind has the name, and the versions are renamed
                assets[name] = await metadata.backend.assets.ensure_asset(txn, "model", name, serials[1])
        await metadata.backend.writer.create(txn, typedef, created, imported=True)
        for tag, value in itertools.islice(record.tags.items(), _TAGS_WITH_OBJECT):
            metadata.backend.tags.write_tag(txn, created.id, tag, None, value)
        if isinstance(created, Artifact) and created.state == PURGED:
            txn.put(metadata.keys.tombstone(created.id))
        return created

    async def _version(
        self, txn: TransactionBuilder, created: Artifact, record: ObjectRecord, serial: int, assets: dict[str, Asset]
    ) -> Artifact:
        """Add a version or draft to its asset."""
        metadata, keys = self._metadata, self._metadata.keys
        asset = assets.get(record.asset)
        if asset is None:
            asset = await metadata.backend.assets.ensure_asset(txn, self._assets[record.asset], record.asset, serial)
        version = Version.parse_stored(record.version)
        if record.id in self._renumbered:
            version = next_version(asset, "schema")
            created = msgspec.structs.replace(
                created, name=f"{asset.name}@{version.schema}", version=str(version.schema)
            )
        if version is None:
            txn.put(keys.draft(asset.id, created.id))
        else:
            place = keys.version(asset.id, version)
            taken = AlreadyExists(f"there is a version {record.version} of {record.asset!r}")
            await txn.require_absent(place, lambda _: taken)
            txn.put(place, b"%d" % created.id)
            last = Version.parse_stored(asset.last)
            asset = msgspec.structs.replace(asset, count=asset.count + 1)
            if last is None or version > last:
                asset = msgspec.structs.replace(asset, last=created.version, last_id=created.id)
        assets[record.asset] = asset
        return msgspec.structs.replace(created, asset=asset.id, properties=created.custom)

    # ----------------------------------------------------------------------------------------- edges, points, aliases

    async def _edges(self, batch: Sequence[EdgeRecord]) -> None:
        metadata, report = self._metadata, self.report
        joined = [each for each in batch if each.source in self._ids and each.target in self._ids]
        if len(joined) < len(batch):
            report.left_out["edges to what was not brought along"] += len(batch) - len(joined)
        ends = {each: metadata.keys.edge(each.kind, self._ids[each.source], self._ids[each.target]) for each in joined}
        revision = await metadata.revision()
        there = await metadata.fetch_all([keys[0] for keys in ends.values()], revision)
        missing = {each: keys for (each, keys), item in zip(ends.items(), there, strict=True) if item is None}
        report.there["edges"] += len(ends) - len(missing)
        if not missing:
            return

        async def build(txn: TransactionBuilder) -> None:
            for each, keys in missing.items():
                for end in (self._ids[each.source], self._ids[each.target]):
                    await txn.require_object(metadata.keys, end)
                    txn.touched[end] = None
                for key in keys:
                    txn.put(key, each.role.encode())

        await metadata.backend.db.transact("import", build)
        report.added["edges"] += len(missing)

    async def _points(self, record: PointsRecord) -> None:
        identity = self._ids.get(record.object)
        if identity is None:
            self.report.left_out["points of what was not brought along"] += len(record.points)
            return
        points = [(step, unescape_floats(value), time_ms) for step, value, time_ms in record.points]
        try:
            if identity not in self._imported:
                points = await self._missing(identity, record.metric, points)
            # The last point of a step corrects the others, so those of one step keep their order.
            ordered = sorted(validate_points(record.metric, points), key=by_step)
            await self._metadata.backend.appender.append(identity, [(record.metric, ordered)])
            self.report.added += Counter(points=len(points))
        except InvalidValue as error:
            self.report.left_out[f"points: {error.reason}"] += len(points)

    async def _missing(self, identity: int, metric: str, points: list[tuple[int, Any, int]]) -> list[Any]:
        """Return the points that are not stored yet; an earlier import may have been interrupted."""
        last = max(step for step, _, _ in points)
        first = min(step for step, _, _ in points)
        stored = Counter(
            [
                (point.step, repr(point.value), point.time_ms)
                async for point in self._metadata.metric(identity, metric, first=first, last=last + 1)
            ]
        )
        missing = []
        for step, value, time_ms in points:
            name = (step, repr(float(value)), time_ms)
            if stored[name]:
                stored[name] -= 1
            else:
                missing.append((step, value, time_ms))
        self.report.there["points"] += len(points) - len(missing)
        return missing

    async def _alias(self, record: AliasRecord) -> None:
        target = self._ids.get(record.target)
        if target is None:
            self.report.left_out["aliases of what was not brought along"] += 1
            return
        name, at, suffix = record.alias.rpartition("@")
        try:
            await self._metadata.alias(self._asset_names.get(name, name) + at + suffix, target, if_current=None)
            self.report.added["aliases"] += 1
        except WrongState as error:
            self.report.conflicts.append(f"the alias {record.alias!r} is left out: {error.reason}")
        except AliasMoved as moved:
            if moved.current == target:
                self.report.there["aliases"] += 1
            else:
                self.report.left_out["aliases that point at something else here"] += 1
                self.report.conflicts.append(f"the alias {record.alias!r} points elsewhere here, and stays")


def _concurrent_import(_item: object) -> NotCommitted:
    return AlreadyExists("another import of the same records is in progress")
