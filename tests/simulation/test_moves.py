"""Tests of moves, their triggers, and the tools that measure and pin what they find."""

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from replica.consensus.interface import Send
from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.raft.messages import Append, Appended, LogEntry, RequestVote
from replica.simulation import Fault, FaultProfile, Simulation, Violation, plan_of
from replica.simulation.faults.nemesis import TRIGGER_UNITS_MAX
from replica.simulation.faults.scenarios import ELECTION, LEADER, NEXT, SAME
from replica.simulation.faults.triggers import status_of
from replica.simulation.invariants.raft import RaftChecker
from tests.simulation.pinned import PinnedSeeds
from tests.simulation.zoo import collect
from tests.simulation.zoo.__main__ import main as measure_zoo

pytestmark = pytest.mark.heavy


def with_steps(replicas, *steps):
    return Simulation(replace(plan_of(0, RAFT, replicas, "none", operations=10), faults=steps), RAFT, replicas)


def test_no_plan_depends_on_the_planted_bug():
    for seed, specimen in enumerate(collect().values()):
        # A changed copy of a protocol is a plug-in, which gets the last phase only in this profile.
        planted, sound = (plan_of(seed, spec, 3, "slow-links") for spec in (specimen.spec, specimen.sound))
        assert planted == sound, specimen.name


def test_moves_contain_only_the_faults_that_the_profile_allows():
    profile = FaultProfile(moves=1.0, disks=False, losses=False, clocks=False, changes=False)
    kinds = {fault.kind for seed in range(30) for fault in plan_of(seed, RAFT, 3, profile).faults}
    assert {"cut", "crash"} <= kinds
    assert not kinds & {"slow disk", "failed sync", "wipe", "corrupt", "clock rate", "snapshot", "replace"}


def test_leases_are_drawn_but_never_override_an_option():
    leased = [plan for seed in range(40) if (plan := plan_of(seed, RAFT, 3)).options.get("lease_s")]
    assert leased
    for plan in leased:
        assert 1 - min(plan.clock_rates) / max(plan.clock_rates) < plan.options["lease_drift"]
        assert not any(fault.kind == "clock jump" for fault in plan.faults)
        assert plan_of(plan.seed, RAFT, 3, options={"lease_s": 0.0}).options["lease_s"] == 0.0


@pytest.mark.parametrize("replicas", [3, 5])
def test_a_new_leader_is_cut_off_before_the_majority_learns_of_it(replicas):
    cut = Fault(at=2.0, kind="cut", detail="minority", target=LEADER, trigger=NEXT)
    simulation = with_steps(replicas, cut, replace(cut, target=SAME, trigger=ELECTION))
    world, hosts, followers = simulation.world, simulation.hosts.values(), []

    def observe():
        if world.counters.get("fault: cut") != 2 or world.now < simulation.faults.injected[-1][0] + 0.1:
            world.after(0.05, observe)
            return
        leader = simulation.faults._nemesis._subject.replica
        followers.extend(host for host in hosts if status_of(host).leader == leader)

    world.at(2.0, observe)
    assert simulation.run().counters["triggers: election"] == 1
    assert len(followers) == replicas // 2


def test_a_step_whose_trigger_never_fires_is_injected_after_a_timeout():
    simulation = with_steps(3, Fault(at=2.0, kind="snapshot", trigger=ELECTION))
    assert "triggers: election" not in simulation.run().counters
    assert simulation.faults.injected == [(2.0 + TRIGGER_UNITS_MAX * simulation.plan.unit_s, "snapshot")]


def test_a_raft_replica_may_lose_an_acknowledged_entry_only_to_a_leader_that_was_elected_without_it():
    checker = RaftChecker()
    checker.sent(1, Send((2,), Append(2, 0, 0, (LogEntry(2, b"new"),), 0)), 1)
    checker.sent(2, Send((1,), Appended(term=2, index=1, voting=True)), 1)
    checker.sent(3, Send((4,), RequestVote(3, 1, 1, 0)), 1)
    campaign = Send((1,), RequestVote(4, 1, 1, 0))
    with pytest.raises(Violation, match="acknowledged entries are kept"):
        checker.sent(2, campaign, 1)
    checker.sent(3, Send((2,), Append(3, 0, 0, (LogEntry(1, b"old"),), 0)), 1)
    checker.sent(2, campaign, 1)


def test_a_search_starts_at_the_saved_seed_and_fails_when_it_runs_out(tmp_path):
    path = tmp_path / "seeds.json"
    path.write_text("{}")
    pins = PinnedSeeds("test", path)
    assert 3 in pins.seeds()
    pins.save()
    with pytest.raises(pytest.fail.Exception, match="did not occur in 5 seeds"):
        list(pins.seeds(5))
    pins.save()
    assert next(pins.seeds()) == 3


@pytest.mark.slow
def test_the_zoo_command_prints_the_share_and_fails_below_the_minimum():
    bugs = ["storage: writes reported before", "wpaxos: quorums that do not intersect"]  # the second needs five
    result = CliRunner().invoke(measure_zoo, ["--replicas", "3", "--seeds", "0:2", *bugs])
    assert "3 replicas, 2 seeds: 1 of 2 bugs (50%)" in result.output
    assert result.exit_code == 1
