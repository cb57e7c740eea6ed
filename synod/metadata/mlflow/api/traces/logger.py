"""`TraceLogger`: writes summaries, spans, tags and links. The parts of a trace may arrive in any order, and repeat."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from cachetools import LRUCache

from replica.client.errors import InvalidArgument, PermissionDenied
from synod.metadata.mlflow.api.errors import MlflowError, invalid, not_found
from synod.metadata.mlflow.api.experiments import ExperimentStore, require_active
from synod.metadata.mlflow.api.runs import RunStore, missing_run
from synod.metadata.mlflow.api.traces import conventions
from synod.metadata.mlflow.api.validation import KEY_CHARACTERS_MAX, TAG_CHARACTERS_MAX, validate_count, validate_key
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.files import check_size, merge_spans
from synod.metadata.traces.model import DERIVED_TAGS, FINALIZED, Span, SpanBatch, TraceInfo, TraceRecord
from synod.metadata.traces.store import BATCHES_MAX, TraceStore, WrittenBatch
from synod.metadata.uploads.files import require_write_access

LINKS_MAX: Final = 100

USAGE_SPANS_MAX: Final = 10_000
"""Spans of unfinished traces whose counts are cached, so that a further batch need not read the earlier files."""


class SpanGroup(NamedTuple):
    """The spans of one trace in a request, and the tags that their resources give it."""

    trace_id: str
    spans: list[Span]
    tags: dict[str, str]


def missing_trace(trace_id: str) -> MlflowError:
    """Return the error for a trace that does not exist."""
    return not_found(f"Trace with ID '{trace_id}' not found.")


def storable_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """Return tags without the derived ones."""
    return {key: value for key, value in tags.items() if key not in DERIVED_TAGS}


class TraceLogger:
    """Each call commits one transaction for each of its traces, concurrently. Methods raise `MlflowError`."""

    def __init__(
        self, metadata: AsyncMetadata, traces: TraceStore, experiments: ExperimentStore, runs: RunStore
    ) -> None:
        self._metadata, self._traces, self._experiments, self._runs = metadata, traces, experiments, runs
        self._db, self._identity = metadata.backend.db, metadata.backend.files.identity
        self._native_ids: dict[str, int] = {}
        self._may_write = False
        self._usage = LRUCache[SpanBatch, list[Span]](USAGE_SPANS_MAX, len)
        """By the last batch of a trace."""

    async def log_summary(self, experiment_id: str, summary: TraceInfo) -> TraceRecord:
        """Create a trace, or complete the one that its spans have created."""
        experiment = await self._experiment(experiment_id)

        async def merge(txn: TransactionBuilder, before: TraceRecord | None) -> TraceRecord:
            record = await self._open(txn, before, experiment, summary.trace_id, summary.time_ms)
            info = record.info
            info.time_ms, info.duration_ms, info.state = summary.time_ms, summary.duration_ms, summary.state
            info.client_request_id = summary.client_request_id
            if summary.request_preview is not None:
                info.request_preview = summary.request_preview
            if summary.response_preview is not None:
                info.response_preview = summary.response_preview
            info.metadata |= summary.metadata
            info.tags |= storable_tags(summary.tags)
            by_id = {each.assessment_id: each for each in info.assessments}
            for sent in summary.assessments:  # a resent summary must not undo an update or an override
                if sent.update_time_ms > by_id.setdefault(sent.assessment_id, sent).update_time_ms:
                    by_id[sent.assessment_id] = sent
            info.assessments = list(by_id.values())
            return record

        # Spans that came first have usually given the record the same time, and so this key.
        prefetch = [self._db.keys.object(experiment), self._traces.table.record_key(experiment, summary)]
        record = await self._traces.update(summary.trace_id, merge, prefetch)
        assert record is not None
        return record

    async def log_spans(
        self, experiment_id: str, groups: Sequence[SpanGroup], run_id: str = ""
    ) -> dict[str, MlflowError]:
        """Add spans to their traces. Returns the errors of rejected traces by id; the others are stored regardless."""
        if not self._may_write:  # files come before the transaction, which is where replicas check the caller's role
            await require_write_access(self._metadata)
            self._may_write = True
        experiment = await self._experiment(experiment_id)
        rejected: dict[str, MlflowError] = {}

        async def write(group: SpanGroup) -> WrittenBatch | None:
            try:
                return await self._traces.write_batch(group.spans)
            except InvalidArgument as error:
                rejected[group.trace_id] = invalid(error.reason)
                return None

        async def commit(pair: tuple[SpanGroup, WrittenBatch]) -> None:
            group, new = pair
            add = partial(self._add_batch, experiment=experiment, group=group, batch=new.batch, run_id=run_id)
            try:
                record = await self._traces.commit_batch(group.trace_id, new, add, [self._db.keys.object(experiment)])
            except (MlflowError, InvalidArgument) as error:
                rejected[group.trace_id] = error if isinstance(error, MlflowError) else invalid(error.reason)
            except PermissionDenied:
                self._may_write = False
                raise
            else:
                if record is not None and len(record.batches) > BATCHES_MAX:
                    await self._traces.compact(record)

        batches = await map_concurrently(write, groups)
        await map_concurrently(commit, [(group, batch) for group, batch in zip(groups, batches, strict=True) if batch])
        return rejected

    async def edit(self, trace_id: str, change: Callable[[TraceInfo], object]) -> TraceRecord:
        """Apply an idempotent change to the summary of an existing trace."""

        async def apply(_txn: TransactionBuilder, record: TraceRecord | None) -> TraceRecord:
            if record is None:
                raise missing_trace(trace_id)
            change(record.info)
            return record

        record = await self._traces.update(trace_id, apply)
        assert record is not None
        return record

    async def set_tag(self, trace_id: str, key: str, value: str) -> None:
        """Set a tag. A long value is cut, as by MLflow."""
        tags = {_changeable(validate_key("tag", key)): value[:TAG_CHARACTERS_MAX]}
        await self.edit(trace_id, lambda info: info.tags.update(tags))

    async def delete_tag(self, trace_id: str, key: str) -> None:
        """Delete a tag that exists."""
        unanswered = self._db.unanswered

        def delete(info: TraceInfo) -> None:
            if info.tags.pop(_changeable(key), None) is None and unanswered == self._db.unanswered:
                raise not_found(f"No trace tag with key '{key}' for trace with ID '{trace_id}'.")

        await self.edit(trace_id, delete)

    async def link_prompts(self, trace_id: str, prompts: Sequence[str]) -> None:
        """Link a trace to prompts, given as ``NAME/VERSION``."""
        await self.edit(trace_id, lambda info: info.prompts.extend(sorted(set(prompts) - set(info.prompts))))

    async def link_run(self, trace_ids: Sequence[str], run_id: str) -> None:
        """Link traces to a run. A trace that has not arrived yet gets the link when it does."""
        validate_count("traces", len(trace_ids), LINKS_MAX)

        async def link(trace_id: str, txn: TransactionBuilder, record: TraceRecord | None) -> TraceRecord | None:
            if (await self._runs.locate(run_id, txn.revision))[0] is None:
                raise missing_run(run_id)
            if record is None:
                await self._traces.table.add_pending_link(txn, trace_id, run_id)
            elif run_id not in record.info.runs:
                record.info.runs.append(run_id)
            return record

        await map_concurrently(lambda each: self._traces.update(each, partial(link, each)), trace_ids)

    async def _add_batch(
        self,
        txn: TransactionBuilder,
        before: TraceRecord | None,
        *,
        experiment: int,
        group: SpanGroup,
        batch: SpanBatch,
        run_id: str,
    ) -> TraceRecord:
        spans = group.spans
        record = await self._open(txn, before, experiment, group.trace_id, spans[0].start_time_unix_nano // 1_000_000)
        info = record.info
        if run_id and run_id not in info.runs:
            info.runs.append(run_id)
        if any(batch.digest == each.digest for each in record.batches):
            return record
        check_size(batch.size + sum(each.size for each in record.batches))
        conventions.summarize(info, spans)
        tags = storable_tags(group.tags | conventions.root_tags(spans))
        tags = {key[:KEY_CHARACTERS_MAX]: value[:TAG_CHARACTERS_MAX] for key, value in tags.items() if key}
        has_root = any(not span.parent_span_id for span in spans)
        info.tags = info.tags | tags if has_root and FINALIZED not in info.metadata else tags | info.tags
        record.has_root |= has_root
        record.has_usage |= any(
            conventions.USAGE in span.attributes or conventions.SPAN_COST in span.attributes for span in spans
        )
        if record.has_usage:
            earlier = self._usage.pop(record.batches[-1], None) if record.batches else []
            if earlier is None:
                earlier = await self._traces.spans(record)
            merged = merge_spans(map(conventions.usage_only, earlier + spans))
            if not record.has_root and len(merged) <= USAGE_SPANS_MAX:
                self._usage[batch] = merged
            info.metadata |= await asyncio.to_thread(conventions.total_usage, merged)
        record.batches.append(batch)
        return record

    async def _open(
        self, txn: TransactionBuilder, record: TraceRecord | None, experiment: int, trace_id: str, time_ms: int
    ) -> TraceRecord:
        """Return a trace's record, or a new one, provided that it belongs to this active experiment."""
        try:
            require_active(await self._experiments.read_for_update(txn, experiment))
        except MlflowError:
            self._native_ids.clear()  # another experiment may have its id by now
            raise
        if record is None:
            runs = await self._traces.table.pop_pending_links(txn, trace_id)
            return TraceRecord(experiment, self._identity.id, TraceInfo(trace_id=trace_id, time_ms=time_ms, runs=runs))
        if experiment not in {record.experiment, record.logged_to}:
            raise invalid(f"Trace with ID '{trace_id}' already exists in another experiment.")
        return record

    async def _experiment(self, experiment_id: str) -> int:
        """Return an experiment's native id, which `_open` verifies."""
        if (native_id := self._native_ids.get(experiment_id)) is None:
            found = await self._experiments.find(experiment_id, await self._db.nearby_revision())
            native_id = found.id if found and found.id else (await self._experiments.ensure(experiment_id)).id
            await self._identity.ensure()
            if experiment_id.isdecimal():
                self._native_ids[experiment_id] = native_id
        return native_id


def _changeable(key: str) -> str:
    if key in DERIVED_TAGS:
        raise invalid(f"The tag {key} is set by the server, and cannot be changed.")
    return key
