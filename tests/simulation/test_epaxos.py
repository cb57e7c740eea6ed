"""Simulation tests of EPaxos under faults. Its planted bugs are in the zoo.

To run a thousand seeds with coverage: `synod simulate --protocol epaxos --replicas 3 --seeds 0:1000 --jobs 2`.
"""

import os
import subprocess
import sys
from collections import Counter

import pytest

from replica.consensus.ballots import no_ballot
from replica.consensus.epaxos import PROTOCOL
from replica.consensus.epaxos.messages import Commit, Phase, PreAccept, PreAccepted, RecoverReply
from replica.consensus.interface import Command, Footprint, Options, Send
from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.slots.values import encode_batch
from replica.simulation import PROFILES, plan_of, run
from replica.simulation.invariants.epaxos import EPaxosChecker
from replica.simulation.runner import LIVENESS_UNITS
from replica.simulation.server.host import Host
from replica.simulation.survey import Survey, declared_counters, expected
from replica.simulation.violation import Violation
from tests.simulation.observation import survey_until
from tests.support.nightly import within_budget


@pytest.mark.heavy
@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_all_faults_leave_it_sound(sweep, replicas):
    survey = Survey()
    for seed in sweep(12):
        survey.add(run(seed, PROTOCOL, replicas))
    assert not survey.shortcomings(PROFILES["all"], 500)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "options", [{"batch_max": 1}, {"window_instances": 1}, {"e": 0, "recovery_s": 0.5}, {"recovery_s": 0.05}], ids=str
)
def test_other_options_leave_it_sound(sweep, options):
    """With e = 0 and a member down, a recovery timeout below the wait for a fast quorum would abort proposals."""
    for seed in sweep(2):
        run(seed, PROTOCOL, 3, options=options)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("replicas", "options"),
    [
        (4, {}),
        pytest.param(7, {}, marks=pytest.mark.slow),
        pytest.param(3, {"e": 0}, marks=pytest.mark.slow),
        pytest.param(5, {"e": 0}, marks=pytest.mark.slow),
        (5, {"e": 1}),
    ],
    ids=str,
)
def test_other_sizes_and_quorums_leave_it_sound(sweep, replicas, options):
    survey = Survey()
    for seed in sweep(4 if replicas < 7 else 2):
        survey.add(run(seed, PROTOCOL, replicas, options=options, operations=300))
    assert not survey.shortcomings(PROFILES["all"], 300)


@pytest.mark.heavy
@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_snapshots_replace_instances_that_short_retention_discards(replicas):
    options: Options = {"tail_instances": 1, "window_instances": 128, "recovery_s": 0.5}
    survey = survey_until(["snapshots installed"], range(6), PROTOCOL, replicas, options=options)
    assert survey.counters["snapshots installed"] > 0
    assert survey.slowest_recovery < LIVENESS_UNITS / 2


@pytest.mark.heavy
@pytest.mark.parametrize(
    "name", ["epaxos-hub-short-timeout", pytest.param("epaxos-hub-slow-disk", marks=pytest.mark.slow)]
)
def test_the_hub_of_a_partition_recovers_instances_that_the_other_replicas_cannot(name, pinned):
    reports = (run(plan.seed, PROTOCOL, 5, plan=plan) for plan in pinned.plans(name))
    report = next(report for report in reports if report.counters.get("endured: hub") == 1)
    assert report.counters["epaxos: recoveries"] > 0


@pytest.mark.heavy
def test_recoveries_that_take_longer_than_the_recovery_timeout_terminate(monkeypatch, pinned):
    """Some syncs take ten times ``recovery_s``, and hundreds of instances were left undecided by two lost replicas."""
    monkeypatch.setattr(Host, "healed", property(lambda _: False, lambda _, __: None), raising=False)  # stalls go on
    for plan in pinned.plans("epaxos-long-recoveries"):
        assert plan.options["recovery_s"] == 0.05
        counters = Counter(run(plan.seed, PROTOCOL, 5, plan=plan).counters)
        lost = counters["replicas stopped after a disk rollback"] + counters["replicas stopped by a corrupt record"]
        if lost == 2 and counters["epaxos: recoveries"] > 1000:
            break
    assert counters["fault: slow disk"] > 0


