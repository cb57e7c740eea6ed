"""The life cycle of runs: resuming, nesting, system metrics, archiving and deletion."""

import pytest

from replica.client.errors import SynodError
from synod.metadata import Metadata, NotFound, Referenced, RunLost, WrongState
from synod.metadata.tracking.capture import system_metrics


def curve(md, run, name="loss"):
    return [(point.step, point.value) for point in md.metric(run, name)]


@pytest.fixture
def elsewhere(store, lab):
    """A second client of the same store."""
    return Metadata(store, prefix=lab._prefix, actor="elsewhere")


def test_resuming_a_run_fences_off_its_first_process(lab, elsewhere):
    first = lab.execution("Train", name="long", context="exp7", ttl_s=30)
    first.__enter__()
    for step in range(6):
        first.log(step, {"loss": 10.0 - step})
    first.output("Model", name="of the first")
    first.flush()
    with elsewhere.resume(first.id, step=4) as second:
        assert second.id == first.id
        assert second.execution.state == "RUNNING"
        second.log(4, {"loss": 7.0})
        first.log(5, {"loss": 0.0})
        with pytest.raises(RunLost, match="resumed by another process"):
            first.flush()
        with pytest.raises(RunLost):
            first.__exit__(None, None, None)
        assert lab.get(first.id).state == "RUNNING", "the first program cannot end it either"
        second.output("Model", name="of the second")
    assert curve(lab, first.id) == [(0, 10.0), (1, 9.0), (2, 8.0), (3, 7.0), (4, 7.0)]
    assert lab.summaries([first.id])[first.id]["loss"].min_step == 3
    assert [each.name for each in lab.find("Model", "context = 'exp7'")] == ["of the second"]
    assert lab.get(first.id).state == "COMPLETE"
    with pytest.raises(WrongState, match="is COMPLETE"):
        lab.resume(first.id).__enter__()


def test_an_earlier_writer_does_not_restore_truncated_points(lab, elsewhere):
    run = lab.put_execution("Train", state="FAILED")
    elsewhere.log_metrics(run, {"loss": [(1, 3.0), (5000, 99.0)], "acc": [(5000, 1.0)]})
    with lab.resume(run, step=2):
        pass
    assert lab.metric_names(run) == ["loss"]
    elsewhere.log_metrics(run, {"loss": [(3, 2.0)]})
    found = lab.summaries([run])[run.id]["loss"]
    assert (found.step, found.max, found.min) == (3, 3.0, 2.0)


def test_an_interrupted_truncation_is_finished_by_the_next_resume(lab, elsewhere, monkeypatch):
    run = lab.put_execution("Train", state="FAILED")
    lab.log_metrics(run, {"loss": [(step, float(step)) for step in range(9)]})

    async def dies(*_arguments):
        raise SynodError("died")

    monkeypatch.setattr(lab._async.backend.truncator, "truncate", dies)
    with pytest.raises(SynodError, match="died"):
        lab.resume(run, step=5).__enter__()
    monkeypatch.undo()
    with elsewhere.resume(run):
        pass
    assert len(curve(lab, run)) == 5


def test_runs_can_be_nested(lab):
    with lab.execution("Train", name="search") as search:
        for number in range(3):
            with lab.execution("Train", name=f"trial {number}", parent=search.id, tags={"kind": "trial"}):
                pass
    assert [each.name for each in lab.child_runs(search.id)] == ["trial 0", "trial 1", "trial 2"]
    trial = lab.by_name("Train", "trial 1")
    assert lab.parent_run(trial).name == "search"
    assert lab.parent_run(search.id) is None
    assert len(lab.find("Train", "tags.kind = 'trial'")) == 3
    with pytest.raises(Referenced, match="belongs to it") as refused:
        lab.delete(search.id)
    assert "Train:trial 1" in str(refused.value)
    assert "aliases" not in str(refused.value)
    assert f"{trial.id}, which belongs to it" in refused.value.by


def test_deletion_removes_the_points_and_frees_the_name(lab):
    data = lab.put_artifact("Data", name="used")
    with lab.execution("Train", name="bad", inputs=[data], context="exp") as run:
        run.log(1, {"loss": 1.0})
        model = run.output("Model", name="made", properties={"acc": 0.5})
    lab.tag(run.id, {"stage": "old"})
    before = lab.revision()
    with pytest.raises(Referenced, match="which it produced"):
        lab.delete(run.id)
    lab.alias("best", model.artifact)
    with pytest.raises(Referenced, match="alias 'best'"):
        lab.delete(model.id)
    lab.alias("best", None)
    lab.delete(model.id)
    lab.delete(run.id)
    with pytest.raises(NotFound):
        lab.get(run.id)
    assert not lab.find("Train", "tags.stage = 'old' OR metrics.loss = 1")
    assert lab.edges(data) == []
    assert lab.get(run.id, at=before).name == "bad"
    assert lab.put_execution("Train", name="bad").id != run.id
    with pytest.raises(NotFound):
        lab.log_metrics(run.id, {"loss": [(2, 1.0)]})


def test_an_interrupted_deletion_is_finished_by_reap(lab, monkeypatch):
    run = lab.put_execution("Train")
    lab.log_metrics(run, {"loss": [(1, 1.0)]})

    async def dies(*_arguments):
        raise SynodError("died")

    monkeypatch.setattr(lab._async._deleter, "_remove_related", dies)
    with pytest.raises(SynodError, match="died"):
        lab.delete(run)
    monkeypatch.undo()
    lab.reap()
    assert lab.metric_names(run.id) == []


def test_versions_and_running_executions_cannot_be_deleted(lab):
    version = lab.publish(lab.draft("dataset", "hospital"))
    with pytest.raises(WrongState, match="archive and purge it"):
        lab.delete(version)
    with lab.execution("Train") as run, pytest.raises(WrongState, match="is RUNNING"):
        lab.delete(run.id)


def test_unarchive_restores_the_previous_state(lab):
    version = lab.publish(lab.draft("dataset", "hospital"))
    plain = lab.put_artifact("Data", name="plain")
    for each, state in ((version, "PUBLISHED"), (plain, "LIVE")):
        lab.archive(each)
        assert lab.unarchive(each).state == state
        with pytest.raises(WrongState, match="not ARCHIVED"):
            lab.unarchive(each)
    assert lab.resolve("hospital@latest").version == "1.0.0"


def test_a_run_can_log_system_metrics(lab, monkeypatch):
    monkeypatch.setattr(system_metrics, "INTERVAL_S", 0.01)
    with lab.execution("Train", machine=True) as run:
        while not lab.metric_names(run.id):
            run.flush()
    names = lab.metric_names(run.id)
    assert {"machine/cpu percent", "program/memory MB"} <= set(names)
    assert lab.summaries([run.id])[run.id]["program/memory MB"].last > 1


def test_steps_may_be_negative_and_names_long(lab):
    run = lab.put_execution("Train")
    name = "a metric with a very long name " * 8
    lab.log_metrics(run, {name: [(-5000, 1.0), (-1, 2.0), (0, 3.0)], "short": [(-4096, 0.0)]})
    assert lab.metric_names(run) == [name, "short"]
    assert curve(lab, run, name) == [(-5000, 1.0), (-1, 2.0), (0, 3.0)]
    assert [point.step for point in lab.metric(run, name, first=-4096, last=0)] == [-1]
    assert len(lab.find("Train", f'metrics."{name}" = 3')) == 1
