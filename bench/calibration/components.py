"""Measures the analytic model's constants by microbenchmarks of each component: `synod model calibrate`.

Every constant of `Calibration` comes from a component that runs in isolation:

- *hop, frame, byte*: two real transports in two processes. Round trips of one frame (`bench.micro.micro_transport`),
  and one-way frames with sender and receiver timed separately (t_out and t_in).
- *rounds, synced_rounds*: a transport sends a frame to two or four peers on this machine and awaits the replies; the
  same with every process syncing a log first (`bench.micro.micro_round`); and a log alone.
- *client, served, synced*: latency and CPU time of one client and a single replica (protocol ``null``), with and
  without fsync, with single operations, with large batches and with one operation per command.
- *wake*: what that replica's latency gains beyond the link's delay if its client is in another region.
- *state machine*: applying batches to LMDB, including state commits (`bench.micro.micro_kv`).
- *log*: unsynced log commits of few and of many operations (`bench.micro.micro_log`).
- *steps*: a protocol step with cold caches, and each further command and operation in it (`protocol_steps`).
- *loop*: the rest of a single replica's CPU time per iteration, after frames, commit and protocol steps.
- *busy*: CPU time of a client and a single replica, with enough such pairs running to oversubscribe the cores.

Per-operation, per-command and per-batch costs are separated by least squares over several batch sizes. Nothing comes
from the runs that validate the model, which all have several replicas.

Everything is measured in several *passes*. A constant is the median of its passes, stored with its spread (the range
divided by the median). Background load, which inflates every constant, is measured too.
"""

from __future__ import annotations

import asyncio
import math
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, TypeVar

import numpy as np
import psutil
from msgspec.structs import replace
from scipy.optimize import nnls

from bench.calibration.protocol_steps import measure_steps
from bench.load import event_loop
from bench.micro import micro_kv, micro_log, micro_round, micro_transport
from bench.model.calibration import SLOW_LINK_MS, Calibration, RoundCosts, StepCosts
from bench.model.calibration_files import combine, describe_machine
from bench.model.errors import ModelError
from bench.model.synod_model import BATCH_OPERATIONS_MAX, ITERATIONS_PER_ROUND
from bench.results import RunResult, read_results, timestamp
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import ClusterShape, Experiment, HistoryOptions, Load, Suite, Sweep, TargetEntry

VALUE_BYTES: Final = 128
SMALL_BYTES: Final = 128
LARGE_BYTES: Final = 32_768
DRAIN_S: Final = 0.1
"""Time for the last frames to arrive."""

PASSES: Final = 3

BACKGROUND_SAMPLE_S: Final = 0.4
"""How long background load is sampled, before and after each pass."""

PEERS: Final = (2, 4)
"""Peers per round, for clusters of three and five replicas."""

BATCHES: Final = (1, 64, 512)
"""Operations in flight against a single replica."""

UNBATCHED: Final = 256
"""Operations in flight when each is a command of its own."""

SYNC_ROUNDS: Final = 200
"""Rounds with synced logs, per cluster size and value size."""

Report = Callable[[str], None]

T = TypeVar("T")


def _fit_line(points: Sequence[tuple[float, float]]) -> tuple[float, float]:
    """Fit y ≈ first + second · x with non-negative coefficients, minimizing the relative error."""
    x = np.array([point[0] for point in points])
    y = np.array([point[1] for point in points])
    weights = 1 / np.maximum(y, 1e-9)
    (first, second), _ = nnls(np.column_stack([weights, x * weights]), y * weights)
    return float(first), float(second)


def _fit_plane(points: Sequence[tuple[float, float, float]]) -> tuple[float, float, float]:
    """Fit z ≈ first + second · x + third · y in the same way as `_fit_line`."""
    given = np.array(points)
    weights = 1 / np.maximum(given[:, 2], 1e-9)
    columns = np.column_stack([np.ones(len(points)), given[:, 0], given[:, 1]])
    result, _ = nnls(columns * weights[:, None], given[:, 2] * weights)
    return float(result[0]), float(result[1]), float(result[2])


# ------------------------------------------------------------------------------------------------------ the transport


