"""Reads all matching runs of experiments with their parameters, metrics and tags.

Each of those is one key range in id order, so a request reads thousands of keys. What the filter tests is read for all
the experiments' runs, and the rest only for the matches.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from replica.metadata.arguments import as_text, as_tuple
from replica.metadata.backend import Backend
from replica.metadata.batching import batched, map_concurrently
from replica.metadata.errors import NotFound
from replica.metadata.metrics.summaries import combine_writers
from replica.metadata.model import DELETED_PROPERTY, EXPERIMENT, Execution, TypeDef
from replica.metadata.objects.params import decode_param
from replica.metadata.objects.spellings import TextColumns
from replica.metadata.objects.tags import decode_tags
from replica.metadata.query.candidates import CandidateScanner
from replica.metadata.query.evaluator import compile_filter
from replica.metadata.query.finder import Finder
from replica.metadata.query.plan import QueryPlan, RelatedData, field_getter
from replica.metadata.rendering.run_frame import RunRow, require_pandas, to_run_frame
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.id_scan import list_ids, scan_ids
from replica.metadata.storage.keys import EdgeCode
from replica.metadata.storage.reads import FETCHES_MAX

if TYPE_CHECKING:
    import pandas as pd

BATCH_RUNS: Final = 4000
"""Runs whose undecoded keys are in memory at once."""

NAMES_SHOWN: Final = 20

_NAMESPACES: Final = ("params", "metrics", "tags")


class RunTableReader:
    """Reads runs as a table."""

    def __init__(self, backend: Backend, finder: Finder, candidates: CandidateScanner) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._finder = finder
        self._candidates = candidates

    async def runs(
        self,
        experiment: str | Iterable[str] | None = None,
        filter: str = "",
        *,
        deleted: bool = False,
        at: int | None = None,
    ) -> pd.DataFrame:
        """Return all matching runs as a DataFrame, indexed by id, newest first, as of one revision.

        The columns are the runs' attributes, ``params.NAME``, ``metrics.NAME`` (the last value), ``tags.NAME``,
        ``properties.NAME`` and ``custom.NAME``. A parameter that was logged as text is a number if it spells one,
        unless its column has other text, or labels such as ``3.1`` and ``3.10`` would merge.

        Args:
            experiment: one or more names; by default all runs, also those without an experiment.
            filter: as for `find`, such as ``metrics.acc > 0.9 AND params.optimizer = 'adam'``.
            deleted: include the runs that were deleted through MLflow's API and can still be restored.

        Raises:
            NotFound: there is no such experiment.
            FilterError, UnknownProperty, StaleRevision: as for `find`.
            MissingLibrary: pandas is not installed.
        """
        names = None
        if experiment is not None:
            given = (experiment,) if isinstance(experiment, str) else as_tuple(experiment, "names of experiments")
            names = [as_text("the name of an experiment", name) for name in given]
        await asyncio.to_thread(require_pandas)  # its import would stall the heartbeats of runs on this loop
        revision = await self._backend.summaries.with_summaries(await self._db.at(at), at)
        plan = await self._finder.build_plan(None, "execution", as_text("a filter", filter), "id", revision)
        plan.residual = plan.node  # the candidates do not come from the plan's lookup
        experiments = await self._members(names, plan)
        ids = sorted(await self._list_ids(self._keys.objects, plan.types, revision) if names is None else experiments)
        rows: list[RunRow] = []
        for some in batched(ids, BATCH_RUNS):
            runs = await self._read_runs(some, revision)
            batch = [
                RunRow(run, experiments.get(run.id)) for run in runs if deleted or DELETED_PROPERTY not in run.custom
            ]
            rows += await self._matching(plan, batch)
        return await asyncio.to_thread(_to_frame, rows, revision)

    async def _members(self, names: Sequence[str] | None, plan: QueryPlan) -> dict[int, str | None]:
        """Return the name of each run's first experiment among the named ones, by run id."""
        reader, revision = self._backend.reader, plan.revision
        types = [kind for kind in await self._backend.types.types_at(revision, "context") if kind.name == EXPERIMENT]

        async def read_names(ids: Iterable[int]) -> dict[int, str | None]:
            return {context.id: context.name for context in await reader.read_stored(sorted(ids), revision) if context}

        if names is None:
            experiments = await read_names(await self._list_ids(self._keys.objects, types, revision))
        else:
            experiments = await read_names(await reader.ids_by_name(types, names, revision))
            if missing := set(names).difference(experiments.values()):
                newest = (await self._list_ids(self._keys.objects, types, revision))[-NAMES_SHOWN:]
                known = ", ".join(map(repr, (await read_names(newest)).values())) or "none"
                raise NotFound(f"there is no experiment {min(missing)!r} (the newest: {known})")
        newest_first = list(reversed(experiments))
        prefixes = [self._keys.edges_of(context, EdgeCode.MEMBERS) for context in newest_first]
        members = await map_concurrently(lambda each: self._list_ids(each, plan.types, revision), prefixes, FETCHES_MAX)
        return {run: experiments[context] for context, ids in zip(newest_first, members, strict=True) for run in ids}

    async def _list_ids(self, prefix: bytes, types: Sequence[TypeDef], revision: int) -> list[int]:
        return await list_ids(self._db, prefix, [typedef.number for typedef in types], revision)

    async def _read_runs(self, ids: Sequence[int], revision: int) -> list[Execution]:
        groups = await scan_ids(self._db, self._keys.objects, ids, revision)
        stored = [decode_object(item) for group in groups for item in group]
        return [
            run for run in await self._backend.reader.apply_liveness(stored, revision) if isinstance(run, Execution)
        ]

    async def _matching(self, plan: QueryPlan, rows: list[RunRow]) -> list[RunRow]:
        """Return the rows that match, filled in."""
        tested = [namespace for namespace in _NAMESPACES if plan.names(namespace)]
        await self._fill(rows, tested, plan.revision)
        if "tags" not in tested and (spelled := set(plan.needing_spellings({row.run.id: row.params for row in rows}))):
            await self._fill([row for row in rows if row.run.id in spelled], ["tags"], plan.revision)
        if plan.node is not None:
            ids = [row.run.id for row in rows] if plan.needs_contexts else []
            contexts, test = await self._candidates.read_contexts(ids, plan.revision), compile_filter(plan.node)

            def matches(row: RunRow) -> bool | None:
                related = RelatedData(contexts.get(row.run.id, ()), row.metrics, row.tags, params=row.params)
                return test(field_getter(row.run, related))

            rows = list(filter(matches, rows))
        await self._fill(rows, [namespace for namespace in _NAMESPACES if namespace not in tested], plan.revision)
        return rows

    async def _fill(self, rows: Sequence[RunRow], namespaces: Sequence[str], revision: int) -> None:
        readers = {"params": self._fill_params, "metrics": self._fill_metrics, "tags": self._fill_tags}
        by_id = {row.run.id: row for row in rows}
        await asyncio.gather(*(readers[namespace](by_id, revision) for namespace in namespaces))

    async def _fill_params(self, rows: dict[int, RunRow], revision: int) -> None:
        groups = await scan_ids(self._db, self._keys.params, list(rows), revision)
        for row, items in zip(rows.values(), groups, strict=True):
            row.params = dict(decode_param(item.value) for item in items)

    async def _fill_tags(self, rows: dict[int, RunRow], revision: int) -> None:
        groups = await scan_ids(self._db, self._keys.tags, list(rows), revision)
        for row, items in zip(rows.values(), groups, strict=True):
            row.tags = decode_tags(items)

    async def _fill_metrics(self, rows: dict[int, RunRow], revision: int) -> None:
        summaries, ids = self._backend.summaries, list(rows)
        groups, unmerged = await asyncio.gather(
            scan_ids(self._db, self._keys.summaries, ids, revision), summaries.tails.counters(ids, revision)
        )
        for row, items in zip(rows.values(), groups, strict=True):
            row.metrics = combine_writers(items)
        for identity, metrics in (await summaries.summaries_at(list(unmerged), None, revision)).items():
            rows[identity].metrics = metrics


def _to_frame(rows: Sequence[RunRow], revision: int) -> pd.DataFrame:
    columns = TextColumns()
    for row in rows:
        columns.add(row.params, row.tags)
    for row in rows:
        row.params = columns.convert(row.run, row.params, row.tags)
    return to_run_frame(rows, revision)
