"""Measure what the parts of this build cost here: `synod model calibrate`.

Every constant of the model (`Calibration`) comes from a part that is run alone, with nothing of the whole around it:

==========================  =========================================================================================
constant                    from
==========================  =========================================================================================
hop, frame, byte            two real transports in two processes: one frame to and fro (`bench.micro_transport`), and
                            frames in one direction, whose sender and receiver are timed apart (t_out and t_in)
rounds, synced_rounds       a transport that sends a frame to each of two and of four others and awaits their answers,
                            all on the cores of this machine; the same where each of them, and the one that asks, syncs
                            a log first (`bench.micro_round`), and a log by itself
client, served, synced      one replica by itself, with nobody to agree with (protocol ``null``), under one client:
                            latency, and processor time of both; nothing synced, and everything; with single operations
                            and with large batches, and with batching turned off
state machine               applying runs to LMDB, commits of the state included (`bench.micro_kv`)
log                         commits of the log without syncs, few and many operations in one (`bench.micro_log`)
steps                       the protocol's own steps: a turn of a replica that was asleep; further commands and
                            operations in a turn (`steps`)
loop                        what one replica by itself spends on an operation beside its frames, its commit and its
                            steps, by turn
busy                        a replica by itself and its client again, beside as many such pairs as make more processes
                            than there are cores: processor time of both
==========================  =========================================================================================

Costs by operation, by command and by batch are separated by least squares over batches of several sizes. The runs by
which the model is judged are no part of this: none of them has one replica.

Everything is measured in several *passes*, one after the other. A constant is the median of its passes, and its spread
(largest less smallest, over the median) goes with it. What other programs keep busy meanwhile is measured as well:
beside them every constant is too large.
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
from scipy.optimize import nnls

from bench.calibration.protocol_steps import measure_steps
from bench.load import event_loop
from bench.micro import micro_kv, micro_log, micro_round, micro_transport
from bench.model.calibration import Calibration, RoundCosts, StepCosts
from bench.model.calibration_files import combine, describe_machine
from bench.model.errors import ModelError
from bench.model.synod_model import BATCH_OPERATIONS_MAX, ITERATIONS_PER_ROUND
from bench.results import RunResult, read_results, timestamp
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import ClusterShape, Experiment, HistoryOptions, Load, Suite, Sweep, TargetEntry

__all__ = [
    "PASSES",
    "calibrate",
    "measure_frames",
    "measure_pass",
    "background_cores",
]

VALUE_BYTES: Final = 128
SMALL_BYTES: Final = 128
LARGE_BYTES: Final = 32_768
DRAIN_S: Final = 0.1
"""For the last frames to arrive."""

PASSES: Final = 3
"""Passes of a calibration, unless one is told otherwise."""

BACKGROUND_SAMPLE_S: Final = 0.4
"""So long it is watched what other programs use, before each pass and at the end."""

PEERS: Final = (2, 4)
"""Those of the rounds that are measured: of three and of five replicas."""

BATCHES: Final = (1, 64, 512)
"""Operations in flight with one replica by itself."""

UNBATCHED: Final = 256
"""The same with batching turned off."""

SYNC_ROUNDS: Final = 200
"""Rounds with synced logs, of each number of replicas and size."""

Report = Callable[[str], None]

T = TypeVar("T")


def _fit_line(points: Sequence[tuple[float, float]]) -> tuple[float, float]:
    """The line through (x, y), both coefficients at least 0, by the relative error: y ≈ first + second · x."""
    x = np.array([point[0] for point in points])
    y = np.array([point[1] for point in points])
    weights = 1 / np.maximum(y, 1e-9)
    (first, second), _ = nnls(np.column_stack([weights, x * weights]), y * weights)
    return float(first), float(second)


def _fit_plane(points: Sequence[tuple[float, float, float]]) -> tuple[float, float, float]:
    """The plane through (x, y, z), as `_fit_line`: z ≈ first + second · x + third · y."""
    given = np.array(points)
    weights = 1 / np.maximum(given[:, 2], 1e-9)
    columns = np.column_stack([np.ones(len(points)), given[:, 0], given[:, 1]])
    result, _ = nnls(columns * weights[:, None], given[:, 2] * weights)
    return float(result[0]), float(result[1]), float(result[2])


# ------------------------------------------------------------------------------------------------------ the transport


def _sink_process(pipe: Connection, replica: int) -> None:
    """Take frames in and count the processor time they cost."""

    async def main() -> None:
        transport, _host = await micro_transport.connect(replica, pipe)
        while (await asyncio.to_thread(pipe.recv)) != "stop":
            pipe.send(micro_transport.cpu_time_s())
        await transport.stop()

    event_loop.run(main())


async def _one_way(pipe: Connection, seconds: float) -> tuple[float, float]:
    """Processor µs of the receiver and of the sender for one frame of one message, while it has nothing else to do."""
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
    """By the bytes of a message: the median round trip of one frame, and the processor time of one way; both in µs."""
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
    """Processor time to take in and to send a frame between two transports, in microseconds."""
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


# --------------------------------------------------------------------------------------------------------- other parts


def _single_replica_suite(load_: Load, *experiments: tuple[str, Sequence[int], Mapping[str, Any]]) -> Suite:
    """One replica that decides alone, under one client that writes: for each experiment so many in flight in turn."""
    return Suite(
        name="serving",
        repetitions=1,
        targets=[TargetEntry(target="synod", protocol="null")],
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
    """The runs of a suite by experiment and operations in flight; done in each of ``homes`` at the same time.

    Raises `ModelError`.
    """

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
                raise ModelError(f"calibration: a replica by itself could not be measured: {run.failure.reason}")
        result.append(runs)
    return result


def _batch_costs(run: RunResult) -> tuple[float, float, float]:
    """Latency, and processor time of client and replica, of a whole batch; µs."""
    batch = float(run.load["in_flight"])
    begin, end = run.measured_s
    operations = run.summary.throughput * (end - begin)
    # A generator's account covers warming up and cooling down as well.
    issued = run.summary.throughput * (end + float(run.load["cool_down_s"]))
    spent = {used.role == "generator": used.cpu_user_s + used.cpu_system_s for used in _processes(run)}
    return (
        run.summary.mean_ms * 1e3,
        spent[True] / issued * batch * 1e6,
        spent[False] / operations * batch * 1e6,
    )


def _measure_serving(seconds: float, directory: Path) -> dict[str, float]:
    """One replica that decides alone, under one client: latency and processor time by batch, synced and not."""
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


def _measure_contention(seconds: float, directory: Path, *, pairs: int) -> dict[str, float]:
    """Processor time of a client and of its one replica together, so many such pairs at work at the same time."""
    # The pairs do not begin at quite the same moment, which matters less in a longer run.
    load_ = Load(seconds=max(0.3, seconds), warm_up_s=0.5, cool_down_s=0.25)
    runs = _run_concurrently(
        _single_replica_suite(load_, ("busy", BATCHES, {})), [directory / f"busy-{pair}" for pair in range(pairs)]
    )
    costs = [(float(count), sum(_batch_costs(each["busy", count])[1:])) for each in runs for count in BATCHES]
    frame, operation = _fit_line(costs)
    return {"busy_frame_us": frame, "busy_operation_us": operation}


def _loop_overhead_us(result: Mapping[str, Any]) -> float:
    """What a replica by itself spends on a batch of one beside frames, commit and steps, by turn; µs."""
    steps = result["steps"]["null/1"].leading_turn_us
    commit = result["synced_rounds"]["1"].leading_us
    frames = result["frame_in_us"] + result["frame_out_us"]
    rest = result["node_frame_us"] + result["node_operation_us"] - result["apply_command_us"] - frames - commit - steps
    return max(0.0, float(rest)) / ITERATIONS_PER_ROUND


def _processes(run: RunResult) -> list[Any]:
    """What the generator and the replica used."""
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
            # What a turn costs whatever is in it is paid by a replica that was woken for it.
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
    """How many cores other programs keep busy while this one sleeps."""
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
    """Measure everything once, as `calibrate` does several times."""
    cores = os.cpu_count() or 1
    puts = max(4_000, int(20_000 * seconds))
    result: dict[str, Any] = {"others_cores": background_cores()}
    with tempfile.TemporaryDirectory(prefix="synod-calibrate-", dir=directory) as name:
        report("the transport between two replicas")
        result |= _measure_transport(seconds / 2)
        report("rounds of three and of five replicas")
        result["rounds"] = _measure_rounds(seconds / 2)
        report("the same with synced logs")
        result["synced_rounds"] = _measure_synced_rounds(seconds, Path(name))
        result["sync_us"] = result["synced_rounds"]["1"].answered_us[0]
        report("one replica by itself, and its client")
        result |= _measure_serving(seconds, Path(name))
        report("the state machine")
        result |= _measure_state_machine(puts, Path(name))
        report("commits of the log")
        result |= _measure_log(seconds, Path(name))
        report("the same beside another such pair")
        result |= _measure_contention(seconds, Path(name), pairs=max(2, (cores + 2) // 2))
        # What one replica by itself does of its own accord is in what it was measured to take.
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
    """Measure everything, ``passes`` times, each about a third of a minute.

    ``protocols``: the numbers of replicas for which each one's steps are measured. ``directory``: on the disk that
    counts. ``report`` is told what is being measured. Raises `ModelError`, `OSError`.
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
