"""Holds on the feature level, the lockout of earlier releases, and the races between them."""

import asyncio
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy.administration.members import ChangeRejected, Members
from deploy.commands.upgrade import upgrade
from replica.kv.features import SUPPORTED_LEVEL
from replica.storage.data_directory import COMPATIBLE_FORMAT, read_identity
from replica.wire import typed as wire
from synod.cli import main
from tests.integration.node.administration.protocol_switch_support import all_voting, switch
from tests.integration.node.peers.feature_level_support import imitations, levels, start_as_old
from tests.support.nodes import eventually, free_addresses, nodes, state_of

__all__ = ["imitations"]

pytestmark = pytest.mark.heavy


@pytest.fixture(autouse=True)
def _directories_of_the_previous_release(monkeypatch):
    monkeypatch.setattr("replica.storage.recovery.FORMAT_VERSION", COMPATIBLE_FORMAT)


@pytest.fixture
async def stepped(tmp_path, monkeypatch):
    """Three upgraded replicas, which run a round only when the test says so."""
    monkeypatch.setattr("replica.node.cluster.upgrade.Upgrader.run", lambda _self: asyncio.sleep(0))
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await connected(cluster)
        yield cluster


async def connected(cluster):
    def links():
        for node in cluster.running.values():
            yield from (link for peer, link in node.links.transport.peers().items() if peer in cluster.running)

    await eventually(lambda: all(link.heard and link.connected for link in links()), "all links")


async def rounds(cluster, *replicas):
    await connected(cluster)
    for replica in replicas or cluster.running:
        await cluster.running[replica].upgrader.run_round()


def locked_out(cluster):
    return [n for n in cluster.members if read_identity(Path(cluster.config(n).data)).format > COMPATIBLE_FORMAT]


def endpoints(cluster):
    return [cluster.members[replica][1] for replica in cluster.running]


async def command(cluster, *arguments):
    result = await asyncio.to_thread(
        CliRunner().invoke, upgrade, [*arguments, "--endpoints", ",".join(endpoints(cluster))]
    )
    return result.exit_code, result.output


async def replace(cluster, removed, added):
    peer, client = free_addresses(2)
    members = Members(endpoints(cluster))
    await cluster.join(added, peer, client)
    request = wire.ReplaceMemberRequest(add=added, remove=removed, peer_address=peer, client_address=client)
    await asyncio.to_thread(members.change, request, 60)
    await cluster.stop(removed)
    del cluster.members[removed]
    await cluster.ready()


