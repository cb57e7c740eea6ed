"""A member in any condition costs an application on etcd's stock Go client no more than a dead one.

The application exits if a watch ends or misses an event, if a read is stale, or if it loses a lease or a lock. The
replicas of the table run in this process, so that the test knows when a condition begins.
"""

import asyncio
import os
import threading
import time
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest

from bench.micro import go
from bench.micro.harness import running_cluster
from deploy.administration import admin
from deploy.administration.members import Members
from deploy.security.certificates import CertificateAuthority
from replica.client import connect
from replica.kv.layout import CorruptState
from replica.node.availability import Condition
from replica.node.errors import NodeFailure
from replica.node.maintenance.housekeeping import ISOLATED_S
from replica.rpc import Channel
from replica.transport import LinkFault
from replica.wire import typed as wire
from tests.support.nodes import eventually, nodes

from .procedures_support import program  # noqa: F401 - a fixture

CALLERS = 16
TTL_S = 8
LASTS_S = max(TTL_S, ISOLATED_S) + 1


class Scene:
    """Three replicas, of which `node` becomes sick."""

    def __init__(self, cluster, monkeypatch, *, secure):
        self.cluster, self.monkeypatch, self.node = cluster, monkeypatch, None
        self.ca = CertificateAuthority(cluster.root / "certificates") if secure else None
        self.root = self.ca and self.ca.client("root")

    @property
    def endpoints(self):
        return list(dict.fromkeys(client for _, client in self.cluster.members.values()))

    async def start(self, replica, **settings):
        if self.ca:
            files = tls_files(self.ca.replica(replica, ("127.0.0.1",)))
            settings |= {f"security__{side}__{name}": files[name] for side in ("peer", "client") for name in files}
        await self.cluster.start(replica, **settings)
        return self.cluster.running[replica]

    async def drain(self, **fields):
        async with Channel(f"127.0.0.1:{self.node.client_port}", self.root) as channel:
            await wire.admin_stub(channel).Drain(wire.DrainRequest(**fields))

    def owns(self, path):
        return Path(path).is_relative_to(self.node.config.data)


def tls_files(files):
    return {name: str(getattr(files, name)) for name in ("authority", "certificate", "key")} if files else {}


def enable_authentication(endpoints, users, files=None):
    tls = {f"tls_{name}": path for name, path in tls_files(files).items()}
    with connect(",".join(endpoints), timeout_s=60, **tls) as store:
        store.auth.add_role("app")
        store.auth.grant_permission("app", "readwrite", prefix="app/")
        for user in ("root", *users):
            store.auth.add_user(user, "secret")
            store.auth.grant_role(user, "root" if user == "root" else "app")
        store.auth.enable()
    return ["-user", "app", "-password", "secret"]


@asynccontextmanager
async def stopping(scene):
    stopped = asyncio.create_task(scene.cluster.stop(scene.node.config.replica))
    yield
    await stopped
    await scene.start(scene.node.config.replica)


@asynccontextmanager
async def failed(scene):
    scene.node.engine.fail(NodeFailure("the disk has failed"))
    async with stopping(scene):  # as `synod serve` does
        yield


@asynccontextmanager
async def damaged(scene):
    scene.node.engine.fail(CorruptState("keys", b"key", "a wrong checksum"))
    yield
    await scene.cluster.stop(scene.node.config.replica)
    await scene.start(scene.node.config.replica)


@asynccontextmanager
async def joining(scene):
    cluster, lost = scene.cluster, scene.node.config.replica
    await cluster.stop(lost)
    peer, client = cluster.members[4] = cluster.members.pop(lost)
    scene.node = await scene.start(4, bootstrap=False, join=True)
    yield
    members = Members(scene.endpoints[:2], admin.Access(**tls_files(scene.root)))
    request = wire.ReplaceMemberRequest(add=4, remove=lost, peer_address=peer, client_address=client)
    await asyncio.to_thread(members.change, request, 60)


@asynccontextmanager
async def low_disk(scene):
    def statvfs(path, real=os.statvfs):
        status = real(path)
        return os.statvfs_result((*status[:3], 1, 1, *status[5:])) if scene.owns(path) else status

    with scene.monkeypatch.context() as patch:
        patch.setattr(os, "statvfs", statvfs)
        yield


@asynccontextmanager
async def stalled_disk(scene):
    healed = threading.Event()

    def sync(descriptor, real=os.fdatasync):
        if scene.owns(os.readlink(f"/proc/self/fd/{descriptor}")):
            healed.wait()
        real(descriptor)

    scene.monkeypatch.setattr("replica.storage.log.wal.flush_data", sync)
    try:
        yield
    finally:
        healed.set()


@asynccontextmanager
async def drained(scene):
    await scene.drain()
    yield
    await scene.drain(undo=True)


@asynccontextmanager
async def isolated(scene):
    replicas = scene.cluster.running
    for node in replicas.values():
        peers = replicas if node is scene.node else [scene.node.config.replica]
        node.links.transport.set_faults(dict.fromkeys(peers, LinkFault(blocked=True)))
    yield
    for node in replicas.values():
        node.links.transport.set_faults({}, heal=True)


