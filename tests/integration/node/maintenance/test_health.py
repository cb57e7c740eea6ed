"""A health problem shows alike in the status, the probes, the metrics and the log, and ends everywhere."""

import asyncio
import shutil
import time

import msgspec
import pytest
from click.testing import CliRunner
from structlog.testing import CapturingLogger

from deploy import Cluster
from deploy.emulation.disk_faults import unsupported_reason
from deploy.health import serving
from deploy.security.certificates import CertificateAuthority
from replica.client import connect_async
from replica.node.availability import Condition
from synod.cli import main
from synod.console.pages.cluster import problems
from tests.integration.node.conformance_support import etcd, http_get
from tests.integration.node.security_support import HOSTS, client, listener
from tests.support.certificates import redate
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy


async def scrape(node, path):
    return await asyncio.to_thread(http_get, f"127.0.0.1:{node.metrics_server.port}", path)


async def reaches(node, check, level):
    await eventually(lambda: node.engine.health.levels()[check] == level, f"{check} at level {level}")
    await eventually(lambda: node.housekeeper.ready == (level < 2), "readiness follows")
    assert f'synod_health{{check="{check}"}} {level}.0' in (await scrape(node, "/metrics"))[1]
    assert (await scrape(node, "/readyz"))[0] == (503 if level == 2 else 200)
    assert (await scrape(node, "/livez"))[0] == 200


async def synod(*words):
    return (await asyncio.to_thread(CliRunner().invoke, main, words)).output


async def test_peer_certificates_that_expire_in_a_running_cluster_are_named_until_they_are_renewed(tmp_path):
    authority = CertificateAuthority(tmp_path / "certs")
    async with nodes(tmp_path, etcd__enabled=True, listen__metrics="127.0.0.1:0") as cluster:
        for replica in cluster.members:
            await cluster.start(replica, **listener("peer", authority.replica(replica, HOSTS)))
        await cluster.ready()
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        follower.engine.log = log = CapturingLogger()
        address = follower.config.listen.client
        for replica in cluster.members:
            redate(authority.replica(replica, HOSTS).certificate, -9, -1)
        await reaches(follower, "certificate", 2)
        await reaches(leader, "certificate", 1)
        assert not await asyncio.to_thread(serving, address)
        unready_at = time.monotonic()
        await eventually(lambda: follower.housekeeper._unready_since > unready_at, "its watches are not timed out")
        assert "expired on" in (await scrape(follower, "/health"))[1]
        assert "expired on" in (await etcd(follower, "Maintenance/Status")).errors[0]
        assert "expired on" in await synod("status", "--endpoints", address)
        assert '_seconds{certificate="CA",listener="peer"}' in (await scrape(follower, "/metrics"))[1]
        for replica in cluster.members:
            redate(authority.replica(replica, HOSTS).certificate, -1, 90)
        await reaches(follower, "certificate", 0)
        await reaches(leader, "certificate", 0)
        await etcd(follower, "KV/Put", key=b"k")
        events = [call.args[0] for call in log.calls if call.kwargs.get("check") == "certificate"]
        assert events == ["health problem started", "health problem ended"]


async def test_an_expired_certificate_of_the_client_listener_blocks_even_the_leader(tmp_path):
    files = CertificateAuthority(tmp_path / "certs").replica(1, HOSTS)
    redate(files.certificate, -9, -1)
    async with nodes(tmp_path, 1, listen__metrics="127.0.0.1:0") as cluster:
        await cluster.start(**listener("client", files))
        node = await cluster.leader()
        await reaches(node, "certificate", 2)
        assert "the client certificate" in (await scrape(node, "/readyz"))[1]
        redate(files.certificate, -300, 20)
        await reaches(node, "certificate_expiry", 1)


async def test_warnings_show_in_every_tool_and_leave_the_replica_ready(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.maintenance.health_checks.APPLY_WARNING_S", 0.1)
    async with nodes(tmp_path, listen__metrics="127.0.0.1:0") as cluster:
        await cluster.start(limits__storage_reserve_bytes=1 << 20)
        await cluster.ready()
        node, (gone, _) = await cluster.leader(), await cluster.followers()
        await cluster.stop(gone.config.replica)
        monkeypatch.setattr("replica.node.maintenance.health_checks.PEER_WARNING_S", 0)
        subject = str(gone.config.replica)
        await eventually(lambda: subject in [problem.subject for problem in node.engine.health.problems], "reported")
        with monkeypatch.context() as patch:
            patch.setattr(
                "replica.node.maintenance.health_monitor.LOW_SPACE_RESERVES", shutil.disk_usage(tmp_path).total
            )
            status = node.engine.driver.status
            patch.setattr(node.engine.driver, "status", lambda: msgspec.structs.replace(status(), decided=10**6))
            for check in ("peers", "free_space", "apply_lag"):
                await reaches(node, check, 1)
            at = ("--endpoints", node.config.listen.client)
            async with client(cluster) as store:
                page = " ".join(problems(await store.status(timeout_s=30)))
            for text in (page, await synod("status", *at), await synod("top", "--count=1", *at)):
                for warning in (f"replica {gone.config.replica} is unreachable", "MiB left", "applying is"):
                    assert warning in text
        await cluster.start(gone.config.replica)
        for check in ("peers", "free_space", "apply_lag"):
            await reaches(node, check, 0)


async def test_a_step_down_counts_as_a_sync_stall(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.maintenance.health_checks.SYNC_WARNING_S", 3600)
    async with nodes(tmp_path, 1, listen__metrics="127.0.0.1:0") as cluster:
        await cluster.start()
        node = await cluster.leader()
        node.engine.availability.set(Condition.STALLED_DISK)
        await reaches(node, "sync_stall", 2)


@pytest.mark.slow
@pytest.mark.peers
@pytest.mark.parametrize("mode", ["thread", "inline"])
async def test_a_replica_reports_its_hung_disk_while_it_hangs(tmp_path, mode):
    if reason := unsupported_reason():
        pytest.skip(reason)
    cluster = Cluster.create(
        tmp_path / "c", replicas=1, base_port=0, metrics=True, disk_faults=True, node={"sync_mode": mode}
    )
    try:
        cluster.up()
        replica = cluster.layout.replica(1)

        def logged(event):
            return any(event in line and "sync_stall" in line for line in cluster.log_tail(1, 100))

        async with connect_async(replica.client, timeout_s=120) as store:
            await store.put("k", "before")
            cluster.hang_disk(1)
            put = store.put("k", "during")
            await eventually(lambda: logged("blocking=True"), "the stall is logged")
            metrics = http_get(replica.metrics, "/metrics")[1]
            assert 'synod_health{check="sync_stall"} 2.0' in metrics
            assert "synod_ready 0.0" in metrics
            code, body = http_get(replica.metrics, "/readyz")
            assert code == 503
            assert "stalled" in body
            if mode == "thread":
                assert "stalled" in await synod("status", "--endpoints", replica.client)
                assert not serving(replica.client)
            cluster.heal_disk(1)
            await put
        await eventually(lambda: cluster.status()[0].ready, "readiness without another write")
        await eventually(lambda: logged("health problem ended"), "the end is logged")
    finally:
        cluster.heal_disk(1)
        cluster.down()
