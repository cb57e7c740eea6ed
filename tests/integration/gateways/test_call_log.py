"""Every method of both APIs is counted and logged when it is refused, and audited if it is administrative."""

import asyncio
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from unittest.mock import Mock

import grpc
import httpx
import pytest
from click.testing import CliRunner
from google.protobuf.message_factory import GetMessageClass

from replica.client import connect_async
from replica.node.administration.guard import READ_ONLY_METHODS
from replica.node.telemetry.health_state import Check
from replica.rpc import Channel, RpcError
from replica.wire.etcd import rpc_pb2 as pb
from replica.wire.v1 import admin_pb2
from synod.cli import main
from tests.support.etcd_auth import METHODS, UsersClient, request_of
from tests.support.nodes import admin, eventually, nodes

pytestmark = pytest.mark.heavy

WRITES = {
    *("Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke"),
    *("Lock", "Unlock", "Campaign", "Proclaim", "Resign"),
}
ADMINISTRATIVE = {
    *("Compact", "Defragment", "MoveLeader", "Snapshot", "Alarm"),
    *("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"),
}
CHANGES_OF_ACCESS = {
    *("AuthEnable", "AuthDisable", "UserAdd", "UserDelete", "UserChangePassword", "UserGrantRole", "UserRevokeRole"),
    *("RoleAdd", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission"),
}
FIELDS = {
    "Put": {"key": b"k"},
    "Alarm": {"action": "DEACTIVATE", "alarm": "NOSPACE"},
    "Lock": {"name": b"lock"},
    "Campaign": {"name": b"election"},
    "Watch": {"create_request": {"key": b"k"}},
    "UserAdd": {"name": "ann"},
    "RoleAdd": {"name": "role"},
    "RoleGrantPermission": {"name": "role", "perm": {"key": b"k"}},
    **{name: {"name": "missing"} for name in ("UserDelete", "UserChangePassword")},
    **{name: {"role": "missing"} for name in ("RoleDelete", "RoleRevokePermission")},
    "UserGrantRole": {"user": "ann", "role": "role"},
    "UserRevokeRole": {"name": "ann", "role": "role"},
}


@asynccontextmanager
async def served(tmp_path, **settings):
    async with nodes(tmp_path, 1, etcd__enabled=True, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        node, address = cluster.running[1], cluster.members[1][1]
        log = node.engine.log = Mock()
        async with Channel(address) as channel:
            yield SimpleNamespace(node=node, address=address, log=log, etcd=UsersClient(channel))


def take_lines(log, event):
    lines = [call.kwargs for call in log.mock_calls if call.args == (event,)]
    log.reset_mock()
    return lines


async def call(client, name):
    request = request_of(name, **FIELDS.get(name, {}))
    if not METHODS[name].server_streaming:
        with suppress(RpcError):
            await client.send("", name, request)
        return
    stream = client.stream("", name, request)
    while hasattr(await stream.next(), "blob"):
        pass
    stream.cancel()


async def test_each_administrative_call_has_one_audit_line(tmp_path):
    async with served(tmp_path) as scene:
        await scene.etcd("", "Campaign", name=b"")  # so that an observer gets a response
        counts = {}
        for name in METHODS:
            await call(scene.etcd, name)
            counts[name] = len(take_lines(scene.log, "audit"))
        assert counts == {name: int(name in ADMINISTRATIVE | CHANGES_OF_ACCESS) for name in METHODS}
        await scene.etcd("", "Alarm")
        async with connect_async(scene.address) as store:
            await store.compact(1)
        assert take_lines(scene.log, "audit") == [
            {"action": "Compact", "by": "host ipv4:127.0.0.1", "request": {"revision": 1}, "outcome": "done"}
        ]
        async with admin(scene.node) as stub:
            for method in admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods:
                with suppress(grpc.RpcError):
                    reply = getattr(stub, method.name)(GetMessageClass(method.input_type)())
                    _ = [chunk async for chunk in reply] if method.server_streaming else await reply
                only_reads = method.name in {*READ_ONLY_METHODS, "Settings"}
                actions = [line["action"] for line in take_lines(scene.log, "audit")]
                assert actions == ([] if only_reads else [method.name])


async def test_an_audit_line_does_not_grow_with_its_request(tmp_path):
    async with served(tmp_path) as scene:
        with pytest.raises(RpcError, match="nothing was changed"):
            await scene.etcd("", "MemberAdd", peerURLs=["http://" + "h" * 1_000_000])
        (line,) = take_lines(scene.log, "audit")
        assert len(str(line)) < 4096
        assert (line["action"], line["outcome"][:8]) == ("MemberAdd", "refused:")


async def test_each_refusal_is_counted_and_names_its_client(tmp_path):
    limits = {"limits__client_operations_per_s_max": 1, "limits__watches_max": 1}
    async with served(tmp_path, **limits) as scene:
        engine, metrics = scene.node.engine, scene.node.engine.metrics
        await scene.etcd("", "Campaign", name=b"")
        now = engine.sessions.callers._clock()
        engine.sessions.callers._clock = lambda: now  # nothing is refilled
        engine.sessions.callers.allow_unary_write({}, "ipv4:127.0.0.1:1", None)
        refused = {}
        for name in sorted(METHODS.keys() - {"Watch", "Observe"}):
            before = metrics.refusals, metrics.operations_refused
            await call(scene.etcd, name)
            refused[name] = metrics.refusals - before[0], metrics.operations_refused - before[1]
        assert refused == {name: (1, 1) if name in WRITES else (0, 0) for name in refused}

        watches = [scene.etcd.stream("", "Watch", pb.WatchRequest(create_request={"key": b"k"})) for _ in range(2)]
        await eventually(lambda: metrics.refusals == len(WRITES) + 1, "the second watch's refusal")
        async with httpx.AsyncClient(trust_env=False) as http:
            assert (await http.post(f"http://{scene.address}/v3/kv/put", json={"key": "aw=="})).status_code == 429
        assert metrics.refusals == len(WRITES) + 2
        async with connect_async(scene.address) as store:
            put = asyncio.ensure_future(store.put("k", ""))
            await eventually(lambda: metrics.refusals > len(WRITES) + 2, "the native client's refusal")
            put.cancel()
        watches[0].cancel()
        engine.flush_logs(force=True)
        lines = take_lines(scene.log, "requests refused")
        assert {line["client"] for line in lines} == {"host ipv4:127.0.0.1"}
        assert sum(line["count"] for line in lines) == metrics.refusals
        assert "limits.client_operations_per_s_max" in lines[0]["reason"]


@pytest.mark.parametrize("cause", ["disk", "alarm"])
async def test_a_store_that_refuses_writes_says_so_and_stays_ready(tmp_path, cause):
    async with served(tmp_path) as scene:
        engine = scene.node.engine
        await scene.etcd("", "DeleteRange", key=b"k")  # the gateway opens its session
        assert not engine.health.levels()[Check.WRITES]
        if cause == "disk":
            engine.availability.space.pretend_full = True
        else:
            await scene.etcd("", "Alarm", action="ACTIVATE", alarm="NOSPACE")
        await eventually(lambda: engine.health.levels()[Check.WRITES] == 1, "the health check")
        with pytest.raises(RpcError, match="space exceeded"):
            await scene.etcd("", "Put", key=b"k")
        assert (engine.metrics.refusals, len(take_lines(scene.log, "requests refused"))) == (1, 1)
        assert engine.metrics.operations_refused == 1
        status = await asyncio.to_thread(CliRunner().invoke, main, ["status", "--endpoints", scene.address])
        assert (status.exit_code, "\nCRITICAL: the store refuses writes" in status.output) == (0, True)


@pytest.mark.parametrize("name", ["MemberAdd", "MemberUpdate"])
@pytest.mark.parametrize("url", ["https://me:s3cr3t@db4:2380", "https://me:s3/cr@3t@db4:2380", "me:s3cr3t@db4:2380"])
async def test_an_audit_line_omits_the_password_of_a_peer_url(tmp_path, name, url):
    async with served(tmp_path) as scene:
        with pytest.raises(RpcError, match="nothing was changed"):
            await scene.etcd("", name, peerURLs=[url], **({"ID": 1} if name == "MemberUpdate" else {}))
        (line,) = take_lines(scene.log, "audit")
        assert line["request"]["peerURLs"][0].endswith("db4:2380")
        assert "s3" not in str(line)
