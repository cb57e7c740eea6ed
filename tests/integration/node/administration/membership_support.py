"""The helpers that `test_membership` shares with other tests."""

from typing import Any

import grpc
import grpc.aio
import pytest

from replica.node.replica import Replica
from replica.wire import typed as wire


async def change(node: Replica, **request: Any) -> wire.ReplaceMemberReply:
    """Send a reconfiguration request to ``node``."""
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.client_port}") as channel:
        return await wire.admin_stub(channel).ReplaceMember(wire.ReplaceMemberRequest(**request))


async def assert_rejected(node: Replica, code: grpc.StatusCode, what: str, **request: Any) -> None:
    """Assert that the change is definitely rejected and the configuration is unchanged."""
    before = node.engine.driver.configuration
    with pytest.raises(grpc.aio.AioRpcError, match=what) as refusal:
        await change(node, **request)
    assert refusal.value.code() is code
    assert "nothing was changed" in (refusal.value.details() or "")
    assert node.engine.driver.configuration == before
