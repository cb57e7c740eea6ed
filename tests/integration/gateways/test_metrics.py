"""The series that etcd's dashboard and alert rules query follow what a cluster does."""

import pytest

from replica.rpc import Channel, RpcError
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.gateway_support import put
from tests.support.etcd import StreamClient, call
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy

MAP_BYTES = 200 << 20
PUT = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Put", "grpc_type": "unary"}
WATCH = {"grpc_service": "etcdserverpb.Watch", "grpc_method": "Watch", "grpc_type": "bidi_stream"}


async def test_calls_traffic_keys_and_peers_are_counted(tmp_path):
    async with nodes(tmp_path, etcd__enabled=True, storage__state_map_bytes=MAP_BYTES) as cluster:
        await cluster.start()
        await cluster.ready()
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        peer = {"To": str(follower.config.replica)}

        def total(name, **labels):
            leader.housekeeper.refresh_gauges()
            samples = (sample for family in leader.engine.metrics.registry.collect() for sample in family.samples)
            return sum(each.value for each in samples if each.name == name and labels.items() <= each.labels.items())

        def open_watches():
            return total("grpc_server_started_total", **WATCH) - total("grpc_server_handled_total", **WATCH)

        async with Channel(cluster.members[leader.config.replica][1]) as channel:
            for key in (b"a", b"b", b"c", b"a"):
                await put(channel, key, bytes(10_000))
            await call(channel, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"b"), pb.DeleteRangeResponse)
            with pytest.raises(RpcError):
                await put(channel, b"")
            await call(channel, "KV/Range", pb.RangeRequest(key=b"a"), pb.RangeResponse)
            watch = StreamClient(channel)
            await eventually(lambda: open_watches() == 1, "the open stream is counted")
            watch.cancel()
            await eventually(lambda: open_watches() == 0, "its end is counted")

        assert total("grpc_server_handled_total", grpc_code="Canceled", **WATCH) == 1
        assert total("grpc_server_handled_total", grpc_code="OK", **PUT) == 4
        assert total("grpc_server_handled_total", grpc_code="InvalidArgument", **PUT) == 1
        assert total("grpc_server_started_total", **PUT) == total("grpc_server_handling_seconds_count", **PUT) == 5
        assert total("etcd_debugging_mvcc_keys_total") == 2
        assert total("etcd_network_client_grpc_received_bytes_total") // 10_000 == 4
        assert total("etcd_network_client_grpc_sent_bytes_total") // 10_000 == 1
        assert total("etcd_server_quota_backend_bytes") == int(0.85 * MAP_BYTES)
        await eventually(lambda: total("etcd_network_peer_sent_bytes_total", **peer) > 40_000, "the peer has the keys")
        await eventually(lambda: total("etcd_network_peer_round_trip_time_seconds_count", **peer), "a probe returns")
        await eventually(lambda: total("etcd_disk_backend_commit_duration_seconds_count"), "a checkpoint is timed")
        await cluster.stop(follower.config.replica)
        await eventually(lambda: total("etcd_network_peer_sent_failures_total", **peer), "messages are dropped")
