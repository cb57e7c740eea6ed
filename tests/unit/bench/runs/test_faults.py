"""Tests of fault parsing, injection and recording."""

import time
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from bench.load.measurements import LatencyCollector, Window, longest_pause
from bench.report.formatting import fault_lines
from bench.report.views import PointView
from bench.results import Deployment, FaultEvent, RunResult
from bench.runs.faults import Timeline, faults_of, make_timeline
from bench.runs.planning import plan_suite
from bench.runs.single_run import _summarize
from bench.suites.config import SuiteError, parse_suite
from bench.suites.faults import Fault, FaultError, parse_fault, parse_faults
from deploy import ClusterError
from deploy.administration import admin
from deploy.configuration.layout import ClusterLayout, ReplicaLayout
from tests.support.nodes import eventually
from tests.unit.bench.result_fixtures import run_result
from tests.unit.bench.simulated.simulated_faults_support import FOLLOWER_CHOICES


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("5s kill leader", Fault(at_s=5, kind="kill", replica="leader")),
        ("2.5 pause 3 for 1.5s", Fault(at_s=2.5, kind="pause", replica=3, for_s=1.5)),
        ("2s drop 1 -> 2", Fault(at_s=2, kind="drop", replica=1, peer=2)),
        ("2s slow leader 50ms for 3s", Fault(at_s=2, kind="slow", replica="leader", delay_ms=50, for_s=3)),
        ("2s slow 1 → follower 0.2s", Fault(at_s=2, kind="slow", replica=1, peer="follower", delay_ms=200)),
        ("1s flaky 2 -> 1 0.3", Fault(at_s=1, kind="flaky", replica=2, peer=1, loss=0.3)),
        ("2s flaky leader 20% for 2s", Fault(at_s=2, kind="flaky", replica="leader", loss=0.2, for_s=2)),
        ("2s flaky 1 0.5 %", Fault(at_s=2, kind="flaky", replica=1, loss=0.005)),
        ("1500ms pause 3 for 250ms", Fault(at_s=1.5, kind="pause", replica=3, for_s=0.25)),
        ("500ms switch raft", Fault(at_s=0.5, kind="switch", protocol="raft")),
        ("4s partition 1,2 for 2s", Fault(at_s=4, kind="partition", group=(1, 2), for_s=2)),
        ("1s hung-disk 2 for 3s", Fault(at_s=1, kind="hung-disk", replica=2, for_s=3)),
        ("1s slow-disk leader 20ms", Fault(at_s=1, kind="slow-disk", replica="leader", delay_ms=20)),
        ("8s heal", Fault(at_s=8, kind="heal")),
        ("3s add", Fault(at_s=3, kind="add")),
        ("3s replace follower", Fault(at_s=3, kind="replace", replica="follower")),
        ("3s switch fpaxos q1=3 q2=1", Fault(at_s=3, kind="switch", protocol="fpaxos", options={"q1": 3, "q2": 1})),
    ],
)
def test_the_text_form_of_a_fault_is_parsed(text, fault):
    assert parse_fault(text) == fault


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("kill leader", "cannot be read"),
        ("5s explode 1", "kind"),
        ("5s kill", "replica: kill needs an id"),
        ("1s crash 1.1", "replica: crash needs an id such as 2"),
        ("1s partition 1.1", "group: partition needs ids such as 1,2"),
        ("5s heal 1", "replica"),
        ("5s drop 1 -> 1", "peer"),
        ("5s kill 1 -> 2", "peer"),
        ("5s slow 1 -> 2", "delay_ms"),
        ("5s kill 1 30ms", "delay_ms"),
        ("5s flaky 1 -> 2 1.5", "loss"),
        ("5s flaky 1 50ms", "loss: flaky needs a probability"),
        ("5s slow 1 20%", "delay_ms: 20% is not a duration"),
        ("5s partition", "group"),
        ("5s kill 1,2", "names several.*each replica"),
        ("5s heal for 2s", "for_s"),
        ("5s remove 1 for 2s", "for_s"),
        ("5s remove", "replica"),
        ("5s remove region ohio", "region"),
        ("5s switch", "protocol"),
    ],
)
def test_an_invalid_fault_is_rejected_by_field(text, named):
    with pytest.raises(FaultError, match=named):
        parse_fault(text)


