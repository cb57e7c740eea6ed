"""Tests of replacing lost replicas under load, for protocols with per-key ordering or none."""

from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy import Cluster, ClusterError
from synod.cli import main
from tests.integration.deploy.keyed_members_support import Load, folder
from tests.support.marks import slow

__all__ = ["folder"]


def replace(cluster: Cluster, lost: int) -> int:
    """Replace a replica, retrying while the change needs another replica to be up."""
    while True:
        try:
            return cluster.replace(lost, timeout_s=120.0)
        except ClusterError as error:
            if "too few of the members can be reached" not in str(error):
                raise


def synod(folder: Path, *arguments: str) -> str:
    result = CliRunner().invoke(main, [*arguments, "--folder", str(folder)], prog_name="synod")
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.timeout(300)
@pytest.mark.parametrize("protocol", [slow("abd"), slow("wpaxos"), "epaxos"])
@pytest.mark.heavy
def test_a_lost_disk_is_replaced_under_load_though_another_replica_is_killed_meanwhile(
    folder: Path, protocol: str
) -> None:
    cluster = Cluster.create(folder, protocol=protocol, base_port=0)
    cluster.up()
    with Load(cluster.endpoints) as load, ThreadPoolExecutor(1) as beside:
        load.await_more()
        cluster.kill(3)
        shutil.rmtree(folder / "replica-3" / "data")
        load.await_more()
        replacing = beside.submit(replace, cluster, 3)
        while not replacing.done() and cluster.layout.last_replica == 3:
            time.sleep(0.01)
        # Use the driver directly: two concurrent commands would both write the cluster's directory.
        driver, other = cluster._driver, cluster.layout.replica(2)
        driver.kill(folder, other)
        driver.start(folder, cluster.layout, other)
        new = replacing.result()
        load.await_more()
        assert "there are 4" in synod(folder, "member", "add")
        load.await_more()
        assert "there are 3" in synod(folder, "member", "remove", "1")
        load.await_more()
    cluster = Cluster.open(folder)
    assert [entry.replica for entry in cluster.layout.replicas] == [2, new, new + 1]
    load.check(cluster.endpoints)
