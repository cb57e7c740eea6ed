"""A name with several addresses leads to a server that answers, whatever is wrong with the others."""

import asyncio
import socket
import sys
from contextlib import AsyncExitStack

import pytest
import uvloop

from deploy.drivers.base import free_ports
from deploy.security.certificates import CertificateAuthority
from replica.client import Unauthenticated, connect_async
from replica.rpc import Channel, RpcError, Server, Status, TlsFiles, dialing
from replica.rpc.dialing import Address, order_addresses
from tests.integration.node.security_support import listener
from tests.support.nodes import nodes

NAME = "store.test"

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")]


@pytest.fixture(autouse=True)
def short_delay(monkeypatch):
    monkeypatch.setattr(dialing, "ATTEMPT_DELAY_S", 0.02)


@pytest.fixture(params=[asyncio.SelectorEventLoop, uvloop.Loop], ids=["asyncio", "uvloop"])
def run(request, monkeypatch):
    """Runs a coroutine, and resolves `NAME` to the ``targets`` of its event loop."""
    look_up = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if host != NAME:
            return look_up(host, *arguments, **options)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", target) for target in runner.get_loop().targets]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr("replica.rpc.resolver.SLOW_S", 60)
    with asyncio.Runner(loop_factory=type("Loop", (request.param,), {"targets": ()})) as runner:
        yield runner.run


class Hosts(AsyncExitStack):
    """Servers of several kinds, each at one more address of `NAME`."""

    def __init__(self):
        super().__init__()
        self.calls = []
        self.stopped = []
        self.targets = asyncio.get_running_loop().targets = []

    async def serving(self, tls=None):
        server, index = Server(), len(self.targets)
        calls = self.calls

        class Echo:
            def __init__(self, call):
                self.call = call

            def message(self, data):
                calls.append(index)
                self.call.send(data)

            def half_closed(self):
                self.call.end()

            def ended(self, *_): ...
            def writable(self): ...

        server.add_stream("/test.Echo/Echo", Echo)
        self.push_async_callback(server.stop)
        self.targets.append(("127.0.0.1", await server.listen("127.0.0.1:0", tls)))

    def refusing(self):
        self.targets.append(("127.0.0.1", free_ports(1)[0]))

    def paused(self):
        """The kernel accepts connections, and no process reads them."""
        self.stopped.append(self.enter_context(socket.create_server(("127.0.0.1", 0))))
        self.targets.append(self.stopped[-1].getsockname())

    def down(self):
        """Nothing answers, because the backlog is full."""
        address = self.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0)).getsockname()
        self.enter_context(socket.create_connection(address))
        self.targets.append(address)


async def echo(tls=None, **options):
    async with Channel(f"{NAME}:1", tls, **options) as channel:
        return await channel.unary("/test.Echo/Echo", b"secret")


def server_files(authority, name, host):
    files = authority.client(name, hosts=[host])
    return TlsFiles(certificate=str(files.certificate), key=str(files.key))


@pytest.mark.parametrize("secured", [False, True], ids=["plain", "TLS"])
def test_a_call_passes_over_dead_addresses_and_reaches_one_server(run, tmp_path, secured):
    authority = CertificateAuthority(tmp_path)
    server = server_files(authority, "server", NAME) if secured else None

    async def scenario():
        async with Hosts() as hosts:
            hosts.down()
            hosts.paused()
            hosts.refusing()
            await hosts.serving(server)
            await hosts.serving(server)
            assert await echo(TlsFiles(authority=str(tmp_path / "authority.pem")) if secured else None) == b"secret"
            assert len(hosts.calls) == 1
            with hosts.stopped[0].accept()[0] as connection, connection.makefile("rb") as received:
                assert b"secret" not in received.read()  # which also shows that the connection was closed

    run(scenario())