@pytest.mark.parametrize("amount", ["0.2s", "1ms"])
def test_a_time_unit_on_a_loss_is_refused(amount):
    with pytest.raises(FaultError, match="needs a probability"):
        parse_fault(f"5s flaky 1 {amount}")


def test_tables_and_text_can_be_mixed_and_are_sorted_by_time():
    result = parse_faults(["5s heal", {"at_s": 1.0, "kind": "kill", "replica": "leader"}], replicas=3)
    assert [fault.kind for fault in result] == ["kill", "heal"]


@pytest.mark.parametrize(
    ("tables", "named"),
    [
        ([{"at_s": 1, "kind": "kill", "replica": 4}], "no replica 4 among 3"),
        ([{"at_s": 1, "kind": "partition", "group": [1, 2, 3]}], "no replica is left"),
        ([{"at_s": 1, "kind": "kill", "replica": 1, "colour": "red"}], r"faults\[0\].*colour"),
        (["2s kill 4", "3s add"], "no replica 4 among 3"),
        (["1s replace 2", "2s kill 4", "3s kill 2"], r"faults\[2\]: replica 2 is no longer a member"),
        (["1s remove 1", "2s remove leader", "3s remove leader"], "the last member"),
        ([{"at_s": -1, "kind": "heal"}], r"faults\[0\].*at_s"),
    ],
)
def test_faults_are_checked_against_the_cluster_size(tables, named):
    with pytest.raises(FaultError, match=named):
        parse_faults(tables, replicas=3)


def links(replica: int, *broken: tuple[Fault, int, int]) -> dict[int, tuple[bool, float, float]]:
    request = faults_of(replica, [1, 2, 3], broken)
    assert request.heal
    return {link.peer: (link.blocked, link.delay_ms, round(link.loss, 3)) for link in request.links}


def test_a_partition_blocks_the_links_across_it_and_no_others():
    cut = (Fault(at_s=0, kind="partition", group=(1,)), 0, 0)
    assert links(1, cut) == {2: (True, 0, 0), 3: (True, 0, 0)}
    assert links(2, cut) == {1: (True, 0, 0)}


def test_overlapping_faults_add_up():
    slow = Fault(at_s=0, kind="slow", replica=1, peer=2, delay_ms=30)
    flaky = Fault(at_s=0, kind="flaky", replica=1, loss=0.5)
    assert links(1, (slow, 1, 2), (slow, 1, 2), (flaky, 1, 0), (flaky, 1, 0)) == {
        2: (False, 60, 0.75),
        3: (False, 0, 0.75),
    }
    assert links(2, (slow, 1, 2), (flaky, 1, 0)) == {}


def test_slow_disks_add_up_too():
    slow = Fault(at_s=0, kind="slow-disk", replica="leader", delay_ms=20)
    assert faults_of(2, [1, 2, 3], [(slow, 2, 0), (slow, 2, 0), (slow, 1, 0)]).sync_delay_ms == 40


class FakeCluster:
    """Records the calls that it receives. Replica 2 is the leader."""

    def __init__(self, *, injection: bool = True) -> None:
        self.layout = ClusterLayout(
            cluster="c", driver="process", protocol="multipaxos", node={"enable_fault_injection": injection},
            replicas=[ReplicaLayout(replica=n, peer=f"p:{n}", client=f"c:{n}") for n in (1, 2, 3)],
        )  # fmt: skip
        self.done: list[Any] = []
        self.refuses: set[str] = set()

    def leader(self) -> int:
        return 2

    def _do(self, what: str, replica: int) -> None:
        if what in self.refuses:
            raise ClusterError(f"replica {replica} is not running")
        self.done.append((what, replica))

    def kill(self, replica: int) -> None:
        self._do("kill", replica)

    def stop(self, replica: int) -> None:
        self._do("stop", replica)

    def pause(self, replica: int) -> None:
        self._do("pause", replica)

    def resume(self, replica: int) -> None:
        self._do("resume", replica)

    def start(self, replica: int, *, wait: bool, timeout_s: float) -> None:
        self._do("start", replica)

    def add(self, *, region: str) -> int:
        self.done.append(("add", region))
        return 4

    def replace(self, replica: int) -> int:
        self._do("replace", replica)
        return 4

    def wait_ready(self, replicas: list[int], *, timeout_s: float) -> None:
        self._do("wait", replicas[0])


