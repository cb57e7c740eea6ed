"""Requeued jobs: runs with a key, their attempts and ranks, online and from offline spools."""

import asyncio
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count, permutations
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import synod
from replica.client import AsyncStore
from synod.cli.md import space
from synod.cli.md.tracking import sync
from synod.metadata import InvalidValue, NotFound, RunLost, WrongState
from synod.metadata.api import fluent
from synod.metadata.model import DELETED_PROPERTY, now_ms
from synod.metadata.model.errors import AttemptNotStarted
from synod.metadata.runs.attempts import starter as attempts
from synod.metadata.storage.keys import Keys
from synod.metadata.tracking.processes import owner, ranks
from synod.metadata.tracking.processes.launch import detect_launch
from synod.metadata.tracking.spooling.spool import Liveness, Log
from synod.metadata.tracking.upload.recovery import spooled_runs
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import TIMEOUT_S
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, alike_launches, job, local_store, log, losses
from tests.unit.metadata.tracking.conftest import home

__all__ = ["alike_launches", "home", "job", "local_store"]

pytestmark = pytest.mark.heavy


def test_a_key_creates_a_run_and_then_resumes_it(job):
    log(job.start(step=0, tags={"synod.signal": "SIGTERM"}), [1, 1, 1]).finish(PREEMPTED)
    log(job.start(key="17", step=2.0, tags={"node": "b"}), [2]).finish(PREEMPTED)
    log(job.start(), [3]).finish()
    for rank in (0, 1):
        with pytest.raises(WrongState, match="reopen=True"):
            job.start(rank=rank, attempt="again")
    log(job.start(reopen=True), [4]).finish()
    log(job.start(key=None, resume=str(job.run.id), reopen=True), [5]).finish()
    assert (job.run.state, job.values()) == ("COMPLETE", [1, 1, 2, 3, 4, 5])
    assert job.md.tags(job.run) == {"synod.key": "17", "node": "b"}
    assert not spooled_runs()


def test_a_key_belongs_to_one_experiment_and_is_freed_with_its_run(job):
    with job.start() as first, job.start(experiment="other") as other:
        pass
    job.md.delete(first.id)
    assert len({first.id, other.id, job.start().id}) == 3
    with pytest.raises(NotFound):
        job.start(key=None, resume=first.id)


@pytest.mark.parametrize("offline", [False, True])
def test_a_child_also_joins_the_experiment_of_its_parent_and_its_key_stays_in_default(job, monkeypatch, offline):
    monkeypatch.setattr(fluent, "now_ms", now_ms)  # the clock of runs without a key
    with job.start(name="parent", key=None, experiment="sweep", offline=offline) as parent:
        with job.start(name="child", key=None, parent=parent, offline=offline) as child:
            job.start(name="grandchild", key=None, parent=child, offline=offline).finish()
        for name in ("default", "other"):
            job.start(name=name, key=None, parent=parent, experiment=name, offline=offline).finish()
        log(job.start(name="keyed", parent=parent, offline=offline), [1]).finish(PREEMPTED)
    log(job.start(offline=offline), [2]).finish()
    assert job.sync() == []
    runs = {run.name: run for run in job.md.find("synod.run")}
    assert {name: {each.name for each in job.md.contexts_of(run)} for name, run in runs.items()} == {
        "parent": {"sweep"},
        **{name: {"default", "sweep"} for name in ("child", "grandchild", "keyed")},
        **{name: {name} for name in ("default", "other")},
    }
    assert [point.value for point in job.md.metric(runs["keyed"], "loss")] == [1, 2]


def test_a_child_does_not_join_a_deleted_experiment(job):
    with job.start(key=None, experiment="sweep") as parent:
        job.md.update(job.md.contexts_of(parent.id)[0], custom={DELETED_PROPERTY: 1})
        assert [each.name for each in job.md.contexts_of(job.start(parent=parent).id)] == ["default"]


def children_losses(job):
    return {run.name: [losses(job, child) for child in job.md.child_runs(run)] for run in job.md.find("synod.run")}


@pytest.mark.parametrize("offline", [False, True])
def test_the_key_of_a_child_belongs_to_its_parent(job, offline):
    for name, step, value in [("a", 0, 1), ("b", 0, 2), ("a", 1, 3), ("b", None, 4)]:
        parent = job.start(name=name, key=name, offline=offline)
        child = log(job.start(name=f"fold of {name}", parent=parent, step=step, offline=offline), [value] * 2)
        log(job.start(key="inner", parent=child, offline=offline), [value]).finish(PREEMPTED)
        for run in (child, parent):
            run.finish(PREEMPTED)
    assert job.sync() == []
    found = children_losses(job)
    assert (found["a"], found["b"]) == ([[1, 3, 3]], [[2, 2, 4, 4]])
    assert (found["fold of a"], found["fold of b"]) == ([[1, 3]], [[2, 4]])


