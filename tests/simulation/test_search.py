"""The schedule search: its checks of causes, its feedback, and the replay of what it finds."""

import os
import random
import subprocess
import sys
import threading
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from replica.consensus.interface import ConfigurationError, Sealed
from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.raft.election import Election
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.simulation import PROFILES, InvariantChecker, Plan, SimulationFailure, Violation, plan_of, run
from replica.simulation.environment.network import LinkProfile
from replica.simulation.environment.timeline import Timeline
from replica.simulation.invariants.registry import checker_factory
from replica.simulation.replay import with_planted_bugs
from replica.simulation.search.causes import find_quorum_without_decision, trace_read
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.feedback import Feedback
from replica.simulation.search.reduction import ScheduleReducer
from replica.simulation.search.runner import ScheduleSearch
from replica.simulation.search.schedule import Action, Schedule, SearchPlan
from replica.simulation.search.steering import commit_write, overtake_read, overwrite_decision
from replica.simulation.shrink import shrink
from replica.simulation.survey import Survey
from synod.cli.simulate import simulate
from tests.simulation import primary
from tests.simulation.observation import run_observed


def search_plan(spec, seed=0, actions=1000):
    """Return a plan in which little happens before the search."""
    plan = plan_of(seed, spec, 3, "none", operations=5)
    return replace(plan, chaos_s=0.1, demand=1, search=SearchPlan(actions=actions))


def new_cluster(spec=RAFT):
    plan = replace(search_plan(spec), options={})
    search = ScheduleSearch(plan, spec, 3, InvariantChecker)
    search.replay(Schedule(0, ()))
    return Conductor(search.execution, random.Random(0), plan.search, plan.unit_s, transfers=False)


def causes_of_last_read(cluster):
    steps = cluster.execution.steps
    (served,) = (index for index, step in enumerate(steps) if cluster.requests in step.served)
    return trace_read(steps[: served + 1], cluster.requests)


@pytest.fixture
def any_reply_confirms(monkeypatch):
    """Make Raft take any heartbeat reply of its term as confirming the latest round."""
    original = Election.on_heartbeat_ack

    def on_heartbeat_ack(self, sender, message):
        original(self, sender, replace(message, round=self._reads.rounds.round))

    monkeypatch.setattr(Election, "on_heartbeat_ack", on_heartbeat_ack)


def test_a_read_is_confirmed_only_by_the_replicas_whose_replies_it_caused_and_received():
    cluster = new_cluster()
    commit_write(cluster, [1, 2, 3])
    cluster.read(1)
    cluster.drain()
    assert causes_of_last_read(cluster).confirmers == {1, 2}


@pytest.mark.usefixtures("any_reply_confirms")
def test_a_read_that_an_old_reply_confirms_is_steered_into_a_stale_one():
    cluster = new_cluster()
    commit_write(cluster, [1, 2, 3])
    cluster.tick(1, 0.1)
    cluster.drain()
    cluster.read(1)
    cluster.execute(Action("deliver", 1, 2, "HeartbeatAck"))
    causes = causes_of_last_read(cluster)
    assert causes.confirmers == {1}
    repetition = new_cluster()
    repetition.requests = cluster.requests
    with pytest.raises(Violation, match="linearizability"):
        overtake_read(repetition, causes)


def test_a_decision_on_too_few_disks_is_steered_into_a_second_one():
    cluster = new_cluster(with_planted_bugs("raft", ["vote counted before its sync"]))
    commit_write(cluster, [1, 2])
    assert find_quorum_without_decision(cluster.execution) == []
    cluster.stalled.add(2)
    cluster.propose(1)
    cluster.drain()
    assert find_quorum_without_decision(cluster.execution) == [2, 3]
    with pytest.raises(Violation, match="one value per slot"):
        overwrite_decision(cluster, [2, 3])


@pytest.mark.parametrize(
    ("spec", "options", "suspicion"),
    [
        (primary.PROTOCOL, {}, "reads without a confirming majority"),
        (RAFT, {"lease_s": 0.3}, "reads without a confirming majority"),
        (find_protocol("fpaxos"), {"q1": 3, "q2": 1}, "decisions without a durable majority"),
    ],
)
def test_a_missing_cause_alone_fails_no_run(spec, options, suspicion, pinned):
    plans = (replace(search_plan(spec, seed), options=options) for seed in pinned.seeds())
    assert any(f"search: {suspicion}" in run(plan.seed, spec, plan=plan).counters for plan in plans)