def _sink_process(pipe: Connection, replica: int) -> None:
    """Receive frames, and report this process's CPU time on request."""

    async def main() -> None:
        transport, _host = await micro_transport.connect(replica, pipe)
        while (await asyncio.to_thread(pipe.recv)) != "stop":
            pipe.send(micro_transport.cpu_time_s())
        await transport.stop()

    event_loop.run(main())


async def _one_way(pipe: Connection, seconds: float) -> tuple[float, float]:
    """Return the receiver's and the sender's CPU µs per single-message frame."""
    transport, _host = await micro_transport.connect(micro_transport.DRIVER, pipe)

    async def receiver() -> float:
        pipe.send("report")
        answer: float = await asyncio.to_thread(pipe.recv)
        return answer

    await receiver()
    data = bytes(SMALL_BYTES)
    counters = transport.peers()[micro_transport.BOUNCER].counters
    frames, taken, spent = counters.frames, await receiver(), micro_transport.cpu_time_s()
    until = time.perf_counter() + seconds
    while time.perf_counter() < until:
        transport.send((micro_transport.BOUNCER,), data)
        await transport.flush()
    spent = micro_transport.cpu_time_s() - spent
    frames = counters.frames - frames
    await asyncio.sleep(DRAIN_S)
    taken = await receiver() - taken
    pipe.send("stop")
    await transport.stop()
    return taken / frames * 1e6, spent / frames * 1e6


async def _round_trips(pipe: Connection, seconds: float) -> dict[int, tuple[float, float]]:
    """Return, by message size, the median round trip and the one-way CPU time of a frame, in µs."""
    transport, host = await micro_transport.connect(micro_transport.DRIVER, pipe)

    async def other() -> float:
        pipe.send("report")
        answer: tuple[float, list[int]] = await asyncio.to_thread(pipe.recv)
        return answer[0]

    await other()
    result = {}
    for size in (SMALL_BYTES, LARGE_BYTES):
        await micro_transport.bounce(transport, host, 1, size, seconds / 10)
        before = await other() + micro_transport.cpu_time_s()
        times = await micro_transport.bounce(transport, host, 1, size, seconds)
        spent = await other() + micro_transport.cpu_time_s() - before
        result[size] = statistics.median(times) * 1e6, spent / (2 * len(times)) * 1e6
    pipe.send("stop")
    await transport.stop()
    return result


def _run_with_peer(
    target: Callable[[Connection, int], None], main: Callable[[Connection], Coroutine[Any, Any, T]]
) -> T:
    """Run ``main`` here and ``target`` in another process, with a pipe between them."""
    with micro_transport.peer_processes(1, target) as (pipe,):
        result: T = event_loop.run(main(pipe))
    return result


def measure_frames(seconds: float) -> tuple[float, float]:
    """Return the CPU µs to receive and to send one frame."""
    return _run_with_peer(_sink_process, lambda pipe: _one_way(pipe, seconds))


def _measure_transport(seconds: float) -> dict[str, float]:
    trips = _run_with_peer(micro_transport.bouncing_process, lambda pipe: _round_trips(pipe, seconds))
    (small_us, small_work), (_, large_work) = trips[SMALL_BYTES], trips[LARGE_BYTES]
    frame_in, frame_out = measure_frames(seconds)
    return {
        "hop_us": small_us / 2,
        "frame_in_us": frame_in,
        "frame_out_us": frame_out,
        "byte_us": max(0.0, (large_work - small_work) / (LARGE_BYTES - SMALL_BYTES)),
    }


# ----------------------------------------------------------------------------------------------------- other components


def _single_replica_suite(
    load_: Load, *experiments: tuple[str, Sequence[int], Mapping[str, Any]], protocol: str = "null"
) -> Suite:
    """Return a write-only suite for one replica, in which each experiment sweeps the operations in flight."""
    return Suite(
        name="serving",
        repetitions=1,
        targets=[TargetEntry(target="synod", protocol=protocol)],
        experiments=[
            Experiment(
                name=name,
                workload="writes",
                changes={"value.bytes": VALUE_BYTES},
                sweep=Sweep(axis="load.in_flight", values=list(counts)),
                load=load_,
                cluster=ClusterShape(replicas=1, **cluster),
                history=HistoryOptions(fraction=0.0),
            )
            for name, counts, cluster in experiments
        ],
    )


