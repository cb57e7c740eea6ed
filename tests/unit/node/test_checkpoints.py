"""When the state is committed."""

import asyncio
from types import SimpleNamespace

import pytest

from replica.node.config import StorageConfig
from replica.node.persistence.checkpoints import BUSY_OPERATIONS, Checkpointer


@pytest.mark.parametrize(("operations", "intervals"), [(1, (0.75, 1)), (BUSY_OPERATIONS, (1.75, 2))])
async def test_a_replica_that_applies_much_commits_later_but_within_twice_the_interval(
    monkeypatch, operations, intervals
):
    timers = []
    monkeypatch.setattr(
        asyncio.get_running_loop(),
        "call_later",
        lambda *timer: timers.append(timer) or SimpleNamespace(cancel=lambda: None),
    )
    replica = SimpleNamespace(
        config=SimpleNamespace(storage=StorageConfig(state_commit_ms=1000)),
        writer=SimpleNamespace(statistics=SimpleNamespace(bytes=0)),
        loop=SimpleNamespace(busy=False, halted=False),
        machine=SimpleNamespace(commit=lambda: None, scavenging=False),
        metrics=SimpleNamespace(state_commits=0),
        storage=SimpleNamespace(wasteful=False),
        spawn=asyncio.create_task,
    )
    commits = Checkpointer(replica, lambda: (1, 1))
    while not replica.metrics.state_commits:
        commits.applied(operations)
        timers[-1][1]()
        await asyncio.sleep(0)
    monkeypatch.undo()
    assert intervals[0] <= sum(seconds for seconds, _ in timers) <= intervals[1]
