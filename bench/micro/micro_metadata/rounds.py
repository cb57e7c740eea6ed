"""Times the calls of one MLflow client on a console and on ``mlflow server``, in alternating rounds."""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from bench.micro.micro_metadata.mlflow_server import mlflow_environment
from bench.micro.micro_metadata.scale import log


class Timing(msgspec.Struct):
    """The calls of one case on one server."""

    first_s: float = 0.0
    times_s: list[float] = []
    client_cpu_s: float = 0.0
    server_cpu_s: float = 0.0

    def summary(self) -> dict[str, float]:
        """Return the first and the median latency, and the CPU time of a call, in ms."""
        return {
            "first_ms": 1000 * self.first_s,
            "median_ms": 1000 * statistics.median(self.times_s),
            "client_cpu_ms": 1000 * self.client_cpu_s / len(self.times_s),
            "server_cpu_ms": 1000 * self.server_cpu_s / len(self.times_s),
        }


def run_rounds(
    options: argparse.Namespace,
    sides: Mapping[str, tuple[str, Callable[[], Iterable[int]]]],
    directory: Path,
    *,
    cases: Mapping[str, tuple[str, int, dict[str, Any]]],
    warmed_up: Callable[[], None],
) -> tuple[dict[str, dict[str, Timing]], bool]:
    """Time each case on each side. Also returns whether the sides gave the same results.

    A case is a call of `traces_client`, its repetitions in a round, and its arguments.
    """
    timings = {case: {side: Timing() for side in sides} for case in cases}
    same = True
    command = [options.mlflow, "-P", str(Path(__file__).with_name("traces_client.py"))]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, cwd=directory, env=mlflow_environment(), stdin=pipe, stdout=pipe, text=True
    ) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        for repetition in range(options.repetitions + 1):
            if repetition == 1:
                warmed_up()
            for case, (call, calls, arguments) in cases.items():
                found = []
                for side, (url, processes) in list(sides.items())[:: 1 if repetition % 2 else -1]:
                    before = cpu_times(processes())
                    request = {"url": url, "call": call, "calls": calls, "arguments": arguments}
                    print(json.dumps(request), file=client.stdin, flush=True)
                    if not (line := client.stdout.readline()):
                        raise SystemExit(f"MLflow's client failed in {case!r} on {side}")
                    answer, timing = json.loads(line), timings[case][side]
                    found.append(answer["names"])
                    if not repetition:
                        timing.first_s = answer["times_s"][0]
                        continue
                    timing.times_s += answer["times_s"]
                    timing.client_cpu_s += answer["cpu_s"]
                    timing.server_cpu_s += sum(
                        used - before.get(pid, 0) for pid, used in cpu_times(processes()).items()
                    )
                if found[0] != found[1]:
                    log(f"the servers gave different results for {case!r}")
                    same = False
    return timings, same


def cpu_times(pids: Iterable[int]) -> dict[int, float]:
    import psutil  # an extra

    found = {}
    for pid in pids:
        with suppress(psutil.Error):
            found[pid] = sum(psutil.Process(pid).cpu_times()[:2])
    return found


def timing_table(size: str, cases: Mapping[str, Mapping[str, Mapping[str, float]]]) -> str:
    lines = [
        f"{size}; ms for each call, Synod / MLflow",
        f"{'':<26}{'median':>19}{'ratio':>7}{'first':>19}{'server CPU':>19}{'client CPU':>19}",
    ]
    for case, both in cases.items():
        own, other = both["Synod"], both["MLflow"]
        median, *rest = (
            f"{own[name]:.1f} / {other[name]:.1f}".rjust(19)
            for name in ("median_ms", "first_ms", "server_cpu_ms", "client_cpu_ms")
        )
        lines.append(f"{case:<26}{median}{other['median_ms'] / own['median_ms']:>7.1f}{''.join(rest)}")
    return "\n".join(lines)
