"""Export of a whole store, or of the objects that match a filter, as records at one revision."""

from __future__ import annotations

import asyncio
import hashlib
import math
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from typing import Any, Final

import msgspec

from synod.metadata.assets.aliases import decode_stamp
from synod.metadata.assets.ordering import Stamp
from synod.metadata.metrics.bulk_reader import BulkPointReader
from synod.metadata.model import EXPERIMENT, LOGGED_MODEL_TYPE, AnyObject, Artifact, Execution, Kind, Point, Version
from synod.metadata.objects.params import read_params
from synod.metadata.runs.attempts.forks import SOURCE_TAG
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.lifecycle.experiments import read_former_names
from synod.metadata.runs.lifecycle.trash import with_derived_causes
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import stored_custom
from synod.metadata.storage.holds import hold_revisions
from synod.metadata.storage.keys import KIND_AT_SOURCE, NONCE_BIT, trailing_id
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.store import TraceStore, open_traces
from synod.metadata.transfer.attempts import (
    POINTS_PER_RECORD,
    export_attempts_with_files,
    export_beginning,
    export_points,
)
from synod.metadata.transfer.provenance import read_provenance
from synod.metadata.transfer.records import (
    AliasRecord,
    AssetRecord,
    EdgeRecord,
    End,
    Header,
    LeftOut,
    ObjectRecord,
    PointsRecord,
    Record,
    TypeRecord,
    escape_floats,
)
from synod.metadata.transfer.traces import export_traces

OBJECTS_AT_ONCE: Final = 128


async def origin_of(metadata: AsyncMetadata, revision: int) -> str:
    """Return an identifier of a store: the hash of its first audit record."""
    async for page in metadata.backend.db.scan_prefix(metadata.keys.audit, revision):
        # A later record may sort before the first. Earlier releases went by key, and their stores keep that identifier.
        first = min(page, key=lambda item: item.create_revision)
        if trailing_id(first.key) < NONCE_BIT:
            first = next(item for item in page if trailing_id(item.key) < NONCE_BIT)
        return hashlib.sha256(first.key + first.value).hexdigest()[:32]
    return "empty"


async def export(
    metadata: AsyncMetadata,
    type: str | None = None,
    filter: str = "",
    *,
    kind: Kind | None = None,
    at: int | None = None,
    traces: TraceStore | None = None,
    on_problem: Callable[[str], object] = lambda _: None,
) -> AsyncIterator[Record]:
    """Yield the records of the objects that match a filter, the edges between them, and the experiments' traces.

    The first arguments and the errors are those of `AsyncMetadata.find`. ``traces`` says where their files are, by
    default in the artifact root that they were written to. ``on_problem`` receives each that cannot be read.

    If the client may write, automatic compaction is deferred until the iterator ends or is closed.
    """
    async with hold_revisions(metadata.store):
        revision = await metadata.backend.db.at(at)
        async for record in export_revision(
            metadata, revision, type, filter, kind=kind, traces=traces, on_problem=on_problem
        ):
            yield record


async def export_revision(
    metadata: AsyncMetadata,
    revision: int,
    type: str | None = None,
    filter: str = "",
    *,
    kind: Kind | None = None,
    traces: TraceStore | None = None,
    on_problem: Callable[[str], object] = lambda _: None,
) -> AsyncIterator[Record]:
    """Like `export`, for a caller that holds the revision itself."""
    count = 0
    async for record in _records(metadata, _object_records(metadata, type, filter, kind, revision), revision, traces):
        if isinstance(record, LeftOut):
            on_problem(record.what)
        count += 1
        yield record
    yield End(records=count)


async def _records(
    metadata: AsyncMetadata, objects: AsyncIterator[Record], revision: int, traces: TraceStore | None
) -> AsyncIterator[Record]:
    has_traces = await metadata.backend.db.get_key(metadata.keys.trace_root, revision) is not None
    yield Header(origin=await origin_of(metadata, revision), revision=revision)
    experiments = []
    async for record in objects:
        if has_traces and isinstance(record, ObjectRecord) and record.type == EXPERIMENT:
            experiments.append(int(record.id))
        yield record
    for experiment in experiments:
        traces = traces or await open_traces(metadata.backend)
        async for record in export_traces(traces, experiment, revision):
            yield record