def test_a_child_of_parents_without_keys_continues_only_a_run_that_must_be_its_own(job, caplog):
    for name, step, value in [("a", 0, 1), ("b", 1, 2), ("c", 0, 3), ("d", 1, 4), ("e", None, 5)]:
        with job.start(name=name, key=None) as parent, job.start(name="rank 1", key=None) as other_parent:
            child = log(job.start(parent=parent, step=step, attempt=name, rank=0), [value] * 2)
            with job.start(parent=other_parent, step=step, attempt=name, rank=1) as rank:
                assert rank.id == child.id
            child.finish(PREEMPTED)
    found = children_losses(job)
    assert [found[name] for name in "abcde"] == [[[1, 2, 2]], [], [[3, 3]], [[4, 4]], [[5, 5]]]
    assert caplog.text.count("Give the parent a key") == 1


@pytest.mark.parametrize("offline", [False, True])
def test_a_key_survives_the_renaming_of_its_experiment(job, caplog, offline):
    log(job.start(experiment="first"), [1, 1]).finish(PREEMPTED)
    for name in ("second", "third"):
        job.md.update(job.md.contexts_of(job.run)[0], name=name)
    run = log(job.start(experiment="third", step=1, attempt="a", rank=0, offline=offline), [2])
    job.start(experiment="third", attempt="a", rank=1, offline=offline).finish()
    job.start(experiment="third", key="child", parent=run, offline=offline).finish()
    run.finish(PREEMPTED)
    assert job.sync() == []
    job.md.delete(*job.md.child_runs(job.md.find("synod.run", "tags.\"synod.key\" = '17'")[0]))
    assert "no longer in" not in caplog.text
    log(job.start(experiment="first"), [3]).finish()
    assert job.values() == [1, 2, 3]
    assert "no longer in the experiment 'first'" in caplog.text


@pytest.mark.parametrize("offline", [False, True])
@pytest.mark.parametrize("step", [0, 1])
def test_a_new_experiment_with_an_old_name_truncates_no_run_of_the_renamed_one(job, caplog, step, offline):
    old = log(job.start(experiment="first"), [1, 1])
    old.finish()
    job.md.update(job.md.contexts_of(old.id)[0], name="second")
    if step:
        job.start(experiment="first", key=None).finish()
    for launch, values in enumerate([[2, 2], [3]]):
        options = {"experiment": "first", "step": step + launch, "attempt": str(launch), "offline": offline}
        run = log(job.start(name="new", rank=0, **options), values)
        log(job.start(rank=1, **options), [5], "rank").finish()
        run.finish(PREEMPTED)
    assert job.sync() == []
    assert (losses(job, old.id), losses(job, "synod.run:new")) == ([1, 1], [2, 3])
    assert caplog.text.count("starts a new run") == 1
    assert job.start(experiment="second", reopen=True).id == old.id


@pytest.mark.parametrize("change", ["rename", "parent"])
@pytest.mark.usefixtures("alike_launches")
def test_an_early_rank_waits_for_the_new_run_that_its_rank_0_will_create(job, monkeypatch, change):
    def start(rank):
        parent = job.start(key=None) if change == "parent" else None
        return job.start(experiment="first", step=0, rank=rank, parent=parent)

    with start(0) as old:
        start(1).finish()
    if change == "rename":
        job.md.update(job.md.contexts_of(old.id)[0], name="second")
    join, created = ranks.join_attempt, []

    async def start_rank_0_after_a_refusal(*arguments, **options):
        try:
            return await join(*arguments, **options)
        except AttemptNotStarted:
            created.append(await asyncio.to_thread(start, 0))
            raise

    monkeypatch.setattr(ranks, "join_attempt", start_rank_0_after_a_refusal)
    assert start(1).id == created[0].id != old.id


def test_a_job_with_a_checkpoint_follows_its_run_out_of_the_experiment(job):
    log(job.start(experiment="first"), [1, 1]).finish(PREEMPTED)
    job.md.update(job.md.contexts_of(job.run)[0], name="second")
    log(job.start(experiment="first", step=1), [2]).finish()
    assert job.values() == [1, 2]


def test_grandchildren_from_spools_get_runs_of_their_own(job, monkeypatch):
    create, tries = attempts.create_run, count()
    monkeypatch.setattr(attempts, "create_run", lambda *each: create(*each) if next(tries) < 30 else 1 / 0)
    for name in "abc":
        with job.start(key=name, offline=True) as parent, job.start(parent=parent, offline=True) as child:
            job.start(key="inner", parent=child, offline=True).finish()
    assert job.sync() == []
    assert len(job.md.find("synod.run")) == 9


def test_a_child_prefers_the_parent_that_looks_like_its_own(job):
    children = []
    for name, step, value in [("a", 0, 1), ("b", 0, 2), ("a", 1, 3)]:
        with job.start(name=name, key=None) as parent:
            children.append(log(job.start(parent=parent, step=step), [value] * 2))
            children[-1].finish(PREEMPTED)
    assert [losses(job, child.id) for child in children[:2]] == [[1, 3, 3], [2, 2]]


