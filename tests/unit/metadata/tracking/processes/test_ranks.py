"""Which attempt a rank joins if the launches of its job have one name."""

import pytest

from synod import Unavailable
from synod.metadata import InvalidValue, NotFound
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


@pytest.mark.parametrize("offline", [False, True])
@pytest.mark.parametrize("variables", [{}, {"RANK": "1", "WORLD_SIZE": "2"}, {"OMPI_COMM_WORLD_RANK": "1"}], ids=str)
def test_a_rank_whose_launch_nothing_identifies_is_refused(job, monkeypatch, variables, offline):
    leader = job.start(rank=0)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    options = {} if variables else {"rank": 1}
    with pytest.raises(InvalidValue, match=r"attempt=.*changes with each restart"):
        job.start(offline=offline, **options)
    assert [each.id for each in spooled_runs()] == [leader.id]
    assert job.start(key=None, resume=leader.id, **options).id == leader.id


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
        spools.append(hosts.switch(f"leader-{step}"))
        job.start(rank=0, step=step, offline=True).finish(PREEMPTED)
    spool = hosts.switch("worker")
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
