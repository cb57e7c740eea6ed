"""Adapts the analytic Synod model to the report, so that predictions appear next to measurements.

`Model` sees only a run's configuration (protocol, replicas, network, durability, batching, workload, load and leader),
never its measurements. It does not cover other systems, simulated runs, runs with faults, operations other than reads
and writes, or uncalibrated protocols.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from bench.model.calibration import Calibration
from bench.model.calibration_files import CALIBRATION, DEFAULT_FILE, describe_machine, load, reliability_warnings, store
from bench.model.errors import ModelError
from bench.model.network_latency import zone_failures_of
from bench.model.synod_model import Deployment, PredictedPoint, closed_loop, open_loop
from bench.report.views import LOAD_AXES, ExperimentView, PointView, Prediction, PredictionRow
from bench.results import RunResult
from bench.results.inputs import topology_of
from deploy.emulation.topology import Topology, TopologyError

_PLAIN_KINDS: Final = frozenset({"read", "write"})


class Model:
    """The `Predictor` for one machine's calibration."""

    def __init__(self, constants: Calibration) -> None:
        self._constants = constants

    def __call__(self, experiment: ExperimentView, /) -> Sequence[Prediction]:
        """Return the series of each target that the model covers."""
        result: list[Prediction] = []
        for label in experiment.labels:
            points = [(point, predicted) for point in experiment.of(label) if (predicted := self.of(point)) is not None]
            if not points:
                continue
            series = partial(Prediction, experiment=experiment.name, label=label)
            rates = tuple(predicted.throughput for _, predicted in points)
            latencies = tuple(predicted.latency_ms for _, predicted in points)
            if experiment.axis in LOAD_AXES and experiment.numeric:
                result.append(series(x=rates, y=latencies))
            elif experiment.numeric:
                x = tuple(float(point.value) for point, _ in points)
                result += [series(x=x, y=latencies), series(quantity="throughput", x=x, y=rates)]
                by_region = [{entry.region: entry.latency_ms for entry in predicted.regions} for _, predicted in points]
                result.extend(
                    series(region=name, x=x, y=tuple(each[name] for each in by_region))
                    for name in experiment.region_names
                    if all(name in each for each in by_region)
                )
            regions = points[0][1].regions
            if len(points) == 1 and len(regions) > 1:
                result.append(series(regions={entry.region: entry.latency_ms for entry in regions}))
        return result

    def notes(self) -> Sequence[str]:
        """Return the origin of the constants, and any warnings about them."""
        constants = self._constants
        passes = f"{constants.passes} pass{'es' if constants.passes > 1 else ''}"
        origin = f"Constants from a calibration of {constants.created or 'an unknown date'}, {passes}, on "
        origin += f"{constants.machine or 'an unknown machine'}."
        return [origin, *(f"Unreliable: {reason}." for reason in reliability_warnings(constants))]

    def of(self, point: PointView) -> PredictedPoint | None:
        """Predict one point, or return None if the model does not cover it."""
        usable = point.usable
        if not usable or point.simulated or any(run.faults for run in usable):
            return None
        run = usable[0]
        deployed = _deployment(run)
        if deployed is None:
            return None
        try:
            if run.load.get("loop") == "open":
                return _weighted(open_loop(self._constants, deployed, float(run.load["rate"])), run)
            return _weighted(closed_loop(self._constants, deployed, float(run.load["in_flight"])), run)
        except (ModelError, KeyError):
            return None

    def compared(self, experiment: ExperimentView, /) -> Sequence[PredictionRow]:
        """Return a row for each covered point, and for each of its regions if there are several."""
        result: list[PredictionRow] = []
        for point in experiment.points:
            predicted = self.of(point)
            rate = point.median(lambda run: run.summary.throughput)
            latency = point.median(lambda run: run.summary.mean_ms)
            if predicted is None or not rate or not latency:
                continue
            seen = [run.summary.mean_ms for run in point.usable]
            whole = PredictionRow(
                experiment=experiment.name,
                label=point.label,
                value=point.value,
                measured_rate=rate,
                predicted_rate=predicted.throughput,
                measured_ms=latency,
                predicted_ms=predicted.latency_ms,
                measured_ms_range=(min(seen), max(seen)) if len(seen) > 1 else None,
                limit=predicted.limit,
            )
            result.append(whole)
            measured = point.by_region()
            result.extend(
                msgspec.structs.replace(
                    whole,
                    region=entry.region,
                    measured_ms=measured[entry.region][0].mean,
                    predicted_ms=entry.latency_ms,
                    measured_ms_range=None,
                )
                for entry in predicted.regions
                if len(predicted.regions) > 1 and entry.region in measured
            )
        return result


