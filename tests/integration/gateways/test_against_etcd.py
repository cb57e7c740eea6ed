"""Differential tests of the gateway against a real etcd. `python -m tests.integration.gateways` runs longer ones."""

import asyncio
import os
import shutil
import subprocess
from collections import Counter
from contextlib import AsyncExitStack
from itertools import cycle, islice

import httpx
import pytest

from replica.client import connect_async
from replica.kv.features import LEVEL_5, LEVEL_7, SUPPORTED_LEVEL
from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.against_etcd_support import needs_etcd
from tests.support.etcd import (
    LAST,
    call,
    collect_watch_events,
    compact_and_watch,
    first_difference,
    running_etcd,
    watches,
)
from tests.support.etcd_auth import AuthRequests, UsersClient, cheapen_password_hashes
from tests.support.nodes import eventually, nodes
from tests.support.releases import imitate_release


def etcd_version():
    if shutil.which("etcd") is None:
        return ()
    words = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True).stdout.split()
    return tuple(int(part) for part in words[2].split("-")[0].split("."))


REPORTED_VERSION = (3, 5, 16)
"""The release that Synod follows. The reference lists what later ones do differently."""

LATER_ETCD = etcd_version() > REPORTED_VERSION
LATER_CHECKS = ["[+]non_learner ok"] if LATER_ETCD else []

needs_reference = pytest.mark.skipif(
    etcd_version() < REPORTED_VERSION, reason="needs etcd 3.5.16 or later: run `make peers`"
)


@pytest.fixture(params=[SUPPORTED_LEVEL, LEVEL_7], ids=["current level", "level 7"])
def level(request, monkeypatch):
    """Up to level 7, the gateway chooses the branches of most transactions."""
    if request.param < SUPPORTED_LEVEL:
        imitate_release(monkeypatch, request.param)
    return request.param


@pytest.mark.peers
@needs_etcd
@pytest.mark.parametrize(("protocol", "seed"), [("multipaxos", 1), ("raft", 2)])
async def test_random_requests_are_answered_as_etcd_answers_them(tmp_path, level, protocol, seed):
    async with (
        running_etcd(tmp_path) as etcd,
        nodes(tmp_path, 3, etcd__enabled=True, protocol__name=protocol) as cluster,
    ):
        await cluster.start()
        await cluster.ready()
        ours = [client for _, client in cluster.members.values()]
        found = await first_difference(etcd, ours, seed, 200, large=True)
        assert found is None, found
        assert cluster.running[1].engine.features.level == level


@pytest.mark.peers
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


@pytest.mark.peers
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


@needs_reference
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("protocol", "seed", "count"),
    [
        pytest.param("multipaxos", 1, 800, marks=pytest.mark.peers),
        pytest.param("raft", 2, 6000, marks=pytest.mark.slow),
    ],
)
@pytest.mark.usefixtures("level")
async def test_users_are_allowed_and_denied_as_by_etcd(tmp_path, monkeypatch, protocol, seed, count):
    cheapen_password_hashes(monkeypatch)
    monkeypatch.setattr("replica.node.clients.password_checks.FAILURES_MAX", count)  # etcd has no limit
    monkeypatch.setattr("replica.node.cluster.auth_client.CATCH_UP_TIMEOUT_S", 60)
    async with (
        running_etcd(tmp_path) as etcd,
        nodes(tmp_path, 3, etcd__enabled=True, protocol__name=protocol) as cluster,
        AsyncExitStack() as stack,
    ):
        await cluster.start()
        await cluster.ready()
        if LATER_ETCD:
            replicas = cluster.running.values()
            await eventually(lambda: all(node.engine.features.level >= LEVEL_5 for node in replicas), "level 5")
            async with connect_async(cluster.members[1][1], timeout_s=60) as store:
                await store.auth.set_strict_leases(True)
        theirs, tokens = UsersClient(await stack.enter_async_context(Channel(etcd, keepalive_s=None))), {}
        channels = [await stack.enter_async_context(Channel(address)) for _, address in cluster.members.values()]
        replicas = cycle(UsersClient(channel, tokens) for channel in channels)
        allowed, denied = Counter(), Counter()
        for number, (user, request) in enumerate(islice(AuthRequests(seed), count)):
            ours = next(replicas)
            if isinstance(request, pb.WatchRequest) or "serializable" in str(request):
                await ours("", "MemberList", linearizable=True)  # catch up: these are served by the local state
            expected = await theirs.outcome(user, request)
            outcome = await ours.outcome(user, request)
            assert outcome == expected, (number, user, type(request), request)
            if user != "root":
                (denied if "permission denied" in str(expected) else allowed)[type(request)] += 1
        kinds = {pb.RangeRequest, pb.PutRequest, pb.DeleteRangeRequest, pb.TxnRequest, pb.WatchRequest}
        assert kinds | {pb.LeaseRevokeRequest, pb.LeaseTimeToLiveRequest} <= allowed.keys() & denied.keys()