def test_feedback_prefers_a_new_combination():
    feedback = Feedback(random.Random(0))
    for _ in range(100):
        feedback.visit("common")
    assert sum(feedback.choose(["common", new], [1, 1]) for new in range(100)) > 90


@pytest.mark.heavy
@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
@pytest.mark.parametrize("name", sorted(BUILT_IN.keys() - {"null", "dynamo"}))
def test_a_correct_protocol_decides_in_the_search_and_passes(name, replicas):
    spec = find_protocol(name)
    plan = plan_of(0, spec, replicas)
    search = ScheduleSearch(plan, spec, replicas, checker_factory(spec, None))
    search.run()
    assert search.counters["search: decisions"] or (replicas == 5 and name in {"vpaxos", "wankeeper"})  # a stated limit
    assert search.counters["search: actions"] < 1.5 * plan.search.actions


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "bug", "check"),
    [
        ("epaxos", "executes ignoring dependencies", "one order per key"),
        ("multipaxos", "any vote adopted", "one value per slot"),
        ("abd", "reader without write-back", "linearizability"),
    ],
)
def test_the_search_needs_no_invariant_checker(name, bug, check, pinned):
    spec = with_planted_bugs(name, [bug])
    searches = (ScheduleSearch(plan_of(seed, spec, 3), spec, 3, InvariantChecker) for seed in pinned.seeds())
    with pytest.raises(Violation, match=check):
        list(map(ScheduleSearch.run, searches))


@pytest.mark.usefixtures("any_reply_confirms")
def test_a_failing_schedule_is_traced_shrunk_and_stored(monkeypatch):
    plan, timeline = search_plan(RAFT, actions=10_000), Timeline()
    with pytest.raises(SimulationFailure, match="that the search found") as found:
        run(0, RAFT, plan=plan, timeline=timeline)
    assert any("grants request" in line for line in found.value.trace[-3:])
    assert max(event.at_s for event in timeline.events) == timeline.violation.at_s
    stored = msgspec.json.decode(msgspec.json.encode(shrink(plan, RAFT, 3, attempts_max=100).plan), type=Plan)
    assert len(stored.search.schedule.actions) < len(found.value.schedule.actions)
    with pytest.raises(SimulationFailure, match="linearizability"):
        run(0, RAFT, plan=stored)
    with pytest.raises(ConfigurationError, match="other than 1 to 2"):
        run(0, RAFT, 2, plan=stored)
    monkeypatch.undo()
    assert run(0, RAFT, plan=stored).counters["search: schedules"] == 1


@pytest.mark.heavy
@pytest.mark.usefixtures("any_reply_confirms")
def test_the_command_saves_a_schedule_and_replays_it(tmp_path, pinned):
    arguments = ["--protocol", "raft", "--plan", str(tmp_path / "plan.json")]
    for seed in pinned.seeds(10):
        if "the schedule became" in CliRunner().invoke(simulate, [*arguments, f"--replay={seed}", "--shrink"]).output:
            break
    assert "Violation: linearizability" in CliRunner().invoke(simulate, arguments).output
    refused = CliRunner().invoke(simulate, [*arguments, "--replicas=2"])
    assert "Nothing was run" in refused.output


def test_a_plan_of_an_earlier_release_runs_as_before():
    plan = search_plan(RAFT)
    saved = msgspec.to_builtins(plan)
    del saved["search"]
    report = run(0, RAFT, plan=msgspec.convert(saved, Plan))
    assert "search: schedules" not in report.counters
    assert report.digest == run(0, RAFT, plan=plan).digest


def test_the_search_keeps_to_the_faults_of_the_profile():
    for profile in ("none", "crashes", replace(PROFILES["all"], search=False)):
        assert plan_of(0, RAFT, 3, profile).search is None
    starts = []
    spec = replace(RAFT, create=lambda context, options: starts.append(context) or RAFT.create(context, options))
    search = ScheduleSearch(plan_of(0, spec, 3, "network", operations=100), spec, 3, InvariantChecker)
    search.run()
    assert {context.incarnation for context in starts} == {1}
    assert len({node.now for node in search.execution.nodes.values()}) == 1


