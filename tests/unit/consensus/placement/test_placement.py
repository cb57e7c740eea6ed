"""Tests of key migration between regional logs: key locations, options, VPaxos and WanKeeper."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import pytest

from replica.consensus.interface import (
    Command,
    Configuration,
    ConfigurationError,
    Footprint,
    Member,
    validate_configuration,
)
from replica.consensus.logs.messages import LogMessage
from replica.consensus.logs.retention import FORGET_S, Retention
from replica.consensus.multipaxos.messages import Decided
from replica.consensus.placement.locations import MASTER, Arrival, Entry, KeyLocations, MoveOrder, to_command
from replica.consensus.placement.options import PlacementOptions, quorums_by_log
from replica.consensus.placement.planted import planted
from replica.consensus.quorums import find_disjoint
from replica.consensus.vpaxos import PROTOCOL as VPAXOS
from replica.consensus.wankeeper import PROTOCOL as WANKEEPER
from tests.support.sweeps import sweep
from tests.unit.consensus.placement.placement_support import home, leader, stable_cluster, use

pytestmark = pytest.mark.heavy

LOGS = 4
KEYS = (b"a", b"b", b"c")


# ------------------------------------------------------------------------------------------------------------ locations


class History:
    """Random logs of writes and key moves, generated with full knowledge of all logs."""

    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.logs: list[list[tuple[Command, ...]]] = [[] for _ in range(LOGS)]
        self.author = new_locations()
        self.executed: dict[tuple[int, int], tuple[Command, ...]] = {}
        for number in range(1, 300):
            key = self.draw.choice(KEYS)
            step = self.author.next_step(key)
            if step is not None and self.draw.random() < 0.4:
                self.write(*step)
                if self.draw.random() < 0.2:
                    self.write(*step)  # another replica proposes the same entry
            elif self.draw.random() < 0.2:
                moves = self.author.of(key).moves
                self.write(MASTER, MoveOrder(key, moves + 1, self.draw.randrange(LOGS)))
            else:
                log = self.author.of(key).log if self.draw.random() < 0.7 else self.draw.randrange(LOGS)
                self.write(log, Command(b"%d" % number, 1, number, 1, Footprint(writes=(key,))))

    def write(self, log: int, content: Command | Entry) -> None:
        command = content if isinstance(content, Command) else to_command(content)
        self.logs[log].append((command,))
        self.author.decided(log, len(self.logs[log]), (command,))
        self.executed.update(((where, at), kept) for where, at, kept, _ in self.author.due())

    def read(self, reader: KeyLocations) -> dict[bytes, list[bytes]]:
        """Read the logs in a random interleaving, and return the commands executed on each key, in order."""
        heard = list(reader.delivered)
        orders: dict[bytes, list[bytes]] = defaultdict(list)
        while any(heard[log] < len(self.logs[log]) for log in range(LOGS)):
            log = self.draw.choice([log for log in range(LOGS) if heard[log] < len(self.logs[log])])
            for _ in range(self.draw.randrange(20)):
                if heard[log] < len(self.logs[log]):
                    heard[log] += 1
                    reader.decided(log, heard[log], self.logs[log][heard[log] - 1])
            for where, at, kept, _ in reader.due():
                assert kept == self.executed[where, at], f"at {where}:{at}"
                for command in kept:
                    assert command.footprint is not None
                    orders[command.footprint.writes[0]].append(command.payload)
        assert reader.delivered == [len(log) for log in self.logs]
        return orders


def new_locations(mark: bytes = b"", delivered: Iterable[int] = (0,) * LOGS, **others: Any) -> KeyLocations:
    return KeyLocations(lambda key: MASTER, mark, list(delivered), **others)


@pytest.mark.parametrize("seed", range(sweep(20)))
def test_every_interleaving_of_the_logs_executes_each_key_in_the_same_order(seed):
    history = History(seed)
    first = history.read(new_locations())
    assert sum(map(len, first.values())) > 50
    assert all(history.read(new_locations()) == first for _ in range(5))


@pytest.mark.parametrize("bug", ["an arrival does not wait for the departure", "a key is taken away at once"])
def test_a_planted_bug_shows_in_some_interleaving(bug):
    def read_all() -> None:
        for seed in range(20):
            history = History(seed)
            first = history.read(new_locations(bugs=frozenset({bug})))
            assert history.read(new_locations()) == first

    with pytest.raises(AssertionError, match="at "):
        read_all()


@pytest.mark.parametrize("seed", range(sweep(5)))
def test_a_mark_has_the_locations_at_any_point_since_the_last_snapshot(seed):
    history = History(seed)
    reader = new_locations()
    marks = {}
    for log, position in history.executed:
        reader.decided(log, position, history.logs[log][position - 1])
        assert len(list(reader.due())) == 1
        marks[tuple(reader.delivered)] = reader.mark(reader.delivered)
    chosen = history.draw.sample(sorted(marks), 10)
    assert [reader.mark(at) for at in chosen] == [marks[at] for at in chosen]
    reader.forget(min(chosen, key=sum))
    for at in chosen:
        assert reader.mark(at) == marks[at]
        later = new_locations(marks[at], at)
        history.read(later)
        assert {key: later.of(key) for key in KEYS} == {key: history.author.of(key) for key in KEYS}


def test_keys_follow_their_regions_log_into_the_next_epoch():
    before = new_locations()
    for log, position, entry in (
        (MASTER, 1, MoveOrder(b"a", 1, 1)),
        (MASTER, 2, MoveOrder(b"b", 1, 2)),
        (MASTER, 3, MoveOrder(b"c", 1, 3)),
        (1, 1, Arrival(b"a", 1, MASTER, 1)),
        (3, 1, Arrival(b"c", 1, MASTER, 3)),
        (MASTER, 4, MoveOrder(b"c", 2, 1)),
    ):
        before.decided(log, position, (to_command(entry),))
    assert len(list(before.due())) == 6
    assert set(before.moving) == {b"b", b"c"}
    after = new_locations(before.next_epoch_mark([MASTER, 2, 1, None]))
    assert after.of(b"a").log == 2
    assert after.of(b"b").log == 1, "it had departed for that log, and no move spans epochs"
    assert after.of(b"c").log == MASTER, "a key of a removed region returns to its initial log"
    assert not after.moving
    after.check()


# ------------------------------------------------------------------------------------------------------------ options


def configuration(zones: str, **options: Any) -> Configuration:
    members = tuple(Member(replica, zone=zone.strip()) for replica, zone in enumerate(zones, 1))
    return Configuration(1, members, "vpaxos", options)


@pytest.mark.parametrize("zones", ["   ", "abc", "aaabbbccc", "aaab", "aabbbcccc", "aaaaa"])
@pytest.mark.parametrize("f_z", [-1, 0])
def test_the_quorums_of_every_log_intersect(zones, f_z):
    for quorums in quorums_by_log(configuration(zones), PlacementOptions(f_z=f_z)):
        assert find_disjoint(quorums) is None
        assert quorums.phase1(quorums.members)
        assert quorums.phase2(quorums.members)


def test_a_region_decides_alone_only_where_its_loss_may_stop_its_keys():
    safe = quorums_by_log(configuration("aaabbbccc"), PlacementOptions())
    assert not safe[1].phase2({1, 2, 3})
    assert safe[1].phase2({1, 2, 5, 6})
    assert safe[1].phase1({4, 5, 8, 9}), "others take over"
    local = quorums_by_log(configuration("aaabbbccc"), PlacementOptions(f_z=0))
    assert local[1].phase2({1, 2})
    assert not local[1].phase1({3, 4, 5, 6, 7, 8, 9})
    assert not local[MASTER].phase2({1, 2, 3, 4})


@pytest.mark.parametrize(
    ("zones", "options", "reason"),
    [
        ("ab", {"f_z": 1}, "losing 1 regions needs 3"),
        ("abc", {"f_z": -2}, "f_z"),
        ("abc", {"policy": "never"}, "policy"),
        ("abc", {"steal_after": 0}, "steal_after"),
        ("abc", {"steal_rest_s": -1.0}, "steal_rest_s"),
        ("abc", {"master": "d"}, "there is no region 'd'"),
        ("abc", {"local_master": True}, "local_master: needs f_z = 0"),
        ("ab ", {}, "replica 3 has neither"),
    ],
)
def test_invalid_options_are_rejected_by_name(zones, options, reason):
    with pytest.raises(ConfigurationError, match=reason):
        validate_configuration(VPAXOS, configuration(zones, **options))


def test_a_silent_peer_is_waited_for_only_where_it_could_have_decided_something_alone():
    def floors(enough: int) -> list[int]:
        retention = Retention(1, (2, 3, 4, 5), 2, 0.0, lambda replicas: len(replicas) >= enough)
        retention.covered = [10, 10]
        for silent in (4, 5):
            retention.on_report(silent, (3, 12), 0.0)
        for heard in (2, 3):
            retention.on_report(heard, (9, 10), FORGET_S)
        return retention.floors(FORGET_S + 1)

    assert floors(3) == [10, 10], "two of five have nothing that the others lack"
    assert floors(2) == [3, 10], "they may be ahead in a log of their own, and need this one"


def test_a_report_from_before_a_snapshot_does_not_show_that_the_snapshot_is_ahead_of_the_peer():
    retention = Retention(1, (2,), 2, 0.0, lambda replicas: len(replicas) >= 2)
    retention.on_report(2, (3, 4), 0.0)
    retention.covered = [10, 10]
    assert retention.floors(1.0) == [3, 4], "it may have gone on in one log, and discarded that"
    retention.on_report(2, (3, 4), 2.0)
    retention.covered = [20, 20]
    assert retention.floors(3.0) == [10, 10]
    retention.on_report(2, (3, 21), 4.0)
    assert retention.floors(5.0) == [3, 20]


def test_snapshot_requests_rotate_over_the_peers_that_cover_the_slot_and_the_local_snapshot():
    retention = Retention(1, (2, 3, 4, 5, 6), 2, 0.0, lambda replicas: len(replicas) >= 4)
    retention.covered = [5, 10]
    for peer, standing in {2: (9, 10), 3: (20, 9), 4: (7, 30), 5: (8, 11)}.items():
        retention.on_report(peer, standing, 0.0)
    assert [retention.source(after, 0, 8) for after in (2, 3, 5)] == [5, 5, 2]
    assert retention.source(2, 0, 10) is None


# ------------------------------------------------------------------------------------------------------------ scenarios


@pytest.mark.parametrize("spec", [VPAXOS, WANKEEPER], ids=lambda spec: spec.name)
def test_a_key_moves_with_its_data_to_the_region_that_uses_it(spec):
    cluster = stable_cluster(spec)
    for replica in (2, 3, 1):
        use(cluster, replica, b"k", 4)
        if spec is WANKEEPER:
            use(cluster, replica, b"k", 3)  # the token has to come back first
        assert home(cluster, b"k") == {replica}
    assert len({holder.value(b"k") for holder in cluster.holders}) == 1
    assert cluster[1].revision(b"k") == cluster.sequence


def test_the_wankeeper_master_serves_a_key_that_two_regions_use_alternately():
    cluster = stable_cluster(WANKEEPER)
    use(cluster, 2, b"k", 3)
    assert home(cluster, b"k") == {2}
    for _ in range(5):
        use(cluster, 3, b"k")
        use(cluster, 2, b"k")
    assert home(cluster, b"k") == {MASTER}


def test_keys_of_vpaxos_may_all_begin_in_the_region_of_the_master():
    keys = [b"%d" % number for number in range(20)]
    for begin_at_master, logs in ((False, {1, 2, 3}), (True, {2})):
        cluster = stable_cluster(VPAXOS, master="b", begin_at_master=begin_at_master)
        assert {log for key in keys for log in home(cluster, key)} == logs


def test_a_local_master_of_wankeeper_serves_without_the_other_regions():
    cluster = stable_cluster(WANKEEPER, master="b", f_z=0, local_master=True)
    cluster.isolate(2)
    use(cluster, 2, b"k", 2)
    assert home(cluster, b"k") == {MASTER}


def test_the_default_master_stays_in_the_first_members_region_when_that_member_is_down():
    cluster = stable_cluster(WANKEEPER, "abaa", f_z=0, local_master=True)
    cluster[1].crash()
    cluster.wait(10.0)
    assert cluster[3].inner._parts[MASTER].protocol.status().leader == 3


def test_commands_in_flight_when_a_key_departs_are_executed_once():
    cluster = stable_cluster(VPAXOS)
    use(cluster, 1, b"k", 4)
    for replica in (2, 3, 2, 2, 2, 2, 1, 2, 2, 2, 3, 3, 3, 3):
        cluster[replica].put(b"k", b"x")
    cluster.wait(2.0)
    assert cluster[1].revision(b"k") == cluster.sequence
    assert cluster.counters("moves") > 1


def test_keys_are_served_where_they_live_while_the_master_is_down():
    # Regions decide alone, and the master's log needs six of nine.
    cluster = stable_cluster(VPAXOS, "aaabbbccc", f_z=0)
    use(cluster, 1, b"k", 4)
    assert home(cluster, b"k") == {1}
    for replica in range(4, 10):
        cluster[replica].crash()
    cluster.wait(2.0)
    assert leader(cluster, MASTER) is None
    use(cluster, 2, b"k", 4)


def test_the_loss_of_a_region_stops_no_other_where_regions_decide_alone():
    cluster = stable_cluster(VPAXOS, "aaabbbccc", f_z=0)
    use(cluster, 1, b"k", 4)
    use(cluster, 4, b"k", 4)
    assert home(cluster, b"k") == {2}
    for replica in (1, 2, 3, 4):
        cluster[replica].crash()
    cluster.wait(2.0)
    use(cluster, 5, b"k", 2)
    assert cluster[6].revision(b"k") == cluster.sequence


def test_a_lost_regions_decisions_are_fetched_from_a_replica_that_has_them():
    cluster = stable_cluster(VPAXOS, "aaabbbccc", f_z=0)
    cluster.cut = {(sender, 6) for sender in (1, 2, 3)}
    use(cluster, 1, b"k", 4)
    for replica in (1, 2, 3):
        cluster[replica].crash()
    cluster.wait(2.0)
    assert cluster[6].revision(b"k") == cluster.sequence


def test_a_key_that_only_a_lost_region_and_one_replica_know_blocks_no_other():
    cluster = stable_cluster(VPAXOS, "aaabbbccc", f_z=0)
    use(cluster, 1, b"k", 4)
    use(cluster, 4, b"other", 4)
    assert home(cluster, b"other") == {2}
    cluster.cut = {(sender, to) for sender in (1, 2, 3) for to in (5, 6)}
    cluster.lose = lambda sender, to, message: (
        to in {5, 6} and isinstance(message, LogMessage) and isinstance(message.message, Decided)
    )
    for _ in range(4):
        cluster[4].put(b"k", b"moves")
        cluster.wait(0.5)
    assert cluster[4].inner._locations.of(b"k").left, "the key is moving"
    for replica in (1, 2, 3, 4):
        cluster[replica].crash()
    cluster.wait(2.0)
    use(cluster, 5, b"other")


def test_a_replica_that_shuts_down_leaves_its_log_to_its_region():
    cluster = stable_cluster(VPAXOS, "aaabbbccc")
    cluster[4].yields()
    cluster.wait(0.1)
    assert leader(cluster, 2) == 5


@pytest.mark.parametrize("spec", [VPAXOS, WANKEEPER], ids=lambda spec: spec.name)
def test_other_regions_serve_the_keys_of_a_lost_region(spec):
    cluster = stable_cluster(spec)
    use(cluster, 1, b"k", 4)
    assert home(cluster, b"k") == {1}
    cluster[1].crash(state_survives=False)
    cluster.wait(3.0)
    use(cluster, 2, b"k", 8)
    assert home(cluster, b"k") == {2}
    cluster[1].start()
    cluster.wait(8.0)
    assert cluster[1].revision(b"k") == cluster.sequence


@pytest.mark.parametrize("state_survives", [True, False])
def test_a_restarted_replica_knows_the_locations_of_the_keys(state_survives):
    cluster = stable_cluster(VPAXOS)
    for key in (b"k", b"l", b"m"):
        use(cluster, 2, key, 4)
    cluster[3].take_snapshot()
    use(cluster, 1, b"k", 4)
    cluster[3].crash(state_survives=state_survives)
    use(cluster, 1, b"l", 4)
    cluster[3].start()
    cluster.wait(2.0)
    assert [home(cluster, key) for key in (b"k", b"l", b"m")] == [{1}, {1}, {2}]
    assert cluster[3].machine.digest() == cluster[1].machine.digest()


def test_a_planted_bug_has_a_name():
    with pytest.raises(ValueError, match="no bug of the name 'none'"):
        planted("none", base=VPAXOS)
