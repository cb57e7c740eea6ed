"""Which attempt a rank joins if the launches of its job have one name."""

import json
from contextlib import suppress

import pytest

from synod import Unavailable
from synod.integrations.trainer_run import TrainerRun
from synod.metadata import InvalidValue, NotFound
from synod.metadata.api import fluent
from synod.metadata.tracking.processes import ranks
from synod.metadata.tracking.upload.recovery import spooled_runs
from tests.support.host_clocks import HOUR_MS
from tests.unit.metadata.runs.attempts.clock_support import follow_advice, hosts
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, alike_launches, job, local_store, log

__all__ = ["alike_launches", "hosts", "job", "local_store"]

pytestmark = pytest.mark.heavy


def logged_by_ranks(job):
    """Return what the ranks have logged to each attempt."""
    attempts = [job.md.attempt_metrics(job.run, each.number) for each in job.md.attempts(job.run)]
    return [[point.value for point in metrics.get("own", [])] for metrics in attempts]


@pytest.fixture
def early_rank(job, monkeypatch):
    """Return a function that starts rank 1 after one try to join, and logs a value."""
    join = ranks.join_attempt

    async def try_once(*arguments, **options):
        try:
            return await join(*arguments, **options)
        except (NotFound, Unavailable) as error:
            raise TimeoutError from error

    def start(value, **options):
        with monkeypatch.context() as patch:
            patch.setattr(ranks, "join_attempt", try_once)
            return log(job.start(rank=1, exit_timeout_s=0.01, **options), [value], "own")

    return start


@pytest.mark.parametrize("how", ["key", "offline", "id"])
@pytest.mark.parametrize("variables", [{}, {"RANK": "1", "WORLD_SIZE": "2"}, {"OMPI_COMM_WORLD_RANK": "1"}], ids=str)
def test_a_rank_whose_launch_nothing_identifies_is_refused(job, monkeypatch, variables, how):
    leader = job.start(rank=0)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    options = {} if variables else {"rank": 1}
    options |= {"key": None, "resume": leader.id} if how == "id" else {"offline": how == "offline"}
    with pytest.raises(InvalidValue, match=r"attempt=.*changes with each restart"):
        job.start(**options)
    assert [each.id for each in spooled_runs()] == [leader.id]


def test_a_rank_that_resumes_by_id_does_not_log_into_the_attempt_of_another_launch(job, early_rank):
    options = {"key": None, "resume": job.start(rank=0).id}
    with suppress(InvalidValue):
        early_rank(1, **options).flush()
    rank = early_rank(2, attempt="second", **options)
    job.start(rank=0, attempt="second", **options)
    rank.flush()
    assert logged_by_ranks(job) == [[], [2]]


def test_a_rank_does_not_join_a_group_on_the_loopback_address_of_another_machine(job, hosts, monkeypatch, early_rank):
    monkeypatch.setenv("MASTER_ADDR", "localhost")
    monkeypatch.setenv("MASTER_PORT", "1")
    hosts.switch("a")
    job.start(rank=0, step=0)
    hosts.switch("b")
    rank = early_rank(2, step=0)
    assert not rank.id
    job.start(rank=0, step=0)
    rank.flush()
    assert logged_by_ranks(job) == [[], [2]]


@pytest.mark.parametrize(
    ("variable", "others"),
    [
        ("MASTER_PORT", {}),
        ("MASTER_PORT", {"WORLD_SIZE": "2", "MASTER_ADDR": "node"}),
        ("MASTER_ADDR", {"WORLD_SIZE": "2", "MASTER_PORT": "1", "TORCHELASTIC_RUN_ID": "a", "GROUP_WORLD_SIZE": "2"}),
        ("PMIX_NAMESPACE", {"OMPI_COMM_WORLD_RANK": "0"}),
    ],
)
def test_a_rank_does_not_join_the_live_rank_0_of_another_group(job, monkeypatch, early_rank, variable, others):
    for name, value in (others | {variable: "first"}).items():
        monkeypatch.setenv(name, value)
    job.start(rank=0, step=0)
    monkeypatch.setenv(variable, "second")
    rank = early_rank(2, step=0)
    job.start(rank=0, step=0)
    rank.flush()
    assert logged_by_ranks(job) == [[], [2]]


@pytest.mark.parametrize("address", ["localhost", "node.example.org", "10.0.0.7"])
def test_ranks_may_spell_the_address_of_their_group_differently(job, monkeypatch, early_rank, address):
    for name, value in {"WORLD_SIZE": "2", "MASTER_PORT": "1", "MASTER_ADDR": address}.items():
        monkeypatch.setenv(name, value)
    leader = job.start(rank=0)
    monkeypatch.setenv("MASTER_ADDR", "node")
    assert early_rank(1).id == leader.id