@pytest.mark.usefixtures("alike_launches")
def test_offline_children_of_parents_without_keys_stay_apart_with_their_ranks(job, monkeypatch, tmp_path):
    for step in (0, 1):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / str(step)))
        with job.start(name="sweep", key=None, offline=True) as parent:
            child = log(job.start(name=f"from {step}", parent=parent, step=step, offline=True, rank=0), [step])
            with monkeypatch.context() as patch:
                patch.setenv("SYNOD_SPOOL", str(tmp_path / "ranks"))
                log(job.start(parent=parent, step=step, offline=True, rank=1), [step], "own").finish()
            child.finish(PREEMPTED)
        for _ in range(10):
            fluent.now_ms()  # the launches lie further apart than the ranks of one
    for name in ("1", "0", "ranks"):
        job.sync(tmp_path / name)  # by this test's clock, a child may precede its parent
        assert not job.sync(tmp_path / name)
    first, second = (job.md.find("synod.run", f"name = 'from {step}'")[0] for step in (0, 1))
    assert [[point.value for point in job.md.metric(each, "own")] for each in (first, second)] == [[0], [1]]
    with job.start(name="sweep", key=None) as parent:
        assert job.start(parent=parent, step=2).id == second.id


def test_a_run_without_a_parent_chooses_none_of_several_children(job):
    children = []
    for name in "ab":
        with job.start(name=name, key=None) as parent:
            children.append(log(job.start(parent=parent, step=0), [1, 1]))
            children[-1].finish(PREEMPTED)
    log(job.start(step=1), [2]).finish(PREEMPTED)
    assert [losses(job, child.id) for child in children] == [[1, 1], [1, 1]]


def test_a_run_without_a_parent_empties_no_child(job):
    with job.start(key="sweep") as parent:
        child = log(job.start(parent=parent), [1, 1])
        child.finish(PREEMPTED)
    for step in (0, 1):
        run = log(job.start(step=step), [2])
        run.finish(PREEMPTED)
    assert (losses(job, child.id), losses(job, run.id)) == ([1, 1], [2, 2])
    with job.start(parent=parent.id, rank=0, attempt="a"), job.start(rank=1, attempt="a") as rank:
        assert rank.id == child.id


@pytest.mark.parametrize("second_step", [1, None])
def test_a_child_warns_if_it_cannot_continue_under_a_new_parent(job, caplog, second_step):
    for key, step in [(None, 0), ("sweep", second_step)]:
        with job.start(key=key) as parent:
            log(job.start(parent=parent, step=step), [1]).finish(PREEMPTED)
    assert caplog.text.count("starts a new run") == 1


def test_children_that_start_at_once_share_a_run_however_they_name_their_parent(job, monkeypatch):
    job.start(parent=job.start(key="a")).finish()
    parent, create, arrived = job.start(key="b"), attempts.create_run, []

    async def create_together(backend, begin, *others):
        arrived.append(begin)
        while len(arrived) < 2:  # noqa: ASYNC110 - the callers have different event loops
            await asyncio.sleep(0.01)
        return await create(backend, begin, *others)

    monkeypatch.setattr(attempts, "create_run", create_together)
    with ThreadPoolExecutor() as pool:
        starts = [pool.submit(job.start, parent=each) for each in (parent, parent.id)]
    for start in starts:
        with suppress(RunLost):  # one child takes the run from the other, which may still be starting
            start.result().finish(PREEMPTED)
    (child,) = job.md.child_runs(parent.id)
    assert (child.state, len(job.md.attempts(child))) == ("FAILED", 2)


@pytest.mark.parametrize("key", [None, 17])
@pytest.mark.usefixtures("alike_launches")
def test_a_copy_of_a_spool_does_not_bring_a_deleted_run_back(job, home, tmp_path, key):
    for rank in (0, 1) if key else (0,):
        log(job.start(key=key, rank=rank, params={"lr": 1}, offline=True), [1], f"rank{rank}").finish(PREEMPTED)
    copy = shutil.copytree(home / "spool", tmp_path / "copy")
    assert job.sync() == []
    job.md.delete(job.run)
    log(job.start(), [2]).finish(PREEMPTED)
    result = CliRunner().invoke(sync, [str(copy), "--endpoints", job.store.url])
    assert (result.exit_code, result.output.count("permanently deleted")) == (0, 2 if key else 1)
    assert (job.md.params(job.run), job.md.metric_names(job.run)) == ({}, ["loss"])
    assert spooled_runs([copy])


@pytest.mark.usefixtures("alike_launches")
def test_a_copy_of_a_spool_does_not_repeat_the_points_of_a_restored_run(job, home, tmp_path):
    log(job.start(key=None, offline=True), [1, 2]).finish(PREEMPTED)
    copy = shutil.copytree(home / "spool", tmp_path / "copy")
    with synod.connect("memory:") as other:
        other.call(lambda store: job.upload(store, []))
        synod.Metadata(other, prefix=job.prefix).backup(tmp_path / "backup")
    job.md.restore(tmp_path / "backup")
    problems = job.sync(copy)
    assert job.values() == [1, 2]
    assert "from an import" in problems[0]


def test_sync_reports_an_input_whose_name_may_have_moved(job):
    job.md.define_type("Data")
    job.md.alias("current", job.md.put_artifact("Data", name="old"))
    with job.start(offline=True) as run:
        run.log_input("current")
        run.log_input("Data:old")
    job.md.alias("current", job.md.put_artifact("Data", name="new"))
    (problem,) = job.sync()
    assert "'current' is recorded as Data:new" in problem