@pytest.fixture
def injected(monkeypatch) -> list[tuple[str, int, bool]]:
    """Capture the injection requests as (address, number of links, slow disk)."""
    calls: list[tuple[str, int, bool]] = []
    monkeypatch.setattr(
        "deploy.administration.admin.inject_faults",
        lambda address, request: calls.append((address, len(request.links), request.sync_delay_ms > 0)),
    )
    return calls


async def play(cluster: FakeCluster, *tables: Any, until: int | None = None) -> Timeline:
    timeline = make_timeline(tables, cluster)  # type: ignore[arg-type]
    await timeline.start(time.monotonic())
    wanted = len(tables) if until is None else until
    await eventually(lambda: len(cluster.done) >= wanted, "the faults")
    return timeline


async def test_the_current_leader_is_killed_and_restarted_on_schedule(injected):
    cluster = FakeCluster()
    timeline = await play(cluster, "0.01s kill leader for 0.02s", until=2)
    await timeline.stop()
    assert cluster.done == [("kill", 2), ("start", 2)]
    [event] = timeline.events()
    assert (event.kind, event.replica, event.error) == ("kill", 2, "")
    assert event.detail == "kill 2 (leader)"
    assert event.until_s is not None
    assert event.at_s >= 0.01
    assert event.until_s >= event.at_s + 0.02


async def test_a_fault_that_waited_for_a_leader_is_late(injected):
    cluster, skew_s = FakeCluster(), [0.0]
    cluster.leader = lambda: skew_s.append(2.0) or 2
    timeline = make_timeline(["0s kill follower"], cluster)
    timeline._clock = lambda: time.monotonic() + skew_s[-1]
    await timeline.start(time.monotonic())
    await eventually(lambda: cluster.done, "the fault")
    await timeline.stop()
    [event] = timeline.events()
    assert event.late_s == event.at_s >= 2
    assert event.is_late
    assert "waited for an election" in fault_lines(run_result("x", "a", faults=[event]))[0]


@pytest.mark.parametrize(("faults", "replicas"), FOLLOWER_CHOICES)
async def test_a_follower_is_one_that_the_fault_can_still_affect(injected, faults, replicas):
    timeline = make_timeline([f"0s {fault}" for fault in faults], FakeCluster())
    await timeline.start(time.monotonic())
    await eventually(lambda: len(timeline.events()) == len(faults), "the faults")
    await timeline.stop()
    assert [event.peer or event.replica for event in timeline.events()] == replicas
    assert not any(event.error for event in timeline.events())


async def test_the_follower_to_replace_is_the_one_that_is_down(injected):
    cluster = FakeCluster()
    await (await play(cluster, "0s kill follower", "0s replace follower")).stop()
    assert cluster.done == [("kill", 1), ("replace", 1)]


@pytest.mark.parametrize("kind", ["kill", "pause"])
@pytest.mark.parametrize("other", ["0s slow 1 20ms", "0s slow 1 20ms for 0.05s", "0.02s partition 1"])
async def test_a_replica_that_is_down_gets_the_changes_of_other_faults_when_it_returns(monkeypatch, kind, other):
    cluster, links = FakeCluster(), {}

    def inject(address, request):
        if address == "c:1" and cluster.done[-1:] == [(kind, 1)]:
            raise ClusterError("replica 1 does not answer")
        links[address] = len(request.links)

    monkeypatch.setattr(admin, "inject_faults", inject)
    timeline = await play(cluster, other, f"0.01s {kind} 1", "0.1s heal", until=2)
    await timeline.stop()
    assert [event.error for event in timeline.events()] == [""] * 3
    assert links["c:1"] == 0


async def test_the_loss_of_a_region_is_one_event_for_all_its_replicas(injected):
    cluster = FakeCluster()
    cluster.layout.replica(1).region = cluster.layout.replica(3).region = "eu-west"
    timeline = await play(cluster, "0s kill region eu-west for 0.01s", until=4)
    await timeline.stop()
    assert cluster.done == [("kill", 1), ("kill", 3), ("start", 1), ("start", 3)]
    assert [(event.detail, event.error) for event in timeline.events()] == [("kill region eu-west", "")]


