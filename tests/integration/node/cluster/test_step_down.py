"""Tests of the node's disk watchdog: its probes, and how a step-down combines with the pause for low disk space."""

import pytest

from replica.driver.scheduler import Mode
from replica.node.availability import Condition
from tests.support.nodes import eventually, nodes


@pytest.mark.slow
async def test_a_pause_that_ends_does_not_end_a_step_down(tmp_path):
    async with nodes(tmp_path, sync_mode="thread") as cluster:
        await cluster.start()
        await cluster.ready()
        sick = await cluster.leader()
        availability, space = sick.engine.availability, sick.disk.storage.space
        sick.disk.writer.sync_delay_s = 2 * sick.engine.driver.options.election_timeout_max_s
        sick.engine.loop.commit(())
        await eventually(lambda: Condition.STALLED_DISK in availability, "the step-down")
        space.exhausted = lambda: "the disk is full"
        await sick.housekeeper.poll()
        assert Condition.LOW_DISK in availability
        del space.exhausted
        await sick.housekeeper.poll()
        assert Condition.LOW_DISK not in availability
        assert sick.engine.loop.scheduler.mode is Mode.SUSPENDED
        sick.disk.writer.sync_delay_s = 0.0
        await eventually(lambda: Condition.STALLED_DISK not in availability, "the end of the step-down")
        await cluster.converge()
        assert await cluster.leader() is not sick
