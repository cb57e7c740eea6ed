"""The etcd gateway's services, over gRPC and as JSON."""

import asyncio
import base64
import hashlib
import json
import socket
import subprocess
import sys

import httpx
import pytest

from replica.client import connect_async
from replica.gateways.etcd import transactions
from replica.kv.branches import BranchChooser
from replica.node.slices import SLICE_COST
from replica.rpc import Channel, RpcError, Status
from replica.wire.etcd import election_pb2 as elections
from replica.wire.etcd import lock_pb2 as locks
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.gateway_support import ALONE, get, put
from tests.support.etcd import StreamClient, call, until
from tests.support.nodes import eventually, nodes, shared_nodes

pytestmark = pytest.mark.heavy


@pytest.fixture
async def endpoint(tmp_path):
    """The address of a replica with the gateway."""
    async with nodes(tmp_path, 1, **ALONE) as cluster:
        await cluster.start()
        await cluster.ready()
        yield cluster.members[1][1]


@pytest.fixture(scope="module")
def shared_endpoint(tmp_path_factory):
    """The same, for tests that change nothing."""
    with shared_nodes(tmp_path_factory.mktemp("shared"), 1, **ALONE) as address:
        yield address


@pytest.fixture
async def channel(endpoint):
    async with Channel(endpoint) as opened:
        yield opened


