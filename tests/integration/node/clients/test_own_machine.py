"""With TLS and no authentication, a replica serves only its own machine.

Each loopback address stands for a machine here. Linux gives every client the address 127.0.0.1, so the clients are on
the machine of replica 1, which is a follower.
"""

import ssl
import sys
from contextlib import asynccontextmanager

import httpx
import pytest

from deploy.security.certificates import CertificateAuthority
from replica.access.passwords import password_token
from replica.client import PermissionDenied, Unauthenticated, connect_async
from replica.node.errors import BadSecurity
from replica.rpc import Channel, RpcError, Status, TlsFiles
from replica.wire import typed as wire
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd_auth import UsersClient, cheapen_password_hashes
from tests.support.nodes import WAIT_TIMEOUT_S, eventually, free_addresses, nodes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")

REFUSAL = r"serves only its own machine.*security\.allow_anonymous"
ROOT = {"user": "root", "password": "secret"}


class Site:
    def __init__(self, cluster, authority):
        self.cluster, self.authority = cluster, authority
        self.own, self.remote = cluster.members[1][1], cluster.members[2][1]
        self.forwarder = free_addresses(1)[0].replace("127.0.0.1", "127.0.0.9")
        """An address of replica 1 at which the clients count as another machine's."""

    def connect(self, endpoints, **options):
        return connect_async(endpoints, tls_authority=self.authority, timeout_s=WAIT_TIMEOUT_S, **options)

    def channel(self, endpoint):
        return Channel(endpoint, TlsFiles(authority=self.authority))

    async def enable(self, endpoints):
        async with self.connect(endpoints) as store:
            await store.auth.add_user("root", "secret")
            await store.auth.grant_role("root", "root")
            await store.auth.enable()


@pytest.fixture
def start(tmp_path, monkeypatch):
    cheapen_password_hashes(monkeypatch)
    for module in ("access_control", "forwarding"):
        monkeypatch.setattr(f"replica.node.clients.{module}.is_loopback", lambda _: False)
    files = CertificateAuthority(tmp_path / "ca").replica(1, [f"127.0.0.{host}" for host in (1, 2, 3, 9)])
    tls = {"security.client.certificate": str(files.certificate), "security.client.key": str(files.key)}

    @asynccontextmanager
    async def start(**settings):
        async with nodes(tmp_path, 3, etcd__enabled=True, **tls, **settings) as cluster:
            for replica, (peer, client) in cluster.members.items():
                cluster.members[replica] = peer, client.replace("127.0.0.1", f"127.0.0.{replica}")
            site = Site(cluster, str(files.authority))
            await cluster.start(2, 3)
            await cluster.start(1, listeners=site.forwarder)
            await cluster.ready()
            while (leader := await cluster.leader()) is cluster.running[1]:
                await cluster.stop(1)
                await cluster.leader()
                await cluster.start(1, listeners=site.forwarder)
                await cluster.ready()
            site.remote = cluster.members[leader.config.replica][1]
            yield site

    return start


async def test_a_plain_listener_beyond_loopback_is_refused_before_the_data_directory_is_touched(tmp_path):
    async with nodes(tmp_path, 1, listen__client="0.0.0.0:0") as cluster:
        with pytest.raises(BadSecurity, match=r"listen\.client .* security\.allow_plain_text"):
            await cluster.start()
    assert not list(tmp_path.iterdir())


async def test_other_machines_are_refused_by_every_api_until_a_follower_s_machine_enables_authentication(start):
    async with start() as site, site.channel(site.remote) as channel:
        async with site.connect(site.remote) as store:
            with pytest.raises(Unauthenticated, match=REFUSAL):
                await store.put("k", "v")
        etcd = UsersClient(channel)
        for method in ("Put", "Range", "DeleteRange"):
            with pytest.raises(RpcError, match=REFUSAL):
                await etcd("", method, key=b"k")
        watch = etcd.stream("", "Watch", pb.WatchRequest(create_request={"key": b"k"}))
        assert await watch.next() is Status.PERMISSION_DENIED
        with pytest.raises(RpcError, match=REFUSAL):
            await wire.admin_stub(channel).Settings(wire.SettingsRequest())
        context = ssl.create_default_context(cafile=site.authority)
        async with httpx.AsyncClient(base_url=f"https://{site.remote}", verify=context, trust_env=False) as http:
            assert (await http.post("/v3/kv/range", json={"key": "aw=="})).status_code == 403
            for path in ("/health", "/readyz", "/metrics"):
                assert (await http.get(path)).status_code == 200

        await site.enable(site.own)
        async with site.connect(site.remote, **ROOT) as store:
            assert await store.get("k") is None
        await etcd("", "Authenticate", name="root", password="secret")
        await etcd("root", "Put", key=b"k")