def _weighted(predicted: PredictedPoint, run: RunResult) -> PredictedPoint:
    """Weight the regions' predicted latencies as the measured ones are."""
    latencies = {entry.region: entry.latency_ms for entry in predicted.regions}
    if not run.client_shares or not run.client_shares.keys() <= latencies.keys():
        return predicted
    mean_ms = sum(share * latencies[region] for region, share in run.client_shares.items())
    if run.load.get("clients") and run.load.get("loop") == "closed":  # the model spreads the clients evenly
        per_client = sum(share * 1e3 / latencies[region] for region, share in run.client_shares.items())
        predicted = msgspec.structs.replace(predicted, throughput=run.load["in_flight"] * per_client)
    return msgspec.structs.replace(predicted, latency_ms=mean_ms)


def _deployment(run: RunResult) -> Deployment | None:
    """Convert a run's configuration to model parameters, or return None if it is not covered."""
    if run.deployment.target != "synod" or not run.deployment.protocol:
        return None
    if not run.deployment.batching:
        return None  # in the model, concurrent operations always share iterations and syncs
    shares = _shares(run)
    if run.load.get("request") or not shares or not shares.keys() <= _PLAIN_KINDS:
        return None
    if run.deployment.protocol == "wpaxos" and run.load.get("preload_at") == "farthest":
        return None  # objects migrate for much of the run, but the model assumes a steady state
    try:
        topology = _topology(run)
    except TopologyError:
        return None  # its file is gone, or has changed
    if topology is not None and topology.limits_bandwidth:
        return None
    options = run.deployment.options
    conflict = 0.0
    if isinstance(table := run.workload.get("conflict"), dict):
        conflict = float(table.get("percent", 0.0)) / 100
    value = run.workload.get("value")
    return Deployment(
        protocol=run.deployment.protocol,
        replicas=run.deployment.replicas,
        topology=topology,
        leader=_leader(run, topology),
        durability=run.deployment.durability,
        batch_max=run.deployment.batch_max or 1,
        q2=int(options["q2"]) if "q2" in options else None,
        zone_failures=zone_failures_of(options, topology, run.deployment.replicas),
        conflict=conflict,
        clients=run.client_shares,
        locality=_locality(run),
        # Contended keys have one owner; uniformly used keys are spread over the regions.
        spread=not isinstance(run.workload.get("conflict"), dict),
        write_share=shares.get("write", 0.0),
        value_bytes=int(value.get("bytes", 128)) if isinstance(value, dict) else 128,
    )


def _locality(run: RunResult) -> float | None:
    """Return the steady-state fraction of operations on locally owned objects.

    For conflict workloads this is None, meaning all but the conflicts. With uniform access each region owns an equal
    share. With locality, a key belongs to the region with the nearest mean.
    """
    if isinstance(run.workload.get("conflict"), dict):
        return None
    regions = max(1, len(run.regions))
    if isinstance(table := run.workload.get("locality"), dict):
        deviation = float(table["deviation"])
        if table.get("kind") == "uniform":
            return min(1.0, 1 / regions / (deviation * math.sqrt(12)))
        return math.erf(0.5 / regions / (deviation * math.sqrt(2)))
    return 1 / regions


def _shares(run: RunResult) -> dict[str, float]:
    mix = run.workload.get("mix")
    if isinstance(mix, dict) and mix:
        return {str(kind): float(share) for kind, share in mix.items() if share > 0}
    writes = run.workload.get("writes")
    share = 0.5 if writes is None else float(writes)
    return {kind: part for kind, part in (("read", 1 - share), ("write", share)) if part > 0}


def _topology(run: RunResult) -> Topology | None:
    if not run.deployment.topology:
        return None
    result = topology_of(run)
    # Regions without clients do not affect latency.
    return result if result.round_trip_ms else None


def _leader(run: RunResult, topology: Topology | None) -> str | None:
    """Return leader region, or else that of the replica that served the most writes."""
    if topology is not None and run.leader in topology.regions.names:
        return run.leader
    served = {stage.replica: stage.count for stage in run.stages if stage.name == "total"}
    if topology is None or not served:
        return None
    return topology.region_of(max(served, key=lambda replica: served[replica]) - 1)


def model_of(directory: Path, given: Path | None = None) -> Model | None:
    """Return the model for a results directory, calibrated by ``given``, the directory's file, or this machine's.

    An external calibration is copied into the directory, so the report can be regenerated. Returns None if there is
    none, or if the default one is from another machine. Raises `ModelError` if a file is unusable.
    """
    kept = directory / CALIBRATION
    if given is not None:
        constants = load(given)
    elif kept.exists():
        return Model(load(kept))
    elif DEFAULT_FILE.exists():
        constants = load(DEFAULT_FILE)
        if constants.machine != describe_machine():
            return None
    else:
        return None
    store(kept, constants)
    return Model(constants)