@pytest.mark.usefixtures("alike_launches")
def test_a_rank_that_two_overlapping_launches_lack_spools_until_its_attempt_is_stated(job, early_rank):
    for _ in range(2):
        job.start(rank=0, step=0)
    early_rank(1, step=0).finish()
    assert logged_by_ranks(job) == [[], []]
    (problem,) = job.sync()
    assert follow_advice(problem, 3).exit_code != 0
    assert follow_advice(problem, 1).exit_code == 0
    assert logged_by_ranks(job) == [[1], []]


@pytest.mark.parametrize("first", ["killed", "complete"])
@pytest.mark.usefixtures("alike_launches")
def test_a_rank_does_not_join_an_attempt_that_was_over_when_it_started(job, monkeypatch, early_rank, first):
    leader = job.start(rank=0, step=0)  # it renews its lease no more, as if it were killed
    if first == "complete":
        leader.finish()
    with monkeypatch.context() as patch:
        patch.setattr(ranks, "process_age_ms", lambda: 0)
        rank = early_rank(2, step=0, reopen=True)
    assert not rank.id


@pytest.mark.usefixtures("alike_launches")
def test_a_spooled_rank_waits_for_the_attempt_with_its_step(job, hosts):
    spools = []
    for step in (0, 1):
        spools.append(hosts.switch("leader", spool=f"leader-{step}", is_synchronized=True))
        job.start(rank=0, step=step, offline=True).finish(PREEMPTED)
    spool = hosts.switch("worker", is_synchronized=True)
    log(job.start(rank=1, step=1, offline=True), [2], "own").finish()
    assert job.sync(spools[0]) == []
    assert "rank 0 has not started" in job.sync(spool)[0]
    assert job.sync(spools[1]) == job.sync(spool) == []
    assert logged_by_ranks(job) == [[], [2]]


@pytest.mark.usefixtures("alike_launches")
def test_a_spooled_rank_is_not_placed_by_a_clock_that_may_be_wrong(job, hosts):
    leaders = hosts.switch("a")
    job.start(rank=0, step=0, offline=True).finish(PREEMPTED)
    spool = hosts.switch("b", ahead_ms=HOUR_MS)
    log(job.start(rank=1, step=0, offline=True), [1], "own").finish()
    hosts.switch("a")
    job.start(rank=0, step=0, offline=True).finish(PREEMPTED)
    assert job.sync(leaders) == []
    (problem,) = job.sync(spool)
    assert follow_advice(problem, 1).exit_code == 0
    assert logged_by_ranks(job) == [[1], []]


def own_values(job, runs):
    return [
        [point.value for point in job.md.metric(run, "own")] if "own" in job.md.metric_names(run) else []
        for run in runs
    ]


@pytest.mark.usefixtures("alike_launches")
def test_no_wrong_clock_chooses_among_the_children_of_parents_without_keys(job, hosts):
    children = []
    for name in ("first", "second"):
        hosts.switch("a")
        with job.start(name=name, key=None) as parent:
            children.append(job.start(parent=parent, step=0))
            children[-1].finish(PREEMPTED)
        if name == "first":
            spool = hosts.switch("b", ahead_ms=HOUR_MS)
            log(job.start(rank=1, step=0, offline=True), [1], "own").finish()
    (problem,) = job.sync(spool)
    assert f"1 for attempt 1 of run {children[0].id}" in problem
    assert follow_advice(problem, 3).exit_code != 0
    assert follow_advice(problem, 1).exit_code == 0
    assert own_values(job, [each.id for each in children]) == [[1], []]


@pytest.mark.usefixtures("alike_launches")
@pytest.mark.parametrize("host", ["a", "b"])
def test_no_wrong_clock_chooses_between_a_run_and_its_fork(job, hosts, host):
    def new_tracker(**options):
        return TrainerRun(None, None, {"endpoints": job.store.url, "prefix": job.prefix} | options)

    hosts.switch("a")
    (source := new_tracker()).begin_training(0)
    source.log_metrics({"loss": 1}, 0)
    source.end_training()
    source.finish()
    leaders = hosts.switch("a", spool="leader")
    (leader := new_tracker(offline=True)).select(source.identity, resumes=True)
    leader.begin_training(1)
    spool = hosts.switch(host, ahead_ms=-HOUR_MS, spool="worker")
    worker = new_tracker(offline=True)
    worker.rank, worker.identity = 1, leader.identity
    log(worker.run, [1], "own")
    worker.finish()
    leader.finish(PREEMPTED)
    assert job.sync(leaders) == []
    problems = job.sync(spool)
    if host == "b":
        assert follow_advice(problems[0], 2).exit_code == 0
    assert own_values(job, [source.run.id, *job.md.forks(source.run.id)]) == [[], [1]]


