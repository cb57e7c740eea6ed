"""Forks, namesakes and evaluations: what is done to one run leaves the others as they are."""

import asyncio
import itertools
import pickle

import pandas as pd
import pytest

import synod
from synod.metadata.maintenance.space.executor import PlanExecutor
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.errors import InvalidValue, NotFound, WrongState
from synod.metadata.runs.attempts import creation
from tests.unit.metadata.runs.attempts.related_runs_support import shown
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store, log  # noqa: F401 - fixtures
from tests.unit.metadata.runs.scores.best_checkpoint_support import command, where
from tests.unit.metadata.tracking.conftest import home
from tests.unit.metadata.transfer.backup.restore_support import call

__all__ = ["home"]

# ruff: noqa: F811

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]


def family(job):
    """Return a run that was resumed after its fork began, that fork, and the fork's fork."""
    first = log(log(job.start(name="first", key="a"), [1, 1, 1]), [7], "early")
    first.finish(PREEMPTED)
    second = log(job.start(name="second", key="b", fork_from=first.id, step=2), [2, 2])
    second.finish()
    log(job.start(key="a", step=1), [9, 9]).finish()
    third = log(job.start(name="third", key="c", fork_from=second.id, step=3), [3])
    third.finish()
    return [first.id, second.id, third.id]


@pytest.mark.parametrize("order", list(itertools.permutations(range(3), 2)), ids=str)
def test_deleting_one_run_changes_no_curve_of_another(job, order):
    runs = family(job)
    before = {run: (shown(job.md, run), job.md.summaries([run])[run]) for run in runs}
    assert [before[run][0]["loss"] for run in runs] == [[1, 9, 9], [1, 1, 2, 2], [1, 1, 2, 3]]
    for index in order:
        job.md.delete(runs[index])
        del before[runs[index]]
        assert {run: (shown(job.md, run), job.md.summaries([run])[run]) for run in before} == before


def test_gc_of_a_source_that_mlflows_client_has_deleted_leaves_its_fork_whole(job, tmp_path):
    first, second, _ = family(job)
    run_id = job.md.get(first).mlflow_id
    call(job.md, lambda inner: MlflowStore(inner, str(tmp_path)).runs.set_deleted(run_id, deleted=True))
    assert list(job.md.gc(grace_s=0).forks) == [second]
    assert shown(job.md, second)["loss"] == [1, 1, 2, 2]


def test_a_fork_that_starts_while_its_source_is_deleted_gets_its_beginning(job, monkeypatch):
    (source := log(job.start(key="a"), [1, 1, 1])).finish()
    forks, execute = [], PlanExecutor._execute

    async def fork_first(self, *arguments):
        if not forks:
            forks.append(await asyncio.to_thread(job.start, key="b", fork_from=source.id, step=2))
        await execute(self, *arguments)

    monkeypatch.setattr(PlanExecutor, "_execute", fork_first)
    assert list(job.md.delete(source.id).forks) == [forks[0].id]
    log(forks[0], [2]).finish()
    assert shown(job.md, forks[0].id) == {"loss": [1, 1, 2]}


def test_a_fork_does_not_start_from_a_source_that_was_deleted_a_moment_ago(job, monkeypatch):
    (source := log(job.start(key="a"), [1, 1, 1])).finish()
    link_to_source = creation.link_to_source

    async def delete_afterwards(*arguments):
        link = await link_to_source(*arguments)
        await asyncio.to_thread(job.md.delete, source.id)
        return link

    monkeypatch.setattr(creation, "link_to_source", delete_afterwards)
    with pytest.raises(NotFound, match="to fork from"):
        job.start(key="b", fork_from=source.id, step=2)


def test_a_fork_that_is_synced_before_its_source_says_what_it_misses(job, tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "source"))
    (source := log(job.start(key="a", experiment="e", offline=True), [1, 1])).finish()
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "fork"))
    log(job.start(key="b", name="fork", fork_from=source, step=1, offline=True), [2]).finish()
    assert not job.sync(tmp_path / "fork")
    assert "does not join that run's experiment" in caplog.text
    assert not job.sync(tmp_path / "source")
    assert shown(job.md, job.md.lookup("synod.run:fork").id) == {"loss": [1, 2]}