def test_an_alias_does_not_wait_for_the_upload_of_earlier_records(job):
    job.md.publish(job.md.draft("dataset", "iris"))
    log(job.start(), [1]).log_input("iris")
    assert not job.md.metric_names(job.run)


def test_an_outage_delays_one_input_and_only_its_inputs_are_reported(job, caplog, monkeypatch):
    job.md.publish(job.md.draft("dataset", "iris"))
    with job.start() as run:
        with monkeypatch.context() as outage:
            resolve = AsyncMock(side_effect=TimeoutError)
            outage.setattr("synod.metadata.assets.references.Resolver.resolve", resolve)
            for _ in range(3):
                run.log_input("iris")
        run.flush()
        run.log_input("iris@latest")
    assert resolve.call_count == 1
    assert "iris@latest" not in caplog.text
    assert "'iris' is recorded as synod.dataset:iris@1.0.0" in caplog.text


def test_an_input_from_another_store_is_not_taken_for_the_artifact_with_its_id(job):
    job.md.define_type("Data")
    here = job.md.put_artifact("Data")
    with job.start(offline=True) as run:
        run.log_input(replace(here, create_time_ms=here.create_time_ms - 1))
    (problem,) = job.sync()
    assert "another store" in problem
    assert not job.md.edges(here)


def test_a_child_shares_the_file_store_of_its_parent(job, tmp_path):
    where = {"endpoints": f"file:{tmp_path}/store", "key": None, "exit_timeout_s": 1}
    parent = job.start(**where)
    job.start(parent=parent, **where).finish()
    child = job.start(parent=parent, **where)
    parent.finish()
    log(child, [1]).finish()
    assert not spooled_runs()
    with synod.connect(where["endpoints"]) as store:
        assert len(synod.Metadata(store, prefix=job.prefix).child_runs(parent.id)) == 2


@pytest.mark.parametrize(("command", "options"), [(space.delete, []), (space.prune, ["--keep", "1"])])
def test_a_deletion_by_name_is_refused_if_other_runs_have_that_name(job, monkeypatch, command, options):
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    for name in ("it's", "it's", 'alone \\ "%'):
        job.start(name=name, key=None).finish()
    for name, is_shared in (("it's", True), ('alone \\ "%', False)):
        where = ["--endpoints", job.store.url, "--prefix", job.prefix]
        result = CliRunner().invoke(command, [f"synod.run:{name}", *options, *where])
        assert (result.exit_code, "several objects" in result.output) == (2 if is_shared else 0, is_shared)


def test_bad_arguments_are_refused(job):
    for options in ({"key": ""}, {"key": True}, {"resume": 1}, {"rank": -1}):
        with pytest.raises(InvalidValue):
            job.start(**options)


def test_racing_processes_make_one_run_with_one_owner(job):
    def start(_):
        with suppress(RunLost):
            job.start()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(start, range(4)))
    for run in job.started:
        with suppress(RunLost):
            log(run, [1]).finish()
    assert (job.run.state, job.values()) == ("COMPLETE", [1])


@pytest.mark.parametrize("named", [True, False], ids=["named attempts", "indistinguishable launches"])
@pytest.mark.parametrize("by_id", [True, False], ids=["by id", "by key"])
@pytest.mark.usefixtures("alike_launches")
def test_ranks_join_their_own_attempt_and_stragglers_are_fenced(job, monkeypatch, named, by_id):
    first = {"attempt": "a" if named else None}
    stragglers = [log(job.start(rank=rank, **first), [1, 1, 1], f"rank{rank}") for rank in (0, 1)]
    second = {"attempt": "b" if named else None, "step": 2} | ({"key": None, "resume": job.run.id} if by_id else {})
    with monkeypatch.context() as patch:
        patch.setattr(ranks, "JOIN_TIMEOUT_S", 0)
        early = log(job.start(rank=1, **second), [2, 2], "rank1")
    with pytest.raises(NotFound, match="rank 0 has not started"):
        early.flush()
    with job.start(rank=0, **second) as leader:
        log(leader, [2, 2], "rank0")
        for rank, straggler in enumerate(stragglers):
            with pytest.raises(RunLost):
                log(straggler, [9], f"rank{rank}").flush()
        early.finish()
        assert (job.run.state, early.id, early.is_owner, leader.is_owner) == ("RUNNING", leader.id, False, True)
    assert job.values("rank0") == job.values("rank1") == [1, 1, 2, 2]


def test_a_rank_waits_for_rank_0_and_takes_its_first_step(job):
    log(job.start(attempt=0), [1, 1]).finish(PREEMPTED)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(job.start, rank=1, attempt=1)
        job.start(attempt=1, step=1).finish()
    assert waiting.result().id == job.run.id
    log(waiting.result(), [2]).finish()
    assert job.values() == [1, 2]