ROWS = {
    Condition.STOPPING: stopping,
    Condition.FAILED: failed,
    Condition.DAMAGED: damaged,
    Condition.JOINING: joining,
    Condition.LOW_DISK: low_disk,
    Condition.STALLED_DISK: stalled_disk,
    Condition.DRAINED: drained,
    Condition.ISOLATED: isolated,
}

IMPOSSIBLE = {
    Condition.RECOVERING: "A recovery leaves one or two members, and each is in every quorum. So no quorum is healthy.",
}


def test_every_condition_has_a_row_or_a_reason():
    assert Counter([*ROWS, *IMPOSSIBLE]) == Counter(Condition)


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.replica_failure("the disk has failed")
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "TLS and authentication"])
@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("condition", ROWS, ids=lambda condition: condition.name)
async def test_only_calls_in_flight_fail(program, tmp_path, monkeypatch, *, condition, role, secure):  # noqa: F811
    # As on etcd, a partition fails the calls that reach the member, and ends the streams that asked for a leader.
    is_partition = condition is Condition.ISOLATED
    flags = ["-clients", CALLERS, "-writers", CALLERS, "-interval", "100ms", "-puts", 2, "-read-back"]
    flags += ["-ttl", 20] if is_partition else ["-ttl", TTL_S, "-require-leader"]
    async with nodes(tmp_path, etcd__enabled=True, sync_mode="thread") as cluster:
        scene = Scene(cluster, monkeypatch, secure=secure)
        for replica in cluster.members:
            await scene.start(replica)
        await cluster.ready()
        if secure:
            files = scene.ca.client("guest")
            flags += await asyncio.to_thread(enable_authentication, scene.endpoints, ["app"], scene.root)
            flags += ["-ca", files.authority, "-certificate", files.certificate, "-key", files.key]
        scene.node = await cluster.leader() if role == "leader" else (await cluster.followers())[0]
        own = f"127.0.0.1:{scene.node.client_port}"
        endpoints = ",".join(sorted(scene.endpoints, key=lambda each: each != own))
        with go.running_load([program, *map(str, flags)]) as verify:
            # Left to the balancer, the watches may all avoid this member.
            assert not await asyncio.to_thread(verify, own)
            assert not await asyncio.to_thread(verify, endpoints)
            assert scene.node.engine.watches.count
            assert scene.node.engine.is_leader() == (role == "leader")
            failures = []
            async with ROWS[condition](scene):
                stalled_at = time.time()
                await eventually(lambda: condition in scene.node.engine.availability, condition.name)
                # A follower's calls move from wherever they wait, so they count from the moment that its disk stops.
                began = stalled_at if (condition, role) == (Condition.STALLED_DISK, "follower") else time.time()
                if is_partition:
                    await asyncio.sleep(20)  # the fault outlasts the leases
                while time.time() < began + LASTS_S:
                    failures += await asyncio.to_thread(verify, endpoints)
            await cluster.ready()
            await eventually(lambda: not any(n._gateway.store.forwarding for n in cluster.running.values()), "recovery")
            healed = time.time()
            failures += await asyncio.to_thread(verify, endpoints)
    print(f"{condition.name}, {role}:", dict(Counter(each["error"] for each in failures)))  # noqa: T201
    assert not [each for each in failures if each["began"] > (healed if is_partition else began)]
    assert is_partition or max(Counter(each["client"] for each in failures).values(), default=0) <= 1


@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_200_clients_with_passwords_keep_their_watches_through_a_rolling_restart(program, tmp_path, monkeypatch):  # noqa: F811
    """Each has a user of its own, so a restarted replica has 200 passwords to hash."""
    with running_cluster(tmp_path / "cluster", node={"etcd": {"enabled": True}}) as cluster:
        flags = enable_authentication(cluster.endpoints, [f"app{number}" for number in range(200)])
        flags += ["-own-users", "-clients", "200", "-writers", "1", "-interval", "100ms", "-ttl", "900"]
        with connect(",".join(cluster.endpoints), user="root", password="secret") as store:
            monkeypatch.setenv("SYNOD_TOKEN", store.auth.login())
        with go.running_load([program, *flags, "-require-leader", "-timeout", "10m"]) as verify:
            assert not verify(",".join(cluster.endpoints))
            shed = 0
            for replica in (1, 2, 3):
                cluster.restart(replica)
                assert len(verify(",".join(cluster.endpoints))) <= 1
                shed += count_shed_logins(cluster, replica)
    print(f"{shed:g} logins were shed")  # noqa: T201
    assert shed, "the queue of logins was never full"


def count_shed_logins(cluster, replica):
    headers = {"authorization": os.environ["SYNOD_TOKEN"]}
    page = httpx.get(f"http://{cluster.endpoints[replica - 1]}/metrics", headers=headers, trust_env=False, timeout=60)
    lines = (line for line in page.text.splitlines() if "ResourceExhausted" in line and "Authenticate" in line)
    return max(float(line.split()[-1]) for line in lines)
