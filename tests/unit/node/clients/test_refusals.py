"""The log of refusals names clients, counts everything, and is bounded."""

from unittest.mock import Mock

from replica.node.clients.refusals import CLIENTS_MAX, INTERVAL_S, OTHER_CLIENTS, RefusalLog
from replica.node.telemetry.metrics import NodeMetrics


def test_each_refusal_is_counted_once_in_a_bounded_number_of_lines():
    log, metrics, now = Mock(), NodeMetrics(), [0.0]
    refusals = RefusalLog(lambda: log, metrics, lambda: now[0])
    for _ in range(3):
        for number in range(1000):
            refusals.record(f"host {number}", "/KV/Put", "too fast", operations=2)
            refusals.flush()
        now[0] += INTERVAL_S
        refusals.flush()
    lines = [call.kwargs for call in log.warning.mock_calls]
    assert (metrics.refusals, metrics.operations_refused) == (3000, 6000)
    assert sum(line["count"] for line in lines) == 3000
    assert len(lines) <= 3 * (2 * CLIENTS_MAX + 1)
    assert lines[0] == {"client": "host 0", "count": 1, "method": "KV/Put", "reason": "too fast"}
    assert lines[-1]["client"] == OTHER_CLIENTS
