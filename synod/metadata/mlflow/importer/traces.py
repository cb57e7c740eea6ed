"""Import of traces with their spans, media, assessments and links. They keep their ids."""

from __future__ import annotations

import re
from collections import Counter
from typing import Any, Final

import msgspec

from replica.client.errors import TooLarge
from synod.filestore.errors import ContentError
from synod.metadata.maintenance.space.traces import delete_traces
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Baselines, Fields, Merge, prefixed, select
from synod.metadata.mlflow.importer.experiments import ExperimentImporter
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint
from synod.metadata.mlflow.importer.registry import RegistryImporter
from synod.metadata.mlflow.importer.source import Row
from synod.metadata.mlflow.importer.trace_rows import to_assessment, to_trace_info
from synod.metadata.model.errors import InvalidValue
from synod.metadata.traces.files import TRACE_BYTES_MAX, UPLOADED_SPANS
from synod.metadata.traces.model import LOCATION_TAG, SOURCE_RUN, SPANS_LOCATION_TAG, Span, Trace, TraceInfo
from synod.metadata.traces.store import TraceStore

_ATTRIBUTES: Final = ("time_ms", "duration_ms", "state", "client_request_id", "request_preview", "response_preview")
_MEDIA_URI: Final = re.compile(rb"mlflow-attachment://([0-9a-f-]{36})")
_MALFORMED: Final = (ValueError, msgspec.MsgspecError, RecursionError)


