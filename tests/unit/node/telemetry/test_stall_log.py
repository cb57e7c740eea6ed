"""The log keeps the worst stall, and a wait counts for its cause."""

from unittest.mock import Mock

import pytest

from replica.node.telemetry import rate_limit, waits
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.metrics import NodeMetrics
from replica.node.telemetry.waits import Wait, WaitHistory


@pytest.fixture
def clock(monkeypatch):
    clock = Mock(return_value=0.0)
    for module in (rate_limit, waits):
        monkeypatch.setattr(module, "monotonic", clock)
    return clock


def test_the_rate_limit_keeps_the_worst_stall(clock):
    log = Mock()
    lag = LagMonitor(NodeMetrics(), log)
    for late_s in (0.195, 0.15, 3.0, 0.2, 4.0, 0.3):
        lag.timer_fired(late_s)
        lag.flush()
    assert log.info.call_count == 2
    clock.return_value = 5.0
    lag.flush()
    assert [call.kwargs for call in log.info.call_args_list] == [
        {"ms": 195, "omitted_before": 0},
        {"ms": 3000, "omitted_before": 1},
        {"ms": 4000, "omitted_before": 2, "ago_s": 5.0},
    ]


def test_a_pause_during_a_sync_is_not_blamed_on_the_disk(clock):
    history = WaitHistory()
    history.tick(Wait.PAUSED, 0.5, 0.25)
    clock.return_value = 3.0
    history.record(Wait.DISK, 2.9)
    assert history.split(0.0, 3.0) == {Wait.PAUSED: 3.0}, "the timer has yet to fire"
    history.tick(Wait.PAUSED, 0.5, 0.25)
    clock.return_value = 3.5
    history.record(Wait.DISK, 0.25)
    assert history.split(1.0, 3.5) == {Wait.PAUSED: 2.0, Wait.DISK: 0.25}