def _run_concurrently(suite: Suite, directories: Sequence[Path]) -> list[dict[tuple[str, int], RunResult]]:
    """Run ``suite`` in all ``directories`` at once; index the runs by experiment and load. Raises `ModelError`."""

    async def all_at_once() -> None:
        await asyncio.gather(
            *(
                run_suite(suite, Settings(directory=directory, ceilings=False), SilentProgress())
                for directory in directories
            )
        )

    asyncio.run(all_at_once())
    result = []
    for directory in directories:
        runs = {(run.experiment, run.load["in_flight"]): run for run in read_results(directory).runs}
        for run in runs.values():
            if run.failure is not None:
                raise ModelError(f"calibration: the single-replica run failed: {run.failure.reason}")
        result.append(runs)
    return result


def _batch_costs(run: RunResult) -> tuple[float, float, float]:
    """Return the latency, client CPU time and replica CPU time of one batch, in µs."""
    batch = float(run.load["in_flight"])
    begin, end = run.measured_s
    operations = run.summary.throughput * (end - begin)
    # A generator's CPU time includes warm-up and cool-down.
    issued = run.summary.throughput * (end + float(run.load["cool_down_s"]))
    spent = {used.role == "generator": used.cpu_user_s + used.cpu_system_s for used in _processes(run)}
    return (
        run.summary.mean_ms * 1e3,
        spent[True] / issued * batch * 1e6,
        spent[False] / operations * batch * 1e6,
    )


def _measure_serving(seconds: float, directory: Path) -> dict[str, float]:
    """Measure latency and CPU time by batch size for a single replica, with and without fsync."""
    load_ = Load(seconds=max(0.3, seconds / 2), warm_up_s=0.3, cool_down_s=0.05)
    suite = _single_replica_suite(
        load_,
        ("synced", BATCHES, {}),
        ("unbatched", (UNBATCHED,), {"batch_max": 1}),
        ("unsynced", BATCHES, {"durability": "none"}),
    )
    (runs,) = _run_concurrently(suite, [directory / "serving"])
    result = {}
    for experiment_name, names in (("synced", ("synced", "client", "node")), ("unsynced", ("served", "", ""))):
        measured = [(float(count), _batch_costs(runs[experiment_name, count])) for count in BATCHES]
        for index, name in enumerate(names):
            if name:
                frame, operation = _fit_line([(batch, costs[index]) for batch, costs in measured])
                result[f"{name}_frame_us"], result[f"{name}_operation_us"] = frame, operation
    latency, _, node = _batch_costs(runs["unbatched", UNBATCHED])
    for name, constant, whole in (("synced", "served", latency), ("node", "node", node)):
        alone = result[f"{name}_frame_us"] + UNBATCHED * result[f"{name}_operation_us"]
        result[f"{constant}_command_us"] = max(0.0, (whole - alone) / (UNBATCHED - 1))
    return result


def _measure_wake_us(seconds: float, directory: Path) -> float:
    """Return the time that a slow link adds to each of the two messages of a single write, beyond its delay."""
    (pings := directory / "slow-link.csv").write_text(f"near,far,{SLOW_LINK_MS}\n", encoding="utf-8")
    load_ = Load(seconds=max(0.3, seconds), warm_up_s=0.3, cool_down_s=0.05, clients={"far": 1.0})
    far = _single_replica_suite(load_, ("wake", (1,), {"topology": str(pings)}), protocol="multipaxos")
    near = _single_replica_suite(replace(load_, clients={}), ("wake", (1,), {}), protocol="multipaxos")
    far_ms, near_ms = (
        _run_concurrently(each, [directory / name])[0]["wake", 1].summary.mean_ms
        for name, each in (("far", far), ("near", near))
    )
    return max(0.0, far_ms - SLOW_LINK_MS - near_ms) * 1e3 / 2


def _measure_contention(seconds: float, directory: Path, *, pairs: int) -> dict[str, float]:
    """Measure the CPU time of a client and a single replica while ``pairs`` such pairs run at once."""
    # The pairs start at slightly different times, which matters less in a longer run.
    load_ = Load(seconds=max(0.3, seconds), warm_up_s=0.5, cool_down_s=0.25)
    runs = _run_concurrently(
        _single_replica_suite(load_, ("busy", BATCHES, {})), [directory / f"busy-{pair}" for pair in range(pairs)]
    )
    costs = [(float(count), sum(_batch_costs(each["busy", count])[1:])) for each in runs for count in BATCHES]
    frame, operation = _fit_line(costs)
    return {"busy_frame_us": frame, "busy_operation_us": operation}


