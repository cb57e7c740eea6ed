"""Timeouts that were meant as milliseconds: refused unless forced, and overridden to rescue a cluster."""

import asyncio

import pytest
from click.testing import CliRunner

from deploy import Cluster, ClusterError
from replica.node.errors import BadDataDirectory
from synod.cli import main
from tests.integration.node.administration.protocol_switch_support import (
    all_run,
    all_voting,
    connect,
    endpoints,
    started,
    switch,
)
from tests.support.nodes import eventually, free_addresses

pytestmark = pytest.mark.heavy

MILLISECONDS = {"heartbeat_s": 100, "election_timeout_min_s": 1000, "election_timeout_max_s": 2000}
TOO_SHORT = {"heartbeat_s": 0.0001, "election_timeout_min_s": 0.001}
RESCUE = "heartbeat_s=0.1,election_timeout_min_s=1,election_timeout_max_s=2"


async def synod(cluster, command, options):
    words = [*command.split(), *(f"--option={name}={value}" for name, value in options.items())]
    return await asyncio.to_thread(CliRunner().invoke, main, [*words, "--endpoints", ",".join(endpoints(cluster)[:3])])


async def test_a_switch_and_a_member_change_refuse_milliseconds_unless_forced(tmp_path):
    async with started(tmp_path) as cluster:
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        new = f"--peer {peer} --client {client}"
        for command in ("protocol switch raft", f"member add {new}", f"member replace 3 {new}"):
            for options, reason in ((MILLISECONDS, "heartbeat_s=100 is above 5 seconds"), (TOO_SHORT, "too short")):
                refused = await synod(cluster, command, options)
                assert refused.exit_code == 1
                assert reason in refused.output
                assert "nothing was changed" in refused.output
        assert cluster.running[1].engine.driver.epoch == 1
        forced = await synod(cluster, f"member add {new} --force", {"commit_delay_s": 2})
        assert forced.exit_code == 0, forced.output
        removed = await synod(cluster, "member remove 4", {})
        assert removed.exit_code == 0, f"an option that does not change needs no force: {removed.output}"


async def test_overrides_rescue_a_cluster_that_cannot_elect_and_are_never_stored(tmp_path):
    async with started(tmp_path) as cluster:
        forced = await synod(cluster, "protocol switch raft --force", MILLISECONDS)
        assert forced.exit_code == 0, forced.output
        await all_run(cluster, "raft")
        async with connect(cluster) as store:
            await store.put("k", "before")
        for node in cluster.running.values():
            node.engine.halt()  # no leadership transfer, as in a crash
        await cluster.stop()

        await cluster.start()
        for node in cluster.running.values():
            await eventually(lambda node=node: node.links.readiness_problem() == "no leader is known", "stuck")
            assert any("heartbeat_s=100 is above" in problem.message for problem in node.engine.health.problems)
        await cluster.stop(1, 2)

        with pytest.raises(BadDataDirectory, match="at least two heartbeats"):
            await cluster.start(1, protocol__timeout_overrides="election_timeout_min_s=1")
        await cluster.start(1, 2, protocol__timeout_overrides=RESCUE)
        await cluster.ready()
        await all_voting(cluster)
        assert [node.engine.driver.configuration.options for node in cluster.running.values()] == [MILLISECONDS] * 3
        fixed = {"election_timeout_min_s": 1.5, "election_timeout_max_s": 3.0, "lease_s": 1.5}
        assert (await switch(cluster, "raft", fixed, reset=True)).options == fixed
        driver = cluster.running[1].engine.driver
        await eventually(lambda: not driver.timeouts_overridden, "overrides that undercut the new lease are not used")
        await cluster.stop()
        await cluster.start()
        async with connect(cluster) as store:
            assert (await store.get("k")).value == b"before"


@pytest.mark.parametrize("overrides", [{"lease_s": 1}, {"heartbeat_s": "50ms"}, {"heartbeat_s": -1}, {"pause_s": True}])
def test_a_local_cluster_does_not_keep_overrides_that_no_replica_would_start_with(tmp_path, overrides):
    cluster = Cluster.create(tmp_path / "c", base_port=0)
    with pytest.raises(ClusterError, match=next(iter(overrides))):
        cluster.override_timeouts(overrides)
    assert "protocol" not in Cluster.open(tmp_path / "c").layout.node


@pytest.mark.slow
def test_the_runbook_rescues_a_local_cluster(tmp_path):
    def run(*words):
        result = CliRunner().invoke(main, [*words, "--folder", str(tmp_path / "c")])
        assert result.exit_code == 0, result.output
        return result.output

    run("cluster", "up", "--base-port=0")
    try:
        run(
            "protocol",
            "switch",
            "raft",
            "--force",
            *(f"--option={name}={value}" for name, value in MILLISECONDS.items()),
        )
        assert "warning: a failover may take very long" in run("cluster", "status")
        run("cluster", "down")
        run("cluster", "up", *(f"--override-timeout={override}" for override in RESCUE.split(",")))
        run("protocol", "switch", "raft", "--reset")
        assert "timeout_overrides are in use" in run("cluster", "status")
        run("cluster", "down")
        run("cluster", "up")
        assert "timeout" not in run("cluster", "status")
    finally:
        Cluster.open(tmp_path / "c").down()