@pytest.mark.parametrize("rank", [0, 1])
def test_a_straggler_that_starts_late_is_refused(job, monkeypatch, rank):
    monkeypatch.setenv("SLURM_JOB_ID", "17")
    monkeypatch.setenv("SLURM_RESTART_COUNT", "1")
    with log(job.start(), [1]):
        monkeypatch.setenv("SLURM_RESTART_COUNT", "0")
        with pytest.raises(RunLost):
            job.start(rank=rank, step=0)
    assert (job.run.state, job.values()) == ("COMPLETE", [1])


def test_a_rank_resumes_a_run_of_its_own(job):
    job.start(key=None, rank=3).finish(PREEMPTED)
    assert job.start(key=None, resume=job.run.id, rank=3).is_owner


@pytest.fixture
def become_task(job, monkeypatch):
    """Return a function that makes this process a task of srun that does not wait for rank 0."""

    def become(rank, restart=0):
        for name, value in {"JOB_ID": 7, "STEP_ID": 0, "PROCID": rank, "RESTART_COUNT": restart}.items():
            monkeypatch.setenv(f"SLURM_{name}", str(value))
        monkeypatch.setattr(ranks, "JOIN_TIMEOUT_S", 0)
        monkeypatch.setattr(ranks, "RESUME_TIMEOUT_S", 0)

    return become


@pytest.mark.parametrize("creator", [0, 2])
def test_a_task_resumes_a_run_that_rank_0_does_not(job, become_task, creator):
    become_task(creator)
    log(job.start(key=None), [1]).finish(PREEMPTED)
    become_task(3, restart=1)
    for error in (PREEMPTED, None):
        run = job.start(key=None, resume=job.run.id)
        assert run.is_owner
        log(run, [2]).finish(error)
    assert (job.run.state, job.values(), spooled_runs()) == ("COMPLETE", [1, 2, 2], [])


@pytest.mark.parametrize("order", [(0, 1), (1, 0)], ids=["rank 0 is first", "the run of a process group"])
def test_a_task_leaves_the_resume_to_rank_0(job, become_task, monkeypatch, order):
    if order[0]:
        monkeypatch.setenv("WORLD_SIZE", "2")
    job.start(key=None).finish(PREEMPTED)
    for rank in order:
        become_task(rank)
        assert job.start(key=None, resume=job.run.id).is_owner == (rank == 0)


@pytest.mark.parametrize("offline", [False, True])
def test_a_task_with_a_key_of_its_own_gets_its_run(job, become_task, offline):
    for restart, error in enumerate([PREEMPTED, None]):
        become_task(3, restart)
        run = job.start(name="sweep", params={"try": restart}, step=restart, offline=offline, exit_timeout_s=0.01)
        log(run, [restart] * 2).log_artifact(b"text", f"note-{restart}", background=True)
        run.finish(error)
    if offline:
        assert "--independent" in job.sync()[0]
        assert CliRunner().invoke(sync, ["--independent"]).exit_code == 0
    assert (job.run.name, job.run.state, job.values(), spooled_runs()) == ("sweep", "COMPLETE", [0, 1, 1], [])
    assert (job.md.params(job.run), sorted(job.md.files(job.run))) == ({"try": 1}, ["note-0", "note-1"])


def test_a_task_never_truncates_the_run_of_a_rank_0(job, become_task):
    log(job.start(), [1, 1]).finish(PREEMPTED)
    become_task(1)
    log(job.start(step=0, exit_timeout_s=0.01), [2]).finish()
    assert (job.run.state, job.values(), len(spooled_runs())) == ("FAILED", [1, 1], 1)


@pytest.fixture
def become_rank(monkeypatch):
    """Return a function that makes this process a rank of mpirun, in a job step or in the batch script."""

    monkeypatch.setenv("PMIX_NAMESPACE", "prterun-node-1@1")

    def become(rank, step=""):
        for name, value in {"SLURM_JOB_ID": 7, "SLURM_STEP_ID": step, "OMPI_COMM_WORLD_RANK": rank}.items():
            monkeypatch.setenv(name, str(value))

    return become


@pytest.mark.parametrize("offline", [False, True])
def test_ranks_in_other_job_steps_join_the_attempt_of_their_mpirun(job, become_rank, monkeypatch, offline):
    for launch, error in enumerate([PREEMPTED, None]):
        with monkeypatch.context() as patch:
            patch.setattr(ranks, "JOIN_TIMEOUT_S", 0)
            become_rank(1, step=launch)
            early = log(job.start(step=launch, offline=offline, exit_timeout_s=5), [launch] * 2)
        become_rank(0)
        leader = job.start(step=launch, offline=offline)
        early.finish(error)
        leader.finish(error)
        fluent.now_ms()  # launches are further apart than their ranks
    assert job.sync() == []
    assert (job.run.state, job.values(), spooled_runs()) == ("COMPLETE", [0, 1, 1], [])


def test_a_task_of_srun_does_not_join_the_attempt_of_another_job_step(job, become_task, monkeypatch):
    become_task(0)
    job.start()
    become_task(1)
    monkeypatch.setenv("SLURM_STEP_ID", "1")
    early = log(job.start(step=0), [1])
    with pytest.raises(NotFound, match="rank 0 has not started"):
        early.flush()
    monkeypatch.setenv("SLURM_PROCID", "0")
    with job.start(step=0):
        early.finish()
    assert (job.run.state, job.values()) == ("COMPLETE", [1])