async def test_any_replica_accepts_writes_and_reads_those_of_the_others(tmp_path):
    async with nodes(tmp_path, 3, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        channels = [Channel(client) for _, client in cluster.members.values()]
        for number, writer in enumerate(channels):
            await put(writer, b"k", b"%d" % number)
            for reader in channels:
                assert (await get(reader, b"k")).kvs[0].value == b"%d" % number
        for each in channels:
            await each.close()


async def test_writes_are_exactly_once_when_the_leader_is_lost(tmp_path):
    async with nodes(tmp_path, 3, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = (await cluster.leader()).config.replica
        other = next(replica for replica in cluster.members if replica != leader)
        async with Channel(cluster.members[other][1]) as channel:
            await put(channel, b"count")
            writes = [asyncio.ensure_future(put(channel, b"count")) for _ in range(50)]
            await asyncio.sleep(0)
            await cluster.stop(leader)
            await asyncio.gather(*writes)
            assert (await get(channel, b"count")).kvs[0].version == 51


async def test_a_watch_from_the_compacted_revision_receives_its_events(channel):
    for value in (b"0", b"1", b"2"):
        revision = (await put(channel, b"k", value)).header.revision
    await call(channel, "KV/Compact", pb.CompactionRequest(revision=revision - 1), pb.CompactionResponse)
    watching = StreamClient(channel)
    watching.ask(create_request=pb.WatchCreateRequest(key=b"k", start_revision=revision - 2))
    assert (await watching.next()).created
    ended = await watching.next()
    assert (ended.canceled, ended.compact_revision) == (True, revision - 1)
    watching.ask(create_request=pb.WatchCreateRequest(key=b"k", start_revision=ended.compact_revision))
    assert (await watching.next()).created
    heard = [event.kv.value for event in (await watching.next()).events]
    assert heard == [b"1", b"2"]


async def test_watches_deliver_the_requested_events_until_they_are_cancelled(channel):
    watching = StreamClient(channel)
    create = pb.WatchCreateRequest
    watching.ask(create_request=create(key=b"a", range_end=b"b", prev_kv=True))
    watching.ask(create_request=create(key=b"a1", filters=[create.NOPUT], watch_id=7))
    watching.ask(create_request=create(key=b"b", range_end=b"a"))
    assert [(each.watch_id, each.canceled) for each in [await watching.next() for _ in range(3)]] == [
        (0, False),
        (7, False),
        (-1, True),
    ]
    await put(channel, b"a1", b"x")
    received = await watching.next()
    assert (received.watch_id, received.events[0].kv.value) == (0, b"x")
    await call(channel, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"a1"), pb.DeleteRangeResponse)
    received = sorted([await watching.next(), await watching.next()], key=lambda each: each.watch_id)
    assert [each.watch_id for each in received] == [0, 7]
    assert received[0].events[0].prev_kv.value == b"x"
    watching.ask(cancel_request=pb.WatchCancelRequest(watch_id=7))
    assert (await watching.next()).canceled
    watching.ask(progress_request=pb.WatchProgressRequest())
    progress = await watching.next()
    assert (progress.watch_id, progress.header.revision) == (-1, received[0].header.revision)


async def test_a_large_revision_is_fragmented_only_on_request(endpoint, channel):
    watching = StreamClient(channel)
    for fragment in (False, True):
        watching.ask(create_request=pb.WatchCreateRequest(key=b"big", range_end=b"bih", fragment=fragment))
        assert (await watching.next()).created
    async with connect_async(endpoint) as store, store.txn() as transaction:
        for number in range(3):
            transaction.put(f"big{number}", b"x" * 900_000)
    received = {0: [], 1: []}
    while (
        sum(len(each.events) for responses in received.values() for each in responses) < 6 or received[1][-1].fragment
    ):
        response = await watching.next()
        received[response.watch_id].append(response)
    assert [len(each.events) for each in received[0]] == [3]
    assert [each.fragment for each in received[1]] == [True] * (len(received[1]) - 1) + [False]
    assert len(received[1]) > 1


async def queue_has_length(channel, count):
    """Return True if ``count`` clients hold the lock or wait for it."""
    return (await get(channel, b"l/", range_end=b"l0")).count == count


async def test_a_released_lock_goes_to_the_next_waiter(channel):
    first = await call(channel, "Lock/Lock", locks.LockRequest(name=b"l"), locks.LockResponse)
    second = asyncio.ensure_future(call(channel, "Lock/Lock", locks.LockRequest(name=b"l"), locks.LockResponse))
    await until(lambda: queue_has_length(channel, 2))
    assert not second.done()
    await call(channel, "Lock/Unlock", locks.UnlockRequest(key=first.key), locks.UnlockResponse)
    assert (await second).key != first.key


async def test_a_cancelled_waiter_leaves_the_lock_queue(channel):
    await call(channel, "Lock/Lock", locks.LockRequest(name=b"l"), locks.LockResponse)
    with pytest.raises(RpcError):
        await call(channel, "Lock/Lock", locks.LockRequest(name=b"l"), locks.LockResponse, timeout_s=0.3)
    await until(lambda: queue_has_length(channel, 1))


async def test_a_leader_proclaims_until_it_resigns(channel):
    won = await call(
        channel, "Election/Campaign", elections.CampaignRequest(name=b"e", value=b"me"), elections.CampaignResponse
    )
    request = elections.ProclaimRequest(leader=won.leader, value=b"still me")
    await call(channel, "Election/Proclaim", request, elections.ProclaimResponse)
    leader = await call(channel, "Election/Leader", elections.LeaderRequest(name=b"e"), elections.LeaderResponse)
    assert leader.kv.value == b"still me"
    observing = StreamClient(channel, "/v3electionpb.Election/Observe", elections.LeaderResponse)
    observing.send(elections.LeaderRequest(name=b"e"))
    assert (await observing.next()).kv.value == b"still me"
    await call(
        channel,
        "Election/Proclaim",
        elections.ProclaimRequest(leader=won.leader, value=b"ever"),
        elections.ProclaimResponse,
    )
    assert (await observing.next()).kv.value == b"ever"
    resign = elections.ResignRequest(leader=won.leader)
    await call(channel, "Election/Resign", resign, elections.ResignResponse)
    with pytest.raises(RpcError, match="not leader"):
        await call(channel, "Election/Proclaim", request, elections.ProclaimResponse)


async def test_generated_lease_ids_do_not_collide_with_chosen_ones(channel):
    grant = pb.LeaseGrantRequest(TTL=100)
    named = [await call(channel, "Lease/LeaseGrant", grant, pb.LeaseGrantResponse) for _ in range(5)]
    assert min(each.ID for each in named) > 1 << 20
    for lease in range(1, 10):
        await call(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=100, ID=lease), pb.LeaseGrantResponse)


