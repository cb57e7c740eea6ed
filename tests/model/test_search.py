"""Random search finds no step after which an entry point disagrees with the model."""

import secrets

import pytest

from tests.model import clusters, internals
from tests.model.machine import Search
from tests.support.sweeps import sweep


@pytest.mark.heavy
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("seed", "steps", "thorough"), [(1, 600, False), (2, 150, True)])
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


def test_a_logged_file_that_an_upload_has_changed_is_older_than_that_upload(tmp_path):
    job = {"name": "tuned", "experiment": "vision", "key": "job", "host": "host-a", "step": None, "reopen": True}
    with clusters.in_process(tmp_path) as cluster, internals.without_background_uploads():
        state = Search(cluster, thorough=True).machine()
        try:
            state.first_training(work=[], end=None, **job)
            state.register_logged_file(attempt=0, by_run=False, logged="file", name="vit")
            state.upload_into_source(ranks=1, source=0, via="POST upload-artifact")
            state.prune(keep=1, pattern=None, run=0, via="Metadata.prune")
            (run,) = state.world.model.runs
            assert [file.uploaded for file in run.files] == [True]
        finally:
            state.teardown()


def test_a_late_spool_from_step_0_gets_a_run_of_its_own_beside_a_moved_one(tmp_path):
    job = {"name": "tuned", "experiment": "vision", "key": "job", "reopen": False, "work": [("file", "best.pt", None)]}
    with clusters.in_process(tmp_path) as cluster, internals.without_background_uploads():
        state = Search(cluster, thorough=True).machine()
        try:
            state.first_training(host="host-a", step=None, end="FAILED", **job)
            state.train_offline(host="host-b", step=0, end="crash", **job)
            state.move_run(name="speech", run=0)
            state.sync(attempt=0, whole_host=False)
            assert [run.experiment.name for run in state.world.model.runs] == ["speech", "vision"]
        finally:
            state.teardown()


@pytest.mark.heavy
def test_what_mlflow_adds_after_an_offline_restart_is_not_cut_off(tmp_path):
    job = {"name": "tuned", "experiment": "vision", "key": "job", "step": 0, "reopen": True}
    with clusters.in_process(tmp_path) as cluster, internals.without_background_uploads():
        state = Search(cluster, thorough=True).machine()
        try:
            state.first_training(host="host-b", end=None, work=[("model", "net", 2, None)], **job)
            state.train_offline(host="host-a", end="CANCELED", work=[], **job)
            state.register_logged_file(attempt=0, by_run=True, logged="directory", name="net")
            state.upload_file(name="epoch-1.pt", ranks=1, run=0, via="PUT artifacts/{path}")
            state.sync(attempt=0, whole_host=True)
            state.upload_file(name="epoch-2.pt", ranks=1, run=0, via="PUT artifacts/{path}")
            state.prune(keep=1, pattern="epoch-*.pt", run=0, via="Metadata.prune")
            state.gc(keep=1, mode="now", pattern="net", via="md gc")
            assert [file.name for file in state.world.model.runs[0].files] == ["model-1", "epoch-2.pt"]
            assert [version.state for version in state.world.model.versions] == ["PUBLISHED"] * 2
        finally:
            state.teardown()