def test_a_rank_does_not_join_a_complete_job_step_that_its_rank_0_will_reopen(job, become_rank, monkeypatch):
    become_rank(0, step=0)
    job.start().finish()
    become_rank(1, step=1)
    monkeypatch.setattr(ranks, "JOIN_TIMEOUT_S", 0)
    early = log(job.start(reopen=True), [1])
    with pytest.raises(NotFound, match="rank 0 has not started"):
        early.flush()
    become_rank(0, step=1)
    with job.start(reopen=True):
        early.finish()
    assert job.values() == [1]


@pytest.mark.parametrize("flags", [[], ["--independent"]])
def test_sync_advises_only_what_can_succeed(job, become_task, flags):
    job.start().finish(PREEMPTED)
    become_task(1)
    log(job.start(exit_timeout_s=0.01), [2]).finish()
    result = CliRunner().invoke(sync, flags)
    assert (result.exit_code != 0, "--independent" in result.output) == (True, False)
    assert CliRunner().invoke(sync, result.output.rpartition("synod md sync ")[2].split()).exit_code == 0
    assert not spooled_runs()


@pytest.mark.parametrize("key", [None, 17])
@pytest.mark.parametrize("flushes", [False, True])
def test_a_rank_alone_resumes_the_run_of_a_process_group(job, monkeypatch, key, flushes):
    monkeypatch.setattr(ranks, "JOIN_TIMEOUT_S", 0)
    monkeypatch.setenv("WORLD_SIZE", "3")
    monkeypatch.setenv("MASTER_PORT", "1")
    log(job.start(key=key, tags={"synod.signal": "SIGTERM"}), [0, 0]).finish(PREEMPTED)
    for rank, step, error in [(1, 1, PREEMPTED), (2, None, None)]:
        monkeypatch.setenv("RANK", str(rank))
        options = {"step": step, "tags": {"by": str(rank)}, "exit_timeout_s": TIMEOUT_S if flushes else 0.01}
        run = log(job.start(key=None, resume=job.run.id, **options), [rank])
        if flushes:
            run.flush()
            assert (run.is_owner, job.run.state, job.values()[-1]) == (True, "RUNNING", rank)
        log(run, [rank]).finish(error)
    assert (job.run.state, job.values(), spooled_runs()) == ("COMPLETE", [0, 1, 1, 2, 2], [])
    assert (job.md.tags(job.run)["by"], "synod.signal" in job.md.tags(job.run)) == ("2", False)


def test_ranks_that_resume_without_rank_0_share_one_attempt(job, become_task):
    job.start().finish(PREEMPTED)
    runs = []
    for rank in (1, 2):
        become_task(rank)
        runs.append(log(job.start(key=None, resume=job.run.id, step=0, exit_timeout_s=0.01), [rank], f"rank{rank}"))
    for run in runs:
        run.finish()
    assert (job.run.state, job.values("rank1"), job.values("rank2"), spooled_runs()) == ("COMPLETE", [1], [2], [])


def test_a_rank_that_names_itself_never_resumes_for_rank_0(job, become_task):
    log(job.start(), [1]).finish(PREEMPTED)
    become_task(1)
    log(job.start(key=None, resume=job.run.id, rank=1, step=0, exit_timeout_s=0.01), [2]).finish()
    assert "--independent" in job.sync()[0]
    assert (job.run.state, job.values()) == ("FAILED", [1])


def test_an_interrupted_start_is_repeated(job, monkeypatch):
    log(job.start(), [1, 1]).finish(PREEMPTED)
    roll_back = attempts.staging.roll_back

    async def fail_once(*_):
        monkeypatch.setattr(attempts.staging, "roll_back", roll_back)
        raise synod.Unavailable("no leader")

    monkeypatch.setattr(attempts.staging, "roll_back", fail_once)
    log(job.start(), [2]).finish()
    assert attempts.staging.roll_back is roll_back
    assert (job.run.state, job.values()) == ("COMPLETE", [1, 1, 2])


def test_offline_attempts_become_one_run_however_often_they_are_synced(job, home, tmp_path):
    for number, step in enumerate([None, 1, None]):
        for rank in (1, 0):
            run = job.start(offline=True, rank=rank, step=step, attempt=number)
            log(run, [number] * 2, f"rank{rank}").finish(PREEMPTED if number < 2 else None)
    copies = [shutil.copytree(home / "spool", tmp_path / name) for name in "ab"]

    async def race(store):
        await asyncio.gather(*(job.upload(store, [copy]) for copy in copies))

    job.store.call(race)
    assert job.sync() == []
    assert job.values("rank0") == job.values("rank1") == [0, 1, 1, 2, 2]
    assert (job.run.state, spooled_runs()) == ("COMPLETE", [])


