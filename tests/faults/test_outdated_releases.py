"""Real replicas, clients and load generators of releases before the last one are refused, and their data opens."""

import subprocess
import sys

import pytest

from bench.load.generator_pool import GeneratorPool, LoadError
from deploy import Cluster, ClusterError
from deploy.administration import admin
from replica.client import connect
from replica.kv.features import SUPPORTED_LEVEL
from tests.support import releases
from tests.support.marks import first_and_last
from tests.support.releases import RELEASE_0_10, environment_of, released_sources, run_cli, using_release

from .upgrade_support import levels, wait_until

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

ADVICE = "runs a release before 0.11.0, and another member runs one after it: upgrade every replica to 0.11.0 first"

OUTDATED = first_and_last(
    [
        releases.RELEASED,
        releases.LAST_AT_LEVEL_2,
        releases.LAST_AT_LEVEL_3,
        releases.LAST_AT_LEVEL_4,
        releases.LAST_AT_LEVEL_5,
        releases.LAST_AT_LEVEL_6,
        releases.RELEASE_0_8,
        releases.RELEASE_0_9,
        RELEASE_0_10,
    ]
)

CLIENT = """
import sys
from replica.client import SynodError, connect

for call in (lambda: store.put("key", "old"), lambda: store.get("key"), lambda: next(store.watch("key"))):
    try:
        with connect(sys.argv[1], timeout_s=60) as store:
            call()
    except SynodError as error:
        print(error)
"""


@pytest.fixture
def sources(tmp_path):
    return released_sources(tmp_path / "sources", RELEASE_0_10)


def old_cluster(sources, directory):
    run_cli(sources, "cluster", "up", "--folder", directory, "--base-port", "0")
    return Cluster.open(directory)


def problems(cluster, replica):
    return " ".join(each.message for each in admin.status(cluster.layout.replica(replica).client).health)


def test_both_sides_say_what_to_do_and_the_upgraded_replica_can_go_back(tmp_path, sources):
    cluster = old_cluster(sources, tmp_path / "cluster")
    try:
        cluster.stop(1)
        with pytest.raises(ClusterError):
            cluster.start(1, timeout_s=1)
        wait_until(lambda: all(f"replica {old} {ADVICE}" in problems(cluster, old) for old in (2, 3)))
        wait_until(lambda: f"replica 2 {ADVICE}" in problems(cluster, 1))
        status = admin.status(cluster.endpoints[0])
        assert (status.ready, [each.connected for each in status.members]) == (False, [True, False, False])
        run_cli(sources, "put", "key", "meanwhile", "--endpoints", ",".join(cluster.endpoints[1:]))

        with using_release(sources):
            cluster.restart(1, timeout_s=120)
        assert run_cli(sources, "get", "key", "--endpoints", cluster.endpoints[0]).strip() == "meanwhile"
    finally:
        cluster.down(timeout_s=5.0)


@pytest.mark.replica_failure("status 2")
def test_an_outdated_newcomer_is_not_added(tmp_path, sources):
    cluster = Cluster.create(tmp_path / "cluster", replicas=1, base_port=0)
    try:
        cluster.up()
        with using_release(sources), pytest.raises(ClusterError, match=f"replica 2 {ADVICE}"):
            cluster.add()
    finally:
        cluster.down(timeout_s=5.0)


@pytest.mark.parametrize("release", OUTDATED)
def test_a_cluster_is_upgraded_all_at_once_and_then_refuses_its_old_clients(tmp_path, release):
    sources = released_sources(tmp_path / "sources", release)
    cluster = old_cluster(sources, tmp_path / "cluster")
    endpoints = ",".join(cluster.endpoints)
    try:
        run_cli(sources, "put", "key", "before", "--endpoints", endpoints)
        cluster.down()
        cluster.up(timeout_s=120)
        wait_until(lambda: levels(cluster) == {SUPPORTED_LEVEL})

        command = [sys.executable, "-c", CLIENT, endpoints]
        refusals = subprocess.check_output(command, cwd=sources, env=environment_of(sources), text=True).splitlines()
        assert ["only clients of 0.11.0 or later: upgrade Synod" in each for each in refusals] == [True] * 3, refusals
        with connect(endpoints, timeout_s=60) as store:
            assert store.get("key").value == b"before"
    finally:
        cluster.down(timeout_s=5.0)


async def test_an_outdated_load_generator_does_not_start(sources):
    def launch(_spec, arguments, _environment):
        return ["env", f"PYTHONPATH={sources}", sys.executable, "-P", *arguments]

    async with GeneratorPool([None], launch, own_clocks=True) as pool:
        with pytest.raises(LoadError, match=r"older than 0\.11\.0: upgrade that, or rebuild the image"):
            await pool.ready()
