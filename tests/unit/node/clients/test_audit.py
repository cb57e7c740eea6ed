"""The audit log's limit on lines."""

from unittest.mock import Mock

import pytest

from replica.node.clients.audit import DENIALS_PER_S_MAX, AuditLog


@pytest.mark.parametrize("outcome", ["refused: no", "ended early", "unknown: timed out"])
def test_calls_that_any_client_can_make_fail_do_not_hide_one_that_took_effect(outcome):
    log = Mock()
    audit = AuditLog(lambda: log, Mock(), lambda: 0.0)
    for _ in range(2 * DENIALS_PER_S_MAX):
        audit.record_call("user ann", "Defragment", {}, outcome)
    audit.record_call("user root", "Reconfigure", {}, "done")
    assert [call.kwargs["outcome"] for call in log.info.mock_calls] == [outcome] * DENIALS_PER_S_MAX + ["done"]