async def test_protocols_without_a_total_order_are_rejected_clearly(tmp_path):
    async with nodes(tmp_path, 3, protocol__name="epaxos", etcd__enabled=True) as cluster:
        await cluster.start()
        async with Channel(cluster.members[1][1]) as channel:
            with pytest.raises(RpcError, match="orders commands per object") as refused:
                await put(channel, b"k")
            assert refused.value.status is Status.UNIMPLEMENTED


async def test_values_beyond_two_mebibytes_are_refused_as_too_large(channel):
    await put(channel, b"k", b"x" * (2 << 20))
    with pytest.raises(RpcError, match="request is too large"):
        await put(channel, b"k", b"x" * ((2 << 20) + 1))
    request = pb.TxnRequest(
        success=[pb.RequestOp(request_put=pb.PutRequest(key=b"%d" % n, value=b"x" * 900_000)) for n in range(3)]
    )
    with pytest.raises(RpcError, match="request is too large"):
        await call(channel, "KV/Txn", request, pb.TxnResponse)


async def test_a_large_transaction_read_does_not_block_the_replica(tmp_path):
    async with nodes(tmp_path, 1, **ALONE) as cluster:
        await cluster.start()
        await cluster.ready()
        async with connect_async(cluster.members[1][1]) as store:
            await asyncio.gather(*(store.put(f"{number:04}", "") for number in range(2 * SLICE_COST)))
        everything = pb.RangeRequest(key=b"\x00", range_end=b"\x00", limit=SLICE_COST + 1)
        request = pb.TxnRequest(
            compare=[pb.Compare(key=b"\x00", range_end=b"\x00", target=pb.Compare.VERSION, version=1)],
            success=[pb.RequestOp(request_range=everything)],
        )
        store = cluster.running[1]._gateway.store
        steps = BranchChooser(store.history, 2 * SLICE_COST).choose(transactions.ParsedTransaction(request).native)
        reading = asyncio.ensure_future(store.run(store.history, steps, str))
        await asyncio.sleep(0)
        assert not reading.done()
        assert await reading == (True,)
        async with Channel(cluster.members[1][1]) as channel:
            done = await call(channel, "KV/Txn", request, pb.TxnResponse)
        found = done.responses[0].response_range
        assert (len(found.kvs), found.more, found.count) == (SLICE_COST + 1, True, 2 * SLICE_COST)


async def test_the_operation_limit_includes_nested_transactions(channel):
    def nested(count):
        """Return ``count`` nested transactions, each with 31 operations that are not executed."""
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"%d" % number)) for number in range(31)]
        return [pb.RequestOp(request_txn=pb.TxnRequest(failure=puts)) for _ in range(count)]

    assert (await call(channel, "KV/Txn", pb.TxnRequest(failure=nested(1)), pb.TxnResponse)).succeeded
    with pytest.raises(RpcError, match="too many operations"):
        await call(channel, "KV/Txn", pb.TxnRequest(failure=nested(33)), pb.TxnResponse)


async def test_overlong_keys_are_rejected_on_write_and_not_found_on_read(channel):
    await put(channel, b"k" * 4096, b"x")
    with pytest.raises(RpcError, match="at most 4096 bytes"):
        await put(channel, b"k" * 4097)
    assert (await get(channel, b"k" * 4097)).count == 0
    assert (await get(channel, b"k" * 4097, range_end=b"l")).count == 0
    assert (await get(channel, b"a", range_end=b"k" * 5000)).count == 1


async def test_writes_are_rate_limited_per_client(tmp_path):
    async with nodes(tmp_path, 1, **ALONE, limits__client_operations_per_s_max=1) as cluster:
        await cluster.start()
        await cluster.ready()
        async with Channel(cluster.members[1][1]) as channel, httpx.AsyncClient() as client:
            answers = await asyncio.gather(*(put(channel, b"k") for _ in range(100)), return_exceptions=True)
            assert "too many requests" in str([each for each in answers if isinstance(each, RpcError)])
            url = f"http://{cluster.members[1][1]}/v3/kv/put"
            assert 429 in {(await client.post(url, json={"key": "aw=="})).status_code for _ in range(2)}
            await get(channel, b"k")


