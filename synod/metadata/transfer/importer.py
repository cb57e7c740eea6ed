"""Import of records into a store. It reads the whole source, plans, and only then writes, in batches."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager
from typing import Final, TypeVar

from replica.client import Get, connect_async
from replica.text.asset_names import split_name
from synod.metadata.model import RESERVED, RUN_TYPE
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.batching import batched
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.store import TraceStore, open_traces
from synod.metadata.transfer.attempts import parse_owner
from synod.metadata.transfer.edges import EdgeLoader
from synod.metadata.transfer.objects import ObjectLoader, Relocate
from synod.metadata.transfer.planner import ImportPlanner
from synod.metadata.transfer.points import PointLoader
from synod.metadata.transfer.promotions import PromotionLoader
from synod.metadata.transfer.records import PointsRecord, SourceRecord, TraceRecord, TypeRecord
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.selection import Names, Selection, resolve
from synod.metadata.transfer.staging import StagedRecords, stage
from synod.metadata.transfer.traces import TraceLoader

R = TypeVar("R")

BATCH_OBJECTS: Final = 96
BATCH_EDGES: Final = 40
BATCH_TRACES: Final = 64


async def import_records(
    metadata: AsyncMetadata,
    records: Iterable[SourceRecord],
    *,
    progress: Callable[[int], object] = lambda _: None,
    traces: TraceStore | None = None,
    dry_run: bool = False,
    runs: Names = (),
    experiments: Names = (),
    models: Names = (),
) -> ImportReport:
    """Import records. ``progress`` receives the number of records done so far.

    ``traces`` says where the files of traces go, by default to the artifact root. The other arguments are those of
    `Metadata.restore`.

    Raises:
        AlreadyExists: another import of the same records is under way.
        NotFound: the records have no such run, experiment or model. Nothing was added.
    """
    selection = Selection.of(runs, experiments, models)
    report = ImportReport(dry_run=dry_run)
    with ExitStack() as stack:
        sources = await asyncio.to_thread(stage, records, stack)
        if len(sources) > 1 and (dry_run or any(selection)):
            raise InvalidValue("these are the records of several exports; plan or select in one at a time")
        async with import_target(metadata, dry_run=dry_run) as target:
            for source in sources:
                importer = Importer(target, source, selection, report)
                await importer.planner.run(report)
                await importer.apply(traces if target is metadata else None, progress)
    return report


@asynccontextmanager
async def import_target(metadata: AsyncMetadata, *, dry_run: bool) -> AsyncIterator[AsyncMetadata]:
    """Yield the store to import into. A dry run plans against an empty one rather than create that."""
    db = metadata.backend.db
    if dry_run and (await db.fetch(Get(db.keys.layout))).item is None:
        async with connect_async("memory:") as store:
            yield AsyncMetadata(store)
    else:
        yield metadata


class Importer:
    """The import of one source: run its `planner`, and then `apply` the plan. The report says if it is a dry run."""

    def __init__(
        self,
        metadata: AsyncMetadata,
        source: StagedRecords,
        selection: Selection,
        report: ImportReport,
        with_files: Collection[str] = (),
    ) -> None:
        self._metadata, self._source, self._report = metadata, source, report
        self._scope = resolve(selection, source)
        self.planner = ImportPlanner(metadata, source, self._scope, with_files)

    async def apply(
        self,
        traces: TraceStore | None,
        progress: Callable[[int], object] = lambda _: None,
        relocate: Relocate = lambda record: record,
        revive: Callable[[Relocate], Awaitable[None]] | None = None,
    ) -> None:
        """Write what the plan adds. Aliases and stages come after the objects and points that they lead to."""
        metadata, source, report = self._metadata, self._source, self._report
        planner, plan, is_selected = self.planner, self.planner.plan, self.planner.is_selected
        done = 0

        def batches(records: Iterable[R], size: int) -> Iterator[list[R]]:
            nonlocal done
            for batch in batched(records, size):
                yield batch
                progress(done := done + len(batch))

        await self._define_types()
        objects = ObjectLoader(metadata, source, planner, report, relocate)
        points, promotions = PointLoader(metadata, plan, report), PromotionLoader(metadata, plan, report)
        for batch in batches(planner.selected(), BATCH_OBJECTS):
            await objects.load(batch)
            for record in batch:
                points.note_object(record)
                promotions.note_version(record)
        await objects.link_forks()
        if revive is not None and not report.dry_run:
            await revive(objects.localize)
        edges = EdgeLoader(metadata, source, plan, report)
        selected_edges = (edge for edge in source.edges if is_selected(edge.source) or is_selected(edge.target))
        for edge_batch in batches(selected_edges, BATCH_EDGES):
            await edges.load(edge_batch)
        for (series,) in batches((each for each in source.read(PointsRecord) if is_selected(parse_owner(each)[0])), 1):
            await points.load(series)
        await points.finish()
        for (alias,) in batches((each for each in source.aliases if each.target and is_selected(each.target)), 1):
            await promotions.load_alias(alias)
        await self._load_withdrawals(promotions)
        await promotions.load_stages()
        await self._load_traces(traces, batches(filter(self._has_trace, source.read(TraceRecord)), BATCH_TRACES))
        for left_out in source.left_out:
            report.left_out[left_out.what] += left_out.count
        if not report.dry_run:
            await metadata.backend.merger.merge_idle(await metadata.revision())

    async def _load_withdrawals(self, promotions: PromotionLoader) -> None:
        """Import the removals of aliases, for the selected assets."""
        assets = None if self._scope is None else {record.asset for record in self.planner.selected() if record.asset}
        for alias in self._source.aliases:
            if not alias.target and (assets is None or split_name(alias.alias).asset in assets):
                await promotions.load_withdrawal(alias)

    def _has_trace(self, trace: TraceRecord) -> bool:
        return self._scope is None or trace.experiment in self._scope.whole_contexts or trace.id in self._scope.traces

    async def _load_traces(self, traces: TraceStore | None, batches: Iterable[list[TraceRecord]]) -> None:
        """Import traces. Their store is opened only if there are any."""
        loader = None
        for batch in batches:
            if loader is None:
                store = traces or await open_traces(self._metadata.backend)
                loader = TraceLoader(store, self.planner.plan, self._report)
            await loader.load(batch)

    async def _define_types(self) -> None:
        """Define the selected objects' types. Of the reserved types, only new directions of metrics are imported."""
        metadata, source, report, planner = self._metadata, self._source, self._report, self.planner
        used = None if self._scope is None else {record.type for record in planner.selected()}
        for typedef in source.types:
            if used is not None and typedef.name not in used:
                continue
            if not typedef.name.startswith(RESERVED):
                await self._define_type(typedef)
            elif (typedef.kind, typedef.name) == ("execution", RUN_TYPE) and typedef.metrics and not report.dry_run:
                here = planner.types.get((typedef.kind, RUN_TYPE))
                directions = typedef.metrics | ({} if here is None else here.metrics)
                await metadata.define_type(RUN_TYPE, kind="execution", metrics=directions)

    async def _define_type(self, record: TypeRecord) -> None:
        report, here = self._report, self.planner.types.get((record.kind, record.name))
        (report.added if here is None else report.there)["types"] += 1
        ours = {} if here is None else here.properties
        clashes = [name for name, kind in record.properties.items() if ours.get(name, kind) != kind]
        for name in clashes:
            report.conflicts.append(
                f"property {name!r} of {record.name} is {ours[name]} here and {record.properties[name]} in the import"
            )
        if not report.dry_run:
            await self._metadata.define_type(
                record.name,
                kind=record.kind,
                properties={name: kind for name, kind in record.properties.items() if name not in clashes},
                index=[name for name in record.index if name not in clashes],
                description=(here.description if here else "") or record.description,
                metrics=record.metrics | ({} if here is None else here.metrics),
            )