@pytest.mark.parametrize("protocol", ["raft", "abd"])
async def test_a_hold_on_the_canary_outlasts_restarts_and_the_canary_until_it_is_released(tmp_path, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start(1)
        for replica in (2, 3):
            await start_as_old(cluster, replica, 2)
        await connected(cluster)
        reply = await cluster.running[1].upgrader.hold()
        assert reply == wire.HoldFeatureLevelReply(level=2, stored=[1, 2, 3])
        await cluster.stop()
        await cluster.start()
        await cluster.ready()
        await rounds(cluster)
        await replace(cluster, 1, 4)
        await rounds(cluster)
        assert (levels(cluster), locked_out(cluster)) == ({2}, [])
        assert "synod upgrade release" in cluster.running[4].engine.features.refusal(3, "that")

        assert (await command(cluster, "release"))[0] == 0
        await eventually(lambda: levels(cluster) == {SUPPORTED_LEVEL}, "the newest level")
        await replace(cluster, 2, 5)
        assert (levels(cluster), locked_out(cluster)) == ({SUPPORTED_LEVEL}, [3, 4, 5])
        if protocol == "raft":
            await eventually(lambda: state_of(cluster.running[5]).feature_level == SUPPORTED_LEVEL, "the log entry")
        status, output = await command(cluster, "hold", "--level", "2")
        assert (status, "cannot be held at 2" in output) == (1, True)


async def test_a_remembered_handshake_of_a_downgraded_canary_causes_no_lockout(stepped):
    await stepped.stop(3)
    await rounds(stepped)
    await start_as_old(stepped, 3, 2)
    await rounds(stepped, 1, 2)
    assert locked_out(stepped) == []


async def test_no_replica_locks_out_while_another_adds_a_member(stepped):
    with stepped.running[2].engine.learners.expecting(4):
        await rounds(stepped)
        assert locked_out(stepped) == []
    await rounds(stepped)
    assert levels(stepped) == {SUPPORTED_LEVEL}


async def test_a_hold_stops_a_lockout_that_all_members_had_agreed_to(stepped):
    upgrader = stepped.running[2].upgrader
    agree = upgrader._agreed_level

    async def overtaken():
        assert await agree() == SUPPORTED_LEVEL
        assert (await command(stepped, "hold"))[0] == 0
        return SUPPORTED_LEVEL

    upgrader._agreed_level = overtaken
    await rounds(stepped, 2)
    assert locked_out(stepped) == []


async def test_a_late_hold_names_the_member_that_has_locked_out_and_keeps_the_level(stepped):
    await rounds(stepped, 2)
    await stepped.stop(2)
    status, output = await command(stepped, "hold")
    assert (status, "no answer from replica 2" in output) == (1, True)
    await stepped.start(2)
    await rounds(stepped)
    status, output = await command(stepped, "hold")
    assert (status, "too late for replica 2" in output) == (1, True)
    assert (levels(stepped), locked_out(stepped)) == ({2}, [2])
    assert stepped.running[2].engine.features.own == SUPPORTED_LEVEL


async def test_a_lockout_that_is_not_durable_is_not_advertised(stepped, monkeypatch):
    def fail(*_arguments):
        raise OSError("no space")

    await rounds(stepped, 1, 2)
    monkeypatch.setattr("replica.storage.upgrade.upgrade_format", fail)
    with pytest.raises(OSError, match="no space"):
        await rounds(stepped, 3)
    assert (levels(stepped), stepped.running[3].engine.features.own) == ({2}, 2)


async def test_a_member_that_lacks_the_risen_level_is_cut_off_until_it_advertises_it(stepped):
    await rounds(stepped, 1, 2)
    node, late = stepped.running[1], stepped.running[3]
    node.engine.features.raise_to(SUPPORTED_LEVEL)  # as if replica 3 had been added while the level rose
    assert not node.links.transport.peers()[3].connected
    await eventually(lambda: late.engine.features.reported_level == SUPPORTED_LEVEL, "the refusal")
    assert late.engine.features.level == 2
    await late.upgrader.run_round()
    await connected(stepped)
    assert locked_out(stepped) == [1, 2, 3]


async def test_the_status_names_the_replicas_of_each_heading_only_if_they_differ(stepped):
    async def subjects():
        result = await asyncio.to_thread(CliRunner().invoke, main, ["status", "--endpoints", endpoints(stepped)[0]])
        return [line.partition("cluster ")[0] for line in result.output.splitlines() if "feature level" in line]

    assert await subjects() == [""]
    await rounds(stepped, 2)
    assert await subjects() == ["replicas 1, 3: ", "replica 2: "]


async def test_rafts_election_options_wait_for_the_level_that_has_them(tmp_path):
    async with nodes(tmp_path, protocol__name="raft") as cluster:
        await cluster.start(1)
        for replica in (2, 3):
            await start_as_old(cluster, replica, 9)
        await cluster.ready()
        await eventually(lambda: levels(cluster) == {9}, "the last release's level")
        for option in ("pre_vote", "check_quorum"):
            with pytest.raises(ChangeRejected, match=f"the option {option} needs feature level 10"):
                await switch(cluster, "raft", {option: "false"})
        for replica in (2, 3):
            await cluster.stop(replica)
            await cluster.start(replica)
            await cluster.ready()
        await eventually(lambda: levels(cluster) == {SUPPORTED_LEVEL}, "the newest level")
        await all_voting(cluster)
        await switch(cluster, "raft", {"pre_vote": "false"})
        links = [node.links for node in cluster.running.values()]
        await eventually(lambda: all("pre_vote = false" in "".join(each.weak_options) for each in links), "warnings")


async def test_a_hold_at_the_wrong_level_does_not_advise_to_end_an_earlier_hold(stepped):
    assert (await command(stepped, "hold"))[0] == 0
    status, output = await command(stepped, "hold", "--level", "9")
    assert (status, "release" in output, "in force" in output) == (1, False, True)


async def test_a_release_while_a_member_is_down_keeps_the_level_and_says_what_to_do(stepped):
    assert (await command(stepped, "hold"))[0] == 0
    await stepped.stop(2)
    status, output = await command(stepped, "release")
    assert (status, "no answer from replica 2" in output, "repeat" in output) == (1, True, True)
    await rounds(stepped)
    assert (levels(stepped), locked_out(stepped)) == ({2}, [])


async def test_a_hold_at_the_highest_level_does_not_claim_that_releases_of_that_level_are_locked_out(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await eventually(lambda: levels(cluster) == {SUPPORTED_LEVEL}, "the highest level")
        status, output = await command(cluster, "hold")
    assert status == 0
    assert f"only the releases that do not support level {SUPPORTED_LEVEL} are locked out" in output
