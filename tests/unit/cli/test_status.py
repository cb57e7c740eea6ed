"""Tests of what ``synod status`` says about endpoints at which no member runs."""

import asyncio

import pytest
from click.testing import CliRunner

from replica.client.status import ReplicaStatus, collect_status
from replica.client.transport.interface import StreamLost
from replica.wire.typed import StatusReply
from synod.cli.status import _headings, row, status


class FixedPort:
    """A port at whose endpoints a replica gives a fixed reply, or refuses the connection."""

    endpoints = ("db1", "db2", "db3")

    def __init__(self, running: dict[int, tuple[int, list[int]]]) -> None:
        self.replies = {}
        for replica, (epoch, members) in running.items():
            reply = self.replies[f"db{replica}"] = StatusReply(cluster="c", replica=replica, epoch=epoch)
            for member in members:
                reply.members.add(replica=member, client_address=f"db{member}")

    async def status(self, endpoint: str) -> StatusReply:
        if endpoint not in self.replies:
            raise StreamLost("refused")
        return self.replies[endpoint]


@pytest.mark.parametrize(
    ("running", "is_complete"),
    [
        pytest.param(dict.fromkeys((1, 2, 4), (2, [1, 2, 4])), True, id="replaced"),
        pytest.param({1: (1, [1, 2, 3]), 2: (2, [1, 2])}, True, id="removed, and one replica lags"),
        pytest.param(dict.fromkeys((1, 2), (1, [1, 2, 3])), False, id="down"),
        pytest.param(dict.fromkeys((1, 2), (2, [1, 2, 4])), False, id="the replacement is down"),
        pytest.param({1: (1, [1, 2]), 2: (2, [1, 2, 3])}, False, id="added, and one replica lags"),
        pytest.param({1: (0, [])}, False, id="only a joining replica answers"),
        pytest.param({}, False, id="none answers"),
    ],
)
async def test_a_silent_endpoint_says_whether_a_member_is_missing(running, is_complete):
    problems = {status.endpoint: status.problem for status in await collect_status(FixedPort(running), 60)}
    assert problems["db3"].startswith("refused")
    assert ("no member is missing" in problems["db3"]) == is_complete


async def test_a_complete_cluster_does_not_vouch_for_another():
    port = FixedPort({1: (5, [1]), 2: (1, [2, 3])})
    port.replies["db2"].cluster = "other"
    problems = {status.endpoint: status.problem for status in await collect_status(port, 60)}
    assert problems["db3"] == "refused"


async def test_replicas_of_two_clusters_with_one_id_are_both_listed():
    port = FixedPort({1: (1, [1]), 2: (1, [1]), 3: (1, [1])})
    port.replies["db2"].cluster = "other"
    port.replies["db2"].replica = port.replies["db3"].replica = 1  # db3 is a second address of db1
    assert [(each.endpoint, each.cluster) for each in await collect_status(port, 60)] == [
        ("db1", "c"),
        ("db2", "other"),
    ]


@pytest.mark.parametrize(
    ("reported", "heading"),
    [({}, "cluster c"), ({"version": "1.0", "feature_level": 9}, "cluster c, version 1.0, feature level 9")],
)
def test_what_a_joining_replica_does_not_report_is_left_out(reported, heading):
    joining = ReplicaStatus(endpoint="db4", reachable=True, cluster="c", replica=4, problem="waits", **reported)
    assert _headings([joining]) == [heading]
    assert all(row(joining))


@pytest.mark.parametrize(
    ("other", "exit_code"),
    [({"disks": {1: 11, 2: 0}}, 0), ({"disks": {1: 12}}, 5), ({"cluster": "d"}, 5), ({"cluster": "d", "epoch": 0}, 0)],
)
def test_two_histories_fail_the_command(monkeypatch, other, exit_code):
    port = FixedPort({})
    fields = {"cluster": "c", "epoch": 1, "ready": True}
    port.replies["db1"] = StatusReply(replica=1, disks={1: 11, 2: 21}, **fields)
    port.replies["db2"] = StatusReply(replica=2, **fields | other)
    statuses = asyncio.run(collect_status(port, 60))
    monkeypatch.setattr("replica.client.Store.status", lambda *_, **__: statuses)
    result = CliRunner().invoke(status, ["--endpoints", "memory:"])
    assert (result.exit_code, "different histories" in result.stderr) == (exit_code, bool(exit_code))
