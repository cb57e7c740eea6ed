"""Benchmark target for the bare replication pipeline (`bench.load.pipeline`), the upper bound of the design.

It supports only puts and replies with a batch number, so its runs cannot be checked for consistency.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from bench.load.pipeline import Pipeline
from bench.results import Deployment
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets.base import SYNOD_TUNING, Digests, Target
from bench.workloads.config import Workload


class PipelineTarget(Target):
    """Three processes that do only the unavoidable work of replication."""

    rpc = "bare"
    judged = False
    lacks = SYNOD_TUNING

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        self._pipeline: Pipeline | None = None

    def describe(self) -> Deployment:
        return Deployment(
            target="bare",
            label=self.entry.label or "bare pipeline",
            replicas=3,
            durability=self.shape.durability,
            sync_mode="inline",
        )

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        if set(workload.shares) != {"write"}:
            return "the bare pipeline supports only puts"
        if faults or self.shape.topology or self.shape.replicas != 3:
            return "the bare pipeline needs three replicas, no faults and no topology"
        if self.shape.driver != "process":
            return "the bare pipeline runs only with --driver process"
        return ""

    def start(self, folder: Path) -> None:
        self._pipeline = Pipeline(str(folder), sync=self.shape.durability == "sync", own_sessions=True)
        self._pipeline.start()

    def url(self, region: str) -> str:
        assert self._pipeline is not None
        return f"127.0.0.1:{self._pipeline.port}"

    def stop(self) -> None:
        if self._pipeline is not None:
            self._pipeline.stop()

    def dead(self) -> list[str]:
        return self._pipeline.dead if self._pipeline is not None else []

    def logs(self, lines: int) -> dict[str, list[str]]:
        return {}

    def digests(self) -> Digests:
        return "not compared", "the bare pipeline has no readable state"

    def processes(self) -> dict[str, int]:
        return self._pipeline.processes if self._pipeline is not None else {}