class TraceImporter:
    """Imports traces. Their files are always copied, because the store serves them only from its artifact root."""

    def __init__(
        self,
        job: ImportJob,
        baselines: Baselines,
        traces: TraceStore,
        *,
        experiments: ExperimentImporter,
        registry: RegistryImporter,
        copier: ArtifactCopier,
    ) -> None:
        self._job, self._baselines, self._traces = job, baselines, traces
        self._experiments, self._registry, self._copier = experiments, registry, copier

    async def import_traces(self) -> None:
        """Import all traces, and delete those that MLflow has deleted."""
        job = self._job
        await job.each(job.source.scan("trace_info"), self._import_trace)
        async for merge in self._baselines.imported("trace_info"):
            if job.source.first("trace_info", request_id=merge.identity) is None:
                await self._remove(merge)

    async def _import_trace(self, row: Row) -> None:
        job, trace_id = self._job, str(row["request_id"])
        if (experiment := self._experiments.context(row["experiment_id"])) is None:
            return
        tags = job.source.pairs("trace_tags", request_id=trace_id)
        totals = job.source.totals("spans", trace_id)
        rows = Counter(trace_info=1, trace_tags=len(tags), spans=totals[0])
        merge = await self._baselines.load("trace_info", trace_id)
        try:
            trace = Trace(self._read_info(row, tags, rows))
            content = fingerprint(msgspec.json.encode(trace.info, order="sorted"), totals)
            if merge.content == content:
                job.count("traces", there=1)
            else:
                rows["spans"] = await self._read_spans(trace)
                if not await self._read_files(trace, tags) or rows["spans"] < totals[0]:
                    content = b""  # the next import tries again
                await self._store(experiment.id, trace, merge)
        except (*_MALFORMED, InvalidValue, TooLarge) as error:
            if isinstance(error, ContentError):  # the artifact root, not this trace
                raise
            job.leave("trace_info", "traces that are malformed or too large")
            job.conflict(f"the trace {trace_id} is left out: {error}")
            return
        await merge.commit(content)
        for table, count in rows.items():
            job.imported(table, count)

    def _read_info(self, row: Row, tags: dict[str, str], rows: Counter[str]) -> TraceInfo:
        """Return a trace's summary, and count the ``rows`` that it holds."""
        source = self._job.source
        metadata = source.pairs("trace_request_metadata", request_id=row["request_id"])
        if SOURCE_RUN in metadata:
            metadata[SOURCE_RUN] = source.reference_to_run(metadata[SOURCE_RUN]) or ""
        info = to_trace_info(row, self._registry.with_names(tags), metadata)
        for each in source.rows("assessments", trace_id=info.trace_id):
            try:
                info.assessments.append(to_assessment(each))
            except _MALFORMED:
                self._job.leave("assessments", "assessments that are malformed")
        info.assessments.sort(key=lambda each: each.create_time_ms)
        for each in source.rows("entity_associations", source_type="trace", source_id=info.trace_id):
            if each["destination_type"] == "run":
                info.runs.append(source.reference_to_run(each["destination_id"]) or "")
            elif each["destination_type"] == "prompt_version":
                name, _, version = str(each["destination_id"]).rpartition("/")
                info.prompts.append(f"{self._registry.name_here(name)}/{version}")
        links = len(info.runs) + len(info.prompts)
        rows.update(trace_request_metadata=len(metadata), assessments=len(info.assessments), entity_associations=links)
        return info

    async def _read_spans(self, trace: Trace) -> int:
        """Add the spans that are in the database, and return their number."""
        source = self._job.source
        if source.totals("spans", trace.info.trace_id)[1] > TRACE_BYTES_MAX:
            raise ValueError(f"its spans exceed {TRACE_BYTES_MAX >> 20} MiB")
        async for batch in source.batches("spans", trace.info.trace_id):
            for row in batch:
                try:
                    trace.spans.append(msgspec.json.decode(row["content"] or "", type=Span))
                except _MALFORMED:
                    self._job.leave("spans", "spans that are malformed, or that MLflow has archived")
        return len(trace.spans)

    async def _read_files(self, trace: Trace, tags: dict[str, str]) -> bool:
        """Add the spans and media that are in artifact storage, and return True if none is missing."""

        async def read(name: str) -> bool:
            try:
                trace.files[name] = await self._copier.read(tags.get(LOCATION_TAG, ""), name, TRACE_BYTES_MAX)
            except (ContentError, OSError, ImportError) as error:
                self._job.report.left_out["files of traces that cannot be read; check --artifacts-from"] += 1
                self._job.conflict(f"the trace {trace.info.trace_id} lacks {name}: {error}")
            return name in trace.files

        uploaded = not trace.spans and tags.get(SPANS_LOCATION_TAG, "ARTIFACT_REPO") == "ARTIFACT_REPO"
        if uploaded and (trace.info.state == "IN_PROGRESS" or not await read(UPLOADED_SPANS)):
            return False
        media = set(_MEDIA_URI.findall(trace.files.get(UPLOADED_SPANS) or msgspec.json.encode(trace.spans)))
        return all([await read(f"attachments/{each.decode()}") for each in sorted(media)])

    async def _store(self, experiment: int, trace: Trace, merge: Merge) -> None:
        trace_id = trace.info.trace_id
        records, _ = await self._traces.table.read([trace_id])
        ours, theirs = _to_fields(records[0].info) if records else {}, _to_fields(trace.info)
        if not records:
            merge.reset()
        changes = await merge.begin(f"the trace {trace_id}", ours, theirs)
        if records:
            trace.info = _from_fields(trace_id, ours | changes)
            imported = {span.span_id for span in trace.spans}
            trace.spans += [span for span in await self._traces.spans(records[0]) if span.span_id not in imported]
        written = await self._traces.write_all(experiment, [trace])
        self._job.count("traces", added=not records, there=len(records), updated=written if records else 0)

    async def _remove(self, merge: Merge) -> None:
        for record in (await self._traces.table.read([merge.identity]))[0]:
            if not merge.may_remove(f"the trace {merge.identity}", changed=merge.is_changed(_to_fields(record.info))):
                return
            await delete_traces(self._traces, record.experiment, [merge.identity])
            self._job.count("traces", removed=1)
        await merge.forget()


def _to_fields(info: TraceInfo) -> dict[str, Any]:
    return {
        **{name: getattr(info, name) for name in _ATTRIBUTES},
        **prefixed("tags", info.tags),
        **prefixed("metadata", info.metadata),
        **prefixed("assessments", {each.assessment_id: each for each in info.assessments}),
        **prefixed("runs", dict.fromkeys(info.runs, True)),
        **prefixed("prompts", dict.fromkeys(info.prompts, True)),
    }


def _from_fields(trace_id: str, fields: Fields) -> TraceInfo:
    present = {name: value for name, value in fields.items() if value is not None}
    return TraceInfo(
        trace_id=trace_id,
        **{name: fields[name] for name in _ATTRIBUTES},
        tags=select("tags", present),
        metadata=select("metadata", present),
        assessments=list(select("assessments", present).values()),
        runs=list(select("runs", present)),
        prompts=list(select("prompts", present)),
    )
