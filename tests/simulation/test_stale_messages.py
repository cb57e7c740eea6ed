"""The phase that delivers messages of earlier terms and ballots."""

import pytest
from msgspec.structs import replace

from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.simulation import plan_of, run
from tests.simulation import primary


def calm_plan(spec):
    plan = plan_of(0, spec, 3, "none", operations=10)
    return replace(plan, chaos_s=1.0, demand=2, stale_messages=True, transfers=True)


@pytest.mark.heavy
@pytest.mark.parametrize("name", [*sorted(BUILT_IN.keys() - {"null"}), "plug-in"])
def test_a_correct_protocol_tolerates_stale_messages(name):
    spec = primary.PROTOCOL if name == "plug-in" else find_protocol(name)
    assert run(0, spec, plan=calm_plan(spec)).counters["stale messages delivered"]


@pytest.mark.parametrize("profile", ["all", "recoverable", "network", "crashes", "none"])
def test_a_plug_in_gets_them_with_the_other_network_faults(profile):
    plans = (plan_of(seed, primary.PROTOCOL, 3, profile) for seed in range(20))
    assert any(plan.stale_messages for plan in plans) == (profile not in {"crashes", "none"})


@pytest.mark.heavy
def test_the_phase_changes_nothing_that_comes_before_it():
    plan = calm_plan(RAFT)
    trace = run(0, RAFT, plan=plan, readable=True).trace
    first = next(index for index, line in enumerate(trace) if "fault: " in line)
    assert run(0, RAFT, plan=replace(plan, stale_messages=False), readable=True).trace[:first] == trace[:first]


@pytest.mark.heavy
def test_a_profile_without_changes_transfers_no_leadership():
    report = run(5, RAFT, 3, "network", operations=20, readable=True)
    assert report.counters["new ballots met by stale messages"]
    assert not [line for line in report.trace if "fault: yield" in line]