@pytest.mark.parametrize("edit", [{"faults": ()}, {"links": LinkProfile()}, {"clock_rates": (1.0,)}])
def test_a_plan_with_edited_faults_gets_no_others_from_the_search(edit, caplog):
    plan = msgspec.json.decode(msgspec.json.encode(plan_of(0, RAFT, 3, "network", operations=5)), type=Plan)
    assert "search: schedules" in run(0, RAFT, plan=plan).counters
    assert "search: schedules" not in run(0, RAFT, plan=replace(plan, **edit)).counters
    assert "without the schedule search" in caplog.text


def test_a_profile_without_faults_needs_none_in_a_survey():
    survey = Survey()
    survey.add(run(0, RAFT, 3, "none", operations=5))
    off = replace(PROFILES["none"], flips=False, switches=0.0, moves=0.0, stale_messages=0.0)
    assert survey.shortcomings(off, 5) == survey.shortcomings(PROFILES["none"], 5) == []
    assert survey.shortcomings(PROFILES["crashes"], 5)


def test_a_checker_with_state_in_a_closure_sees_only_one_cluster():
    plan = search_plan(RAFT)
    assert run_observed(0, RAFT, 3, plan=plan)[1] == run_observed(0, RAFT, 3, plan=replace(plan, search=None))[1]


def test_a_checker_that_cannot_be_copied_is_left_out_with_a_warning(caplog):
    checker = InvariantChecker()
    checker.lock = threading.Lock()
    assert run(0, RAFT, plan=search_plan(RAFT), witness=checker).counters["search: schedules"]
    assert "cannot be copied" in caplog.text


@pytest.mark.heavy
def test_a_seed_searches_the_same_schedules_in_every_process():
    command = [sys.executable, "-m", "synod.cli", "simulate", "--protocol=epaxos", "--replay=3", "--operations=200"]
    command.append("--counters")
    first, second = (subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": each}) for each in "12")
    assert b"search: old messages delivered" in first
    assert first == second


def test_an_error_at_a_schedules_start_is_reported_even_if_its_replay_raises_another(monkeypatch):
    monkeypatch.setattr(InvariantChecker, "entered", Mock(side_effect=[None, Violation("epochs", "twice"), KeyError]))
    with pytest.raises(SimulationFailure, match="epochs: twice"):
        run(0, RAFT, plan=search_plan(RAFT), witness=InvariantChecker())


@pytest.mark.usefixtures("any_reply_confirms")
def test_a_reduced_schedule_keeps_no_action_that_the_failure_does_not_need():
    search = ScheduleSearch(search_plan(RAFT, actions=10_000), RAFT, 3, InvariantChecker)
    with pytest.raises(Violation, match="linearizability"):
        search.run()
    *_, best = ScheduleReducer(search, search.execution.schedule, "linearizability").attempts()
    assert len(best.actions) <= 60
    with pytest.raises(Violation, match="linearizability"):
        search.replay(best)
    for index in range(len(best.actions)):
        search.replay(replace(best, actions=best.actions[:index] + best.actions[index + 1 :]))


def test_an_epoch_ends_by_a_seal_and_a_replica_that_missed_it_follows_by_a_snapshot():
    cluster = new_cluster()
    commit_write(cluster, [1, 2])
    cluster.seal(1)
    cluster.drain()
    assert [cluster.nodes[replica].driver.epoch for replica in (1, 3)] == [2, 1]
    commit_write(cluster, [1, 3])
    assert cluster.nodes[3].driver.epoch == 2
    assert len(cluster.execution.oracle.observed) == 2


def test_two_seals_of_one_epoch_are_a_violation():
    cluster = new_cluster()
    commit_write(cluster, [1, 2])
    cluster.seal(1)
    cluster.drain()
    node = cluster.nodes[1]
    other = Sealed(node.state.frontier, replace(node.driver.configuration, retired=(9,)))
    with pytest.raises(Violation, match="ends epoch 1"):
        cluster.execution.oracle.on_seal(3, other, node.state)


def test_each_schedule_draws_its_own_options_but_keeps_the_fixed_ones():
    seen = []
    spec = replace(RAFT, create=lambda context, options: seen.append(options) or RAFT.create(context, options))
    ScheduleSearch(plan_of(0, spec, 3, options={"tail_slots": 7}, operations=200), spec, 3, InvariantChecker).run()
    assert {options.tail_slots for options in seen} == {7}
    assert len({(options.lease_s, options.pre_vote) for options in seen}) > 3