ETCDCTL_SESSION = """
auth status
auth enable
user add root:secret
auth enable
put app/a 1
--user root:wrong user list
--user root:secret role add app
--user root:secret role grant-permission app --prefix readwrite app/
--user root:secret role grant-permission app --from-key read x
--user root:secret role grant-permission app write log
--user root:secret user add ann:first
--user root:secret user add bot --no-password
--user root:secret user grant-role ann app
--user root:secret user get ann --detail
--user root:secret user list
--user root:secret role list
--user root:secret role get root
--user root:secret user passwd ann --interactive=false
--user ann:first get app/a
--user ann:second put app/a 1
--user ann:second get --prefix app/
--user ann:second get log
--user ann:second watch log
--user ann:second lock app/lock true
--user ann:second role get app
--user root:secret role revoke-permission app --prefix app/
--user ann:second put app/a 2
--user root:secret user revoke-role ann app
--user root:secret role delete app
--user root:secret user delete ann
--user root:secret auth status
--user root:secret auth disable
get app/a
"""


@pytest.mark.peers
@needs_reference
async def test_etcdctl_manages_users_and_roles_as_on_etcd(tmp_path, monkeypatch):
    def run(address, line):
        command = ["etcdctl", "--endpoints", address, "--dial-timeout=60s", "--command-timeout=60s", *line.split()]
        done = subprocess.run(
            command, input="second\n", capture_output=True, text=True, check=False, env={"PATH": os.environ["PATH"]}
        )
        return done.returncode, done.stdout, [text for text in done.stderr.splitlines() if not text.startswith("{")]

    cheapen_password_hashes(monkeypatch)
    async with running_etcd(tmp_path) as etcd, nodes(tmp_path, 1, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        for line in ETCDCTL_SESSION.strip().splitlines():
            expected = await asyncio.to_thread(run, etcd, line)
            assert await asyncio.to_thread(run, cluster.members[1][1], line) == expected, line
        assert expected == (0, "app/a\n1\n", [])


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
    # etcd answers a membership change before its Raft notes it as applied, and meanwhile drops the next one without a
    # response. A write in between waits for that.
    *(
        route
        for name in ("list", "remove", "update", "promote")
        for route in ((f"cluster/member/{name}", {}), ("kv/put", KEY))
    ),
    *((f"auth/{name}", {}) for name in ("authenticate", "user/list", "user/get", "role/list", "role/get")),
    ("auth/user/add", {"name": "u", "password": "p"}),
    ("auth/role/add", {"name": "r"}),
    ("auth/role/grant", {"name": "r", "perm": KEY | {"permType": "WRITE"}}),
    ("auth/user/grant", {"user": "u", "role": "r"}),
    *((f"auth/role/{name}", KEY | {"role": "r"}) for name in ("get", "list", "revoke", "revoke")),
    *((f"auth/user/{name}", {"name": "u", "role": "r"}) for name in ("get", "list", "changepw", "revoke", "delete")),
    *((f"auth/{name}", {"role": "r"}) for name in ("role/delete", "enable", "disable", "status")),
]


@pytest.mark.peers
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
                lines = [line for line in response.text.splitlines() if line not in LATER_CHECKS]
                found.append((path, response.status_code, sorted(lines)))
        return found

    async with running_etcd(tmp_path) as etcd, nodes(tmp_path, 1, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        pairs = zip(await answers(cluster.members[1][1]), await answers(etcd), strict=True)
        assert not [(ours, theirs) for ours, theirs in pairs if ours != theirs]
