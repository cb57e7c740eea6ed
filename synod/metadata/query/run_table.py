"""Reads all matching runs of experiments with their parameters, metrics and tags.

A query with a limit, or that an index narrows, runs as in `find`. For any other, the experiments' runs are read by
range. If most of a sample match, so are the fields that the filter tests; otherwise those are read one by one, which
takes more requests and fewer bytes.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from replica.client.ranges import PAGE_KEYS_MAX
from synod.metadata.backend import Backend
from synod.metadata.model import DELETED_PROPERTY, EXPERIMENT, Execution, TypeDef, is_deleted
from synod.metadata.model.arguments import as_int, as_text, as_tuple
from synod.metadata.model.errors import FilterError, NotFound, logger
from synod.metadata.model.homes import rank_homes
from synod.metadata.objects.spellings import TextColumns
from synod.metadata.query.best_steps import BestStep
from synod.metadata.query.candidates import CandidateScanner
from synod.metadata.query.evaluator import compile_filter
from synod.metadata.query.finder import Finder
from synod.metadata.query.indexes import IndexSelector
from synod.metadata.query.pages import PageScanner
from synod.metadata.query.plan import QueryPlan, RelatedData, field_getter, parse_order, plan_query, resolve_best
from synod.metadata.query.rendering.run_frame import RunRow, require_pandas, to_run_frame
from synod.metadata.query.run_rows import RowBatch
from synod.metadata.query.suggestions import check_field, check_order, warn_of_unknown_names
from synod.metadata.query.syntax import Condition, Field, conjuncts, join
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.id_scan import list_ids, scan_ids
from synod.metadata.storage.keys import EdgeCode, type_range
from synod.metadata.storage.reads import FETCHES_MAX

if TYPE_CHECKING:
    import pandas as pd

BATCH_RUNS: Final = 4000
"""Runs whose undecoded keys are in memory at once."""

NAMES_SHOWN: Final = 20

SPARSE_RUNS_MAX: Final = 1000
"""With more matches, listing all runs to see whether range reads pay costs little beside the rows."""

SAMPLE_RUNS: Final = 12

NEWEST_FIRST: Final = ("-create_time_ms", "-id")

Names: TypeAlias = dict[int, str | None]
"""The names of experiments, by their ids or by those of their runs."""

Columns: TypeAlias = Mapping[str, Field]


class RunTableReader:
    """Reads runs as a table."""

    def __init__(
        self, backend: Backend, finder: Finder, indexes: IndexSelector, candidates: CandidateScanner, pages: PageScanner
    ) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._finder = finder
        self._indexes = indexes
        self._candidates = candidates
        self._pages = pages

    async def runs(
        self,
        experiment: str | Iterable[str] | None = None,
        filter: str = "",
        *,
        order_by: str | Sequence[str] | None = None,
        limit: int | None = None,
        columns: str | Iterable[str] | None = None,
        at_best: Mapping[str, str] | None = None,
        deleted: bool = False,
        at: int | None = None,
    ) -> pd.DataFrame:
        """Return the matching runs as a DataFrame, indexed by id, as of one revision.

        The columns are the runs' attributes, ``params.NAME``, ``metrics.NAME`` (the last value), ``tags.NAME``,
        ``properties.NAME`` and ``custom.NAME``. A parameter that was logged as text is a number if it spells one,
        unless its column has other text than words like ``None``, or labels such as ``3.1`` and ``3.10`` would merge.

        Args:
            experiment: one or more names; by default all runs, also those without an experiment.
            filter: as for `find`, such as ``metrics.acc > 0.9 AND params.optimizer = 'adam'``.
            order_by: as for `find`, such as ``metrics.loss.min`` or ``-metrics.acc``; by default the newest first.
                A statistic that it names becomes a column.
            limit: return only the first runs; by default all.
            columns: read only these, such as ``["name", "params.lr", "metrics.loss.min"]``.
            at_best: with ``{"val_loss": "min"}``, show each run's metrics at the step of that metric's best value, and
                that ``step``. A metric without a point there is NaN. By default the best run is first.
            deleted: include the runs that were deleted through MLflow's API and can still be restored.

        Raises:
            NotFound: there is no such experiment.
            FilterError, UnknownProperty, StaleRevision: as for `find`, also for a column that no run has.
            MissingLibrary: pandas is not installed.
        """
        names = None if experiment is None else _texts(experiment, "the name of an experiment")
        order = [] if order_by is None else _texts(order_by, "a field of an order")
        best = None if at_best is None else BestStep.parse(at_best)
        chosen = None if columns is None else _texts(columns, "the name of a column")
        limit = None if limit is None else as_int(limit, "limit", least=1)
        await asyncio.to_thread(require_pandas)  # its import would stall the heartbeats of runs on this loop
        revision = await self._backend.summaries.with_summaries(await self._db.at(at), at)
        source = as_text("a filter", filter)
        sorted_metrics = [each.removeprefix("-") for each in order if parse_order(each).field.entity == "metrics"]
        order = order or ([best.order] if best else [])
        plan = await self._finder.build_plan(None, "execution", source, order or NEWEST_FIRST, revision)
        if best:
            best.check(plan)
        fields = _parse_columns(sorted_metrics if chosen is None else chosen, plan.types)
        wanted = None if chosen is None else fields
        experiments = None if names is None else await self._experiments(names, revision, warn=not deleted)
        rows = await self._read_rows(plan, experiments, wanted, order=order, limit=limit, deleted=deleted)
        if not rows:
            await warn_of_unknown_names(self._backend, plan)
        steps = await best.apply(self._backend, rows, revision) if best else None
        frame = await asyncio.to_thread(_to_frame, rows, revision, fields, steps)
        if chosen is None:
            return frame
        for name, field in fields.items():
            if rows and frame[name].isna().all():
                await check_field(self._backend, plan, field, name)
        return frame.reindex(columns=chosen if steps is None or "step" in chosen else [*chosen, "step"])

    async def _read_rows(
        self,
        plan: QueryPlan,
        experiments: Names | None,
        wanted: Columns | None,
        *,
        order: Sequence[str],
        limit: int | None,
        deleted: bool,
    ) -> list[RunRow]:
        runs_as_find = bool(limit or plan.lookup or plan.needs_contexts or self._has_partial_index(plan))
        if not runs_as_find:
            plan.possible = await self._few_candidates(plan, experiments)
        if experiments == {}:
            return []
        if runs_as_find or plan.possible is not None:
            runs = await self._find(_restrict(plan, experiments, deleted=deleted), order, limit)
            return await self._rows_of(runs, plan, experiments, wanted)
        rows = await self._scan(plan, experiments, wanted, deleted=deleted)
        await check_order(self._backend, plan, [row.run for row in rows], order)
        return rows

    def _has_partial_index(self, plan: QueryPlan) -> bool:
        """Return True if the filter tests a property that only some of the types index."""
        return len({self._indexes.best_range(each, plan.node) is None for each in plan.types}) > 1

    async def _few_candidates(self, plan: QueryPlan, experiments: Names | None) -> set[int] | None:
        """Return a superset of the matches if indexes leave less than half of the runs, and otherwise None."""
        cached = await self._indexes.possible_ids(plan)
        ranges = [found for each in plan.types if (found := self._indexes.best_range(each, plan.node))]
        if cached is not None or len(ranges) < len(plan.types):
            return cached
        lists = [self._keys.edges_of(context, EdgeCode.MEMBERS) for context in experiments or ()]
        runs = [type_range(prefix, each.number) for prefix in lists or [self._keys.objects] for each in plan.types]
        ids: set[int] = set()
        counted = 0
        for index, first, last in ranges:
            if first == last:
                continue
            async for page in self._db.scan(first, last, plan.revision, keys_only=True):
                ids.update(index.ids(page))
                if counted <= 2 * len(ids):  # counting twice as far as needed keeps the repeated counts linear
                    counted = await self._count(runs, 4 * len(ids), plan.revision)
                if counted <= 2 * len(ids):
                    return None
        return ids.union(*map(plan.unindexed, plan.types))

    async def _count(self, ranges: Sequence[tuple[bytes, bytes]], bound: int, revision: int) -> int:
        """Return the number of keys in some ranges, or ``bound`` if there are more."""
        count = 0
        for first, last in ranges:
            async for page in self._db.scan(first, last, revision, keys_only=True, page=min(bound, PAGE_KEYS_MAX)):
                count += len(page)
                if count >= bound:
                    return bound
        return count

    async def _find(self, plan: QueryPlan, order: Sequence[str], limit: int | None) -> list[Execution]:
        if limit is None:
            found = await self._pages.all_objects(plan)
        else:
            found = await self._pages.first_objects(plan, limit, None)
        await check_order(self._backend, plan, found, order)
        return [run for run in found[:limit] if isinstance(run, Execution)]

    async def _rows_of(
        self, runs: Sequence[Execution], plan: QueryPlan, experiments: Names | None, wanted: Columns | None
    ) -> list[RunRow]:
        if len(runs) > SPARSE_RUNS_MAX:
            members = await self._members(experiments, plan)
            is_dense = 2 * len(runs) >= len(members)
        else:
            members, is_dense = await self._experiments_of(runs, experiments, plan.revision), False
        rows = [RunRow(run, members.get(run.id)) for run in runs]
        for batch in batched(sorted(rows, key=lambda row: row.run.id), BATCH_RUNS):
            await _fill(RowBatch(self._backend, batch, plan.revision, is_dense=is_dense), wanted)
        return rows

    async def _scan(
        self, plan: QueryPlan, experiments: Names | None, wanted: Columns | None, *, deleted: bool
    ) -> list[RunRow]:
        """Return the matches of a filter that tests no contexts, in the query's order."""
        revision, test = plan.revision, compile_filter(plan.node)
        members = await self._members(experiments, plan)
        matches: list[RunRow] = []
        for ids in batched(sorted(members), BATCH_RUNS):
            runs = await self._read_runs(ids, revision)
            rows = [RunRow(run, members[run.id]) for run in runs if deleted or not is_deleted(run)]
            complete = await self._read_tested(plan, rows, wanted)
            rows = [row for row in rows if plan.node is None or test(_getter(row))]
            plan.sort_keys |= {row.run.id: plan.sort_key_of(row.run.id, _getter(row)) for row in rows}
            await _fill(RowBatch(self._backend, rows, revision, is_dense=2 * len(rows) >= len(ids)), wanted, complete)
            matches += rows
        return sorted(matches, key=lambda row: plan.sort_key(row.run))

    async def _read_tested(self, plan: QueryPlan, rows: Sequence[RunRow], wanted: Columns | None) -> set[str]:
        """Read the fields that the filter and the order use. Returns the namespaces that were read whole."""
        batch = RowBatch(self._backend, rows, plan.revision, is_dense=True)
        complete = set()
        if plan.names("params") and await batch.read_params_if_few():
            complete.add("params")
        readers = {"params": batch.read_params, "metrics": batch.read_metrics}
        unread = [namespace for namespace in readers if plan.names(namespace) and namespace not in complete]
        if unread and wanted is None and await self._do_most_match(plan, rows):
            complete.update(unread)
        await asyncio.gather(*(readers[each](None if each in complete else plan.names(each)) for each in unread))
        ids = set(plan.needing_spellings({row.run.id: row.params for row in rows}))
        tagged = rows if plan.names("tags") else [row for row in rows if row.run.id in ids]
        await RowBatch(self._backend, tagged, plan.revision, is_dense=2 * len(tagged) >= len(rows)).read_tags()
        if len(tagged) == len(rows):
            complete.add("tags")
        return complete

    async def _do_most_match(self, plan: QueryPlan, rows: Sequence[RunRow]) -> bool:
        # Evenly spaced runs could all have the same place in a sweep's grid.
        sample = random.Random(0).sample(rows, min(SAMPLE_RUNS, len(rows)))
        matches = await self._candidates.apply_filter(plan, [row.run for row in sample])
        return 2 * len(matches) >= len(sample)

    async def _experiments(self, names: Sequence[str] | None, revision: int, *, warn: bool = False) -> Names:
        """Return the named experiments, or all, sorted by `rank_homes`. ``warn`` reports those that are deleted."""
        reader = self._backend.reader
        types = [kind for kind in await self._backend.types.types_at(revision, "context") if kind.name == EXPERIMENT]
        if names is None:
            ids = await self._list_ids(self._keys.objects, types, revision)
        else:
            ids = sorted(await reader.ids_by_name(types, names, revision))
        found = [context for context in await reader.read_stored(ids, revision) if context]
        if missing := set(names or ()).difference(context.name for context in found):
            newest = (await self._list_ids(self._keys.objects, types, revision))[-NAMES_SHOWN:]
            known = ", ".join(repr(each.name) for each in await reader.read_stored(newest, revision) if each)
            raise NotFound(f"there is no experiment {min(missing)!r} (the newest: {known or 'none'})")
        for context in found:
            if warn and is_deleted(context):
                logger.warning("the experiment %r is deleted: pass deleted=True to see its runs", context.name)
        return {context.id: context.name for context in rank_homes(found)}

    async def _experiments_of(self, runs: Sequence[Execution], among: Names | None, revision: int) -> Names:
        """Like `_members`, for a few runs."""
        if among is not None and len(among) == 1:
            return dict.fromkeys((run.id for run in runs), next(iter(among.values())))
        contexts = await self._candidates.read_contexts([run.id for run in runs], revision)
        return {
            run: context.name
            for run, own in contexts.items()
            for context in reversed(rank_homes(own))
            if among is None or context.id in among
        }

    async def _members(self, experiments: Names | None, plan: QueryPlan) -> Names:
        """Return the runs of some experiments, or all runs, each with the name of its home among those."""
        revision = plan.revision
        if experiments is None:
            every_run = dict.fromkeys(await self._list_ids(self._keys.objects, plan.types, revision))
            return every_run | await self._members(await self._experiments(None, revision), plan)
        homes_last = list(reversed(experiments))
        prefixes = [self._keys.edges_of(context, EdgeCode.MEMBERS) for context in homes_last]
        members = await map_concurrently(lambda each: self._list_ids(each, plan.types, revision), prefixes, FETCHES_MAX)
        return {run: experiments[context] for context, ids in zip(homes_last, members, strict=True) for run in ids}

    async def _list_ids(self, prefix: bytes, types: Sequence[TypeDef], revision: int) -> list[int]:
        return await list_ids(self._db, prefix, [typedef.number for typedef in types], revision)

    async def _read_runs(self, ids: Sequence[int], revision: int) -> list[Execution]:
        groups = await scan_ids(self._db, self._keys.objects, ids, revision)
        stored = [decode_object(item) for group in groups for item in group]
        return [
            run for run in await self._backend.reader.apply_liveness(stored, revision) if isinstance(run, Execution)
        ]


