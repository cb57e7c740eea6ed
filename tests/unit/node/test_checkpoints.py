"""Tests of checkpoint scheduling."""

import asyncio
from types import SimpleNamespace

import pytest

from replica.node.config import StorageConfig
from replica.node.persistence.checkpoints import BUSY_OPERATIONS, Checkpointer


@pytest.mark.parametrize(("operations", "intervals"), [(1, (0.75, 1)), (BUSY_OPERATIONS, (1.75, 2))])
async def test_a_busy_replica_checkpoints_later_but_within_twice_the_interval(monkeypatch, operations, intervals):
    timers = []
    monkeypatch.setattr(
        asyncio.get_running_loop(),
        "call_later",
        lambda *timer: timers.append(timer) or SimpleNamespace(cancel=lambda: None),
    )
    engine = SimpleNamespace(
        config=SimpleNamespace(storage=StorageConfig(state_commit_ms=1000)),
        loop=SimpleNamespace(busy=False, halted=False),
        state=SimpleNamespace(ordered=None, checkpoint=lambda: None, machine=SimpleNamespace(gc_pending=False)),
        metrics=SimpleNamespace(checkpoints=0),
        spawn=asyncio.create_task,
    )
    disk = SimpleNamespace(
        writer=SimpleNamespace(statistics=SimpleNamespace(bytes=0)), storage=SimpleNamespace(needs_compaction=False)
    )
    checkpointer = Checkpointer(engine, disk, lambda: (1, 1))
    while not engine.metrics.checkpoints:
        checkpointer.applied(operations)
        timers[-1][1]()
        await asyncio.sleep(0)
    monkeypatch.undo()
    assert intervals[0] <= sum(seconds for seconds, _ in timers) <= intervals[1]
