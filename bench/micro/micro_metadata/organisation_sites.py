"""The two servers of the ``organisation`` benchmark, filled with the same wide runs."""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.micro.harness import process_family, running_cluster
from bench.micro.micro_metadata.console_server import console_server
from bench.micro.micro_metadata.databases import postgresql, servers
from bench.micro.micro_metadata.mlflow_server import mlflow_server
from bench.micro.micro_metadata.organisation_load import PROJECTS, SMALL_RUNS, Site
from bench.micro.micro_metadata.paced_calls import TIMEOUT_S, call_api
from bench.micro.micro_metadata.stored_runs import StoredRun, fill_postgresql, fill_synod, run_id_of, wide_runs
from replica.client import connect
from synod.metadata import Metadata


class System(NamedTuple):
    """A site, and the ways to observe it."""

    site: Site
    server_pid: int
    storage_pids: Callable[[], list[int]]
    count_points: Callable[[int, int], int]
    """Given a number of runs and a time in ms, counts the points of those first runs since then."""

    def pids(self) -> list[int]:
        return [*process_family(self.server_pid), *self.storage_pids()]


def _fill(url: str, runs: int, store_runs: Callable[[Iterator[StoredRun]], None]) -> Site:
    """Create the experiments and their runs, unless a kept store has them."""
    names = [*(f"project-{number}" for number in range(PROJECTS)), "small"]
    found = call_api(url, "experiments/search", {"max_results": 100}).get("experiments", [])
    ids = {each["name"]: each["experiment_id"] for each in found}
    if "small" not in ids:
        ids = {name: call_api(url, "experiments/create", {"name": name})["experiment_id"] for name in names}
        store_runs(wide_runs([ids[names[number % PROJECTS]] for number in range(runs)] + [ids["small"]] * SMALL_RUNS))
    *projects, small = (ids[name] for name in names)
    if call_api(url, f"runs/get?run_id={run_id_of(runs)}")["run"]["info"]["experiment_id"] != small:
        raise SystemExit(f"the kept store was not filled with --runs {runs}; name another directory")
    return Site(url, runs, projects, small)


@contextmanager
def _authentication(endpoints: str, count: int) -> Iterator[list[str]]:
    """Require tokens, and yield ``count`` of a user who is no administrator. Without a count, yield an empty one."""
    if not count:
        yield [""]
        return
    with connect(endpoints, timeout_s=TIMEOUT_S) as store:
        for name in ("root", "scientist"):
            store.auth.add_user(name)
            store.auth.add_role(name)
            store.auth.grant_role(name, name)
        store.auth.grant_permission("scientist", "readwrite", prefix="md/")
        root_token = store.auth.create_token("root", user="root")
        tokens = [store.auth.create_token(f"job-{number}", user="scientist") for number in range(count)]
    with connect(endpoints, token=root_token, timeout_s=TIMEOUT_S) as store:
        store.auth.enable()
        try:
            yield tokens
        finally:  # the store may be kept
            store.auth.disable()
            for name in ("root", "scientist"):
                store.auth.delete_user(name)
                store.auth.delete_role(name)


@contextmanager
def synod_system(options: argparse.Namespace, directory: Path) -> Iterator[System]:
    """Run a console on a cluster in ``directory``."""
    with running_cluster(directory / "cluster", replicas=options.replicas) as cluster:
        endpoints = ",".join(cluster.endpoints)
        replicas = [each.process for each in cluster.layout.replicas if each.process]
        with console_server(endpoints, directory) as console:
            site = _fill(console.url, options.runs, lambda runs: asyncio.run(fill_synod(endpoints, runs, 1)))
        with _authentication(endpoints, options.tokens) as tokens, console_server(endpoints, directory) as console:

            def count_points(runs: int, since_ms: int) -> int:
                with connect(endpoints, token=tokens[0], timeout_s=TIMEOUT_S) as store:
                    md = Metadata(store)
                    curves = (curve for number in range(runs) for curve in md.curves([run_id_of(number)]))
                    return sum(point.time_ms >= since_ms for curve in curves for point in curve.points)

            site = site._replace(url=console.url, tokens=tokens, endpoints=endpoints)
            yield System(site, console.pid, lambda: replicas, count_points)


@contextmanager
def mlflow_system(options: argparse.Namespace, directory: Path) -> Iterator[System]:
    """Run ``mlflow server`` with its default workers, on a new PostgreSQL in ``directory``."""
    import psycopg  # an extra

    with postgresql(directory / "postgresql", 128) as database:
        uri = f"postgresql+psycopg2:///?{database.replace(' ', '&')}"

        def count_points(_: int, since_ms: int) -> int:
            with psycopg.connect(database) as connection:
                [(count,)] = connection.execute("SELECT count(*) FROM metrics WHERE timestamp >= %s", (since_ms,))
                return int(count)

        with mlflow_server(options.mlflow, uri, directory, workers=None) as server:
            site = _fill(server.url, options.runs, lambda runs: fill_postgresql(database, runs))
            yield System(site, server.pid, lambda: [*servers(directory / "postgresql").values()], count_points)
