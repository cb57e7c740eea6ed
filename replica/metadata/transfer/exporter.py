"""Export of a whole store, or of the objects that match a filter, as records at one revision."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import msgspec

from replica.metadata.model import EXPERIMENT, LOGGED_MODEL_TYPE, AnyObject, Artifact, Execution, Kind, Version
from replica.metadata.storage.keys import NONCE_BIT, trailing_id
from replica.metadata.store import AsyncMetadata
from replica.metadata.traces.store import TraceStore, open_traces
from replica.metadata.transfer.records import (
    VERSION,
    VERSION_WITHOUT_TRACES,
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
from replica.metadata.transfer.traces import export_traces

POINTS_PER_RECORD: Final = 1000


async def origin_of(metadata: AsyncMetadata, revision: int) -> str:
    """Return an identifier of a store: the hash of its first audit record."""
    async for page in metadata.scan_prefix(metadata.keys.audit, revision):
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
    """
    count, revision = 0, await metadata.at(at)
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
    format_version = VERSION if has_traces else VERSION_WITHOUT_TRACES
    yield Header(origin=await origin_of(metadata, revision), revision=revision, version=format_version)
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
    chosen = dict.fromkeys(sorted(versions, key=versions.__getitem__))
    for typedef in await metadata.types_at(revision):
        if (typedef.kind, typedef.name) in types or not (type or filter or kind):
            yield msgspec.convert(typedef, TypeRecord, from_attributes=True)
    assets = {each.id: each for each in await metadata.assets(at=revision)}
    exported = set()
    for identity in chosen:
        (found,) = await metadata.objects_at([identity], revision)  # type: ignore[assignment]
        assert found is not None, "it was found at this revision"
        asset = assets.get(found.asset) if isinstance(found, Artifact) else None
        if asset is not None and asset.id not in exported:
            exported.add(asset.id)
            yield AssetRecord(kind=asset.kind, name=asset.name)
        has_params = isinstance(found, Execution) or found.type == LOGGED_MODEL_TYPE
        params = await metadata.params(identity, at=revision) if has_params else {}
        yield _object(found, "" if asset is None else asset.name, await metadata.tags(identity, at=revision), params)
    for identity in chosen:
        for edge in await metadata.edges(identity, at=revision):
            if edge.source == identity and edge.target in chosen:
                yield EdgeRecord(kind=edge.kind, source=str(edge.source), target=str(edge.target), role=edge.role)
    for identity in chosen:
        for name in await metadata.metric_names(identity, at=revision):
            points: list[tuple[int, object, int]] = []
            async for point in metadata.metric(identity, name, at=revision):
                points.append((point.step, escape_floats(point.value), point.time_ms))
                if len(points) == POINTS_PER_RECORD:
                    yield PointsRecord(object=str(identity), metric=name, points=points)
                    points = []
            if points:
                yield PointsRecord(object=str(identity), metric=name, points=points)
    for alias, target in sorted((await metadata.aliases(at=revision)).items()):
        if target in chosen:
            yield AliasRecord(alias=alias, target=str(target))


def _object(found: AnyObject, asset: str, tags: dict[str, str], params: dict[str, Any]) -> ObjectRecord:
    artifact = found if isinstance(found, Artifact) else Artifact(id=0, type="")
    return ObjectRecord(
        id=str(found.id),
        kind=found.kind,
        type=found.type,
        name=found.name,
        external_id=found.external_id,
        properties={} if asset else escape_floats(found.properties),
        custom=escape_floats(found.custom),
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
