"""Tests of checkpoint scheduling."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from replica.node.config import StorageConfig
from replica.node.persistence.checkpoints import BUSY_OPERATIONS, JITTER_MIN, Checkpointer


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
        loop=SimpleNamespace(busy=False, halted=False, applier=SimpleNamespace(queue=SimpleNamespace(applied_bytes=0))),
        state=SimpleNamespace(ordered=None, checkpoint=lambda: None, machine=SimpleNamespace(gc_pending=False)),
        metrics=Mock(checkpoints=0),
        spawn=asyncio.create_task,
        started=True,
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


@pytest.mark.parametrize("learner", [False, True])
@pytest.mark.parametrize(("size", "bytes_max"), [(1000, 4_000_000), (100_000, 1_000_000)])
async def test_applied_bytes_trigger_a_checkpoint_even_while_the_log_is_stalled(learner, size, bytes_max):
    engine, disk = Mock(), Mock()
    engine.config.storage = StorageConfig(state_commit_bytes=4_000_000)
    engine.spawn.side_effect = lambda checkpoint: checkpoint.close()
    queue = engine.loop.applier.queue
    queue.applied_bytes = disk.writer.statistics.bytes = 0
    checkpointer = Checkpointer(engine, disk, lambda: (1, 1))
    while not (engine.spawn.called or engine.state.machine.commit.called):
        queue.applied_bytes += size
        assert queue.applied_bytes <= bytes_max
        if learner:
            checkpointer.applied_as_learner(1, size)
        else:
            checkpointer.applied(1)
    assert queue.applied_bytes >= JITTER_MIN * bytes_max
    checkpointer.reset()
