"""Fills the derived index of each store in the background, by running the searches that visitors begin with."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from replica.client.errors import Closed, PermissionDenied, SynodError, Unauthenticated, WrongCluster
from synod.console.auth.rights import Caller
from synod.console.pages.table_query import NEWEST, TableQuery
from synod.console.stores.callers import CallerPool
from synod.metadata import FilterError
from synod.metadata.index import engine
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.index.throttle import THROTTLE, Throttle
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.errors import MlflowError
from synod.metadata.model import Context, is_deleted
from synod.metadata.model.errors import TeamRemoved
from synod.metadata.model.identifiers import mlflow_experiment_id

T = TypeVar("T")

REPEAT_AFTER_S: Final = 900.0
"""The next pass adds what has been logged or imported since."""

RETRY_AFTER_S: Final = 10.0

PAGE_ROWS: Final = 100
"""The first page in MLflow's web UI."""

RECENT_EXPERIMENTS: Final = 10
METRICS_MAX: Final = 32
METRIC_LOADS_MAX: Final = 200_000
"""In the newest experiments, runs are also sorted by the newest run's metrics, until a pass has read so many values."""

_LOG: Final = logging.getLogger(__name__)


class IndexWarmer:
    """Starts a `_Pass` for each store that needs one. The console has no credential, so it borrows a connection."""

    def __init__(self, callers: CallerPool, artifacts: str) -> None:
        self._callers, self._artifacts = callers, artifacts
        self._running: set[DerivedIndex] = set()
        self._refused = WeakKeyDictionary[DerivedIndex, float]()
        """`Caller.confirmed_at` of the last one that failed. No older one is tried, because denials are audited."""

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(engine.UPKEEP_INTERVAL_S)
                for index, caller in self._readers().items():
                    if index not in self._running and index.warm_until <= time.monotonic():
                        self._running.add(index)
                        tasks.create_task(self._warm(index, caller))

    def _readers(self) -> dict[DerivedIndex, Caller]:
        """Return the latest visitor of each store."""
        readers = {}
        for caller in sorted(self._callers, key=lambda each: each.confirmed_at):
            index = caller.metadata.backend.index
            if index and caller.may_read_store and caller.confirmed_at > self._refused.get(index, -math.inf):
                readers[index] = caller
        return readers

    async def _warm(self, index: DerivedIndex, caller: Caller) -> None:
        confirmed_at = caller.confirmed_at
        throttle = Throttle(lambda: engine.UPKEEP_SHARE / len(self._running))
        THROTTLE.set(throttle)
        delay_s = REPEAT_AFTER_S
        index.warm_until = math.inf  # a rebuild meanwhile resets it
        try:
            await _Pass(MlflowStore(caller.metadata, self._artifacts), throttle).run()
            index.statistics.warmups += 1
        except (Unauthenticated, PermissionDenied, Closed, WrongCluster, TeamRemoved):
            self._refused[index] = confirmed_at
            delay_s = 0.0
        except (SynodError, MlflowError) as error:
            _LOG.debug("the search index cannot be filled now: %s", error)
            delay_s = RETRY_AFTER_S
        except Exception:  # noqa: BLE001 - the other stores must go on
            _LOG.exception("filling the search index failed")
        index.warm_until = min(index.warm_until, time.monotonic() + delay_s)
        self._running.remove(index)


class _Pass:
    """The searches of one store, the most common first. None of them writes."""

    def __init__(self, store: MlflowStore, throttle: Throttle) -> None:
        self._store, self._db, self._throttle = store, store.metadata.backend.db, throttle

    async def run(self) -> None:
        store, db = self._store, self._db
        if await db.get_key(db.keys.summarised) is None:
            return  # a search would create the store, or migrate it
        experiments = [each for each in await store.experiments.all(await db.revision()) if not is_deleted(each)]
        experiments.sort(key=lambda each: each.id, reverse=True)
        await self._table(0)
        await self._search(store.registry.search.models)
        await self._search(partial(store.registry.search.versions, max_results=PAGE_ROWS))
        for experiment in experiments:
            ids = [mlflow_experiment_id(experiment)]
            await self._table(experiment.id)
            await self._search(partial(store.search.search, ids, max_results=PAGE_ROWS))
            await self._search(partial(store.search.datasets, ids))
            await self._search(partial(store.registry.logged_search.search, ids))
        loads_max = self._throttle.loads + METRIC_LOADS_MAX
        for experiment in experiments[:RECENT_EXPERIMENTS]:
            await self._sort_by_metrics(experiment, loads_max)

    async def _sort_by_metrics(self, experiment: Context, loads_max: int) -> None:
        search = partial(self._store.search.search, [mlflow_experiment_id(experiment)])
        runs, _ = await self._search(search) or ([], None)  # the default page of MLflow's client
        metrics = next((run.data.metrics for run in runs if run.data.metrics), [])
        for metric in metrics[:METRICS_MAX]:
            if self._throttle.loads >= loads_max:
                return
            order = f"metrics.`{metric.key}`"
            with suppress(FilterError, MlflowError):  # a name that cannot be quoted
                await self._search(partial(search, order_by=[order], max_results=1))
                await self._table(experiment.id, order)

    async def _table(self, experiment: int, order: str = NEWEST) -> None:
        query = TableQuery(kind="execution", experiment=experiment)
        find = self._store.metadata.find_beside
        await self._search(partial(find, None, query.full_filter(), kind=query.kind, order_by=order, limit=query.rows))

    async def _search(self, search: Callable[[], Awaitable[T]]) -> T | None:
        """Run a search once the index can serve it, unless what it loads might displace what visitors use."""
        index = self._store.index
        if index.size_bytes > engine.FILE_BYTES_MAX // 2:
            return None
        await self._throttle.pause()
        while await index.is_behind(self._db, self._db.newest_revision):  # noqa: ASYNC110 - the feed may be replaced
            await asyncio.sleep(engine.UPKEEP_INTERVAL_S)
        return await search()
