"""Traces in an export. They carry their spans and media, which no URI names."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

import msgspec

from synod.filestore.errors import ContentError
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.traces import model
from synod.metadata.traces.model import SOURCE_RUN, Span, Trace, TraceInfo
from synod.metadata.traces.store import TraceStore, split_by_size
from synod.metadata.transfer.files import TransferFileError
from synod.metadata.transfer.plan import ImportPlan
from synod.metadata.transfer.records import LeftOut, TraceRecord
from synod.metadata.transfer.report import ImportReport

PART_CHARACTERS: Final = 1 << 20


class _Payload(msgspec.Struct, omit_defaults=True):
    spans: list[Span] = []
    files: dict[str, bytes] = {}


async def export_traces(traces: TraceStore, experiment: int, revision: int) -> AsyncIterator[TraceRecord | LeftOut]:
    """Yield the traces of an experiment. One whose files cannot be read keeps its summary, and is reported."""
    async for page in traces.table.pages(revision, experiment):
        for group in split_by_size(page):
            found = await map_concurrently(partial(_read_payload, traces), group)
            for record, (payload, problems) in zip(group, found, strict=True):
                text = msgspec.json.encode(payload).decode()
                for start in range(0, len(text), PART_CHARACTERS):
                    end = start + PART_CHARACTERS
                    info = msgspec.to_builtins(record.info) if end >= len(text) else {}
                    yield TraceRecord(
                        id=record.info.trace_id, experiment=str(experiment), info=info, data=text[start:end]
                    )
                for problem in problems:
                    yield problem


async def _read_payload(traces: TraceStore, record: model.TraceRecord) -> tuple[_Payload, list[LeftOut]]:
    """Return the spans and files of a trace that can be read, and what cannot."""
    payload, files = _Payload(), traces.files
    problems: list[LeftOut] = []

    @contextmanager
    def reporting(part: str) -> Iterator[None]:
        try:
            yield
        except (ContentError, OSError, InvalidValue) as error:
            problems.append(LeftOut(what=f"{part} of the trace {record.info.trace_id}: {error}"))

    with reporting("the spans"):
        payload.spans = await traces.spans(record)
    with reporting("the files"):
        for name in await asyncio.to_thread(files.list_uploads, record):
            with reporting(f"the file {name!r}"):
                payload.files[name] = await asyncio.to_thread(files.read, files.upload_path(record, name))
    return payload, problems


class TraceLoader:
    """Imports the traces of an export. One that is here keeps its summary, and gets back the files that it has lost."""

    def __init__(self, traces: TraceStore, plan: ImportPlan, report: ImportReport) -> None:
        self._traces, self._plan, self._report = traces, plan, report
        self._parts: list[str] = []

    async def load(self, batch: Sequence[TraceRecord]) -> None:
        """Import the traces that end in a batch. Raises `TransferFileError`."""
        complete = []
        for record in batch:
            self._parts.append(record.data)
            if not record.info:
                continue
            trace = self._assemble(record)
            if (decision := self._plan.decisions.get(record.experiment)) is not None:
                complete.append((decision.id, trace))
            else:
                self._report.left_out["traces of what was not brought along"] += 1
        records, _ = await self._traces.table.read([trace.info.trace_id for _, trace in complete])
        known = {record.info.trace_id: record for record in records}
        fresh: dict[int, list[Trace]] = {}
        for experiment, trace in complete:
            if (here := known.get(trace.info.trace_id)) is None:
                fresh.setdefault(experiment, []).append(trace)
            elif here.experiment != experiment and here.info.time_ms != trace.info.time_ms:
                self._report.conflicts.append(f"another trace has the id {trace.info.trace_id} here, and keeps it")
            elif not self._report.dry_run:
                await self._repair(here, trace)
        self._report.there += Counter(traces=len(known))
        for experiment, group in fresh.items():
            added = len(group) if self._report.dry_run else await self._traces.write_all(experiment, group)
            self._report.added["traces"] += added

    def _assemble(self, record: TraceRecord) -> Trace:
        text, self._parts = "".join(self._parts), []
        try:
            info, payload = msgspec.convert(record.info, TraceInfo), msgspec.json.decode(text, type=_Payload)
        except (msgspec.MsgspecError, RecursionError) as error:
            raise TransferFileError(f"the trace {record.id[:80]!r} is damaged: {error}") from None
        run_ids, versions = self._plan.run_ids, self._plan.version_names
        info.runs = [run_ids.get(run, run) for run in info.runs]
        if (source_run := info.metadata.get(SOURCE_RUN)) in run_ids:
            info.metadata[SOURCE_RUN] = run_ids[source_run]
        info.prompts = [versions.get(prompt, prompt) for prompt in info.prompts]
        return Trace(info, payload.spans, payload.files)

    async def _repair(self, record: model.TraceRecord, trace: Trace) -> None:
        files = self._traces.files
        if trace.files:
            present = await asyncio.to_thread(files.list_uploads, record)
            missing = {name: content for name, content in trace.files.items() if name not in present}
            await asyncio.to_thread(files.write_uploads, record, missing)
        spans, readable = [], []
        for stored in record.batches:
            try:
                spans += await asyncio.to_thread(files.read_batches, [stored])
                readable.append(stored)
            except ContentError as error:
                if isinstance(error, OSError | ImportError):  # the storage failed; the file may be intact
                    raise
        lost = {span.span_id for span in trace.spans} - {span.span_id for span in spans}
        if not lost:
            return
        written = await self._traces.write_batch([span for span in trace.spans if span.span_id in lost])

        async def add(_txn: TransactionBuilder, current: model.TraceRecord | None) -> model.TraceRecord | None:
            if current is not None:
                kept = [each for each in current.batches if each in readable or each not in record.batches]
                current.batches = [written.batch, *kept]
            return current

        await self._traces.commit_batch(record.info.trace_id, written, add)
        self._report.added["spans"] += len(lost)
