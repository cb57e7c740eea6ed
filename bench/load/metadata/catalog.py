"""The runs, models and aliases that exist before the load starts."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from bench.load.metadata.ledger import RunLedger, metric_values
from bench.workloads.config import Tracking
from synod.metadata import Metadata, SyncRun
from synod.metadata.api.fluent import start_run
from synod.metadata.model import RUN_TYPE

EXPERIMENT: Final = "bench"
PARAMS: Final = {"lr": 0.01, "batch": 64, "optimizer": "adam", "layers": 4, "dropout": 0.1}
ALIAS: Final = "production"

VERSIONS: Final = 3
"""Versions of each model, among which its alias moves."""

STEPS: Final = 100
"""Length of each preloaded curve."""

CHECKED_RUNS_MAX: Final = 50
"""Preloaded runs whose points the verdict reads."""

PRELOAD_THREADS: Final = 12
POLL_S: Final = 0.2

_PRELOADED: Final = "preloaded"
"""An alias that is written last."""


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """How the users of one region reach the store."""

    url: str
    prefix: str
    directory: Path
    """Scratch space for model files and artifacts."""
    timeout_s: float = 10.0
    console_port: int = 0

    def start_run(self, name: str) -> SyncRun:
        """Start a run as a training script does."""
        return start_run(
            name,
            params=PARAMS,
            experiment=EXPERIMENT,
            endpoints=self.url,
            prefix=self.prefix,
            artifacts=self.directory / "artifacts",
            offline=False,
            exit_timeout_s=self.timeout_s,
        )

    def log_model(self, run: SyncRun, model: str, content: str, alias: str) -> int:
        """Log a small model, and return its id. Raises `TimeoutError` if it was only spooled."""
        path = self.directory / f"{model}.bin"
        path.write_text(f"{model} {content}", encoding="utf-8")
        version = run.log_model(path, model, aliases=alias)
        if version is None:
            raise TimeoutError("the model is still in the spool")
        return version.id


class Catalog(msgspec.Struct, frozen=True, kw_only=True):
    """The ids of the preloaded objects."""

    runs: list[int]
    versions: dict[str, list[int]]
    """By model, from version 1 on."""


def model_names(tracking: Tracking) -> list[str]:
    return [f"model-{index}" for index in range(tracking.models)]


def write_catalog(metadata: Metadata, site: Site, tracking: Tracking) -> list[RunLedger]:
    """Preload the store, and return the ledgers of its first runs. Each model's alias is left at its last version."""

    def publish(model: str) -> None:
        with site.start_run(f"train-{model}") as run:
            for number in range(VERSIONS):
                with suppress(TimeoutError):  # a slow store gets it with the flush
                    site.log_model(run, model, str(number), ALIAS)
                run.flush()

    def train(index: int) -> None:
        with site.start_run(f"{_PRELOADED}-{index}") as run:
            for step in range(STEPS):
                run.log(step, metric_values(index + step, tracking.metrics))
            run.flush()

    with site.start_run("first") as first:  # alone, because it defines the types and the experiment
        first.flush()
    with ThreadPoolExecutor(PRELOAD_THREADS) as pool:
        list(chain(pool.map(publish, model_names(tracking)), pool.map(train, range(tracking.runs))))
    metadata.alias(_PRELOADED, metadata.resolve(model_names(tracking)[0]))
    return [
        RunLedger(
            name=f"{_PRELOADED}-{index}",
            metrics=tracking.metrics,
            created=True,
            steps=STEPS,
            preloaded=True,
            shift=index,
        )
        for index in range(min(tracking.runs, CHECKED_RUNS_MAX))
    ]


def read_catalog(metadata: Metadata, tracking: Tracking, stop: threading.Event) -> Catalog:
    """Wait until some generator has preloaded the store, and read the ids."""
    while _PRELOADED not in metadata.aliases():
        if stop.wait(POLL_S):
            raise InterruptedError("stopped before the store was preloaded")
    at = metadata.revision()
    return Catalog(
        runs=[run.id for run in metadata.find_all(RUN_TYPE, at=at) if (run.name or "").startswith(_PRELOADED)],
        versions={
            model: [version.id for version in metadata.versions(model, at=at)] for model in model_names(tracking)
        },
    )