@pytest.mark.parametrize("offline", [True, False])
def test_an_attempt_that_may_live_on_another_host_is_uploaded_first_and_kept(job, monkeypatch, offline):
    for rank in (0, 1):
        log(job.start(offline=True, rank=rank, attempt=0), [1], f"rank{rank}").finish(PREEMPTED)
    elsewhere, liveness = {run.directory for run in spooled_runs()}, Log.liveness
    monkeypatch.setattr(
        Log, "liveness", lambda log: Liveness.UNKNOWN if log.path.parent in elsewhere else liveness(log)
    )
    log(job.start(offline=offline, attempt=1), [2], "rank0").finish()
    job.sync()
    assert (job.run.state, job.values("rank0"), job.values("rank1")) == ("COMPLETE", [1, 2], [1])
    assert {run.directory for run in spooled_runs()} == elsewhere


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("once", [True, False], ids=["answer lost", "process dies"])
async def test_a_sync_that_fails_at_any_request_is_finished_by_the_next(job, home, tmp_path, monkeypatch, once):
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)

    def train():
        for step in (0, 1):
            for rank in (0, 1):
                run = job.start(offline=True, rank=rank, step=step, attempt=step)
                log(run, [step] * 2, f"rank{rank}").finish(None if step else PREEMPTED)

    await asyncio.to_thread(train)
    for request in count(1):
        async with synod.connect_async("memory:") as store:
            spool = shutil.copytree(home / "spool", tmp_path / str(request))
            flaky = Flaky(store, request, before=False, once=once)
            with suppress(synod.SynodError):
                await job.upload(flaky, [spool])
            assert await job.upload(store, [spool]) == []
            md = synod.AsyncMetadata(store, prefix=job.prefix)
            (run,) = await md.find("synod.run", "state = 'COMPLETE'")
            assert [[point.value for point in curve.points] for curve in await md.curves([run])] == [[0, 1, 1]] * 2
        if flaky.steps < request:
            break
    assert request > 20


def test_an_online_attempt_first_uploads_the_offline_ones(job, monkeypatch):
    clock = [0.0]
    monkeypatch.setattr(owner, "now", lambda: clock[0])
    for offline in (True, False):
        run = log(job.start(offline=offline), [offline])
        clock[0] += 100
        run.finish(PREEMPTED)
    assert (job.values(), job.run.properties["duration_s"], spooled_runs()) == ([1, 0], 200, [])


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_the_spools_of_several_nodes_are_synced_in_any_order(job, tmp_path, monkeypatch, order):
    for number in range(3):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / str(number)))
        run = log(job.start(offline=True, step=2 * number, params={"node": number, f"p{number}": 1}), [number] * 3)
        (tmp_path / "weights").write_text(str(number))
        run.log_model(tmp_path / "weights", "net", aliases="last")
        run.finish(PREEMPTED if number < 2 else None)
    problems = [problem for number in order for problem in job.sync(tmp_path / str(number))]
    assert problems == []
    assert (job.run.state, job.values()) == ("COMPLETE", [0, 0, 1, 1, 2, 2, 2])
    assert job.md.params(job.run) == {"node": 2, "p0": 1, "p1": 1, "p2": 1}
    artifacts = [*job.md.files(job.run).values(), *job.md.versions("net"), "net", "net@last"]
    contents = [synod.download(ref, endpoints=job.store.url, prefix=job.prefix).read_text() for ref in artifacts]
    assert (sorted(contents[:3]), contents[3:]) == (["0", "1", "2"], ["2", "2"])


def test_points_whose_default_steps_were_taken_stay_under_their_attempt(job, home, tmp_path):
    log(job.start(offline=True), [1]).finish(PREEMPTED)
    other_node = (home / "spool").rename(tmp_path / "other")
    log(job.start(), [2]).finish()
    assert job.sync(other_node) == []
    assert (job.values(), job.md.attempt_metrics(job.run, 1)["loss"][0].value) == ([2], 1)