async def test_active_faults_are_healed_at_the_end(injected):
    cluster = FakeCluster()
    timeline = await play(cluster, "0s pause 1", "0.01s kill 3")
    assert [event.until_s for event in timeline.events()] == [None, None]
    await timeline.stop()
    assert cluster.done == [("pause", 1), ("kill", 3), ("resume", 1), ("start", 3), ("wait", 3)]
    assert all(event.until_s is not None for event in timeline.events())


async def test_a_fault_that_was_due_but_not_reached_is_recorded_as_failed(injected):
    timeline = make_timeline(["1s kill 1", "1000s kill 2"], FakeCluster())  # type: ignore[arg-type]
    await timeline.start(time.monotonic() - 10)
    await timeline.stop()
    [event] = timeline.events()
    assert (event.at_s, event.detail) == (1, "kill 1")
    assert "still in progress when the run ended" in event.error


async def test_a_slow_reconfiguration_makes_the_faults_around_it_late(injected):
    cluster = FakeCluster()
    faults = parse_faults(["0s pause 1 for 1s", "0s replace 2", "1s kill 3"])
    timeline = Timeline(faults, cluster, clock=lambda: 4.0 * (("replace", 2) in cluster.done))  # type: ignore[arg-type]
    await timeline.start(0.0)
    await eventually(lambda: len(cluster.done) == 4, "the faults")
    await timeline.stop()
    assert [event.late_s for event in timeline.events()] == [3, 0, 3]
    point = PointView(label="a", value="", runs=[run_result("x", "a", faults=timeline.events())])
    assert "fault behind schedule" in point.flags()


async def test_healing_one_fault_leaves_the_others(injected):
    cluster = FakeCluster()
    timeline = make_timeline(["0s slow 1 10ms", "0s slow-disk 1 5ms for 0.02s"], cluster)  # type: ignore[arg-type]
    await timeline.start(time.monotonic())
    await eventually(lambda: len(injected) >= 3, "the faults")
    assert injected == [("c:1", 2, False), ("c:1", 2, True), ("c:1", 2, False)]
    await timeline.stop()
    assert injected[-1] == ("c:1", 0, False)


async def test_a_failed_injection_is_recorded_and_the_timeline_continues(injected):
    cluster = FakeCluster()
    cluster.refuses.add("kill")
    timeline = await play(cluster, "0s kill 1", "0.01s pause 2", until=1)
    await timeline.stop()
    first, second = timeline.events()
    assert first.error == "replica 1 is not running"
    assert second.error == ""
    assert cluster.done == [("pause", 2), ("resume", 2)]


async def test_a_partially_injected_partition_is_rolled_back(monkeypatch):
    blocked: dict[str, int] = {}
    tried: list[str] = []

    def inject(address: str, request: Any) -> None:
        tried.append(address)
        if len(tried) == 2:
            raise admin.AdminError("it is down", unreachable=True)
        blocked[address] = sum(link.blocked for link in request.links)

    monkeypatch.setattr("deploy.administration.admin.inject_faults", inject)
    timeline = make_timeline(["0s partition 1"], FakeCluster())  # type: ignore[arg-type]
    await timeline.start(time.monotonic())
    await eventually(lambda: len(tried) >= 6, "the partition, and its end")
    await timeline.stop()
    [event] = timeline.events()
    assert "it is down" in event.error
    assert event.until_s is None
    assert set(blocked.values()) == {0}


def test_link_faults_need_fault_injection_enabled():
    with pytest.raises(FaultError, match="enable_fault_injection"):
        make_timeline(["1s drop 1 -> 2"], FakeCluster(injection=False))  # type: ignore[arg-type]
    make_timeline(["1s kill 1"], FakeCluster(injection=False))  # type: ignore[arg-type]


async def test_a_killed_replica_that_was_replaced_is_not_restarted(injected):
    cluster = FakeCluster()
    timeline = await play(cluster, "0s kill 3", "0.01s replace 3")
    await timeline.stop()
    assert cluster.done == [("kill", 3), ("replace", 3)]
    killed, replaced = timeline.events()
    assert replaced.detail == "replace 3 with 4"
    assert killed.until_s >= replaced.until_s >= replaced.at_s


async def test_an_added_member_gets_a_region_of_the_topology(injected):
    cluster = FakeCluster()
    cluster.layout.topology = "wan3"
    await (await play(cluster, "0s add")).stop()
    assert cluster.done == [("add", "ohio")]