async def _object_records(
    metadata: AsyncMetadata, type: str | None, filter: str, kind: Kind | None, revision: int
) -> AsyncIterator[Record]:
    versions: dict[int, Version] = {}
    types = set()
    async for found in metadata.find_all(type, filter, kind=kind, at=revision):
        version = Version.parse_stored(found.version) if isinstance(found, Artifact) else None
        versions[found.id] = version or Version(0, 0, 0)
        types.add((found.kind, found.type))
    # Export versions in order, which an import preserves if it has to renumber them.
    chosen = sorted(versions, key=versions.__getitem__)
    for typedef in await metadata.backend.types.types_at(revision):
        if (typedef.kind, typedef.name) in types or not (type or filter or kind):
            yield msgspec.convert(typedef, TypeRecord, from_attributes=True)
    resumed, forks = set(), []
    async for record in _objects(metadata, chosen, revision):
        if isinstance(record, ObjectRecord) and record.history:
            resumed.add(int(record.id))
        if isinstance(record, ObjectRecord) and SOURCE_TAG in record.tags:
            forks.append(int(record.id))
        yield record
    async for record in _edges(metadata, chosen, revision):
        yield record
    async for record in _points(metadata, [identity for identity in chosen if identity not in resumed], revision):
        yield record
    for identity in sorted(resumed):
        async for record in export_points(await RunHistory.read(metadata.backend, identity, revision)):
            yield record
    for identity in forks:
        async for record in export_beginning(metadata.backend, identity, revision):
            yield record
    async for record in _aliases(metadata, versions, revision, is_whole=not (type or filter or kind)):
        yield record


async def _aliases(
    metadata: AsyncMetadata, chosen: Collection[int], revision: int, *, is_whole: bool
) -> AsyncIterator[Record]:
    """Yield the aliases of the chosen objects; for a whole store, also those that were withdrawn."""
    targets = await metadata.aliases(at=revision)
    items = await metadata.backend.db.read_prefix(metadata.keys.alias_stamps, revision) if chosen else []
    stored = (decode_stamp(item.value) for item in items)
    stamps = {each.alias: (each.stamp, each.clock) for each in stored if each.target == targets.get(each.alias)}
    for alias in sorted({*targets, *stamps}):
        if targets.get(alias) in chosen or is_whole:
            (time_ms, spool), clock = stamps.get(alias, (Stamp(), None))
            yield AliasRecord(
                alias=alias, target=str(targets.get(alias, "")), time_ms=time_ms, spool=spool, clock=clock
            )