def test_tls_verifies_the_name_at_every_address(run, tmp_path):
    authority = CertificateAuthority(tmp_path)
    trusting = TlsFiles(authority=str(tmp_path / "authority.pem"))

    async def scenario():
        async with Hosts() as hosts:
            hosts.refusing()
            await hosts.serving(server_files(authority, "by-address", "127.0.0.1"))
            with pytest.raises(RpcError) as refused:
                await echo(trusting)
            assert refused.value.status is Status.UNAUTHENTICATED
            await hosts.serving(server_files(authority, "by-name", NAME))
            await echo(trusting)
            assert hosts.calls == [2]

    run(scenario())


def test_a_name_is_resolved_again_after_a_failure(run):
    async def scenario():
        async with Hosts() as hosts, Channel(f"{NAME}:1", connect_timeout_s=0.2) as channel:
            hosts.down()
            hosts.paused()
            with pytest.raises(RpcError, match="no connection within"):
                await channel.unary("/test.Echo/Echo", b"")
            hosts.targets.clear()
            await hosts.serving()
            channel._connect_timeout_s = 30
            assert await channel.unary("/test.Echo/Echo", b"moved") == b"moved"

    run(scenario())


def test_families_alternate_and_each_connection_starts_further_on():
    a, b, c = (Address(socket.AF_INET6, (name,)) for name in "abc")
    x = Address(socket.AF_INET, ("x",))
    assert order_addresses([a, b, a, c, x]) == [a, x, b, c]
    assert order_addresses([a, b, a, c, x], 5) == [x, b, c, a]


def target_of(address):
    host, port = address.split(":")
    return host, int(port)


def test_a_client_leaves_an_address_whose_replica_answers_but_cannot_serve(run, tmp_path):
    async def scenario():
        async with nodes(tmp_path, 1) as cluster, Hosts() as hosts:
            await cluster.start()
            peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
            await cluster.join(2, peer, client)  # it is never added
            hosts.paused()
            hosts.targets += [target_of(client), target_of(cluster.members[1][1])]
            async with connect_async(f"{NAME}:1", timeout_s=30) as store:
                await store.put("key", "value")
                assert (await store.get("key")).value == b"value"

    run(scenario())


def test_a_client_without_a_certificate_is_told_so_although_an_address_is_dead(run, tmp_path):
    files = CertificateAuthority(tmp_path).replica(1, [NAME])

    async def scenario():
        async with nodes(tmp_path, 1) as cluster, Hosts() as hosts:
            await cluster.start(**listener("client", files))
            _, port = target_of(cluster.members[1][1])
            hosts.targets += [("127.0.0.2", port), ("127.0.0.1", port)]
            async with connect_async(f"{NAME}:{port}", timeout_s=30, tls_authority=str(files.authority)) as store:
                with pytest.raises(Unauthenticated, match="certificate"):
                    await store.put("key", "value")

    run(scenario())


def test_peers_find_each_other_behind_a_dead_address(run, tmp_path):
    async def scenario():
        async with nodes(tmp_path, 2) as cluster, Hosts() as hosts:
            (first, first_client), (second, second_client) = cluster.members.values()
            hosts.down()
            hosts.targets.append(target_of(second))
            await cluster.start(members=f"1={first}/{first_client},2={NAME}:1/{second_client}")
            await cluster.ready()
            assert cluster.running[1].links.transport.peers()[2].connected

    run(scenario())


def test_an_ip_address_needs_no_look_up_under_uvloop():
    class LoopWithoutResolver(pytest.importorskip("uvloop").Loop):
        async def getaddrinfo(self, *_arguments, **_options):
            raise OSError("libuv's thread pool was used")

    async def call_twice():
        server = Server()
        address = f"127.0.0.1:{await server.listen('127.0.0.1:0')}"
        for answer in ("there is no method", "Connection refused"):
            async with Channel(address) as channel:
                with pytest.raises(RpcError, match=answer):
                    await channel.unary_unary("/no/method")(b"")
            await server.stop()

    with asyncio.Runner(loop_factory=LoopWithoutResolver) as runner:
        runner.run(call_twice())