def test_a_pause_is_a_time_without_a_completion_at_any_generator():
    window = Window(start=100.0, measured_from=100.0, measured_to=101.0, end=101.0)

    def idle_during(*pauses):
        collector = LatencyCollector(window, 0.25, open_loop=False)
        for millisecond in range(1000):
            if not any(first < millisecond < last for first, last in pauses):
                collector.record(0, 100.0, 100.0 + millisecond / 1e3)
        return collector.finish()

    parts = [idle_during((100, 300), (500, 560)), idle_during((100, 300), (520, 700))]
    assert longest_pause(parts, 0.49, 0.53) == pytest.approx((0.52, 0.56))
    assert longest_pause(parts, 0.0, 1.0) == pytest.approx((0.1, 0.3))
    assert longest_pause(parts, 0.8, 0.9) == (0.8, 0.8)


def plan_with(protocol: str, fault: str):
    targets = [{"protocol": "multipaxos"}, {"protocol": protocol, "label": "other"}]
    experiment = {"name": "x", "faults": [msgspec.to_builtins(parse_fault(fault))]}
    return plan_suite(parse_suite({"targets": targets, "experiments": [experiment]}))


def test_a_reconfiguration_is_checked_before_anything_starts():
    assert "cannot change its members" in plan_with("chain", "2s add").skipped[0].reason
    assert "another kind of order" in plan_with("epaxos", "2s switch raft").skipped[0].reason
    with pytest.raises(SuiteError, match="no protocol 'rafts'"):
        plan_with("raft", "2s switch rafts")
    with pytest.raises(SuiteError, match="colour"):
        plan_with("raft", "2s switch raft colour=1")


@pytest.mark.parametrize(("until_s", "said"), [(0.6, "pause was 800 ms"), (1.5, "its pause is unknown")])
def test_a_pause_is_attributed_only_to_a_switch_that_completed_in_time(until_s, said):
    window = Window(start=0.0, measured_from=0.0, measured_to=1.0, end=1.0)
    collector = LatencyCollector(window, 0.25, open_loop=False)
    for ended in (0.1, 0.9):
        collector.record(0, 0.0, ended)
    run = RunResult(id="x", experiment="x", deployment=Deployment(target="synod", label="multipaxos"))
    run.faults = [FaultEvent(at_s=0.2, kind="switch", until_s=until_s)]
    plan = plan_with("raft", "2s switch raft").plans[0]
    _summarize(plan, run, [SimpleNamespace(measured=collector.finish(), sessions=1)], window, 0.0)
    assert said in fault_lines(run)[0]


async def test_overlapping_disk_faults_add_up_in_the_kernel_and_heal_separately(injected):
    cluster = FakeCluster()
    faults = ["0s slow-disk 2 20ms", "0s hung-disk leader for 0.01s"]
    with pytest.raises(FaultError, match="disk_faults"):
        make_timeline(faults, cluster)
    cluster.layout.disk_faults = True
    cluster.slow_disk = lambda *setting: cluster.done.append(setting)
    timeline = make_timeline(faults, cluster)
    await timeline.start(time.monotonic())
    await eventually(lambda: len(cluster.done) == 3, "the end of the hang")
    await timeline.stop()
    assert cluster.done == [(2, 0.02), (2, float("inf")), (2, 0.02), (2, 0)]
    assert timeline.events()[1].detail == "hung disk of 2 (leader)"
    assert not injected


async def test_the_end_of_a_pause_does_not_revive_a_replica_that_was_powered_off_meanwhile(injected):
    cluster = FakeCluster()
    timeline = await play(cluster, "0s pause 1 for 0.01s", "0s power-off 1 for 0.05s", until=3)
    await timeline.stop()
    assert cluster.done == [("pause", 1), ("kill", 1), ("start", 1)]
    assert all(event.until_s is not None and not event.error for event in timeline.events())


@pytest.mark.parametrize("kind", ["pause", "kill", "stop", "power-off"])
async def test_a_replica_without_power_has_no_process_for_another_fault(injected, kind):
    cluster = FakeCluster()
    timeline = await play(cluster, "0s power-off 1 for 0.05s", f"0s {kind} 1 for 0.01s", until=3)
    await timeline.stop()
    assert cluster.done == [("pause", 1), ("kill", 1), ("start", 1)]
    assert [event.error for event in timeline.events()] == ["", "replica 1 is powered off"]
