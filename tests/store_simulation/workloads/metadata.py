"""Trainings and promotions, through the metadata library."""

import asyncio
from itertools import pairwise
from pathlib import Path

from replica.client.errors import NotCommitted
from synod.metadata.maintenance.check import check
from synod.metadata.model.errors import RunLost, StaleRevision
from synod.metadata.store import AsyncMetadata

from .client import Workload
from .journal import require


class MetadataWorkload(Workload):
    tolerated, think_s = (RunLost, StaleRevision), 0.6

    def on_start(self):
        self._md = None

    async def open(self, store):
        if self._md is None:
            md = AsyncMetadata(store, actor="simulation")
            await md.define_type("Training", kind="execution")
            await md.define_type("Weights", kind="artifact")
            self._md = md
        return self._md


class Trainings(MetadataWorkload):
    """A run that has uploaded everything has each point and its model once. Any other has a prefix of its points."""

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._started, self._uploaded = [], {}

    async def step(self, store):
        md, name, steps = await self.open(store), self.unique().decode(), self.random.randint(1, 6)
        async with md.execution("Training", name=name, context="experiment", ttl_s=2, reclaim=True) as run:
            self._started.append(run.id)
            for step in range(steps):
                run.log_metrics({"loss": -step}, step=step)
                await asyncio.sleep(0.3)
            Path(name).write_text(name, encoding="ascii")
            await run.log_model(name, "model", aliases="candidate")
        if not run.pending:
            self._uploaded[run.id] = name, steps

    async def verify(self, store):
        md = AsyncMetadata(store, actor="simulation")
        files = [Path(version.uri).name for version in await md.versions("model")] if self._uploaded else []
        for run in self._started:
            points = [(point.step, point.value) async for point in md.metric(run, "loss")]
            require(points == [(step, -step) for step in range(len(points))], "trainings", f"run {run} has {points}")
            if run in self._uploaded:
                name, steps = self._uploaded[run]
                found = (await md.get(run)).state, len(points), files.count(name)
                require(found == ("COMPLETE", steps, 1), "trainings", f"{name} of {steps} steps: {found}")
        faults = (await check(store)).faults
        require(not faults, "trainings", faults)


class Promotions(MetadataWorkload):
    """Two tasks move an alias to new artifacts. Its history must be one chain, with each acknowledged move once."""

    concurrency, think_s = 2, 0.8

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._allowed_moves = {}

    async def step(self, store):
        md = await self.open(store)
        target = await md.put_artifact("Weights", name=self.unique().decode())
        self._allowed_moves[target.id] = {0, 1}
        try:
            await md.alias("production", target.id)
        except NotCommitted:
            self._allowed_moves[target.id] = {0}
            raise
        self._allowed_moves[target.id] = {1}

    async def verify(self, store):
        md = AsyncMetadata(store, actor="simulation")
        moves = await md.promotions("production")
        targets = [move.after for move in moves]
        require(all(new.before == old.after and not new.gap for new, old in pairwise(moves)), "promotions", moves)
        require((await md.resolve("production")).id == targets[0], "promotions", f"the alias is not at {targets[0]}")
        for target, allowed in self._allowed_moves.items():
            require(targets.count(target) in allowed, "promotions", f"{target} is not {allowed} times in {targets}")
