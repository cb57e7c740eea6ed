"""Simulation tests of the protocols that are composed from others, and regression tests pinned to seeds.

Their planted bugs are in the zoo. To run a thousand seeds:
`synod simulate --protocol pigpaxos --replicas 5 --seeds 0:1000`.
"""

import pytest
from msgspec.structs import replace

from replica.consensus.chain.messages import CopyReply, CopyRequest, Pass
from replica.consensus.registry import find_protocol
from replica.simulation import plan_of, run
from replica.simulation.runner import Simulation
from replica.simulation.survey import Survey
from tests.simulation.observation import run_observed

PROTOCOLS = (
    "caspaxos",
    "craq",
    "dynamo",
    "kpaxos",
    "m2paxos",
    "mencius",
    "pigpaxos",
    "sdpaxos",
    "vpaxos",
    "wankeeper",
)


@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_all_faults_leave_it_sound(protocol, replicas):
    survey = Survey()
    for seed in range(4):
        survey.add(run(seed, find_protocol(protocol), replicas))
    assert survey.fewest_operations >= 500
    assert survey.least_success > 0.5


@pytest.mark.parametrize(("replicas", "seed"), [(3, 27), (5, 30)])
def test_a_chain_fills_its_gaps_while_clients_go_on(replicas, seed):
    _, sent = run_observed(seed, find_protocol("craq"), replicas)
    passed = [(each.sender, each.message.number, each.message.first) for each in sent if isinstance(each.message, Pass)]
    assert len(set(passed)) < len(passed), "no position was retransmitted along the chain"
    assert any(isinstance(each.message, CopyRequest) and not each.message.joins for each in sent)


def test_a_replica_far_behind_a_chain_catches_up_over_a_slow_link():
    _, sent = run_observed(841, find_protocol("chain"), 5)
    assert any(isinstance(each.message, CopyReply) and each.message.more for each in sent), "no multi-chunk reply"


@pytest.mark.parametrize(
    ("protocol", "replicas", "plan_seed", "seed"),
    [("kpaxos", 3, 363, 0), ("vpaxos", 3, 363, 363), ("mencius", 5, 301, 301)],
)
def test_a_replica_far_behind_in_several_logs_catches_up_over_a_slow_link(protocol, replicas, plan_seed, seed):
    spec = find_protocol(protocol)
    _, sent = run_observed(seed, spec, replicas, plan=replace(plan_of(plan_seed, spec, replicas), seed=seed))
    inner = [getattr(each.message, "message", None) for each in sent]
    assert any(getattr(message, "until", 0) for message in inner), "no multi-chunk catch-up reply"


def test_two_replicas_that_each_discarded_what_the_other_lacks_fetch_from_the_third(monkeypatch):
    monkeypatch.setattr("replica.consensus.multipaxos.catchup.SINGLE_CHUNKS", 10**6)  # slow catch-up provokes it
    spec = find_protocol("wankeeper")
    counters = run(0, spec, plan=replace(plan_of(438, spec, 3), seed=0)).counters
    assert counters["snapshot transfers failed"] > 0
    assert counters["snapshots requested"] > counters["snapshot transfers failed"]
    assert counters["snapshots installed"] > 0


@pytest.mark.parametrize("seed", [117, 144])
def test_competing_caspaxos_proposers_back_off_long_enough_for_a_slow_disk(seed):
    counters = run(seed, find_protocol("caspaxos"), 5).counters
    assert counters["fault: slow disk"] > 0
    assert counters["caspaxos: outbid"] > 100


def test_a_learner_discards_its_state_after_a_power_cut():
    assert run(528, find_protocol("sdpaxos"), 5).counters["learner states discarded"] > 0


class VoterLostInPartition(Simulation):
    """Applies ``disable`` to one of the two replicas that the lasting partition leaves connected."""

    def __init__(self, protocol, disable):
        spec = find_protocol(protocol)
        super().__init__(replace(plan_of(126, spec, 3, operations=50), faults=(), endurance="isolate"), spec, 3)
        self._disable = disable

    def _test_partition(self, shape: str) -> None:
        self.world.after(0.0, self._disable_one)
        super()._test_partition(shape)

    def _disable_one(self) -> None:
        one = next(one for one, other in ((1, 2), (1, 3), (2, 3)) if not self.network.blocked(one, other))
        self._disable(self.hosts[one])


def test_no_progress_is_required_under_a_partition_once_a_corrupt_record_leaves_no_quorum():
    counters = VoterLostInPartition("caspaxos", lambda host: host.stop("corrupt record")).run().counters
    assert counters["endured: isolate"] == counters["partitions that left no voting quorum"] == 1


def test_no_progress_is_required_while_a_partition_keeps_a_new_member_from_being_admitted():
    def await_admission(host):
        host.crash(power=False, why="restarts as a member that is not admitted yet")
        host.disk.admitted = False
        host.start()

    counters = VoterLostInPartition("m2paxos", await_admission).run().counters
    assert counters["endured: isolate"] == counters["partitions that left no voting quorum"] == 1
    assert counters["admissions"] == 4, "the member is admitted once the partition ends"


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_thousand_seeds_are_clean(protocol, replicas):
    for seed in range(1000):
        run(seed, find_protocol(protocol), replicas)
