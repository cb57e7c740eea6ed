"""Benchmark target for the stub server, which replies at once and so measures the generator's maximum throughput."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from bench.results import Deployment
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets.base import SYNOD_TUNING, Digests, Target, TargetError
from bench.workloads.config import Workload
from replica.system.children import python_command

STOP_TIMEOUT_S: Final = 5.0


class StubTarget(Target):
    """One `bench.load.stub_server` process."""

    rpc = "session"
    judged = False
    lacks = SYNOD_TUNING | {"replicas", "consistency"}

    def __init__(self, entry: TargetEntry, shape: ClusterShape) -> None:
        super().__init__(entry, shape)
        self._process: subprocess.Popen[str] | None = None
        self._port = 0

    def describe(self) -> Deployment:
        label = self.entry.label or f"instant responder ({self.rpc})"
        return Deployment(target="instant", label=label, replicas=1, durability="none", version="")

    def refusal(self, workload: Workload, faults: Sequence[Mapping[str, object]]) -> str:
        if self.shape.topology or self.shape.driver != "process":
            return "the stub server runs only with --driver process, and without a topology"
        return "the stub server stores nothing" if workload.preload or faults else ""

    def start(self, folder: Path) -> None:
        self._process = subprocess.Popen(
            python_command("-m", "bench.load.stub_server", self.rpc),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise TargetError("the stub server exited during startup")
        self._port = int(line)

    def url(self, region: str) -> str:
        return f"127.0.0.1:{self._port}"

    def stop(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None
        assert process.stdout is not None
        with contextlib.suppress(BrokenPipeError):
            process.stdin.close()
        try:
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()

    def dead(self) -> list[str]:
        return ["stub server"] if self._process is not None and self._process.poll() is not None else []

    def logs(self, lines: int) -> dict[str, list[str]]:
        return {}

    def digests(self) -> Digests:
        return "not compared", "the stub server stores nothing"


class StubEtcdTarget(StubTarget):
    """The stub server for etcd's API."""

    rpc = "etcd"