def _texts(given: str | Iterable[str], what: str) -> list[str]:
    values = (given,) if isinstance(given, str) else as_tuple(given, "names")
    return list(dict.fromkeys(as_text(what, each) for each in values))


def _parse_columns(names: Sequence[str], types: Sequence[TypeDef]) -> Columns:
    fields = {}
    for name in names:
        if name in {"experiment", "create_time", "update_time", "step"}:  # the frame has these in a form of its own
            continue
        try:
            field = parse_order(name).field
        except FilterError:
            advice = f"write {'params.' + name!r}, {'metrics.' + name!r}, or an attribute such as 'name'"
            raise FilterError(f"no column is called {name!r} ({advice})", name, 0) from None
        fields[name] = resolve_best(field, types, name)
    return fields


def _restrict(plan: QueryPlan, experiments: Names | None, *, deleted: bool) -> QueryPlan:
    """Add the conditions that the other arguments stand for to a plan."""
    conditions = conjuncts(plan.node)
    if experiments is not None:
        conditions.append(Condition(Field("", "context_id"), "IN", tuple(experiments)))
    if not deleted:
        conditions.append(Condition(Field("custom", DELETED_PROPERTY), "IS NULL"))
    restricted = plan_query(plan.types, join("AND", conditions) if conditions else None, plan.revision, plan.orders)
    restricted.unmerged, restricted.possible = plan.unmerged, plan.possible
    return restricted


