"""Simulation tests of WPaxos under faults. Its planted bugs are in the zoo.

To run a thousand seeds with coverage: `synod simulate --protocol wpaxos --replicas 3 --seeds 0:1000 --jobs 2`. For
three zones of three, use `--replicas 9 --option zones=3`.
"""

import os
import random
import subprocess
import sys

import pytest
from msgspec.structs import replace

from replica.consensus.wpaxos import PROTOCOL
from replica.consensus.wpaxos.catchup import CatchUp
from replica.kv.layout import CorruptState
from replica.simulation import PROFILES, Fault, Simulation, Violation, plan_of, run
from replica.simulation.environment.corruptible_store import CorruptibleStore
from replica.simulation.survey import Survey, expected
from tests.support.nightly import within_budget

SHAPES = [(3, {}), (5, {}), (9, {"zones": 3})]
"""Three zones of one, five of one, three of three: f_z = 1 in all of them, f_n = 0, 0 and 1."""


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("replicas", "options", "seeds"),
    [
        (3, {}, 8),
        pytest.param(5, {}, 4, marks=pytest.mark.slow),
        pytest.param(9, {"zones": 3}, 3, marks=pytest.mark.slow),
    ],
)
def test_all_faults_leave_it_sound(sweep, replicas, options, seeds):
    survey = Survey()
    for seed in sweep(seeds):
        survey.add(run(seed, PROTOCOL, replicas, options=options, operations=300))
    assert not survey.shortcomings(PROFILES["all"], 300)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["wpaxos-hub-1", "wpaxos-hub-2"])
def test_the_hub_of_a_partition_serves_objects_that_others_had_begun_to_claim(name, pinned):
    """Both plans have a partition in which only one replica reaches all others, with clients at every replica."""
    reports = (run(plan.seed, PROTOCOL, 9, plan=plan) for plan in pinned.plans(name))
    assert any(report.counters.get("endured: hub") == 1 for report in reports)


@pytest.mark.heavy
def test_a_partitioned_zone_announces_nothing_that_the_others_decided(pinned):
    """The plan partitions an owner's zone, which then catches up object by object, except for one member."""
    reports = (run(plan.seed, PROTOCOL, 9, plan=plan) for plan in pinned.plans("wpaxos-partitioned-zone"))
    assert any(report.counters.get("wpaxos: lost") for report in reports)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "options",
    [
        {"batch_max": 1},
        {"window_slots": 1},
        {"policy": "immediate", "steal_rest_s": 0.0},
        {"policy": "majority", "steal_window": 4},
        {"policy": "average", "steal_window": 4},
        {"f_z": 0},
    ],
    ids=str,
)
def test_other_options_leave_it_sound(sweep, options):
    for seed in sweep(2):
        run(seed, PROTOCOL, 3, options=options, operations=200)


@pytest.mark.slow
@pytest.mark.timeout(7200)
@pytest.mark.parametrize(("replicas", "options"), SHAPES)
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas, options):
    survey = Survey()
    for seed in within_budget(range(1000)):
        survey.add(run(seed, PROTOCOL, replicas, options=options))
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas, PROTOCOL))


@pytest.mark.heavy
def test_the_same_seed_is_the_same_run_whatever_the_hash_seed():
    program = (
        "from replica.consensus.wpaxos import PROTOCOL\n"
        "from replica.simulation import run\n"
        "print(run(17, PROTOCOL, 3, operations=200).digest)"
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


def reconfigure_with_a_power_cut(monkeypatch, seed):
    """Replace a member. Cut the others' power when a replica first waits for positions that a peer has announced."""
    plan = plan_of(13, PROTOCOL, 3, "none", operations=100)
    plan = replace(
        plan,
        seed=seed,
        chaos_s=5 * plan.unit_s,
        rivals=0.0,
        hosts=tuple(replace(host, snapshot_every=10**6) for host in plan.hosts),
        links=replace(plan.links, loss=0.15),
        clients=tuple(replace(client, think_s=0.0, operations=40) for client in plan.clients),
        faults=(Fault(at=plan.unit_s, kind="replace"),),
    )
    simulation = Simulation(plan, PROTOCOL, 3)
    original = CatchUp.caught_up

    def cut_power_once(self, peer, *arguments):
        if any(self._logs[name].delivered < lag.reported.get(peer, 0) for name, lag in self._lagging.items()):
            monkeypatch.setattr(CatchUp, "caught_up", original)
            for host in simulation.hosts.values():
                if host.up and host.replica != self._state.replica:
                    host.crash(power=True, why="power cut")
                    simulation.world.after(0.1 * plan.unit_s, host.start)
        return original(self, peer, *arguments)

    monkeypatch.setattr(CatchUp, "caught_up", cut_power_once)
    return simulation.run()


@pytest.mark.heavy
def test_an_epoch_ends_although_a_power_cut_loses_positions_that_a_member_had_announced(monkeypatch, pinned):
    # The scenario occurs if a replica that keeps a restarted peer's announcements waits forever.
    for seed in pinned.seeds():
        with monkeypatch.context() as patch:
            patch.setattr(CatchUp, "_forget", lambda self, peer: None)
            try:
                reconfigure_with_a_power_cut(patch, seed)
            except Violation as violation:
                check = violation.check
                break
    assert check == "liveness"
    assert reconfigure_with_a_power_cut(monkeypatch, seed).counters["epoch switches"] > 0


def test_a_snapshot_does_not_mistake_a_later_write_for_a_bit_flip_that_was_overwritten():
    store = CorruptibleStore(checked=False)
    store.put("table", b"key", b"value")
    store.commit()
    store.flip(random.Random(0))
    flipped = store.get("table", b"key")
    assert flipped not in {None, b"value"}
    store._checked = True
    with pytest.raises(CorruptState):
        store.get("table", b"key")
    store.put("table", b"key", b"repaired")
    snapshot = store.copy()
    snapshot.put("table", b"key", flipped or b"")
    assert snapshot.get("table", b"key") == flipped
