"""The helpers that `test_comparison` shares with other tests."""

from pathlib import Path

from bench.model.synod_model import Deployment as Deployed
from bench.model.synod_model import closed_loop
from bench.results import (
    Deployment,
    Latencies,
    Manifest,
    PlannedRun,
    Point,
    RunResult,
    Summary,
    encode_histogram,
    new_histogram,
    write_manifest,
    write_run,
)

from .synod_model_support import MACHINE


def a_run(in_flight: int, *, off: float = 1.0, region: str = "", **changes: object) -> RunResult:
    """Return a run that matches the prediction, with its latency multiplied by ``off``."""
    message = closed_loop(MACHINE, Deployed(protocol="multipaxos"), in_flight)
    latency_ms = message.latency_ms * off
    histogram = new_histogram()
    histogram.record_value(max(1, round(latency_ms * 1e3)))
    run = RunResult(
        id=f"load-{in_flight}",
        experiment="load",
        deployment=Deployment(target="synod", label="multipaxos", protocol="multipaxos", batch_max=512),
        point=Point(axis="load.in_flight", value=in_flight),
        workload={"writes": 1.0, "value": {"bytes": 128}},
        load={"loop": "closed", "in_flight": in_flight},
        summary=Summary(operations=100, throughput=in_flight / latency_ms * 1e3, mean_ms=latency_ms, p50_ms=latency_ms),
        latencies=[Latencies(region=region, kind="write", origin="sent", hdr=encode_histogram(histogram))],
    )
    for name, value in changes.items():
        setattr(run, name, value)
    return run


def write_results(where: Path, *runs: RunResult) -> Path:
    """Write a results directory with these runs."""
    planned = [
        PlannedRun(id=run.id, experiment=run.experiment, label=run.deployment.label, value=run.point.value)
        for run in runs
    ]
    write_manifest(where, Manifest(name="trial", planned=planned, finished="now"))
    for run in runs:
        write_run(where, run)
    return where
