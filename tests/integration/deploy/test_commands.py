"""End-to-end tests of ``synod cluster`` and ``synod member`` on real processes."""

from __future__ import annotations

import json
import socket
import time
from pathlib import Path

import pytest

from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.configuration.layout import save
from replica.client import connect
from tests.integration.deploy.commands_support import done, folder, synod
from tests.support.trainings import wait_until

__all__ = ["folder"]

pytestmark = pytest.mark.heavy


@pytest.mark.timeout(300)
def test_a_cluster_survives_all_lifecycle_commands(folder: str) -> None:
    done("cluster", "up", "--folder", folder, "--base-port", "0")
    endpoints = ",".join(Cluster.open(folder).endpoints)
    done("put", "--endpoints", endpoints, "message", "hello")

    assert "is killed" in done("cluster", "kill", "--folder", folder, "leader")
    status = synod("cluster", "status", "--folder", folder, "--json")
    assert status.exit_code == 3
    assert [row["running"] for row in json.loads(status.output)].count(False) == 1
    assert done("get", "--endpoints", endpoints, "--timeout", "60", "message").strip() == "hello"

    done("cluster", "up", "--folder", folder, "--replicas", "3", "--timeout", "60")
    wait_until(lambda: synod("cluster", "status", "--folder", folder).exit_code == 0, "all replicas are ready")
    done("cluster", "restart", "--folder", folder, "leader")

    assert "replica 4 has replaced replica 2" in done("member", "replace", "--folder", folder, "2")
    members = json.loads(done("member", "list", "--folder", folder, "--json"))
    assert members["epoch"] == 2
    assert [member["replica"] for member in members["members"]] == [1, 3, 4]
    again = synod("member", "replace", "--folder", folder, "1", "--with", "2")
    assert again.exit_code == 1
    assert "used before" in again.output

    done("cluster", "down", "--folder", folder)
    done("cluster", "up", "--folder", folder)
    with connect(",".join(Cluster.open(folder).endpoints)) as store:
        item = store.get("message")
        assert item is not None
        assert item.value == b"hello"
    done("cluster", "down", "--folder", folder, "--wipe")
    assert not Path(folder).exists()


@pytest.mark.replica_failure("exited with status 3")
def test_a_port_in_use_is_one_clear_line(folder: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        cluster = Cluster.create(folder, base_port=0)
        port = taken.getsockname()[1]
        cluster.layout.replica(2).client = f"127.0.0.1:{port}"
        save(Path(folder), cluster.layout)
        result = synod("cluster", "up", "--folder", folder)
    assert result.exit_code == 1
    assert f"127.0.0.1:{port}" in result.output
    assert "replica 2" in result.output


@pytest.mark.replica_failure("exited with status 3")
def test_a_new_cluster_whose_port_is_in_use_is_told_how_to_get_others(folder: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = synod("cluster", "up", "--folder", folder, "--replicas", "1", "--base-port", str(port))
    assert result.exit_code == 1
    assert "--base-port 0" in result.output


def test_links_get_the_delays_of_the_topology(folder: str) -> None:
    done("cluster", "up", "--folder", folder, "--base-port", "0", "--topology", "wan3")
    cluster = Cluster.open(folder)
    assert [replica.region for replica in cluster.layout.replicas] == ["ohio", "virginia", "california"]
    with connect(",".join(cluster.endpoints)) as store:
        store.put("far", "away")
        begin = time.monotonic()
        store.put("far", "away")
        # No quorum of the three regions is nearer than Ohio and Virginia.
        assert time.monotonic() - begin >= 0.0105


@pytest.mark.timeout(240)
def test_a_replacement_whose_outcome_is_unknown_is_finished_by_another_call(
    folder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    done("cluster", "up", "--folder", folder, "--base-port", "0")
    cluster = Cluster.open(folder)

    def silent(*arguments: object, **options: object) -> None:
        raise admin.AdminError("replica at 127.0.0.1:1 does not answer: deadline exceeded", unreachable=True)

    with monkeypatch.context() as patched:
        patched.setattr(admin, "replace_member", silent)
        with pytest.raises(ClusterError, match=r"not known whether .*member replace 2"):
            cluster.replace(2, timeout_s=0.5)
    with pytest.raises(ClusterError, match="still replacing replica 2"):
        cluster.replace(3)
    assert cluster.replace(2) == 4
    assert [replica.replica for replica in cluster.layout.replicas] == [1, 4, 3]


@pytest.mark.timeout(240)
def test_a_partition_holds_until_it_is_healed_also_over_a_restart(folder: str) -> None:
    done("cluster", "up", "--folder", folder, "--base-port", "0", "--fault-injection")
    cluster = Cluster.open(folder)
    assert "cut: 1 | 2,3" in done("cluster", "partition", "--folder", folder, "1", "2,3")
    with connect(",".join(cluster.endpoints), timeout_s=60.0) as store:
        store.put("by", "the majority")
        done("cluster", "kill", "--folder", folder, "1")
        cluster = Cluster.open(folder)
        cluster.start(1, wait=False)
        measured = {(link.one, link.other): link.achieved_ms for link in cluster.round_trips()}
        assert measured[1, 2] is None
        assert measured[2, 3] is not None
        done("cluster", "heal", "--folder", folder)
        cluster.wait_ready()
    assert "achieved" in done("cluster", "network", "--folder", folder)