def test_a_deletion_names_the_forks_and_a_backup_has_their_beginnings(job, tmp_path):
    first, second, _ = family(job)
    revision = job.md.revision()
    assert "its fork synod.run:second would keep" in command(job, "delete", str(first), "--dry-run").output
    assert job.md.revision() == revision
    assert job.md.delete(first).forks == {second: "synod.run:second"}
    assert [point.value for point in job.md.metric(second, "loss")] == [2, 2]
    job.md.backup(tmp_path / "backup")
    copy = synod.Metadata(job.store, prefix=f"copy-{job.prefix}")
    for _ in range(2):
        assert not copy.restore(tmp_path / "backup").imported.left_out
    run = synod.get_run("third", endpoints=job.store.url, prefix=f"copy-{job.prefix}")
    assert list(run.curves("loss", shared=True).to_pandas()["value"]) == [1, 1, 2, 3]


def test_a_fork_is_in_the_experiment_and_the_lineage_of_its_source_and_keeps_its_key(job, tmp_path):
    (weights := tmp_path / "weights").write_text("weights")
    source = log(job.start(name="pre", experiment="e"), [1, 1])
    source.finish()
    for _ in range(2):  # the same job id, and a requeue
        fork = job.start(name="cool", fork_from=source.id, step=1)
        model = fork.log_model(weights, "net")
        fork.finish(PREEMPTED)
    assert list(job.md.runs("e")["name"]) == ["cool", "pre"]
    assert list(job.md.runs("default")["name"]) == ["cool"]
    assert job.md.lineage(model, direction="up").depth == {model.id: 0, fork.id: 1, source.id: 2}
    assert job.md.lineage(source.id, direction="down").depth[model.id] == 2
    assert job.md.lineage(model, direction="up", hops=1).cut == {fork.id}
    assert job.start(experiment="e", reopen=True).id == source.id


COMMANDS = [
    "delete synod.run:base",
    "prune synod.run:base --keep 1",
    "prune base --keep 1",
    "cancel synod.run:base",
    "attempts synod.run:base --detach 1",
    "tag synod.run:base --remove note",
    "delete synod.file:notes",
    "archive synod.file:notes",
    "purge synod.file:notes",
]


def test_no_destructive_command_or_call_chooses_among_namesakes(job):
    for key in ("mine", "theirs"):
        run = job.start(name="base", key=key, experiment=key, tags={"note": key})
        run.log_artifact(b"text", "notes")
        run.finish(PREEMPTED)
    revision, md = job.md.revision(), job.md
    for line in COMMANDS:
        result = command(job, *line.split())
        assert (line, result.exit_code, "several" in result.output) == (line, 2, True)
    for method in (md.delete, md.prune, md.cancel, lambda ref: md.detach_attempt(ref, 1)):
        with pytest.raises(InvalidValue, match=rf"{run.id} \(FAILED, in 'theirs'\), \d+ \(FAILED, in 'mine'\)"):
            method("synod.run:base")
    assert (md.revision(), md.lookup("synod.run:base").id) == (revision, run.id)
    md.delete(run.id)
    assert md.delete("synod.run:base").deleted


@pytest.mark.parametrize("limit", [None, 1])
def test_an_order_by_a_metric_of_another_experiment_is_refused(job, limit):
    log(job.start(experiment="a"), [1]).finish()
    log(job.start(experiment="b"), [1], "acc").finish()
    assert len(job.md.runs("b", order_by="-metrics.acc", limit=limit)) == 1
    with pytest.raises(synod.FilterError, match="none of the selected runs has the metric 'acc'"):
        job.md.runs("a", order_by="-metrics.acc", limit=limit)
    with pytest.raises(synod.FilterError, match="none of the selected runs has the metric 'acc'"):
        job.md.find(kind="execution", filter="context = 'a'", order_by="-metrics.acc", limit=limit or 10)