async def _fill(batch: RowBatch, wanted: Columns | None, complete: Collection[str] = ()) -> None:
    def names(namespace: str) -> list[str] | None:
        if wanted is None:
            return None
        own = {name: field for name, field in wanted.items() if field.entity == namespace}
        # The column `metrics.grad.max` is the metric `grad.max` if there is one, and else a statistic of `grad`.
        return sorted({field.key for field in own.values()} | {name.partition(".")[2] for name in own})

    readers = {"params": batch.read_params, "metrics": batch.read_metrics}
    reads = [read(names(namespace)) for namespace, read in readers.items() if namespace not in complete]
    needs_tags = wanted is None or names("tags") or names("params")  # tags hold the spellings of parameters
    if needs_tags and "tags" not in complete:
        reads.append(batch.read_tags())
    await asyncio.gather(*reads)


def _getter(row: RunRow) -> Callable[[Field], Any]:
    return field_getter(row.run, RelatedData((), row.metrics, row.tags, params=row.params))


def _to_frame(rows: Sequence[RunRow], revision: int, fields: Columns, steps: list[int | None] | None) -> pd.DataFrame:
    columns = TextColumns()
    for row in rows:
        columns.add(row.params, row.tags)
    for row in rows:
        row.params = columns.convert(row.run, row.params, row.tags)
    extra = {name: [_getter(row)(field) for row in rows] for name, field in fields.items()}
    return to_run_frame(rows, revision, extra if steps is None else extra | {"step": steps})