async def test_leases_count_as_writes_and_renewals_are_throttled(tmp_path):
    async with nodes(tmp_path, 1, **ALONE, limits__client_operations_per_s_max=5) as cluster:
        await cluster.start()
        await cluster.ready()
        async with Channel(cluster.members[1][1]) as channel:
            request = pb.LeaseGrantRequest(TTL=60, ID=7)
            granted = (call(channel, "Lease/LeaseGrant", request, pb.LeaseGrantResponse) for _ in range(100))
            answers = await asyncio.gather(*granted, return_exceptions=True)
            assert "too many requests" in str(answers)
            await asyncio.sleep(0.3)
            renewing = StreamClient(channel, "/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse)
            began = asyncio.get_running_loop().time()
            for _ in range(10):  # one at a time, because copies that wait together share a renewal
                renewing.send(pb.LeaseKeepAliveRequest(ID=7))
                assert (await renewing.next()).TTL == 60
            assert asyncio.get_running_loop().time() - began > 0.8  # five at once, and five a second


# ---------------------------------------------------------------------------------------------------------------- JSON


async def test_json_responses_match_etcds(endpoint):
    async with httpx.AsyncClient(base_url=f"http://{endpoint}") as client:
        key = base64.b64encode(b"k").decode()
        written = await client.post("/v3/kv/put", json={"key": key, "value": key, "prevKv": True})
        assert written.json()["header"]["revision"] == "2"
        found = (await client.post("/v3beta/kv/range", json={"key": key})).json()
        assert found["count"] == "1"
        assert found["kvs"][0]["value"] == key
        async with client.stream(
            "POST", "/v3/watch", json={"create_request": {"key": key, "start_revision": 2}}
        ) as watch:
            lines = aiter(watch.aiter_lines())
            assert json.loads(await anext(lines))["result"]["created"]
            assert json.loads(await anext(lines))["result"]["events"][0]["kv"]["key"] == key
        assert (await client.get("/health")).text == '{"health":"true","reason":""}'
        assert (await client.get("/version")).json()["etcdserver"].startswith("3.")
        assert "synod_ready" in (await client.get("/metrics")).text


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ('{"key":"Zm9vY"}', "base64"),
        ('{"key":"!!"}', "base64"),
        ('{"key"', "not valid JSON"),
        ('{"key":["Zm9v"]}', "unexpected list"),
        ('{"key":"Zm9v","limit":"ten"}', "invalid literal"),
        ('{"key":"Zm9v","limit":1.5}', "whole number"),
        ('{"key":"Zm9v","sort_order":"SIDEWAYS"}', "unknown enum value"),
        ("[]", "expected an object"),
        ("[" * 5000, "not valid JSON"),
        ("{}" * (1 << 20), "at most 8192 messages"),
        ('{"range_requests":1}' * 9000, "at most 8192 messages"),
        ("", "key is not provided"),
    ],
)
async def test_malformed_json_is_rejected(shared_endpoint, body, problem):
    async with httpx.AsyncClient() as client:
        refused = await client.post(f"http://{shared_endpoint}/v3/kv/range", content=body)
        assert refused.status_code == 400
        assert problem in refused.json()["message"]


class FakeTransport:
    """An asyncio transport whose client reads only when the test says so."""

    socket = None

    def __init__(self):
        self.written = b""

    def write(self, data):
        self.written += data

    def is_closing(self):
        return False

    def abort(self): ...

    def get_extra_info(self, name, default=None):
        return self.socket if name == "socket" else default


