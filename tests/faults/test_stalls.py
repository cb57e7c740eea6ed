"""A stall costs etcd's stock Go client no lease and no waiting call, on processes, also beside the last release."""

import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from bench.micro import go
from deploy.administration import admin
from replica import __version__
from replica.client import connect
from replica.kv import operations as kv
from tests.support.disk_faults import cluster_with_disk_faults
from tests.support.releases import PREVIOUS, released_sources, using_release

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

NODE = {"etcd": {"enabled": True}, "sync_mode": "thread"}

UPGRADED = {"alone": None, "new origin": (3,), "new upstreams": (1, 2)}
"""The replicas that run this code in a cluster of the last release. The disk of replica 3 stalls."""


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    if not go.has_etcd_client():
        pytest.skip(go.NO_ETCD_CLIENT)
    return go.build(Path(__file__).parent / "etcd_stalls/main.go", tmp_path_factory.mktemp("go") / "stalls")


@contextmanager
def running(directory, upgraded=None, **node):
    """Yield a cluster that replica 1 leads."""
    with ExitStack() as stack:
        with ExitStack() as release:
            if upgraded is not None:
                release.enter_context(using_release(released_sources(directory / "sources", PREVIOUS)))
            cluster = stack.enter_context(cluster_with_disk_faults(directory / "cluster", node=NODE | node))
        for replica in upgraded or ():
            cluster.restart(replica)
        if (leader := cluster.leader(timeout_s=60)) != 1:
            cluster.transfer_leadership(leader, 1)
        if upgraded is not None:
            statuses = [admin.status(endpoint) for endpoint in cluster.endpoints]
            assert tuple(each.replica for each in statuses if each.version == __version__) == upgraded
        yield cluster


def wait_until(holds):
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def forwards(cluster):
    return any("forwarding etcd calls" in line for line in cluster.log_tail(3, 200))


def test_a_pause_of_all_replicas_costs_no_lease_under_a_rate_limit(program, tmp_path):
    with (
        running(tmp_path, limits={"client_operations_per_s_max": 50}) as cluster,
        connect(cluster.endpoints[0], timeout_s=60) as store,
        go.running_load([program]) as request,
    ):
        request(f"connect {cluster.endpoints[0]} 0")
        request("leases - 200")
        for replica in (1, 2, 3):
            cluster.pause(replica)
        time.sleep(3)
        for replica in (1, 2, 3):
            cluster.resume(replica)
        time.sleep(60)  # the backlog of renewals would have outgrown their time to live by now
        assert len(store.execute(kv.ListLeases()).leases) == 200


@pytest.mark.parametrize("mix", UPGRADED)
def test_calls_in_the_first_second_of_a_stall_write_once(program, tmp_path, mix):
    with (
        running(tmp_path, UPGRADED[mix]) as cluster,
        connect(cluster.endpoints[0], timeout_s=60) as store,
        go.running_load([program]) as request,
    ):
        request(f"connect {cluster.endpoints[2]} 0")
        request("session - 0")
        cluster.hang_disk(3)
        store.put("other", "")
        request("contend - 0")
        assert not request("wait - 0")
        assert store.get("counted").version == 10
        wait_until(lambda: forwards(cluster))
        request("contend - 0")
        assert not request("wait - 0")
        assert store.get("counted").version == 20


@pytest.mark.parametrize("mix", UPGRADED)
def test_a_standby_keeps_its_place(program, tmp_path, mix):
    with running(tmp_path, UPGRADED[mix], etcd={"enabled": True, "login_ttl_s": 3}) as cluster:
        with connect(cluster.endpoints[0], timeout_s=60) as store:
            store.auth.add_user("root", "secret")
            store.auth.grant_role("root", "root")
            store.auth.enable()
        with (
            connect(cluster.endpoints[0], user="root", password="secret", timeout_s=60) as store,
            go.running_load([program, "root", "secret"]) as request,
        ):
            store.lease(600, lease=7, keep_alive=False)
            store.put("chief/holder", "")
            request(f"connect {cluster.endpoints[2]} 0")
            request("campaign - 7")
            wait_until(lambda: store.get("chief/7"))
            place = store.get("chief/7").create_revision
            time.sleep(4)  # the login expires
            cluster.hang_disk(3)
            store.put("other", "")
            wait_until(lambda: forwards(cluster))
            store.delete("chief/holder")
            assert not request("wait - 0")
            assert store.get("chief/7").create_revision == place
