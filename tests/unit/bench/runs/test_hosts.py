"""Tests of clock offsets between hosts, of the widened history, and of planning for hosts and for etcd."""

from __future__ import annotations

import random

import pytest

from bench.load import clocks
from bench.load.history import RecordedOperation, Recording, to_history
from bench.runs.faults import partition_groups
from bench.runs.planning import plan_suite
from bench.suites.config import SuiteError, parse_suite
from bench.targets import etcd
from replica.kv.operations import Get, Got, KeyValue, Put, Written
from replica.kv.transcript import describe_operation, describe_result
from replica.verification.checker import check
from replica.verification.verdict import Verdict
from tests.unit.deploy.drivers.hosts_support import write_hosts


class RemoteClock:
    """A clock with an offset and a drift, behind a link whose two directions take different times."""

    def __init__(self, chance: random.Random) -> None:
        self.chance, self.offset, self.drift = chance, chance.uniform(-1e5, 1e5), chance.uniform(-5e-4, 5e-4)
        self.out, self.back = chance.sample([0.0001, 0.02], 2)

    def read(self, now: float) -> float:
        return self.offset + now * (1 + self.drift)

    def measure(self, now: float) -> clocks.Offset:
        delays = [(self.out * self.chance.uniform(1, 2), self.back * self.chance.uniform(1, 2)) for _ in range(5)]
        return clocks.estimate(clocks.Exchange(now, self.read(now + out), now + out + back) for out, back in delays)


def record(clock: RemoteClock, at: float, operation, result) -> RecordedOperation:
    name, key, arguments = describe_operation(operation)
    times = {"invoked": clock.read(at), "completed": clock.read(at + 0.001)}
    return RecordedOperation(
        operation=name, key=key, arguments=arguments, outcome="ok", result=describe_result(result), **times
    )


def verdict(seed: int, *, read_after_s: float, stale: bool, widen: bool = True) -> Verdict:
    """Check a write on one host and a later read on another, which misses the write if ``stale``."""
    chance = random.Random(seed)
    writer, reader = RemoteClock(chance), RemoteClock(chance)
    got = Got(0, None) if stale else Got(1, KeyValue(b"k", b"v", 1, 1, 1))
    recordings = []
    for clock, each in (
        (writer, record(writer, 30.0, Put(b"k", b"v"), Written(1))),
        (reader, record(reader, 30.0 + read_after_s, Get(b"k"), got)),
    ):
        offset = clocks.during(clock.measure(0.0), clock.measure(60.0))
        if not widen:
            offset = clocks.Offset(low=offset.middle, high=offset.middle, at=offset.at)
        recordings.append((str(len(recordings)), clocks.widen(Recording(operations=[each]), offset)))
    return check(to_history(recordings, start=0.0, stale=False, attributes={})).verdict


def test_widening_never_accuses_a_correct_history_but_the_offset_alone_does():
    assert {verdict(seed, read_after_s=0.002, stale=False) for seed in range(50)} == {Verdict.OK}
    assert Verdict.VIOLATION in {verdict(seed, read_after_s=0.002, stale=False, widen=False) for seed in range(50)}


def test_a_read_that_is_staler_than_the_widening_is_caught():
    assert {verdict(seed, read_after_s=0.2, stale=True) for seed in range(50)} == {Verdict.VIOLATION}


def test_a_full_recording_is_cut_at_the_earliest_time_at_which_it_may_have_filled():
    assert clocks.widen(Recording(until=110.0), clocks.Offset(low=99.0, high=101.0, at=0.0)).until == 9.0


def planned(targets, **experiment):
    return plan_suite(parse_suite({"repetitions": 1, "targets": targets, "experiments": [{"name": "e", **experiment}]}))


def test_every_client_host_gets_a_generator_as_far_as_the_load_allows(tmp_path):
    sweep = {"axis": "load.in_flight", "values": [1, 64]}
    found = planned([{}, {"target": "bare"}], cluster={"hosts": str(write_hosts(tmp_path, {}, {}, {}))}, sweep=sweep)
    assert [plan.clients for plan in found.plans] == [1, 3]
    assert [each.reason for each in found.skipped] == ["it runs only on this machine, not with --hosts"]
    file = write_hosts(tmp_path, {"region": "a"}, {"region": "b"})
    found = planned([{}], cluster={"hosts": str(file), "leader": "b"}, sweep=sweep)
    assert [plan.regions for plan in found.plans] == [("a",), ("a", "b")]


@pytest.mark.parametrize(
    ("cluster", "said"),
    [
        ({"leader": "c"}, "no replica in region 'c'"),
        ({"topology": "wan3"}, "no host runs replicas in ohio"),
        ({"hosts": "none.toml"}, "none.toml cannot be read"),
    ],
)
def test_hosts_that_do_not_fit_are_rejected_in_planning(tmp_path, cluster, said):
    with pytest.raises(SuiteError, match=said):
        planned([{}], cluster={"hosts": str(write_hosts(tmp_path, {"region": "a"})), **cluster})


@pytest.mark.parametrize(
    ("experiment", "said"),
    [
        ({"cluster": {"topology": "wan3"}}, "only netem can shape etcd's links"),
        ({"faults": [{"at_s": 1, "kind": "partition", "group": [1]}]}, "only with --driver docker or namespace"),
        ({"faults": [{"at_s": 1, "kind": "drop", "replica": 1}]}, "no fault drop"),
    ],
)
def test_etcd_is_skipped_where_its_conditions_would_differ(monkeypatch, experiment, said):
    monkeypatch.setattr(etcd, "installed_version", lambda: "3.5.0")
    (skipped,) = planned([{}, {"target": "etcd"}], **experiment).skipped
    assert said in skipped.reason


def test_overlapping_partitions_add_up():
    assert partition_groups([1, 2, 3, 4], [(1, 2), (2, 3), ()]) == [[1], [2], [3], [4]]
    assert partition_groups([1, 2, 3], [(2,)]) == [[1, 3], [2]]
    assert partition_groups([1, 2, 3], []) == []