def _loop_overhead_us(result: Mapping[str, Any]) -> float:
    """Return a single replica's CPU µs per iteration, excluding frames, commit and protocol steps."""
    steps = result["steps"]["null/1"].leading_turn_us
    commit = result["synced_rounds"]["1"].leading_us
    frames = result["frame_in_us"] + result["frame_out_us"]
    rest = result["node_frame_us"] + result["node_operation_us"] - result["apply_command_us"] - frames - commit - steps
    return max(0.0, float(rest)) / ITERATIONS_PER_ROUND


def _processes(run: RunResult) -> list[Any]:
    """Return the resource usage of the generator and the replica."""
    return [used for used in run.resources if used.role == "generator" or used.replica]


def _measure_state_machine(puts: int, directory: Path) -> dict[str, float]:
    measured = micro_kv.Measurement(micro_kv.Load(puts=puts, keys=1_000, value_bytes=VALUE_BYTES), directory)
    measured.round()
    costs = measured.costs()

    def of(step: str, name: str = "") -> list[tuple[float, float]]:
        return [(cost.batch, cost.us * cost.batch) for cost in costs if cost.step == step and cost.store == name]

    command, operation = _fit_line(of("apply", "lmdb"))
    return {"apply_command_us": command, "apply_operation_us": operation}


def _measure_log(seconds: float, directory: Path) -> dict[str, Any]:
    bytes_of = {operations: operations * (VALUE_BYTES + 16) for operations in (1, 64, BATCH_OPERATIONS_MAX)}
    series = {operations: micro_log.CommitSeries(directory, "none", 1, size) for operations, size in bytes_of.items()}
    for _ in range(4):
        for each in series.values():
            each.run(seconds / 8)
    unsynced = _fit_line([(operations - 1, each.finish().median_us) for operations, each in series.items()])
    return {"unsynced_us": unsynced[0], "log_operation_us": unsynced[1]}


def _measure_rounds(seconds: float) -> dict[str, RoundCosts]:
    result = {}
    for peers in PEERS:
        measured = micro_transport.measure_round(peers, seconds=seconds, size=SMALL_BYTES)
        result[str(peers + 1)] = RoundCosts(
            answered_us=measured.answered_us, leading_us=measured.leading_us, following_us=measured.following_us
        )
    return result


def _measure_synced_rounds(seconds: float, directory: Path) -> dict[str, RoundCosts]:
    result = {}
    for peers in (0, *PEERS):
        small, large = micro_round.measure_synced_round(
            directory,
            peers,
            rounds=max(5, round(SYNC_ROUNDS * min(1.0, seconds))),
            sizes=tuple(operations * (VALUE_BYTES + 16) for operations in (1, BATCH_OPERATIONS_MAX)),
        )
        more = statistics.fmean(large.answered_us) - statistics.fmean(small.answered_us)
        result[str(peers + 1)] = RoundCosts(
            answered_us=small.answered_us,
            operation_us=max(0.0, more / (BATCH_OPERATIONS_MAX - 1)),
            leading_us=small.leading_us,
            following_us=small.following_us,
            leading_operation_us=max(0.0, large.leading_us - small.leading_us) / (BATCH_OPERATIONS_MAX - 1),
            following_operation_us=max(0.0, large.following_us - small.following_us) / (BATCH_OPERATIONS_MAX - 1),
        )
    return result


