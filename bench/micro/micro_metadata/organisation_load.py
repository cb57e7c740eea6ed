"""The load of the ``organisation`` benchmark on one server: trainings that upload, and people who search."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from functools import cache, partial
from typing import Any, Final, NamedTuple

import msgspec

from bench.micro.micro_metadata.paced_calls import TIMEOUT_S, Outcome, call_api, request, run_paced
from bench.micro.micro_metadata.stored_runs import WIDE_METRICS, run_id_of
from replica.client import connect
from synod.metadata import Metadata

PROJECTS: Final = 20
"""Experiments that share the runs evenly. One more has `SMALL_RUNS`, and no training."""

SMALL_RUNS: Final = 5
SEARCHES_PER_S: Final = 2
PROCESSES: Final = 3
"""Processes that upload."""

_BEST: Final = {"order_by": [f"metrics.{WIDE_METRICS[0]} DESC"], "max_results": 10}

SEARCHES: Final[dict[str, Callable[[Site, random.Random], dict[str, Any]]]] = {
    "newest 20 of an experiment": lambda site, rng: {"experiment_ids": [rng.choice(site.projects)], "max_results": 20},
    "best 10 of an experiment": lambda site, rng: {"experiment_ids": [rng.choice(site.projects)], **_BEST},
    "best 10 of all live runs": lambda site, _: {
        "experiment_ids": site.projects,
        "filter": "attributes.status = 'RUNNING'",
        **_BEST,
    },
    "one of all by a parameter": lambda site, rng: {
        "experiment_ids": site.projects,
        "filter": f"params.seed = '{rng.randrange(site.runs)}'",
    },
    "an experiment of five runs": lambda site, _: {"experiment_ids": [site.small]},
}
"""The body of each kind of search."""


class Site(NamedTuple):
    """A server, and what it holds."""

    url: str
    runs: int
    projects: list[str]
    small: str
    tokens: Sequence[str] = ("",)
    endpoints: str = ""
    """The replicas of native trainings."""

    def token(self, number: int) -> str:
        return self.tokens[number % len(self.tokens)]

    def search(self, body: dict[str, Any], number: int = 0) -> bytes:
        return request(self.url, "/api/2.0/mlflow/runs/search", body, self.token(number))


class Schedule(NamedTuple):
    """How the trainings upload."""

    interval_s: float
    seconds: float
    native_percent: int

    @property
    def uploads(self) -> int:
        """The uploads of one training."""
        return max(1, round(self.seconds / self.interval_s))


class Period(msgspec.Struct, frozen=True):
    """The outcome of a period with a constant number of trainings."""

    trainings: int
    uploads: Outcome
    searches: Outcome


class Load:
    """Drives one site. A training continues a stored run, and uploads one point of each metric at a time."""

    def __init__(self, site: Site, workers: Executor) -> None:
        self.site, self._workers = site, workers
        self.acknowledged_points = 0
        self.started = 0
        """The runs numbered below this have been continued."""
        self._live, self._step, self._rng = 0, int(time.time()), random.Random(1)

    def set_trainings(self, count: int) -> None:
        """Start or end trainings until ``count`` are running."""
        status = "RUNNING" if count > self._live else "FINISHED"

        def update(number: int) -> None:
            body = {"run_id": run_id_of(number), "status": status}
            call_api(self.site.url, "runs/update", body, self.site.token(number))

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(update, range(*sorted((self._live, count)))))
        self._live, self.started = count, max(self.started, count)

    def run(self, schedule: Schedule, *, searching: bool = True) -> Period:
        """Let the running trainings upload for a while, and search meanwhile."""
        site, start, steps = self.site, time.time() + 0.5, range(self._step, self._step + schedule.uploads)
        self._step = steps.stop
        shares = [
            self._workers.submit(_upload, site, range(first, self._live, PROCESSES), steps, start, schedule)
            for first in range(PROCESSES)
        ]
        kinds = list(SEARCHES.values())
        calls = [
            partial(site.search, kinds[number % len(kinds)](site, self._rng), number // len(kinds))
            for number in range(max(len(kinds), round(SEARCHES_PER_S * schedule.seconds)) if searching else 0)
        ]
        searches, uploads = run_paced(calls, start, schedule.seconds, schedule.seconds), Outcome()
        for share in shares:
            uploads.add(share.result())
        self.acknowledged_points += uploads.succeeded * len(WIDE_METRICS)
        return Period(self._live, uploads, searches)


@cache
def _native_client(endpoints: str, token: str) -> Metadata:
    return Metadata(connect(endpoints, token=token, timeout_s=TIMEOUT_S))


@cache
def _native_id(md: Metadata, number: int) -> int:
    return md.get(run_id_of(number)).id


def _upload(site: Site, trainings: range, steps: range, start: float, schedule: Schedule) -> Outcome:
    def upload(number: int, step: int) -> None:
        now_ms, rng = time.time_ns() // 1_000_000, random.Random(step * site.runs + number)
        values = {name: rng.random() for name in WIDE_METRICS}
        if site.endpoints and number % 100 < schedule.native_percent:
            md = _native_client(site.endpoints, site.token(0))
            md.log_metrics(_native_id(md, number), {name: [(step, value, now_ms)] for name, value in values.items()})
        else:
            points = [
                {"key": name, "value": value, "step": step, "timestamp": now_ms} for name, value in values.items()
            ]
            call_api(site.url, "runs/log-batch", {"run_id": run_id_of(number), "metrics": points}, site.token(number))

    calls = [partial(upload, number, step) for step in steps for number in trainings]
    return run_paced(calls, start, schedule.seconds, schedule.interval_s)
