"""Whose forwarded calls a member serves, and what the JSON API does at a member that is sick or stops."""

import asyncio
import json

import httpx
import msgspec
import pytest
from msgspec.structs import replace

from deploy.security.certificates import CertificateAuthority
from replica.access.passwords import password_token
from replica.gateways.etcd import errors
from replica.gateways.etcd.admission import REQUIRE_LEADER
from replica.gateways.etcd.forwarding.protocol import FORWARD, RESUME, CallHeader, Origin, Readiness
from replica.gateways.etcd.forwarding.upstreams import Upstreams
from replica.gateways.etcd.positions import Committed, Queued
from replica.gateways.etcd.services import CallLogin
from replica.kv.auth.records import Principal, Proof
from replica.node.availability import Availability, Condition
from replica.node.maintenance import housekeeping
from replica.rpc import Channel, RpcError, Status, TlsFiles
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import StreamClient, call
from tests.support.etcd_auth import READWRITE, UsersClient, path_of, request_of
from tests.support.nodes import eventually, free_addresses, nodes


async def start_with_newcomer(cluster, member=None, newcomer=None):
    """Start a member and a replica that waits to join, each with its settings. Return the latter's client address."""
    await cluster.start(1, **member or {})
    await cluster.ready()
    cluster.members[2] = tuple(free_addresses(2))
    await cluster.start(2, bootstrap=False, join=True, **newcomer or {})
    return cluster.members[2][1]


def http_client(address):
    return httpx.AsyncClient(base_url=f"http://{address}", trust_env=False, timeout=60)


def tls_settings(ca, replica, *sides):
    files, names = ca.replica(replica, ("127.0.0.1",)), ("authority", "certificate", "key")
    return {f"security__{side}__{name}": str(getattr(files, name)) for side in sides for name in names}


async def test_a_replica_that_waits_to_join_serves_json_but_is_not_ready(tmp_path):
    async with (
        nodes(tmp_path, 1, etcd__enabled=True) as cluster,
        http_client(await start_with_newcomer(cluster)) as http,
        http.stream("POST", "/v3/watch", json={"create_request": {"key": "aw=="}}) as watch,
    ):
        await http.post("/v3/kv/put", json={"key": "aw==", "value": "dg=="})
        (item,) = (await http.post("/v3/kv/range", json={"key": "aw=="})).json()["kvs"]
        lines = watch.aiter_lines()
        assert json.loads(await anext(lines))["result"]["created"]
        assert json.loads(await anext(lines))["result"]["events"] == [{"kv": item}]
        assert Condition.JOINING.value in (await http.get("/readyz")).text
        assert (await http.post("/v3/maintenance/status")).json()["errors"] == [Condition.JOINING.value]


