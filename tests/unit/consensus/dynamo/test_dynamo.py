"""Scripted tests of Dynamo: always-available writes, hinted handoff, read repair and anti-entropy."""

from __future__ import annotations

from typing import Any

import pytest

from replica.consensus.abd.messages import Query, Register, Stamp, Store
from replica.consensus.dynamo import PROTOCOL
from replica.consensus.interface import Configuration, ConfigurationError, Member, validate_configuration
from replica.kv import operations as kv
from tests.unit.consensus import register_cluster
from tests.unit.consensus.register_cluster import GET, put

SILENCE_S = 3.0
"""A replica that is silent for this long counts as unreachable."""


class Cluster(register_cluster.Cluster):
    """A Dynamo cluster."""

    def __init__(self, count: int = 3, **options: Any) -> None:
        super().__init__(PROTOCOL, count, **options)

    def converge(self, rounds: int = 20) -> None:
        """Advance the clock and deliver all messages."""
        for _ in range(rounds):
            for site in self.sites.values():
                site.wait(0.5)
            self.deliver_all()

    def read(self, replica: int, key: bytes = b"k") -> bytes | None:
        self[replica].ask(kv.Get(key))
        self.deliver_all()
        return self[replica].values[-1]


def holders(cluster: Cluster, key: bytes = b"k") -> set[int]:
    return {replica for replica, site in cluster.sites.items() if key in site.disk}


def test_by_default_a_write_needs_only_the_local_disk_and_a_read_is_local():
    cluster = Cluster()
    cluster.cut |= {2, 3}
    cluster[1].ask(put(b"one"))
    assert cluster[1].written == 1
    cluster[1].ask(GET)
    assert cluster[1].values == [b"one"]
    assert not [message for _, _, message in cluster.wire if isinstance(message, Query)]


def test_a_read_may_miss_an_acknowledged_write():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster[2].ask(GET)
    assert cluster[2].values == [None]
    cluster.deliver_all()
    assert cluster.read(2) == b"one"


def test_with_r_plus_w_above_n_a_read_sees_the_write():
    cluster = Cluster(r=2, w=2)
    cluster[1].ask(put(b"one"))
    cluster.deliver(lambda _, to, message: to == 2)
    assert cluster[1].written == 0
    cluster.deliver(lambda sender, to, message: sender == 2)
    assert cluster[1].written == 1
    assert cluster.read(3) == b"one"


def test_a_write_is_not_replicated_before_it_is_durable():
    cluster = Cluster()
    cluster[1].syncs = False
    cluster[1].ask(put(b"one"))
    assert cluster[1].written == 0
    assert not cluster.wire
    cluster[1].sync()
    assert cluster[1].written == 1
    assert [type(message) for _, _, message in cluster.wire] == [Store, Store]


def test_hints_are_handed_off_as_soon_as_the_home_is_reachable():
    cluster = Cluster(exchange_s=1000.0)
    cluster.converge()
    cluster.cut.add(3)
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    cluster[1].wait(SILENCE_S)
    cluster.wire.clear()
    cluster.cut.clear()
    assert holders(cluster) == {1, 2}
    cluster[3].ask(put(b"other", b"another key"))
    cluster.deliver_all()
    cluster[1].wait(0.2)
    cluster.deliver_all()
    assert holders(cluster) == {1, 2, 3}


def test_anti_entropy_repairs_what_lost_hints_miss():
    cluster = Cluster()
    cluster.cut.add(3)
    for number in range(20):
        cluster[1].ask(put(b"%d" % number, b"k%d" % number))
    cluster[1].start()
    cluster.wire.clear()
    cluster.cut.clear()
    cluster[3].ask(put(b"mine", b"k7"))
    cluster.converge()
    for key in range(20):
        found = {cluster.read(replica, b"k%d" % key) for replica in (1, 2, 3)}
        assert len(found) == 1
        assert found <= {b"%d" % key, b"mine"}


def test_of_two_writes_on_both_sides_of_a_partition_one_is_lost_everywhere():
    cluster = Cluster()
    cluster.cut.add(1)
    cluster[1].ask(put(b"one"))
    cluster[3].ask(put(b"three"))
    cluster.deliver_all()
    cluster.cut.clear()
    cluster.converge()
    assert [cluster[1].written, cluster[3].written] == [1, 1]
    assert {cluster.read(replica) for replica in (1, 2, 3)} == {b"three"}


def test_a_write_after_a_restart_replaces_those_before_it():
    cluster = Cluster()
    for number in range(5):
        cluster[1].ask(put(b"%d" % number))
    cluster.deliver_all()
    cluster[1].start()
    cluster[1].ask(put(b"last"))
    cluster.deliver_all()
    assert {cluster.read(replica) for replica in (1, 2, 3)} == {b"last"}


def test_a_replica_that_returns_an_older_record_is_repaired():
    cluster = Cluster(r=2, exchange_s=1000.0)
    cluster[1].ask(put(b"one"))
    cluster.deliver(lambda _, to, message: to == 2)
    cluster.wire.clear()
    assert holders(cluster) == {1, 2}
    assert cluster.read(3) == b"one"
    assert holders(cluster) == {1, 2, 3}


def test_a_non_home_stores_a_record_until_its_homes_have_it():
    cluster = Cluster(5, n=3)
    cluster[1].ask(put(b"one"))
    cluster.converge()
    homes = holders(cluster)
    assert len(homes) == 3
    (_, guest) = sorted({1, 2, 3, 4, 5} - homes)
    cluster.cut |= homes
    cluster[guest].ask(put(b"two"))
    cluster.converge(1)
    assert cluster[guest].written == 0, "it has to know which stamp it is to replace"
    cluster.cut.clear()
    cluster.converge()
    assert cluster[guest].written == 1
    assert holders(cluster) == homes
    assert {cluster.read(replica) for replica in cluster.sites} == {b"two"}


def test_a_non_home_accepts_a_write_while_too_few_homes_are_up():
    cluster = Cluster(5, n=3, w=2)
    cluster[1].ask(put(b"one"))
    cluster.converge()
    homes = sorted(holders(cluster))
    cluster.cut |= set(homes[1:])
    cluster[homes[0]].ask(put(b"two"))
    cluster.converge(3)
    assert cluster[homes[0]].written == (2 if homes[0] == 1 else 1)
    assert holders(cluster) - set(homes), "a non-home stores it for the unreachable homes"
    cluster.cut.clear()
    cluster.converge()
    assert holders(cluster) == set(homes)
    assert {cluster.read(replica) for replica in cluster.sites} == {b"two"}


def test_a_delete_of_an_existing_key_wins_like_any_write():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    cluster[2].ask(kv.Delete(b"k"))
    cluster.converge()
    assert {cluster.read(replica) for replica in (1, 2, 3)} == {None}


def test_stamps_of_one_replica_increase_across_concurrent_writes():
    cluster = Cluster()
    for number in range(3):
        cluster[1].ask(put(b"%d" % number))
    register = cluster[1].disk[b"k"]
    assert isinstance(register, Register)
    assert register.stamp > Stamp(3, 1, 0)


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"r": 4}, "r: 4"),
        ({"w": 0}, "w: 0"),
        ({"n": 4}, "n: 4"),
        ({"n": 2, "w": 3}, "w: 3"),
        ({"exchange_s": 0}, "exch"),
    ],
)
def test_invalid_options_are_rejected_by_name(options, named):
    members = tuple(Member(each) for each in (1, 2, 3))
    with pytest.raises(ConfigurationError, match=named):
        validate_configuration(PROTOCOL, Configuration(epoch=1, members=members, protocol="dynamo", options=options))
