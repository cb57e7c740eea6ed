"""The ``metadata`` workload as a deterministic operation sequence, and its implementation on Synod.

Runs are created in Zipfian-chosen experiments. Metrics are logged in batches to recent runs, models with an indexed
property are registered as their outputs, and the newest runs of an experiment are listed.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

import msgspec

from bench.workloads.config import load_workload
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.model import SERIAL_BITS, Artifact, Execution
from synod.metadata.objects.writer import new_object

RECENT: Final = 8
"""A caller logs to one of this many of its newest runs."""

Clock: TypeAlias = tuple[float, float]
"""A round's start (as `time.time`) and its duration in seconds."""


class Step(msgspec.Struct, frozen=True):
    """One operation."""

    kind: str
    experiment: int
    number: int
    """The operation's index in the caller's sequence."""
    recent: int
    """Selects one of the caller's newest runs."""


def metadata_mix() -> Any:
    return load_workload("metadata")


def steps(worker: int, task: int) -> Iterator[Step]:
    """Yield one caller's operations indefinitely. The first creates a run."""
    workload = metadata_mix()
    draw = random.Random(worker * 1000 + task)
    kinds, shares = list(workload.mix), list(workload.mix.values())
    experiments = range(workload.keys)
    weights = [(1 + each) ** -workload.distribution.exponent for each in experiments]
    number = 0
    while True:
        kind = draw.choices(kinds, shares)[0] if number else "create-run"
        yield Step(kind, draw.choices(experiments, weights)[0], number, draw.randrange(RECENT))
        number += 1


class RoundCounts(msgspec.Struct):
    """One worker's acknowledged operations: by kind ``within`` the round, and the objects ``made`` in total."""

    within: dict[str, int]
    made: dict[str, int]
    cpu_s: float
    """The worker's CPU time during the round."""


# --------------------------------------------------------------------------------------------------------------- Synod


async def prepare(url: str) -> None:
    """Create the types, the experiments and the shared input dataset."""
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store, actor="prepare")
        await md.define_type("Data")
        await md.define_type("Model", properties={"acc": float}, index=["acc"])
        await md.define_type("Train", kind="execution")
        await md.define_type("Experiment", kind="context")
        await md.put_artifact("Data", name="shared")
        async with md.load() as load:
            for number in range(metadata_mix().keys):
                await load.put_context("Experiment", f"{number}")


async def register(md: AsyncMetadata, run: int, experiment: int, name: str, acc: float) -> None:
    """Register a model with its output and membership edges, in one transaction."""
    serial = await md.backend.db.serial()

    async def build(txn: Any) -> None:
        of = await md.backend.types.type_in(txn, "artifact", "Model")
        made = new_object(Artifact, of, serial, name=name, uri=f"s3://models/{name}", properties={"acc": acc})
        await md.backend.writer.create(txn, of, made)
        await md.backend.writer.link(txn, "output", run, made.id)
        await md.backend.writer.link(txn, "member", made.id, experiment)

    await md.backend.db.transact("register", build)


async def create_run(md: AsyncMetadata, data: int, experiment: int, name: str) -> int:
    """Create a run with its input and membership edges, in one transaction."""
    serial = await md.backend.db.serial()

    async def build(txn: Any) -> int:
        of = await md.backend.types.type_in(txn, "execution", "Train")
        made = new_object(Execution, of, serial, name=name)
        await md.backend.writer.create(txn, of, made)
        await md.backend.writer.link(txn, "input", data, made.id, "train")
        await md.backend.writer.link(txn, "member", made.id, experiment)
        return of.number << SERIAL_BITS | serial

    return await md.backend.db.transact("create run", build)


def synod_worker(pipe: Any, url: str, worker: int, tasks: int) -> None:
    """A worker process; each of its tasks is a caller with one operation in flight."""

    async def run() -> None:
        async with connect_async(url, timeout_s=60) as store:
            md = AsyncMetadata(store, actor=f"worker {worker}")
            data = (await md.by_name("Data", "shared")).id
            contexts = [each.id async for each in md.find_all("Experiment")]
            options = metadata_mix().metadata
            callers = [(steps(worker, task), list[int](), f"{worker}/{task}") for task in range(tasks)]
            pipe.send(None)
            # Wait in a thread, so that the client's connections stay alive.
            while (clock := await asyncio.to_thread(pipe.recv)) is not None:
                begin, seconds = clock
                within, made = Counter[str](), Counter[str]()

                async def call(
                    caller: tuple[Iterator[Step], list[int], str],
                    end: float = begin + seconds,
                    within: Counter[str] = within,
                    made: Counter[str] = made,
                ) -> None:
                    source, runs, name = caller
                    for step in source:
                        run = runs[-1 - step.recent % len(runs)] if runs else 0
                        experiment = contexts[step.experiment]
                        match step.kind:
                            case "create-run":
                                runs.append(await create_run(md, data, experiment, f"{name}/{step.number}"))
                                made["runs"] += 1
                            case "log-metrics":
                                points = {f"m{each}": [(step.number, 0.5)] for each in range(options.metrics)}
                                logged = await md.log_metrics(run, points)
                                made["points"] += logged  # not around the await: other callers update the count
                            case "register-artifact":
                                await register(md, run, experiment, f"{name}/{step.number}", step.number / 1e6)
                                made["models"] += 1
                            case _:
                                await md.find("Train", f"context_id = {experiment}", order_by="-id", limit=options.page)
                        if time.time() >= end:
                            return
                        within[step.kind] += 1

                await asyncio.sleep(max(0.0, begin - time.time()))
                used = time.process_time()
                await asyncio.gather(*(call(each) for each in callers))
                pipe.send(RoundCounts(dict(within), dict(made), time.process_time() - used))

    asyncio.run(run())


async def audit(url: str) -> tuple[dict[str, int], list[str]]:
    """Count the runs, models and points, and return the consistency checker's faults."""
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store)
        report = await check(store)
        runs = models = points = 0
        async for run in md.find_all("Train", at=report.revision):
            runs += 1
            points += sum(len(curve.points) for curve in await md.curves([run], at=report.revision))
        async for _ in md.find_all("Model", at=report.revision):
            models += 1
        return {"runs": runs, "models": models, "points": points}, report.faults
