"""Tests of the hierarchy of VPaxos and WanKeeper: with f_z = 0, decisions reach other regions through their leaders."""

from collections import Counter

import pytest

from replica.consensus.logs.messages import DeliveryReport, LogMessage
from replica.consensus.multipaxos.messages import Accept
from replica.consensus.placement.messages import RELAY_LEVEL, Relay
from replica.consensus.vpaxos import PROTOCOL as VPAXOS
from replica.consensus.wankeeper import PROTOCOL as WANKEEPER
from replica.kv.features import SUPPORTED_LEVEL

from .placement_support import home, leader, stable_cluster, use

pytestmark = pytest.mark.heavy

both_protocols = pytest.mark.parametrize("spec", [VPAXOS, WANKEEPER], ids=lambda spec: spec.name)


def two_regions(spec):
    """Return replicas 1 to 3 in one region and 4 to 6 in another. The first decides the key ``k`` alone."""
    return stable_cluster(spec, "aaabbb", local_master=True, begin_at_master=True)


def write_at_once(cluster, replica=1):
    """Write ``k`` without letting time pass. Return the messages as counts of (sender, recipient, kind)."""
    messages = Counter()

    def count(sender, to, message):
        messages[sender, to, type(message.message if isinstance(message, LogMessage) else message).__name__] += 1
        return False

    cluster.lose = count
    cluster[replica].put(b"k", b"value")
    cluster.deliver_all()
    return messages


def up_to_date(cluster):
    return {holder.id for holder in cluster.holders if holder.up and holder.revision(b"k") == cluster.sequence}


@both_protocols
def test_proposals_stay_in_the_region_and_one_message_crosses_to_the_other(spec):
    cluster = two_regions(spec)
    within = [each for peer in (2, 3) for each in ((1, peer, "Accept"), (peer, 1, "Accepted"), (1, peer, "Commit"))]
    assert write_at_once(cluster) == Counter([*within, (1, 4, "Relay"), (4, 5, "Decided"), (4, 6, "Decided")])
    assert up_to_date(cluster) == {1, 2, 3, 4, 5, 6}


def test_a_master_that_needs_a_majority_of_all_replicas_sends_its_proposals_to_all():
    cluster = stable_cluster(WANKEEPER, "aaabbb")
    assert {to for _, to, kind in write_at_once(cluster) if kind == "Accept"} == {2, 3, 4, 5, 6}


@both_protocols
def test_a_region_learns_while_its_leader_fails_and_then_gets_another_relay(spec):
    cluster = two_regions(spec)
    cluster[4].crash()
    write_at_once(cluster)
    assert up_to_date(cluster) == {1, 2, 3}
    cluster.wait(0.06)
    assert up_to_date(cluster) == {1, 2, 3, 5, 6}, "the next heartbeat shows the gap"
    cluster.wait(2.0)
    assert (1, 5, "Relay") in write_at_once(cluster)
    assert up_to_date(cluster) == {1, 2, 3, 5, 6}


def test_a_leader_that_can_send_but_not_receive_is_no_relay():
    cluster = two_regions(WANKEEPER)
    cluster.cut = {(1, 4)}
    cluster.wait(0.5)
    assert leader(cluster, 2) == 4
    assert (1, 5, "Relay") in write_at_once(cluster)
    assert up_to_date(cluster) == {1, 2, 3, 4, 5, 6}


def test_a_leader_outside_the_deciding_region_informs_its_own_region_itself():
    cluster = two_regions(WANKEEPER)
    cluster[1].yields(5)
    cluster.wait(0.1)
    messages = write_at_once(cluster, 5)
    assert {(to, kind) for _, to, kind in messages if to in {4, 6}} == {(4, "Decided"), (6, "Decided")}
    assert up_to_date(cluster) == {1, 2, 3, 4, 5, 6}


def test_nothing_is_relayed_until_every_member_supports_it():
    assert RELAY_LEVEL <= SUPPORTED_LEVEL
    cluster = two_regions(WANKEEPER)
    cluster.feature_level = RELAY_LEVEL - 1
    assert {kind for _, _, kind in write_at_once(cluster)} == {"Accept", "Accepted", "Commit"}
    assert up_to_date(cluster) == {1, 2, 3, 4, 5, 6}
    cluster[1].put(b"k", b"proposed before the level rises, and decided after")
    cluster.feature_level = RELAY_LEVEL
    cluster.deliver_all()
    assert up_to_date(cluster) == {1, 2, 3, 4, 5, 6}


def test_a_value_without_a_quorum_is_not_relayed():
    cluster = two_regions(WANKEEPER)
    cluster.lose = lambda sender, to, message: isinstance(message, LogMessage) and isinstance(message.message, Accept)
    cluster[1].put(b"k", b"undecided")
    cluster.wait(0.3)
    assert not up_to_date(cluster)


@both_protocols
def test_a_key_moves_without_waiting_for_a_heartbeat(spec):
    cluster = two_regions(spec)
    for _ in range(3):
        write_at_once(cluster, 4)
    cluster.wait(1e-6)
    cluster.wait(1e-6)
    assert home(cluster, b"k") == {2}


@both_protocols
def test_a_key_arrives_only_once_a_quorum_of_its_new_region_has_its_history(spec):
    cluster = two_regions(spec)
    cluster.lose = lambda sender, to, message: (
        to in {5, 6} and not isinstance(message, DeliveryReport) and (isinstance(message, Relay) or message.log != 2)
    )
    for _ in range(3):
        cluster[4].put(b"k", b"value")
        cluster.wait(0.1)
    location = cluster[4].inner._locations.of(b"k")
    assert (bool(location.left), location.to) == (True, 2)
    cluster.lose = lambda sender, to, message: False
    use(cluster, 4, b"k")
    assert home(cluster, b"k") == {2}