def test_a_rank_does_not_join_a_rank_0_that_was_silent_since_its_own_start(job, monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("MASTER_PORT", "29500")
    log(job.start(step=0), [0]).flush()  # it renews its lease no more, as if it were killed
    with monkeypatch.context() as patch:
        patch.setattr(ranks, "JOIN_TIMEOUT_S", 0.5)
        patch.setattr(ranks, "process_age_ms", lambda: -1000)
        patch.setenv("RANK", "1")
        rank = job.start(step=0)
        patch.delenv("RANK")
        log(job.start(step=0), [1]).flush()
    log(rank, [2], "own").flush()
    assert job.values("own") == [2]


@pytest.mark.parametrize("is_alive", [False, True])
def test_a_rank_does_not_take_an_election_for_a_heartbeat_of_rank_0(job, monkeypatch, is_alive):
    async def describe(store, lease):
        described = await describe_lease(store, lease)
        if is_alive:
            await store.renew_lease(lease)
        return replace(described, remaining_ms=described.ttl_ms)  # a new leader gives each lease its full time

    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("MASTER_PORT", "29500")
    (first := job.start(step=0)).flush()
    describe_lease = AsyncStore.describe_lease
    monkeypatch.setattr(AsyncStore, "describe_lease", describe)
    monkeypatch.setattr(ranks, "process_age_ms", lambda: 0)
    monkeypatch.setattr(ranks, "JOIN_TIMEOUT_S", TIMEOUT_S if is_alive else 0.5)
    monkeypatch.setenv("RANK", "1")
    assert job.start(step=0).id == (first.id if is_alive else 0)


def test_the_lease_of_the_next_rank_0_does_not_vouch_for_the_silent_one(job, monkeypatch):
    async def read_before_the_restart(*arguments):
        stored = await read_attempts(*arguments)
        if next(reads) == 2:  # the first try may be stale, so its commit compares all its reads
            reached.set()
            await asyncio.to_thread(restarted.wait)
        return stored

    async def describe(store, lease):
        described = await describe_lease(store, lease)
        return replace(described, ttl_ms=10**15, remaining_ms=0) if lease == silent else described

    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("MASTER_PORT", "29500")
    (first := log(job.start(step=0), [0])).flush()
    silent, reached, restarted = first._started._owner.heartbeat.lease, threading.Event(), threading.Event()
    read_attempts, describe_lease, reads = ranks.read_attempts, AsyncStore.describe_lease, count(1)
    monkeypatch.setattr(ranks, "read_attempts", read_before_the_restart)
    monkeypatch.setattr(AsyncStore, "describe_lease", describe)
    with ThreadPoolExecutor() as pool:
        rank = pool.submit(job.start, step=0, rank=1)
        assert reached.wait(TIMEOUT_S)
        try:
            log(job.start(step=0), [1]).flush()
        finally:
            restarted.set()
    log(rank.result(), [2], "own").flush()
    assert job.values("own") == [2]


SLURM = "SLURM_JOB_ID=7 SLURM_STEP_ID=0 SLURM_RESTART_COUNT={restart} "
TORCHRUN = "RANK={rank} WORLD_SIZE=2 TORCHELASTIC_RUN_ID=none "


@pytest.mark.parametrize(
    ("variables", "changes"),
    [
        (SLURM + "SLURM_PROCID={rank} RANK=8", True),
        (TORCHRUN + "TORCHELASTIC_RESTART_COUNT={restart}", True),
        (TORCHRUN + "TORCHELASTIC_ERROR_FILE=/tmp/none_{restart}/attempt_0/{rank}/error.json", True),
        (SLURM + TORCHRUN + "SLURM_PROCID=0 GROUP_WORLD_SIZE=2 TORCHELASTIC_RESTART_COUNT={rank}", True),
        ("OMPI_COMM_WORLD_RANK={rank}", False),
        ("WORLD_SIZE=2 LOCAL_RANK={rank} NODE_RANK=x", False),
    ],
)
def test_the_ranks_of_a_launch_agree_on_its_name(variables, changes):
    first, second, restarted = (
        detect_launch(dict(pair.split("=") for pair in variables.format(rank=rank, restart=restart).split()))
        for rank, restart in [(0, 0), (1, 0), (1, 1)]
    )
    assert (first.rank, second.rank, first.name) == (0, 1, second.name)
    assert (restarted.name != second.name) == changes
    assert changes or not second.unique


@pytest.mark.parametrize("unsent", [[], [9]])
def test_the_spool_of_an_unkeyed_run_that_continues_elsewhere_goes_to_its_attempt(job, tmp_path, monkeypatch, unsent):
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "live"))
    first = log(job.start(key=None), [1])
    first.log_artifact(b"weights", "last.pt", background=True)
    first.flush()
    log(first, unsent)
    killed = shutil.copytree(tmp_path / "live", tmp_path / "killed")
    monkeypatch.setattr(Log, "liveness", lambda log: Liveness.DEAD if killed in log.path.parents else Liveness.ALIVE)
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "elsewhere"))
    second = log(job.start(key=None, resume=first.id), [2])
    second.flush()
    assert (job.sync(killed), spooled_runs([killed])) == ([], [])
    assert [point.value for point in job.md.attempt_metrics(job.run, 1)["loss"]] == [1, *unsent]
    assert (job.values(), job.run.state) == ([1, 2], "RUNNING")
    with suppress(RunLost):
        first.finish(PREEMPTED)


@pytest.mark.parametrize("unsent", [[], [9]])
def test_a_fenced_spool_without_a_later_attempt_is_deleted_only_if_all_was_sent(job, tmp_path, monkeypatch, unsent):
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "live"))
    first = log(job.start(key=None), [1])
    first.log_artifact(b"weights", "last.pt", background=True)
    first.flush()
    log(first, unsent)
    killed = shutil.copytree(tmp_path / "live", tmp_path / "killed")
    monkeypatch.setattr(Log, "liveness", lambda log: Liveness.DEAD if killed in log.path.parents else Liveness.ALIVE)
    job.store.put(Keys(job.prefix).fence(first.id), b"")  # an earlier release resumes by id, and records no attempt
    problems = job.sync(killed)
    assert len(problems) == len(spooled_runs([killed])) == len(unsent)
    assert all("Its spool is kept" in problem for problem in problems)
    assert (job.values(), job.run.state) == ([1], "RUNNING")
    with suppress(RunLost):
        first.finish(PREEMPTED)
