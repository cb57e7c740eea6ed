"""Revocation, streams, leases and logins through etcd's API."""

import time
from contextlib import asynccontextmanager

import httpx
import pytest

from replica.access.passwords import hash_token
from replica.client import connect_async
from replica.gateways.etcd import admission
from replica.node.clients.password_checks import FAILURES_MAX
from replica.node.maintenance import housekeeping
from replica.node.peers.features import FeatureGate
from replica.rpc import Channel, RpcError, Status
from replica.transport import LinkFault
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd_auth import READ, READWRITE, WRITE, UsersClient, request_of
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy

APP = {"key": b"app/", "range_end": b"app0"}
KEY, LOG = {"key": b"app/k"}, {"key": b"log"}


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(admission, "TOKEN_CHECK_INTERVAL_S", 0.02)


@asynccontextmanager
async def leader_client(tmp_path, count=1, **settings):
    async with nodes(tmp_path, count, etcd__enabled=True, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with Channel(f"127.0.0.1:{leader.client_port}") as channel:
            client = UsersClient(channel)
            client.cluster, client.node = cluster, leader
            yield client


async def secure(client):
    await client.enable()
    await client.add_user("ann", (READWRITE, b"app/", b"app0"), (WRITE, b"log", b""), (READ, b"doc", b""), password="p")
    await client("", "Authenticate", name="ann", password="p")


@pytest.fixture
async def client(tmp_path):
    async with leader_client(tmp_path) as client:
        await secure(client)
        yield client


async def watch(client, user, **create):
    stream = client.stream(user, "Watch", pb.WatchRequest(create_request=create))
    assert not (await stream.next()).canceled
    return stream


def denied():
    return pytest.raises(RpcError, match="permission denied")


@pytest.mark.parametrize("reads", ["read-index", "log"])
async def test_a_replica_that_has_missed_a_change_obeys_it(tmp_path, monkeypatch, reads):
    monkeypatch.setattr("replica.gateways.store.REQUEST_TIMEOUT_S", 60)
    monkeypatch.setattr("replica.node.cluster.auth_client.CATCH_UP_TIMEOUT_S", 60)
    monkeypatch.setattr(housekeeping, "ISOLATED_S", 60)
    requests = [
        ("Range", KEY),
        ("Range", APP),
        ("Put", KEY),
        ("Put", KEY | {"ignore_value": True}),
        ("DeleteRange", APP),
        ("Txn", {"compare": [KEY], "success": [{"request_put": KEY}]}),
        ("Txn", {"success": [{"request_put": LOG}, {"request_range": APP}]}),
        ("LeaseTimeToLive", {"ID": 7, "keys": True}),
        ("LeaseRevoke", {"ID": 7}),
    ]
    async with leader_client(tmp_path, 3, reads=reads) as client:
        await secure(client)
        await client("ann", "LeaseGrant", ID=7, TTL=600)
        revision = (await client("ann", "Put", **KEY, lease=7)).header.revision
        follower = (await client.cluster.followers())[0]
        async with Channel(f"127.0.0.1:{follower.client_port}") as channel:
            behind = UsersClient(channel, client.tokens)
            await behind("ann", "Range", **KEY)
            await follower.engine.loop.quiesce()
            try:
                await client("root", "RoleRevokePermission", role="ann", **APP)
                await client("", "Authenticate", name="root", password="secret")
                calls = [behind.stream("ann", name, request_of(name, **fields)) for name, fields in requests]
                newcomer = behind.stream("root", "Range", pb.RangeRequest(**KEY))
                await behind("", "MemberList")  # the calls before it have arrived
                assert follower.engine.access.state.changes < client.node.engine.access.state.changes
            finally:
                follower.engine.loop.resume()
            assert [await call.next() for call in calls] == [Status.PERMISSION_DENIED] * len(calls)
            assert (await newcomer.next()).header.revision == revision


@pytest.mark.parametrize("enabled_again", [False, True])
async def test_a_replica_that_has_missed_auth_disable_obeys_it(tmp_path, monkeypatch, enabled_again):
    monkeypatch.setattr("replica.gateways.store.REQUEST_TIMEOUT_S", 60)
    monkeypatch.setattr("replica.node.cluster.auth_client.CATCH_UP_TIMEOUT_S", 60)
    monkeypatch.setattr(housekeeping, "ISOLATED_S", 60)
    requests = [("Put", KEY), ("Txn", {"success": [{"request_put": KEY}]}), ("LeaseGrant", {"TTL": 600})]
    async with leader_client(tmp_path, 3) as client:
        await secure(client)
        follower = (await client.cluster.followers())[0]
        async with Channel(f"127.0.0.1:{follower.client_port}") as channel:
            behind = UsersClient(channel, client.tokens)
            await behind("ann", "Range", **KEY)
            await follower.engine.loop.quiesce()
            try:
                await client("root", "AuthDisable")
                if enabled_again:
                    await client("", "AuthEnable")
                    await client("", "Authenticate", name="root", password="secret")
                calls = [behind.stream("ann", name, request_of(name, **fields)) for name, fields in requests]
                await behind("", "MemberList")  # the calls before it have arrived
            finally:
                follower.engine.loop.resume()
            responses = [await call.next() for call in calls]
        failures = [response for response in responses if isinstance(response, Status)]
        versions = [item.version for item in (await client("root", "Range", **KEY)).kvs]
        assert (failures, versions) == (([Status.UNAUTHENTICATED] * 3, []) if enabled_again else ([], [2]))


async def test_a_replica_that_is_cut_off_ends_its_streams(tmp_path, monkeypatch):
    async with leader_client(tmp_path, 3) as client:
        await secure(client)
        renewals = client.stream("ann", "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
        assert (await renewals.next()).ID == 7
        events = await watch(client, "ann", **APP)
        monkeypatch.setattr(housekeeping, "ISOLATED_S", 0)
        for node in client.cluster.running.values():
            node.links.transport.set_faults({peer: LinkFault(blocked=True) for peer in client.cluster.members})
        assert [await renewals.next(), await events.next()] == [Status.UNAVAILABLE] * 2
        with pytest.raises(RpcError, match="no leader"):
            await client("ann", "Range", **KEY, serializable=True)
        with pytest.raises(RpcError, match="synod: ") as login:  # one of etcd's texts would close a Go client's watches
            await client("", "Authenticate", name="ann", password="p")
        assert login.value.status is Status.UNAVAILABLE


async def test_enabling_authentication_ends_anonymous_streams(tmp_path):
    async with leader_client(tmp_path) as client:
        events = await watch(client, "", **APP)
        await client.enable()
        await client("root", "Put", **KEY)
        assert await events.next() is Status.UNAVAILABLE  # so that its client logs in, and opens it again


async def test_a_revoked_permission_ends_only_the_calls_that_need_it(client):
    events = await watch(client, "ann", **APP, watch_id=1)
    events.ask(create_request={"key": b"doc", "watch_id": 2})
    assert (await events.next()).created
    held = await client("root", "Lock", name=b"app/lock")
    observer = client.stream("ann", "Observe", request_of("Observe", name=b"app/lock"))
    assert (await observer.next()).kv.key == held.key
    waiter = client.stream("ann", "Lock", request_of("Lock", name=b"app/lock"))
    _, queued = [(await events.next()).events[0].kv.key for _ in range(2)]

    await client("root", "RoleRevokePermission", role="ann", **APP)
    await client("root", "Unlock", key=held.key)
    await client("root", "Put", key=b"doc")
    canceled = await events.next()
    assert (canceled.watch_id, canceled.canceled, len(canceled.events)) == (1, True, 0)
    assert (await events.next()).events[0].kv.key == b"doc"
    assert [await observer.next(), await waiter.next()] == [Status.PERMISSION_DENIED] * 2
    await eventually(lambda: client.node._gateway.store.history.latest(queued) is None, "the waiter leaving the queue")


async def test_a_stream_outlives_its_login_token_but_not_the_password(client, monkeypatch):
    events = await watch(client, "ann", **APP)
    monkeypatch.setattr(client.node.engine.access, "_wall", lambda: time.time() + client.node.config.etcd.login_ttl_s)
    with pytest.raises(RpcError, match="invalid auth token"):
        await client("ann", "Range", **KEY)
    await client("", "Authenticate", name="root", password="secret")
    await client("root", "Put", **KEY)
    assert (await events.next()).events
    await client("root", "UserChangePassword", name="ann", password="new")
    assert await events.next() is Status.UNAUTHENTICATED


@pytest.mark.parametrize("ending", ["logout", "revocation", "eviction"])
async def test_a_stream_ends_with_its_login_unless_that_was_evicted(client, monkeypatch, ending):
    events, login = await watch(client, "ann", **APP), client.tokens["ann"]
    await client("", "Authenticate", name="ann", password="p")
    others = await watch(client, "ann", **APP)
    token = login if ending == "logout" else client.tokens["root"]
    async with connect_async(f"127.0.0.1:{client.node.client_port}", token=token, timeout_s=60) as store:
        if ending == "logout":
            await store.auth.logout()
        elif ending == "revocation":
            await store.auth.revoke_digest(hash_token(login))
        else:
            monkeypatch.setattr("replica.kv.auth.changes.LOGINS_MAX", 1)
            await client("", "Authenticate", name="ann", password="p")
            assert hash_token(login) not in client.node.engine.access.state.logins
    await client("root", "Put", **KEY)
    assert (await others.next()).events
    response = await events.next()
    assert (response is Status.UNAUTHENTICATED or response.canceled) == (ending != "eviction")


async def test_transactions_are_checked_where_etcd_does_not_check_them(client):
    await client("root", "LeaseGrant", ID=7, TTL=600)
    revision = (await client("root", "Put", **LOG)).header.revision
    await client("root", "Put", key=b"foreign", lease=7)
    for operation in (
        {"request_txn": {"success": [{"request_range": LOG}]}},
        {"request_txn": {"compare": [LOG]}},
        {"request_txn": {"failure": [{"request_put": {"key": b"doc"}}]}},
        {"request_put": LOG | {"prev_kv": True}},
        {"request_put": LOG | {"ignore_value": True}},
        {"request_put": KEY | {"lease": 7}},
    ):
        with denied():
            await client("ann", "Txn", success=[operation])
    allowed = [{"request_put": LOG}, {"request_range": APP | {"revision": revision}}]
    assert (await client("ann", "Txn", success=allowed)).header.revision == revision + 2


async def test_a_watch_without_an_end_needs_more_than_its_first_key(client):
    response = await client.outcome("ann", pb.WatchRequest(create_request=KEY | {"range_end": b"\x00"}))
    assert "permission denied" in response.cancel_reason


async def test_a_user_that_may_write_kubernetes_compaction_key_may_compact(client):
    revision = (await client("ann", "Put", **KEY)).header.revision
    with denied():
        await client("ann", "Compact", revision=revision)
    await client("root", "RoleGrantPermission", name="ann", perm={"permType": WRITE, "key": b"compact_rev_key"})
    await client("ann", "Compact", revision=revision)
    with pytest.raises(RpcError, match="compacted"):
        await client("ann", "Compact", revision=revision)


async def test_logins_are_limited_and_counted_and_denials_are_audited(client, monkeypatch):
    access, audited = client.node.engine.access, []
    monkeypatch.setattr(access.audit_log, "record_denial", lambda caller, *_, **__: audited.append(caller))
    now = time.monotonic()
    monkeypatch.setattr(access.passwords, "_clock", lambda: now)
    for method, fields in (("Range", LOG), ("Put", {"key": b"doc"}), ("UserList", {})):
        with denied():
            await client("ann", method, **fields)
    assert audited == ["user ann"] * 3
    for attempt in range(FAILURES_MAX + 1):
        with pytest.raises(RpcError, match=r"authentication failed|too many wrong passwords"):
            await client("", "Authenticate", name="ann", password=str(attempt))
    with pytest.raises(RpcError, match="too many wrong passwords"):
        await client("", "Authenticate", name="ann", password="p")
    labels = {"grpc_method": "Authenticate", "grpc_service": "etcdserverpb.Auth", "grpc_type": "unary"}
    registry = client.node.engine.metrics.registry
    assert registry.get_sample_value("grpc_server_handled_total", labels | {"grpc_code": "OK"}) == 2


async def test_unusable_users_and_permissions_are_rejected(client):
    for method, fields, problem in (
        ("UserAdd", {"name": "x" * 256}, "nothing was changed"),
        ("UserAdd", {"name": "x", "hashedPassword": "JDJh"}, "send the password itself"),
        ("RoleGrantPermission", {"name": "ann", "perm": {"permType": 9, "key": b"k"}}, "invalid auth management"),
    ):
        with pytest.raises(RpcError, match=problem):
            await client("root", method, **fields)
    await client("root", "UserAdd", name="empty")
    with pytest.raises(RpcError, match="authentication failed"):
        await client("", "Authenticate", name="empty")
    assert (await client("root", "UserList")).users == ["ann", "empty", "root"]


@pytest.fixture
async def with_tokens(tmp_path):
    (tmp_path / "tokens.toml").write_text(
        "".join(
            f'[[tokens]]\nname = "{name}"\nsha256 = "{hash_token(name)}"\nrole = "write"\nprefixes = ["{prefix}"]\n'
            for name, prefix in (("app", "app/"), ("all", ""))
        )
    )
    async with leader_client(
        tmp_path, security__tokens=str(tmp_path / "tokens.toml"), etcd__public_metrics=True
    ) as client:
        client.tokens.update(app="app", all="all")
        yield client


async def test_a_prefix_token_inspects_and_revokes_a_lease_if_it_may_access_all_its_keys(with_tokens):
    client = with_tokens
    await client("app", "LeaseGrant", ID=7, TTL=600)
    await client("app", "Put", **KEY, lease=7)
    await client("all", "Put", **LOG, lease=7)
    for method, fields in (("LeaseTimeToLive", {"keys": True}), ("LeaseRevoke", {})):
        with denied():
            await client("app", method, ID=7, **fields)
    await client("all", "DeleteRange", **LOG)
    assert (await client("app", "LeaseTimeToLive", ID=7, keys=True)).keys == [b"app/k"]
    await client("app", "LeaseRevoke", ID=7)
    assert not (await client("app", "Range", **KEY)).kvs


async def test_patroni_lists_the_members_before_it_logs_in_and_with_an_outdated_token(with_tokens):
    url = f"http://127.0.0.1:{with_tokens.node.client_port}"
    async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as http:
        for headers in ({}, {"authorization": "outdated"}):
            listed = await http.post("/v3/cluster/member/list", json={}, headers=headers)
            assert listed.json()["members"][0]["clientURLs"] == [url]
        assert (await http.post("/v3/auth/authenticate", json={"name": "app", "password": "app"})).json()["token"]
        assert (await http.get("/metrics")).is_success  # by etcd.public_metrics


async def test_a_leader_that_is_last_to_learn_of_level_3_accepts_a_gateways_writes(client, monkeypatch):
    monkeypatch.setattr(client.node.engine.features, "check", FeatureGate(1).check)
    await client("ann", "DeleteRange", **KEY)
    with denied():
        await client("ann", "DeleteRange", key=b"doc")