def test_a_few_seeds_go_through_every_path_of_the_protocol(pinned):
    paths = declared_counters(PROTOCOL)
    survey = survey_until(paths, pinned.seeds(12), PROTOCOL, options={"recovery_s": 0.05}, operations=300)
    assert not survey.missing(paths)
    assert any("epaxos: recoveries" in line for line in survey.lines())


def test_its_random_options_do_not_affect_the_rest_of_a_plan():
    tried = set()
    for seed in range(20):
        plan = plan_of(seed, PROTOCOL, 3)
        tried |= {plan.options["tail_instances"]}
        fixed = plan_of(seed, PROTOCOL, 3, options={"tail_instances": 7})
        assert fixed.options == {**plan.options, "tail_instances": 7}
        assert fixed.faults == plan.faults
        other = plan_of(seed, RAFT, 3)
        assert not PROTOCOL.simulation.options.keys() & other.options.keys()
    assert len(tried) > 2


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas):
    survey = Survey()
    for seed in within_budget(range(1000)):
        survey.add(run(seed, PROTOCOL, replicas))
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas, PROTOCOL))
    assert not survey.missing(("snapshots requested", "snapshots installed"))


@pytest.mark.heavy
def test_the_same_seed_is_the_same_run_whatever_the_hash_seed():
    program = (
        "from replica.consensus.epaxos import PROTOCOL\n"
        "from replica.simulation import run\n"
        "print(run(17, PROTOCOL, 3, operations=100).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            capture_output=True,
            text=True,
            check=True,
            env={**os.environ, "PYTHONHASHSEED": seed},
        ).stdout
        for seed in ("0", "4711")
    }
    assert len(digests) == 1


@pytest.mark.parametrize("check", ["promises are kept", "votes are kept"])
def test_the_invariant_checker_detects_an_acceptor_that_forgets(check):
    vote = PreAccepted(1, 1, ())
    promise = RecoverReply(no_ballot(1).successor(3), 1, 1, no_ballot(1), Phase.UNKNOWN, False, b"", (0, 0, 0), None)
    first, second = (promise, vote) if check == "promises are kept" else (vote, promise)
    checker = EPaxosChecker()
    checker.sent(2, Send((1,), first), 1)
    checker.sent(3, Send((1,), second), 1)
    with pytest.raises(Violation, match=check):
        checker.sent(2, Send((1,), second), 1)


def test_the_invariant_checker_detects_interfering_instances_without_a_dependency():
    value = encode_batch((Command(b"a", footprint=Footprint(writes=(b"x",))),))
    elsewhere = encode_batch((Command(b"b", footprint=Footprint(writes=(b"y",))),))
    checker = EPaxosChecker()
    checker.sent(1, Send((2,), PreAccept(1, 1, value, (0, 0, 0))), 1)
    checker.sent(1, Send((2,), Commit(1, 1, False, b"", (0, 0, 0))), 1)
    checker.sent(2, Send((1,), Commit(2, 1, False, elsewhere, (0, 0, 0))), 1)
    checker.sent(2, Send((1,), Commit(2, 2, False, value, (1, 1, 0))), 1)
    with pytest.raises(Violation, match="have no dependency"):
        checker.sent(3, Send((1,), Commit(3, 1, False, value, (0, 2, 0))), 1)
    with pytest.raises(Violation, match="another value"):
        checker.sent(3, Send((1,), PreAccept(1, 1, elsewhere, (0, 0, 0))), 1)
    with pytest.raises(Violation, match="has"):
        checker.sent(3, Send((1,), Commit(1, 1, True, b"", (0, 0, 0))), 1)
