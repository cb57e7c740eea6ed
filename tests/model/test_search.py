"""Random search finds no step after which an entry point disagrees with the model."""

import secrets

import pytest

from tests.model import clusters
from tests.model.machine import Search
from tests.support.sweeps import sweep


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("seed", "steps", "thorough"), [(1, 720, False), (2, 180, True)])
def test_all_entry_points_agree_with_the_model(tmp_path, seed, steps, thorough):
    with clusters.in_process(tmp_path) as cluster:
        Search(cluster, thorough=thorough).run(seed, sweep(steps))


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_they_agree_while_replicas_lag_and_are_killed(tmp_path):
    seed = secrets.randbelow(10**9)
    with clusters.replica_processes(tmp_path, seed) as cluster:
        try:
            Search(cluster, thorough=True).run(seed, sweep(900))
        except Exception as error:
            error.add_note(f"Repeat it with: python -m tests.model --replicas --thorough --steps 900 --seed {seed}")
            raise
        assert cluster.before_step.kills