async def test_a_pipelining_client_that_does_not_read_gets_no_further_response(tmp_path):
    async with nodes(tmp_path, 1, **ALONE) as cluster:
        await cluster.start()
        await cluster.ready()
        connection, transport = cluster.running[1]._gateway.routes(), FakeTransport()
        connection.connection_made(transport)
        connection.pause_writing()
        connection.data_received(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n" * 3)
        for _ in range(100):
            await asyncio.sleep(0)
        assert transport.written.count(b"HTTP/1.1 200") == 1
        connection.resume_writing()
        await eventually(lambda: transport.written.count(b"HTTP/1.1 200") == 3, "the other answers")
        connection.connection_lost(None)


async def test_tcp_keepalive_is_enabled_to_detect_vanished_clients(tmp_path):
    async with nodes(tmp_path, 1, **ALONE) as cluster:
        await cluster.start()
        await cluster.ready()
        connection, transport = cluster.running[1]._gateway.routes(), FakeTransport()
        with socket.socket() as transport.socket:
            connection.connection_made(transport)
            assert transport.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            connection.connection_lost(None)


async def test_a_connection_serves_consecutive_requests(endpoint):
    async with httpx.AsyncClient(base_url=f"http://{endpoint}") as client:
        assert (await client.head("/health")).status_code == 200
        assert (await client.get("/nothing")).status_code == 404
        assert (await client.put("/health")).status_code == 405
        pieces = [b'{"key":', b'"aw=="}']

        async def body():
            for piece in pieces:
                yield piece

        assert (await client.post("/v3/kv/put", content=body())).status_code == 200
        assert (await client.post("/v3/kv/put", content=b"x" * (5 << 20))).status_code == 413
        assert (await client.get("/health")).status_code == 200
    host, _, port = endpoint.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n" * 3 + b"nonsense\r\n\r\n")
    answers = await reader.read()
    assert answers.count(b"HTTP/1.1 200") == 3
    assert b"HTTP/1.1 400" in answers
    writer.close()


async def test_cross_site_requests_cannot_write_to_a_store_on_loopback(tmp_path):
    async with nodes(tmp_path, 1, **ALONE, etcd__origins=["https://good.example"]) as cluster:
        await cluster.start()
        await cluster.ready()
        url = f"http://{cluster.members[1][1]}/v3/kv/put"
        async with httpx.AsyncClient() as client:
            for headers, status in (
                ({"origin": "https://evil.example"}, 403),
                ({"origin": "null"}, 403),
                ({"host": "evil.example"}, 403),
                ({"sec-fetch-site": "cross-site"}, 403),
                ({"origin": "https://good.example"}, 200),
                ({"host": "localhost:1"}, 200),
            ):
                answer = await client.post(url, json={"key": "aw=="}, headers=headers)
                assert answer.status_code == status, headers


def test_a_disabled_gateway_is_not_imported():
    program = "import sys, replica.node.replica; print(*[name for name in sys.modules if 'gateway' in name])"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert not result.stdout.split()


async def test_tokens_determine_a_clients_permissions(tmp_path):
    token = "open sesame"
    (tmp_path / "tokens.toml").write_text(
        f'[[tokens]]\nname = "reader"\nrole = "read"\nsha256 = "{hashlib.sha256(token.encode()).hexdigest()}"\n'
    )
    async with nodes(tmp_path, 1, **ALONE, security__tokens=str(tmp_path / "tokens.toml")) as cluster:
        await cluster.start()
        await eventually(lambda: cluster.running[1].housekeeper.ready, "readiness")
        async with Channel(cluster.members[1][1]) as channel:
            with pytest.raises(RpcError, match="user name is empty"):
                await get(channel, b"k")
            with pytest.raises(RpcError, match="invalid auth token"):
                await call(channel, "KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse, metadata=(("token", "x"),))
            request = pb.AuthenticateRequest(name="reader", password="guess")
            with pytest.raises(RpcError, match="authentication failed"):
                await call(channel, "Auth/Authenticate", request, pb.AuthenticateResponse)
            request = pb.AuthenticateRequest(name="reader", password=token)
            shown = (await call(channel, "Auth/Authenticate", request, pb.AuthenticateResponse)).token
            metadata = (("token", shown),)
            await call(channel, "KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse, metadata=metadata)
            with pytest.raises(RpcError, match="permission denied"):
                await call(channel, "KV/Put", pb.PutRequest(key=b"k"), pb.PutResponse, metadata=metadata)


async def test_a_stream_ends_when_its_token_is_revoked(tmp_path):
    tokens = tmp_path / "tokens.toml"
    digest = hashlib.sha256(b"sesame").hexdigest()
    tokens.write_text(f'[[tokens]]\nname = "reader"\nrole = "read"\nsha256 = "{digest}"\n')
    async with nodes(tmp_path, 1, **ALONE, security__tokens=str(tokens)) as cluster:
        await cluster.start()
        await eventually(lambda: cluster.running[1].housekeeper.ready, "readiness")
        async with Channel(cluster.members[1][1]) as channel:
            watching = StreamClient(channel, metadata=(("token", "sesame"),))
            watching.ask(create_request=pb.WatchCreateRequest(key=b"k"))
            assert (await watching.next()).created
            tokens.write_text("")
            assert await watching.next() is Status.UNAUTHENTICATED


async def test_streams_of_one_client_are_counted(tmp_path):
    async with nodes(tmp_path, 1, **ALONE, limits__client_streams_max=1) as cluster:
        await cluster.start()
        await cluster.ready()
        async with Channel(cluster.members[1][1]) as channel:
            first, second = StreamClient(channel), StreamClient(channel)
            for each in (first, second):
                each.ask(create_request=pb.WatchCreateRequest(key=b"k"))
            assert (await first.next()).created
            assert await second.next() is Status.RESOURCE_EXHAUSTED


# -------------------------------------------------------------------------------------------- leader election over JSON


class Contender:
    """Campaigns for a leader key over JSON, as programs that elect a primary do."""

    def __init__(self, client, name):
        self._client = client
        self.name = name
        self.lease = ""

    async def ask(self, path, **request):
        answer = await self._client.post(f"/v3/{path}", json=request)
        answer.raise_for_status()
        return answer.json()

    async def contend(self):
        """Create the key if it is absent, and return its holder."""
        if not self.lease:
            self.lease = (await self.ask("lease/grant", TTL=60))["ID"]
        key = encoded("service/leader")
        done = await self.ask(
            "kv/txn",
            compare=[{"target": "CREATE", "key": key, "create_revision": "0"}],
            success=[{"request_put": {"key": key, "value": encoded(self.name), "lease": self.lease}}],
            failure=[{"request_range": {"key": key}}],
        )
        if done.get("succeeded"):
            return self.name
        return base64.b64decode(done["responses"][0]["response_range"]["kvs"][0]["value"]).decode()


def encoded(text):
    return base64.b64encode(text.encode()).decode()


async def test_a_primary_elected_over_json_stays_unique_when_the_leader_dies(tmp_path):
    async with nodes(tmp_path, 3, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = (await cluster.leader()).config.replica
        one, two = (f"http://{client}" for replica, (_, client) in cluster.members.items() if replica != leader)
        async with (
            httpx.AsyncClient(base_url=one, timeout=60) as client,
            httpx.AsyncClient(base_url=two, timeout=60) as other_client,
        ):
            primary, other = Contender(client, "primary"), Contender(other_client, "other")
            assert [await primary.contend(), await other.contend()] == ["primary", "primary"]
            watch = {"create_request": {"key": encoded("service/leader")}}
            async with other_client.stream("POST", "/v3/watch", json=watch) as changes:
                lines = aiter(changes.aiter_lines())
                assert json.loads(await anext(lines))["result"]["created"]
                await cluster.stop(leader)
                renewed = await primary.ask("lease/keepalive", ID=primary.lease)
                assert renewed["result"]["TTL"] == "60"
                assert await other.contend() == "primary"
                await primary.ask("lease/revoke", ID=primary.lease)
                assert json.loads(await anext(lines))["result"]["events"][0]["type"] == "DELETE"
            assert await other.contend() == "other"


@pytest.mark.parametrize("version", [1, 2])
async def test_a_key_that_one_nested_transaction_puts_is_there_until_the_next_deletes_it(channel, version):
    if version == 2:
        await call(channel, "KV/Put", pb.PutRequest(key=b"k", value=b"old"), pb.PutResponse)
    steps = [
        pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"new")),
        pb.RequestOp(request_range=pb.RangeRequest(key=b"k")),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"k", prev_kv=True)),
    ]
    request = pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(success=[each])) for each in steps])
    done = await call(channel, "KV/Txn", request, pb.TxnResponse)
    _, read, deleted = (each.response_txn.responses[0] for each in done.responses)
    for found in (read.response_range.kvs, deleted.response_delete_range.prev_kvs):
        assert [(each.value, each.version, each.mod_revision) for each in found] == [
            (b"new", version, done.header.revision)
        ]