def test_an_evaluation_leaves_a_training_running_and_then_complete(job):
    job.start(step=0).finish(PREEMPTED)
    training = log(job.start(step=0), [3, 2])
    training.log_artifact(b"draft", "report.txt")
    logged = synod.get_run(training.id, **where(job))
    logged.log({"test": {"acc": 0.5}})
    logged.log_artifact(b"final", "report.txt")
    log(training, [1]).finish()
    logged.log({"errors": pd.DataFrame({"id": [4], "text": ["a"]}), "f1": 0.25}, step=2)
    with pytest.raises(InvalidValue):
        logged.log_metrics({"f1": "good"})
    assert (job.run.state, job.values(), len(job.md.attempts(job.run))) == ("COMPLETE", [3, 2, 1], 2)
    assert [[(each.step, each.value) for each in curve.points] for curve in logged.curves("test.acc", "f1")] == [
        [(1, 0.5)],
        [(2, 0.25)],
    ]
    assert logged.download("report.txt").read_text() == "final"
    assert logged.table("errors").to_dict("list") == {"id": [4], "text": ["a"]}
    assert not job.sync()


def test_a_resume_by_id_names_the_safe_way_when_it_displaces_a_process(job, caplog):
    job.start().finish(PREEMPTED)
    job.start(key=None, resume=job.run.id)
    job.start()
    assert "get_run" not in caplog.text
    job.start(key=None, resume=job.run.id).finish()
    assert caplog.text.count(f"synod.get_run({job.run.id}).log()") == 1
    with pytest.raises(WrongState, match="get_run"):
        job.start(key=None, resume=job.run.id)


def test_a_table_keeps_its_row_labels_infinities_and_large_integers(job):
    frame = pd.DataFrame(
        {
            "loss": [0.5, float("inf"), None, -float("inf")],
            "id": pd.array([2**60 + 1, None, 3, 4], "Int64"),
            "word": ["inf", "inf", "-inf", "inf"],
            "norm": ["inf", 2**60 + 1, 1, 2],
        }
    )
    tables = {"all": frame, "wrong": frame.iloc[[3, 0, 1]], "joined": pd.concat([frame, frame])}
    with job.start() as run:
        run.log(tables)
    logged = synod.get_run(job.run, **where(job))
    for name, table in tables.items():
        pd.testing.assert_frame_equal(logged.table(name), table, check_exact=True)


def test_the_id_of_an_offline_parent_is_refused_with_the_remedy(job):
    with job.start(offline=True) as parent, pytest.raises(InvalidValue, match="pass the run itself"):
        job.start(key=None, offline=True, parent=parent.id)


def test_a_table_is_read_by_its_name_and_hidden_ones_are_in_a_backup(job, tmp_path):
    for first in (0, 1):
        run = job.start(step=first)
        for step in range(first, 2):
            run.log({"val/errors": pd.DataFrame({"attempt": [first], "step": [step]})}, step=step)
        run.flush()
        run.finish(PREEMPTED)
    logged = synod.get_run(job.run, **where(job))
    assert [logged.table("val/errors", step=step).to_numpy().tolist() for step in (None, 0)] == [[[1, 1]], [[0, 0]]]
    with pytest.raises(NotFound, match="available: val/errors"):
        logged.table("errors")
    assert job.md.backup(tmp_path / "backup").files == 3
    job.md.delete(job.run)
    job.md.gc(grace_s=0)
    assert [job.md.restore(tmp_path / "backup").copied_files for _ in range(2)] == [3, 0]
    detached = synod.get_run(job.md.detach_attempt(job.run, 1), **where(job))
    assert detached.table("val/errors").to_numpy().tolist() == [[0, 1]]


def test_mixed_parameters_keep_their_values_and_are_text_in_parquet(job, tmp_path):
    for key, (lr, layers) in enumerate([(0.1, [1, 2]), ("auto", [3]), (None, [4])]):
        job.start(key=key, params={"lr": lr, "layers": layers, "seed": key}).finish()
    frame = job.md.runs(order_by="params.seed")
    frame[frame["state"] == "COMPLETE"].to_parquet(tmp_path / "runs.parquet")
    written = pd.read_parquet(tmp_path / "runs.parquet")
    assert (list(frame["params.lr"]), list(written["params.lr"].fillna("-"))) == (
        [0.1, "auto", None],
        ["0.1", "auto", "-"],
    )
    assert ([list(each) for each in written["params.layers"]], list(written.index)) == (
        [[1, 2], [3], [4]],
        list(frame.index),
    )
    loaded = pickle.loads(pickle.dumps(frame))
    assert (type(loaded), loaded.equals(frame), loaded.attrs) == (pd.DataFrame, True, frame.attrs)
