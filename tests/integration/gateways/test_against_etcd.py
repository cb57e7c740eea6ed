"""Differential tests of the gateway against a real etcd. `python -m tests.integration.gateways` runs longer ones."""

import shutil
import subprocess

import httpx
import pytest

from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import (
    LAST,
    call,
    collect_watch_events,
    compact_and_watch,
    first_difference,
    running_etcd,
    watches,
)
from tests.support.nodes import nodes


def etcd_version():
    if shutil.which("etcd") is None:
        return ()
    words = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True).stdout.split()
    return tuple(int(part) for part in words[2].split("-")[0].split("."))


needs_etcd = pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed (Debian: etcd-server)")
needs_reference = pytest.mark.skipif(
    not (3, 5, 16) <= etcd_version() < (3, 6), reason="no etcd 3.5.16 or later 3.5 on the PATH (Debian 13: etcd-server)"
)


@needs_etcd
@pytest.mark.parametrize(("protocol", "seed"), [("multipaxos", 1), ("raft", 2)])
async def test_random_requests_are_answered_as_etcd_answers_them(tmp_path, protocol, seed):
    async with (
        running_etcd(tmp_path) as etcd,
        nodes(tmp_path, 3, etcd__enabled=True, protocol__name=protocol) as cluster,
    ):
        await cluster.start()
        await cluster.ready()
        ours = [client for _, client in cluster.members.values()]
        found = await first_difference(etcd, ours, seed, 200, large=True)
        assert found is None, found


@needs_etcd
@pytest.mark.parametrize("seed", [3, 13])
async def test_watches_receive_the_same_events_as_from_etcd(tmp_path, seed):
    async with running_etcd(tmp_path) as etcd, nodes(tmp_path, 1, protocol__name="null", etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        here = cluster.members[1][1]
        assert await first_difference(etcd, [here], seed, 150) is None
        for address in (etcd, here):
            async with Channel(address, keepalive_s=None) as channel:
                revision = (await call(channel, "KV/Put", LAST, pb.PutResponse)).header.revision
        requests = watches(seed, revision)
        expected = await collect_watch_events(etcd, requests)
        assert any(
            received[-1][2] for received in expected.values() if isinstance(received[-1], tuple)
        )  # some began too early
        assert await collect_watch_events(here, requests) == expected


@needs_reference
async def test_watches_across_a_compaction_receive_the_same_events_as_from_etcd(tmp_path):
    async with running_etcd(tmp_path) as etcd, nodes(tmp_path, 1, protocol__name="null", etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        deletions = 0
        for seed in range(8):
            expected = await compact_and_watch(etcd, seed)
            assert await compact_and_watch(cluster.members[1][1], seed) == expected, seed
            deletions += expected[99][1].type == expected[99][1].DELETE
        assert deletions == 4  # at the very revision of the compaction


KEY, NAME = {"key": "aw"}, {"name": "bg=="}
ROUTES = [
    *((f"kv/{name}", KEY) for name in ("put", "range", "deleterange")),
    ("kv/txn", {"success": [{"request_put": KEY}]}),
    ("kv/compaction", {"revision": 2}),
    ("kv/compaction", {"revision": 99}),
    *(("lease/grant", {"ID": lease, "TTL": 600}) for lease in (7, 7, 8)),
    *((f"{at}lease/{name}", {"ID": 7}) for name in ("timetolive", "leases", "revoke") for at in ("", "kv/")),
    ("lease/keepalive", {"ID": 8}),
    ("lock/lock", NAME | {"lease": 8}),
    ("lock/unlock", {"key": "bi84"}),
    *((f"election/{name}", NAME | {"lease": 8}) for name in ("campaign", "leader")),
    *((f"election/{name}", {}) for name in ("proclaim", "resign")),
    *((f"maintenance/{name}", {}) for name in ("alarm", "hashkv", "transfer-leadership")),
    *((f"cluster/member/{name}", {}) for name in ("list", "remove", "update", "promote")),
    *((f"auth/{name}", {}) for name in ("authenticate", "user/list", "user/get", "role/list", "role/get")),
]


@needs_reference
async def test_http_routes_and_probes_answer_with_etcds_statuses_and_fields(tmp_path):
    async def answers(address):
        found = []
        async with httpx.AsyncClient(base_url=f"http://{address}", timeout=60) as client:
            for path, body in ROUTES:
                response = await client.post(f"/v3/{path}", json=body)
                found.append((path, response.status_code, response.json().keys() - {"error"}))
            await client.post("/v3/maintenance/alarm", json={"action": "ACTIVATE", "alarm": "NOSPACE"})
            for path in (
                *("/health", "/health?exclude=NOSPACE", "/livez", "/livez?verbose", "/livez/serializable_read"),
                *("/livez/linearizable_read", "/readyz", "/readyz?verbose", "/readyz?verbose&exclude=data_corruption"),
                "/readyz/linearizable_read?verbose",
            ):
                response = await client.get(path)
                found.append((path, response.status_code, sorted(response.text.splitlines())))
        return found

    async with running_etcd(tmp_path) as etcd, nodes(tmp_path, 1, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        pairs = zip(await answers(cluster.members[1][1]), await answers(etcd), strict=True)
        assert not [(ours, theirs) for ours, theirs in pairs if ours != theirs]