@pytest.mark.parametrize(("number", "expected"), [(2, ([1, 1], [[], [2]])), (3, ([], [[], [], [2]]))])
def test_a_clock_that_is_ahead_does_not_make_a_rank_resume_over_its_rank_0(job, hosts, monkeypatch, number, expected):
    monkeypatch.setattr(ranks, "JOIN_TIMEOUT_S", 0)
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("MASTER_PORT", "1")
    hosts.switch("a")
    job.start(step=0).finish(PREEMPTED)
    options = {"key": None, "resume": job.run.id, "step": 0}
    log(job.start(**options), [1, 1]).finish(PREEMPTED)
    spool = hosts.switch("b", ahead_ms=HOUR_MS)
    monkeypatch.setenv("RANK", "1")
    log(job.start(exit_timeout_s=0.01, **options), [2], "own").finish(PREEMPTED)
    assert job.values() == [1, 1]
    (problem,) = job.sync(spool)
    assert follow_advice(problem, number).exit_code == 0
    losses = job.values() if "loss" in job.md.metric_names(job.run) else []
    assert (losses, logged_by_ranks(job)) == expected


@pytest.mark.parametrize("is_synchronized", [False, True])
@pytest.mark.usefixtures("alike_launches")
def test_a_spooled_rank_does_not_take_an_earlier_launch_for_that_of_its_unsynced_rank_0(
    job, hosts, monkeypatch, is_synchronized
):
    monkeypatch.setattr(fluent, "process_age_ms", lambda: 0)
    spools = []
    for number, (host, rank) in enumerate([("leader", 0), ("leader", 0), ("worker", 1)]):
        spools.append(hosts.switch(host, is_synchronized=is_synchronized, spool=str(number)))
        log(job.start(rank=rank, offline=True, reopen=True), [len(spools)], "own" if rank else "loss").finish()
    assert not job.sync(spools[0])
    (problem,) = job.sync(spools[2])
    assert "whose rank 0 is not synced yet" in problem
    assert not job.sync(spools[1])
    assert follow_advice(problem, 2).exit_code == 0
    assert logged_by_ranks(job) == [[], [3]]


@pytest.mark.parametrize("host", ["leader", "worker"])
@pytest.mark.usefixtures("alike_launches")
def test_a_spooled_rank_does_not_take_a_quick_restart_for_its_own_launch(job, hosts, host):
    spool = hosts.switch(host, is_synchronized=True, spool="rank")
    rank = log(job.start(rank=1, offline=True), [1], "own")
    first = hosts.switch("leader", is_synchronized=True, spool="first")
    job.start(rank=0, offline=True).finish(PREEMPTED)
    rank.finish(PREEMPTED)
    second = hosts.switch("leader", is_synchronized=True, spool="second")
    job.start(rank=0, offline=True).finish(PREEMPTED)
    assert not job.sync(second)
    (problem,) = job.sync(spool)
    assert "whose rank 0 is not synced yet" in problem
    assert job.sync(first) == job.sync(spool) == []
    assert logged_by_ranks(job) == [[1], []]


@pytest.mark.parametrize(
    "variables",
    [
        {"MASTER_ADDR": "pod-0", "MASTER_PORT": "1"},
        {"SLURM_JOB_ID": "7"},
        {"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "3", "MASTER_PORT": "1", "SLURM_PROCID": "5"},
    ],
    ids=str,
)
def test_a_spooled_rank_that_outlives_its_launch_does_not_join_the_restart(job, hosts, monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    spool = hosts.switch("worker", is_synchronized=True)
    rank, leaders = log(job.start(rank=1, offline=True), [1], "own"), []
    for name in ("first", "second"):
        leaders.append(hosts.switch("leader", is_synchronized=True, spool=name))
        job.start(rank=0, offline=True).finish(PREEMPTED)
    rank.finish(PREEMPTED)
    assert not job.sync(leaders[1])
    (problem,) = job.sync(spool)
    assert not job.sync(leaders[0])
    assert follow_advice(problem, 1).exit_code == 0
    assert logged_by_ranks(job) == [[1], []]


@pytest.mark.usefixtures("alike_launches")
def test_the_points_of_a_killed_rank_show_that_it_ran_with_its_rank_0(job, hosts):
    spool = hosts.switch("worker", is_synchronized=True)
    rank = job.start(rank=1, offline=True)
    leader = hosts.switch("leader", is_synchronized=True)
    job.start(rank=0, offline=True).finish(PREEMPTED)
    hosts.switch("worker", is_synchronized=True)
    log(rank, [1], "own").finish()
    for path in spool.rglob("header.json"):
        header = json.loads(path.read_bytes())
        del header["attempt"]["end"]
        path.write_text(json.dumps(header))
    assert job.sync(leader) == job.sync(spool) == []
    assert logged_by_ranks(job) == [[1]]
