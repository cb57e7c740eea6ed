"""Forwarding of writes from a gateway to the leader, and access control on the peer listener."""

import asyncio
import ssl

import httpx
import pytest

from deploy.security.certificates import CertificateAuthority
from replica.client import PermissionDenied, connect_async
from replica.rpc import Channel, Status, TlsFiles
from replica.transport.links import PeerLink
from replica.wire import typed as wire
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.forwarding_support import QueueReceiver
from tests.integration.node.administration.membership_support import change
from tests.integration.node.security_support import client_tls, start
from tests.support.etcd import call
from tests.support.nodes import nodes

pytestmark = pytest.mark.heavy


async def test_writes_reach_the_leader_over_tls_and_only_peers_may_attach(tmp_path):
    authority = CertificateAuthority(tmp_path / "certs")
    mine = authority.client("app")
    files = TlsFiles(certificate=str(mine.certificate), key=str(mine.key), authority=str(mine.authority))
    context = ssl.create_default_context(cafile=str(mine.authority))
    context.load_cert_chain(mine.certificate, mine.key)
    async with nodes(tmp_path, etcd__enabled=True) as cluster:
        await start(cluster, authority)
        await cluster.ready()
        for peer, client in cluster.members.values():
            async with Channel(client, files) as channel:
                await call(channel, "KV/Put", pb.PutRequest(key=b"k", value=b"v"), pb.PutResponse)
                found = await call(channel, "KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse)
                assert found.count == 1
            async with httpx.AsyncClient(verify=context) as browser:
                assert (await browser.get(f"https://{client}/health")).status_code == 200
            context.set_alpn_protocols(["h2", "http/1.1"])
            host, _, port = client.rpartition(":")
            _, writer = await asyncio.open_connection(host, int(port), ssl=context)
            assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
            writer.close()
            async with connect_async(peer, **client_tls(mine)) as store:
                with pytest.raises(PermissionDenied, match="only members"):
                    await store.put("k", "w")


async def test_without_tls_a_peer_is_identified_by_its_data_directory(tmp_path):
    async with nodes(tmp_path, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        for peer, _ in cluster.members.values():
            async with connect_async(peer) as store:
                with pytest.raises(PermissionDenied, match="only members"):
                    await store.put("k", "w")


async def test_a_removed_replica_loses_its_open_streams(tmp_path):
    async with nodes(tmp_path, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        leader, (gone, *_) = await cluster.leader(), await cluster.followers()
        async with gone.links.transport.channel(leader.config.replica, message_bytes_max=1 << 20) as channel:
            received = asyncio.Queue()
            stream = channel.open(
                wire.method_path(wire.SESSION, "Attach"),
                QueueReceiver(received),
                metadata=gone.links.transport.introduction(),
            )
            hello = wire.Hello(wire_version=wire.WIRE_VERSION, nonce=b"n" * 16, client="gateway")
            stream.send(wire.ClientFrame(hello=hello).SerializeToString())
            assert wire.ServerFrame.FromString(await received.get()).HasField("welcome")
            await change(leader, remove=gone.config.replica)
            while isinstance(end := await received.get(), bytes):
                pass
            assert end is Status.PERMISSION_DENIED


async def test_a_follower_is_paced_only_until_it_serves_reads(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.consensus.leader.read_requests.READER_S", 3600)
    async with nodes(tmp_path, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        paced = []
        monkeypatch.setattr(PeerLink, "flush_paced", lambda link, _: (paced.append(link.peer), link.flush()))

        async def put_at(replica):
            async with Channel(cluster.members[replica.config.replica][1]) as channel:
                await call(channel, "KV/Put", pb.PutRequest(key=b"k"), pb.PutResponse)

        async def paced_under_load():
            paced.clear()
            for _ in range(20):
                await put_at(await cluster.leader())
            return set(paced)

        assert await paced_under_load()
        for follower in await cluster.followers():
            await put_at(follower)
        assert await paced_under_load()
        for follower in await cluster.followers():
            async with Channel(cluster.members[follower.config.replica][1]) as channel:
                await call(channel, "KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse)
        assert not await paced_under_load()