def _measure_protocols(protocols: Mapping[str, Iterable[int]], iterations: int, report: Report) -> dict[str, StepCosts]:
    result = {}
    for protocol, counts in protocols.items():
        for replicas in counts:
            report(f"the steps of {protocol} with {replicas} replica(s)")
            leading, following = [], []
            for batch, commands_per_step in ((1, 1), (64, 1), (BATCH_OPERATIONS_MAX, 1), (1, 16), (1, 64)):
                few = max(20, iterations // commands_per_step)
                cost = measure_steps(
                    protocol,
                    replicas,
                    batch=batch,
                    commands_per_step=commands_per_step,
                    value_bytes=VALUE_BYTES,
                    iterations=few,
                )
                point = (float(commands_per_step - 1), float(batch * commands_per_step - 1))
                leading.append((*point, cost.leading_us))
                following.append((*point, cost.following_us))
            lead = _fit_plane(leading)
            follow = _fit_plane(following) if replicas > 1 else (0.0, 0.0, 0.0)
            # The fixed cost of a step is paid by a replica that has just woken up.
            cold_cost = measure_steps(
                protocol, replicas, value_bytes=VALUE_BYTES, iterations=max(10, iterations // 3), cold=True
            )
            result[f"{protocol}/{replicas}"] = StepCosts(
                leading_turn_us=max(lead[0], cold_cost.leading_us),
                leading_command_us=lead[1],
                leading_operation_us=lead[2],
                following_turn_us=max(follow[0], cold_cost.following_us),
                following_command_us=follow[1],
                following_operation_us=follow[2],
            )
    return result


def background_cores(seconds: float = BACKGROUND_SAMPLE_S) -> float:
    """Return how many cores other programs keep busy while this one sleeps."""
    before = psutil.cpu_times()
    time.sleep(seconds)
    after = psutil.cpu_times()

    def idle(times: Any) -> float:
        return float(times.idle + getattr(times, "iowait", 0.0))

    passed = sum(after) - sum(before)
    if passed <= 0:
        return 0.0
    return max(0.0, 1 - (idle(after) - idle(before)) / passed) * (os.cpu_count() or 1)


def measure_pass(
    protocols: Mapping[str, Iterable[int]],
    *,
    directory: Path | None = None,
    seconds: float = 1.0,
    report: Report = lambda _text: None,
) -> Calibration:
    """Measure every constant once."""
    cores = os.cpu_count() or 1
    puts = max(4_000, int(20_000 * seconds))
    result: dict[str, Any] = {"others_cores": background_cores()}
    with tempfile.TemporaryDirectory(prefix="synod-calibrate-", dir=directory) as name:
        report("the transport between two replicas")
        result |= _measure_transport(seconds / 2)
        report("rounds of three and of five replicas")
        result["rounds"] = _measure_rounds(seconds / 2)
        report("rounds with synced logs")
        result["synced_rounds"] = _measure_synced_rounds(seconds, Path(name))
        result["sync_us"] = result["synced_rounds"]["1"].answered_us[0]
        report("a single replica and its client")
        result |= _measure_serving(seconds, Path(name))
        report("a client in another region")
        result["wake_us"] = _measure_wake_us(seconds, Path(name))
        report("the state machine")
        result |= _measure_state_machine(puts, Path(name))
        report("log commits")
        result |= _measure_log(seconds, Path(name))
        report("CPU contention")
        result |= _measure_contention(seconds, Path(name), pairs=max(2, (cores + 2) // 2))
        # The null protocol's steps are part of the single-replica measurements, so the model needs them too.
        result["steps"] = _measure_protocols({**protocols, "null": (1,)}, max(60, int(200 * seconds)), report)
        result["loop_us"] = _loop_overhead_us(result)
    result["others_cores"] = (result["others_cores"] + background_cores()) / 2
    return Calibration(created=timestamp(), machine=describe_machine(), cores=cores, value_bytes=VALUE_BYTES, **result)


def calibrate(
    protocols: Mapping[str, Iterable[int]],
    *,
    directory: Path | None = None,
    seconds: float = 1.0,
    passes: int = PASSES,
    report: Report = lambda _text: None,
) -> Calibration:
    """Measure every constant ``passes`` times, at about 20 seconds per pass.

    ``protocols`` maps each protocol to the cluster sizes to measure. ``directory`` must be on the disk of interest.
    ``report`` receives progress messages. Raises `ModelError` or `OSError`.
    """
    if not math.isfinite(seconds) or seconds <= 0:
        raise ModelError(f"seconds: {seconds:g} is not above 0")
    if passes < 1:
        raise ModelError(f"passes: {passes} is not a positive number")
    return combine(
        [
            measure_pass(
                protocols,
                directory=directory,
                seconds=seconds,
                report=lambda text, number=number: report(f"{text} ({number + 1}/{passes})"),  # type: ignore[misc]
            )
            for number in range(passes)
        ]
    )
