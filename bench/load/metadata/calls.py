"""The calls of one user, by API. Each method is named after its call in `bench.workloads.calls`."""

from __future__ import annotations

from functools import cached_property
from random import Random
from typing import Final

import msgspec

from bench.load.metadata.aliases import AliasRecorder
from bench.load.metadata.catalog import ALIAS, EXPERIMENT, PARAMS, VERSIONS, Catalog, Site
from bench.load.metadata.console import ConsoleConnection, ResourceMissing
from bench.load.metadata.ledger import RunLedger, metric_values
from bench.workloads.config import Tracking
from synod.metadata import Metadata, NotFound, SyncRun
from synod.metadata.model import RUN_TYPE, now_ms

PAGE: Final = 20
"""Runs that a search returns."""


class UserState(msgspec.Struct, kw_only=True):
    """What a user's calls share across APIs."""

    name: str
    site: Site
    tracking: Tracking
    catalog: Catalog
    random: Random
    aliases: AliasRecorder
    ledgers: list[RunLedger] = []

    def new_ledger(self) -> RunLedger:
        self.ledgers.append(RunLedger(name=f"{self.name}-{len(self.ledgers)}", metrics=self.tracking.metrics))
        return self.ledgers[-1]

    def choose_run(self) -> int:
        return self.random.choice(self.catalog.runs)

    def choose_model(self) -> str:
        return self.random.choice(list(self.catalog.versions))

    def choose_version(self) -> tuple[str, int]:
        return self.choose_model(), self.random.randint(1, VERSIONS)


class LibraryCalls:
    """Calls of the metadata library. One that leaves its write in the spool raises `TimeoutError`."""

    def __init__(self, state: UserState, metadata: Metadata) -> None:
        self._state, self._metadata = state, metadata
        self._current: tuple[SyncRun, RunLedger] | None = None

    def start_run(self) -> tuple[SyncRun, RunLedger]:
        ledger = self._state.new_ledger()
        run = self._state.site.start_run(ledger.name)
        self._current = run, ledger
        if not run.id:
            raise TimeoutError("the run is still in the spool")
        ledger.created = True
        return self._current

    def end_run(self) -> None:
        run, ledger = self._current or self.start_run()
        self._current = None
        run.finish()
        if run.pending:
            raise TimeoutError("the end of the run is still in the spool")
        ledger.created = ledger.ended = True
        ledger.unacknowledged.clear()

    def log_metrics(self) -> None:
        run, ledger = self._current or self.start_run()
        for step in ledger.send_steps(self._state.tracking.steps):
            run.log(step, metric_values(step, ledger.metrics))
        run.flush()
        ledger.created = True
        ledger.unacknowledged.clear()  # a flush also covers what earlier ones left in the spool

    def log_model(self) -> None:
        run, ledger = self._current or self.start_run()
        content = f"{ledger.name} {len(ledger.models)}"
        ledger.models.append(self._state.site.log_model(run, self._state.name, content, "candidate"))

    def set_alias(self) -> None:
        model, version = self._state.choose_version()
        target = self._state.catalog.versions[model][version - 1]
        self._state.aliases.write(model, version, lambda: self._metadata.alias(f"{model}@{ALIAS}", target))

    def resolve_alias(self) -> None:
        model = self._state.choose_model()
        numbers = {identity: number for number, identity in enumerate(self._state.catalog.versions[model], 1)}

        def resolve() -> int | None:
            try:
                return numbers.get(self._metadata.resolve(f"{model}@{ALIAS}").id)
            except NotFound:
                return None

        self._state.aliases.read(model, resolve)

    def search_runs(self) -> None:
        self._metadata.find(RUN_TYPE, f"context = '{EXPERIMENT}'", order_by="metrics.loss", limit=PAGE)

    def get_run(self) -> None:
        self._metadata.get(self._state.choose_run())

    def read_metric(self) -> None:
        list(self._metadata.metric(self._state.choose_run(), "loss"))

    def lineage(self) -> None:
        model, version = self._state.choose_version()
        self._metadata.lineage(self._state.catalog.versions[model][version - 1])

    def close(self) -> None:
        """End the current run, if there is one."""
        if self._current is not None:
            self.end_run()


class MlflowCalls:
    """Requests to MLflow's REST API."""

    def __init__(self, state: UserState, console: ConsoleConnection) -> None:
        self._state, self._console = state, console
        self._current: tuple[str, RunLedger] | None = None

    @cached_property
    def _experiment(self) -> str:
        reply = self._console.get("experiments/get-by-name", experiment_name=EXPERIMENT)
        return str(reply["experiment"]["experiment_id"])

    @cached_property
    def _preloaded(self) -> list[str]:
        reply = self._console.post(
            "runs/search", experiment_ids=[self._experiment], filter="run_name LIKE 'preloaded-%'", max_results=PAGE
        )
        return [run["info"]["run_id"] for run in reply["runs"]]

    def start_run(self) -> tuple[str, RunLedger]:
        ledger = self._state.new_ledger()
        reply = self._console.post(
            "runs/create", experiment_id=self._experiment, run_name=ledger.name, start_time=now_ms()
        )
        ledger.created = True
        self._current = reply["run"]["info"]["run_id"], ledger
        params = [{"key": name, "value": str(value)} for name, value in PARAMS.items()]
        self._console.post("runs/log-batch", run_id=self._current[0], params=params)
        return self._current

    def end_run(self) -> None:
        run_id, ledger = self._current or self.start_run()
        self._current = None
        self._console.post("runs/update", run_id=run_id, status="FINISHED", end_time=now_ms())
        ledger.ended = True

    def log_metrics(self) -> None:
        run_id, ledger = self._current or self.start_run()
        steps, timestamp = ledger.send_steps(self._state.tracking.steps), now_ms()
        points = [
            {"key": name, "value": value, "step": step, "timestamp": timestamp}
            for step in steps
            for name, value in metric_values(step, ledger.metrics).items()
        ]
        self._console.post("runs/log-batch", run_id=run_id, metrics=points)
        ledger.unacknowledged.difference_update(steps)

    def set_alias(self) -> None:
        model, version = self._state.choose_version()
        self._state.aliases.write(
            model,
            version,
            lambda: self._console.post("registered-models/alias", name=model, alias=ALIAS, version=str(version)),
        )

    def resolve_alias(self) -> None:
        model = self._state.choose_model()

        def resolve() -> int | None:
            try:
                reply = self._console.get("registered-models/alias", name=model, alias=ALIAS)
            except ResourceMissing:
                return None
            return int(reply["model_version"]["version"])

        self._state.aliases.read(model, resolve)

    def search_runs(self) -> None:
        self._console.post(
            "runs/search", experiment_ids=[self._experiment], order_by=["metrics.loss"], max_results=PAGE
        )

    def get_run(self) -> None:
        self._console.get("runs/get", run_id=self._state.random.choice(self._preloaded))

    def read_metric(self) -> None:
        self._console.get("metrics/get-history", run_id=self._state.random.choice(self._preloaded), metric_key="loss")


class ConsoleCalls:
    """Loads of the console's pages, without their static files."""

    def __init__(self, state: UserState, console: ConsoleConnection) -> None:
        self._state, self._console = state, console

    def runs(self) -> None:
        self._console.request("/runs")

    def run(self) -> None:
        self._console.request(f"/runs/{self._state.choose_run()}")

    def curves(self) -> None:
        self._console.request(f"/curves.json?runs={self._state.choose_run()}&metric=loss")

    def models(self) -> None:
        self._console.request("/models")
