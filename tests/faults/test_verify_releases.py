"""`synod verify` during an upgrade, with a replica of the last release."""

import pytest

from deploy import Cluster
from replica.client import connect
from replica.kv.layout import HISTORY, prefix_of
from replica.storage.recovery import open_storage
from tests.integration.deploy.restore_support import synod
from tests.support.releases import PREVIOUS, released_sources, using_release

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def test_an_old_replica_is_compared_with_new_ones_under_either_leader(tmp_path):
    sources = released_sources(tmp_path, PREVIOUS)
    cluster, verify = Cluster.create(tmp_path / "cluster", base_port=0), f"verify --folder {tmp_path / 'cluster'}"
    try:
        with using_release(sources):
            cluster.up()
        with connect(",".join(cluster.endpoints), timeout_s=60) as store:
            store.put("key", "value", lease=store.lease(3600, keep_alive=False).id)
        for replica in (2, 3):
            cluster.restart(replica)
        for leader in (1, 2):
            synod(f"leader move {leader} --folder {cluster.folder}")
            lines = synod(verify).stdout.splitlines()
            assert (len({line.split()[-1] for line in lines[:3]}), lines[3]) == (1, "all replicas hold the same")
        cluster.stop(1)
        with open_storage(cluster.folder / "replica-1/data", verify=False) as storage:
            key, record = storage.state.seek(HISTORY, prefix_of(b"key"))
            storage.state.put(HISTORY, key, record.replace(b"value", b"other"))
        with using_release(sources):
            cluster.start(1)
        assert "the replicas differ" in synod(verify, 4).stdout
    finally:
        cluster.down()