async def _objects(metadata: AsyncMetadata, ids: Sequence[int], revision: int) -> AsyncIterator[Record]:
    """Yield the objects, each asset before its first version."""
    assets = {each.id: each for each in await metadata.assets(at=revision)}
    exported = set()
    origin = await origin_of(metadata, revision) if ids else ""
    for batch in batched(ids, OBJECTS_AT_ONCE):
        stored, tags = await asyncio.gather(
            metadata.backend.reader.objects_at(batch, revision), metadata.backend.tags.tags_at(batch, revision)
        )
        objects = [found for found in stored if found is not None]
        assert len(objects) == len(batch), "they were found at this revision"
        objects = await metadata.backend.db.pins.for_export(objects, revision)
        versions = [each for each in objects if isinstance(each, Artifact) and each.metrics]
        current = {each.id: each for each in await VersionMetrics(metadata.backend).as_recorded(versions, revision)}
        runs = [each for each in objects if isinstance(each, Execution)]
        spared = await with_derived_causes(metadata.backend, runs, revision)
        objects = [current.get(each.id) or spared.get(each.id) or each for each in objects]
        await metadata.backend.db.pins.correct_tags(objects, tags, revision)
        owners = [each.id for each in objects if isinstance(each, Execution) or each.type == LOGGED_MODEL_TYPE]
        experiments = [each.id for each in objects if each.type == EXPERIMENT]
        params, provenance, names = await asyncio.gather(
            read_params(metadata.backend.db, owners, revision),
            read_provenance(metadata.backend, origin, objects, revision),
            asyncio.gather(*(read_former_names(metadata.backend, each, revision) for each in experiments)),
        )
        former_names = dict(zip(experiments, names, strict=True))
        for found in objects:
            asset = assets.get(found.asset) if isinstance(found, Artifact) else None
            if asset is not None and asset.id not in exported:
                exported.add(asset.id)
                yield AssetRecord(kind=asset.kind, name=asset.name)
            record = _object(found, "" if asset is None else asset.name, tags[found.id], params.get(found.id, {}))
            own = provenance[found.id]
            if own.is_resumed:
                history = await RunHistory.read(metadata.backend, found.id, revision)
                record = msgspec.structs.replace(
                    record, history=await export_attempts_with_files(metadata.backend, history)
                )
            yield msgspec.structs.replace(
                record,
                uid=own.uid,
                attempts=own.attempts,
                is_updated=own.is_updated,
                former_names=former_names.get(found.id, []),
            )


async def _edges(metadata: AsyncMetadata, ids: Sequence[int], revision: int) -> AsyncIterator[Record]:
    keys, chosen = metadata.keys, set(ids)
    for batch in batched(ids, OBJECTS_AT_ONCE):
        stored = await metadata.backend.db.fetch_prefixes([keys.edges_of(identity) for identity in batch], revision)
        for identity, items in zip(batch, stored, strict=True):
            for item in items:
                if (code := keys.edge_code(item.key)) in KIND_AT_SOURCE and (target := trailing_id(item.key)) in chosen:
                    kind, role = KIND_AT_SOURCE[code], item.value.decode()
                    yield EdgeRecord(kind=kind, source=str(identity), target=str(target), role=role)


async def _points(metadata: AsyncMetadata, ids: Sequence[int], revision: int) -> AsyncIterator[Record]:
    backend = metadata.backend
    reader = BulkPointReader(backend.db, backend.summaries.tails, backend.chunks, backend.series)
    record = PointsRecord(object="", metric="", points=[])
    async for identity, name, points in reader.read(ids, revision):
        owner = str(identity)
        if (record.object, record.metric) != (owner, name):
            if record.points:
                yield record
            record = PointsRecord(object=owner, metric=name, points=[])
        rows = record.points + _to_rows(points)
        whole = len(rows) - len(rows) % POINTS_PER_RECORD
        for at in range(0, whole, POINTS_PER_RECORD):
            yield PointsRecord(object=owner, metric=name, points=rows[at : at + POINTS_PER_RECORD])
        record.points[:] = rows[whole:]
    if record.points:
        yield record


def _to_rows(points: Sequence[Point]) -> list[tuple[int, Any, int]]:
    if math.isfinite(sum([point.value for point in points])):
        return [(point.step, point.value, point.time_ms) for point in points]
    return [(point.step, escape_floats(point.value), point.time_ms) for point in points]


def _object(found: AnyObject, asset: str, tags: dict[str, str], params: dict[str, Any]) -> ObjectRecord:
    artifact = found if isinstance(found, Artifact) else Artifact(id=0, type="")
    return ObjectRecord(
        id=str(found.id),
        kind=found.kind,
        type=found.type,
        name=found.name,
        external_id=found.external_id,
        properties={} if asset else escape_floats(found.properties),
        custom=escape_floats(stored_custom(found)),
        create_time_ms=found.create_time_ms,
        update_time_ms=found.update_time_ms,
        state=found.state if isinstance(found, Artifact | Execution) else "",
        error=found.error if isinstance(found, Execution) else "",
        uri=artifact.uri,
        digest=artifact.digest,
        asset=asset,
        version=artifact.version,
        tags=tags,
        params=escape_floats(params),
    )