@pytest.mark.parametrize("level", [0, 1000], ids=["known to all", "too new"])
async def test_a_range_stream_is_forwarded_if_every_member_has_it(tmp_path, monkeypatch, level):
    monkeypatch.setattr("replica.gateways.etcd.range_stream.LEVEL_10", level)
    async with (
        nodes(tmp_path, 1, etcd__enabled=True) as cluster,
        Channel(await start_with_newcomer(cluster)) as channel,
    ):
        await call(channel, "KV/Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        stream = StreamClient(channel, "/etcdserverpb.KV/RangeStream", pb.RangeStreamResponse)
        stream.send(pb.RangeRequest(key=b"k"))
        if not level:
            assert (await stream.next()).range_response.kvs[0].key == b"k"
        assert await stream.next() is (Status.UNIMPLEMENTED if level else Status.OK)


class OutOfContact(Availability):
    """As just after a long fault or an admission, when a replica has yet to hear from the leader."""

    in_contact = property(lambda _: False, lambda *_: None)

    def clear(self, condition):
        pass


@pytest.mark.parametrize("readiness", [Readiness.ELECTING, Readiness.UNAVAILABLE], ids=["election", "lost checks"])
async def test_a_replica_that_has_long_forwarded_does_not_report_no_leader_at_once(tmp_path, monkeypatch, readiness):
    async def check(_, peer):
        return peer, readiness

    async def put():
        for _ in range(2):
            await upstreams.wait_for_check()
        async with Channel(f"127.0.0.1:{node.client_port}") as channel:
            request = pb.PutRequest(key=b"k").SerializeToString()
            await channel.unary("/etcdserverpb.KV/Put", request, metadata=(REQUIRE_LEADER,))

    monkeypatch.setattr(housekeeping, "ISOLATED_S", 1000)
    async with nodes(tmp_path, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        node = (await cluster.followers())[0]
        node.engine.availability.__class__, upstreams = OutOfContact, node._gateway._router._upstreams
        node.engine.availability.set(Condition.ISOLATED)
        await eventually(lambda: upstreams.current, "an upstream")
        monkeypatch.setattr(Upstreams, "_check", check)
        await put()
        assert bool(upstreams.current) == (readiness is Readiness.ELECTING)
        monkeypatch.setattr(housekeeping, "ISOLATED_S", 0)
        with pytest.raises(RpcError, match="no leader"):
            await put()


@pytest.mark.heavy
async def test_a_certified_newcomer_passes_its_clients_certificate_on(tmp_path):
    ca = CertificateAuthority(tmp_path / "certs")
    async with nodes(tmp_path, 1, etcd__enabled=True) as cluster:
        address = await start_with_newcomer(cluster, *(tls_settings(ca, n, "peer", "client") for n in (1, 2)))
        async with Channel(address, ca.client("ann")) as channel:
            client = UsersClient(channel)
            await client.enable()
            await client.add_user("ann", (READWRITE, b"k", b""))
            await client("", "Put", key=b"k")
            with pytest.raises(RpcError, match="permission denied"):
                await client("", "Put", key=b"other")


@pytest.mark.heavy
@pytest.mark.parametrize("case", ["weaker listener", "uncertified", "own token file"])
async def test_forwarding_bypasses_no_protection(tmp_path, case):
    ca, tokens = CertificateAuthority(tmp_path / "certs"), tmp_path / "tokens.toml"
    tokens.write_text(f'[[tokens]]\nname = "a"\nsha256 = "{"a" * 64}"\nrole = "read"\n')
    member, newcomer = {
        "weaker listener": lambda: (tls_settings(ca, 1, "peer", "client"), tls_settings(ca, 2, "peer")),
        "uncertified": lambda: (tls_settings(ca, 1, "client"), tls_settings(ca, 2, "client")),
        "own token file": lambda: ({}, {"security__tokens": str(tokens)}),
    }[case]()
    async with nodes(tmp_path, 1, etcd__enabled=True) as cluster:
        address = await start_with_newcomer(cluster, member, newcomer)
        async with Channel(address, ca.client("ann") if case == "uncertified" else None) as channel:
            with pytest.raises(RpcError, match="made a member"):
                await UsersClient(channel)("", "Put", key=b"k")
        assert cluster.running[1].engine.state.machine.revision == 0


@pytest.mark.heavy
async def test_an_uncertified_newcomer_cannot_vouch_for_a_user(tmp_path):
    login = CallLogin(Principal(Proof.CERTIFICATE, "root").encode())
    header = CallHeader(Origin("test", ()), "etcdserverpb.Maintenance/Snapshot", [], "root", "", 0, login)
    async with (
        nodes(tmp_path, 1, etcd__enabled=True) as cluster,
        Channel(await start_with_newcomer(cluster)) as channel,
    ):
        await UsersClient(channel).enable()
        metadata = cluster.running[2].links.transport.introduction()
        async with Channel(cluster.members[1][0]) as peer:
            for request, error in (
                (msgspec.msgpack.encode(header), "user name is empty"),
                (msgspec.msgpack.encode(replace(header, origin=Origin("other", ()))), "no replica of this cluster"),
                (b"\xc1", "not decode"),
            ):
                with pytest.raises(RpcError, match=error):
                    await peer.unary(FORWARD, request, metadata=metadata)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("method", "position", "error"),
    [
        ("Txn", Committed(1, (True,)), "permission denied"),
        ("Lock", Queued(7, 1), "permission denied"),
        ("Compact", Committed(1), "permission denied"),
        ("DeleteRange", Committed(99, (True,)), "cannot have reached"),
        ("DeleteRange", Committed(1, ()), "cannot have reached"),
        ("DeleteRange", Queued(7, 1), "cannot have reached"),
        ("LeaseGrant", Committed(1), "cannot have reached"),
    ],
)
async def test_a_made_up_position_gains_an_uncertified_newcomer_nothing(tmp_path, method, position, error):
    fields = {"Txn": {"success": [{"request_range": {"key": b"secret"}}]}, "DeleteRange": {"key": b"k"}}.get(method, {})
    async with (
        nodes(tmp_path, 1, etcd__enabled=True) as cluster,
        Channel(await start_with_newcomer(cluster)) as channel,
        Channel(cluster.members[1][0]) as peer,
    ):
        client = UsersClient(channel)
        await client.enable()
        await client.add_user("ann", (READWRITE, b"k", b""), password="p")
        await client("", "Authenticate", name="ann", password="p")
        await client("root", "Put", key=b"secret")
        login, token = CallLogin(Principal(Proof.CERTIFICATE, "root").encode()), [("token", client.tokens["ann"])]
        header = CallHeader(Origin("test", ()), path_of(method)[1:], token, "", "", 0, login, position)
        messages = [msgspec.msgpack.encode(header), request_of(method, **fields).SerializeToString()]
        metadata = cluster.running[2].links.transport.introduction()
        with pytest.raises(RpcError, match=error):
            await peer.stream_stream(RESUME)(iter(messages), metadata=metadata).read()


@pytest.mark.heavy
async def test_no_password_or_token_is_forwarded_from_tls_to_plain_text(tmp_path):
    ca = CertificateAuthority(tmp_path / "certs")
    settings = [tls_settings(ca, number, "client") | {"security__client__authority": ""} for number in (1, 2)]
    files = TlsFiles(authority=str(ca.client("ann").authority))
    async with (
        nodes(tmp_path, 1, etcd__enabled=True) as cluster,
        Channel(await start_with_newcomer(cluster, *settings), files) as channel,
        Channel(cluster.members[1][1], files) as direct,
    ):
        member = UsersClient(direct)
        await member.enable()
        newcomer = UsersClient(channel, member.tokens | {"basic": password_token("root", "secret")})
        with pytest.raises(RpcError, match="user name is empty"):  # the upstream's answer
            await newcomer("", "Put", key=b"k")
        for user, method, fields in (
            ("root", "Put", {"key": b"k"}),
            ("", "Authenticate", {"name": "root", "password": "secret"}),
            ("", "UserAdd", {"name": "bob", "password": "p"}),
            ("", "UserChangePassword", {"name": "ann", "password": "p"}),
            ("basic", "Range", {"key": b"k"}),
        ):
            with pytest.raises(RpcError, match=r"unavailable: .* forwards no password"):
                await newcomer(user, method, **fields)
        login = request_of("Authenticate", name="root", password="secret").SerializeToString()
        with pytest.raises(RpcError, match=errors.RETRY_ELSEWHERE.text):
            await channel.unary(path_of("Authenticate"), login, metadata=((errors.GO_CLIENT_FIELD, "3.5"),))


@pytest.mark.heavy
@pytest.mark.parametrize("replicas", [1, 3])
async def test_a_stopping_replica_answers_every_json_put_that_it_applies(tmp_path, monkeypatch, replicas):
    monkeypatch.setattr("replica.node.replica.STOP_GRACE_S", 60)  # idle connections must not use it up
    answered = []

    async def write():
        async with http_client(f"127.0.0.1:{node.client_port}") as http:
            while True:
                try:
                    answered.append((await http.post("/v3/kv/put", json={"key": "aw=="})).json()["header"])
                except httpx.TransportError:
                    return

    async with nodes(tmp_path, replicas, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        node = (await cluster.followers() or [await cluster.leader()])[0]
        writers = asyncio.gather(*(write() for _ in range(8)))
        await eventually(lambda: len(answered) > 40, "the load")
        await cluster.stop(node.config.replica)
        await writers
        await cluster.start(node.config.replica)
        await cluster.ready()
        async with Channel(f"127.0.0.1:{node.client_port}") as channel:
            assert (await UsersClient(channel)("", "Range", key=b"k")).kvs[0].version == len(answered)