@pytest.mark.heavy
async def test_a_client_that_has_all_endpoints_finds_the_replica_of_its_machine(start):
    async with start() as site:
        endpoints = ",".join(client for _, client in reversed(site.cluster.members.values()))
        async with site.connect(endpoints) as store:
            await store.put("k", "v")
            assert (await store.get("k")).value == b"v"
        await site.enable(endpoints)


@pytest.mark.heavy
async def test_disabling_authentication_locks_no_caller_out_and_ends_the_streams_of_other_machines(start):
    async with start() as site, site.channel(site.remote) as remote, site.channel(site.own) as own:
        await site.enable(site.own)
        etcd = UsersClient(remote)
        await etcd("", "Authenticate", name="root", password="secret")
        watch = etcd.stream("root", "Watch", pb.WatchRequest(create_request={"key": b"k"}))
        assert (await watch.next()).created
        with pytest.raises(RpcError, match="stays enabled"):
            await etcd("root", "AuthDisable")
        async with site.connect(site.remote, **ROOT) as store:
            with pytest.raises(PermissionDenied, match="stays enabled"):
                await store.auth.disable()
            assert (await store.auth.status()).enabled

            at_home = UsersClient(own, etcd.tokens)
            await at_home("root", "AuthDisable")
            await at_home("", "Put", key=b"k", value=b"secret")
            assert await watch.next() is Status.PERMISSION_DENIED
            leader = await site.cluster.leader()
            await eventually(lambda: all(each.credentials is None for each in leader.engine.sessions._streams), "end")


@pytest.mark.heavy
async def test_a_sick_replica_that_has_missed_the_end_of_authentication_lets_no_other_machine_in(start):
    async with start(enable_fault_injection=True) as site, site.channel(site.own) as own:
        await site.enable(site.own)
        (sick,) = (each for each in await site.cluster.followers() if each.config.replica != 1)
        await eventually(lambda: sick.engine.access.enabled, "authentication")
        login, lagging = [("authorization", f"Bearer {password_token(*ROOT.values())}")], sick.config.replica
        request = wire.InjectFaultsRequest(links=[{"peer": lagging, "blocked": True}])
        for replica in site.cluster.members.keys() - {lagging}:
            async with site.channel(site.cluster.members[replica][1]) as channel:
                await wire.admin_stub(channel).InjectFaults(request, metadata=login)
        async with site.channel(site.cluster.members[lagging][1]) as remote:
            at_home, etcd = UsersClient(own), UsersClient(remote)
            await at_home("", "Authenticate", name="root", password="secret")
            await at_home("root", "Put", key=b"k", value=b"secret")
            await eventually(lambda: sick._gateway._router._upstreams.current, "an upstream")
            await at_home("root", "AuthDisable")
            await at_home("", "Put", key=b"k", value=b"secret")
            for method in ("Range", "Put"):
                with pytest.raises(RpcError, match=REFUSAL):
                    await etcd("", method, key=b"k")
            watch = etcd.stream("", "Watch", pb.WatchRequest(create_request={"key": b"k"}))
            assert (await watch.next(), sick.engine.access.enabled) == (Status.PERMISSION_DENIED, True)


@pytest.mark.heavy
async def test_the_leader_learns_that_a_forwarded_client_is_on_another_machine(start):
    async with start() as site:
        await site.enable(site.own)
        async with site.connect(site.forwarder, **ROOT) as store:
            forwarder = site.cluster.running[1]
            with pytest.MonkeyPatch.context() as patch:  # as if the client had reported the leader as unreachable
                patch.setattr(type(forwarder.engine.access), "own_machine_only", True)
                with pytest.raises(PermissionDenied, match="stays enabled"):
                    await store.auth.disable()


@pytest.mark.heavy
async def test_a_cluster_that_allows_anonymous_clients_serves_every_machine(start):
    async with start(security__allow_anonymous=True) as site:
        await site.enable(site.remote)
        async with site.connect(site.remote, **ROOT) as store:
            await store.auth.disable()
        async with site.connect(site.remote) as store:
            await store.put("k", "v")
