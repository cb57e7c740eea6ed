"""The order of attempts that started without the store, on hosts whose clocks may be wrong."""

import itertools
import json

import pytest

from synod.metadata.tracking.upload import flusher
from tests.support.host_clocks import HOUR_MS
from tests.unit.metadata.runs.attempts.clock_support import follow_advice, hosts
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store, log, losses

__all__ = ["hosts", "job", "local_store"]

pytestmark = pytest.mark.heavy

BOTH_ORDERS = pytest.mark.parametrize("order", [(0, 1), (1, 0)])


def train(job, values, step=0):
    run = log(job.start(offline=True, step=step), values)
    run.finish(PREEMPTED)
    return run._started._owner.recorder.directory


@BOTH_ORDERS
@pytest.mark.parametrize("shared", ["boot", "spool"])
def test_a_recorded_fact_overrules_a_clock_that_is_ahead(job, hosts, order, shared):
    hosts.switch("a", ahead_ms=HOUR_MS)
    spools = [train(job, [1, 1, 1])]
    hosts.switch("a", spool="b") if shared == "boot" else hosts.switch("b", spool="a")
    spools.append(train(job, [2, 2]))
    assert [job.sync(spools[index]) for index in order] == [[], []]
    assert job.values() == [2, 2]


@BOTH_ORDERS
@pytest.mark.parametrize("step", [0, 1])
def test_sync_refuses_an_order_that_only_clocks_suggest_until_it_is_stated(job, hosts, order, step):
    hosts.switch("a", ahead_ms=HOUR_MS)
    spools = [train(job, [1, 1, 1])]
    hosts.switch("b")
    spools.append(train(job, [2], step))
    assert job.sync(spools[order[0]]) == []
    before, content = job.run, sorted(spools[order[1]].rglob("*"))
    (problem,) = job.sync(spools[order[1]])
    assert (job.run, len(job.md.attempts(job.run)), sorted(spools[order[1]].rglob("*"))) == (before, 1, content)
    assert follow_advice(problem, 3).exit_code != 0
    assert follow_advice(problem, order[1] + 1).exit_code == 0
    assert job.values() == [1] * step + [2]


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
@pytest.mark.parametrize("fact", ["time service", "restart count"])
def test_a_requeued_job_on_several_hosts_needs_no_statement(job, hosts, monkeypatch, order, fact):
    spools = []
    for number in range(3):
        is_counted = fact == "restart count"
        hosts.switch(str(number), is_synchronized=fact == "time service", ahead_ms=-number * HOUR_MS * is_counted)
        if is_counted:
            monkeypatch.setenv("SLURM_JOB_ID", "7")
            monkeypatch.setenv("SLURM_RESTART_COUNT", str(number))
        spools.append(train(job, [number] * 3))
    assert [job.sync(spools[index]) for index in order] == [[], [], []]
    assert job.values() == [2, 2, 2]


@BOTH_ORDERS
def test_steps_do_not_order_a_job_that_rewound_on_a_clock_that_is_behind(job, hosts, order):
    hosts.switch("a")
    spools = [train(job, [1, 1], 2)]
    hosts.switch("b", ahead_ms=-HOUR_MS)
    spools.append(train(job, [2, 2, 2]))
    assert job.sync(spools[order[0]]) == []
    (problem,) = job.sync(spools[order[1]])
    assert follow_advice(problem, order[1] + 1).exit_code == 0
    assert job.values() == [2, 2, 2]


@pytest.mark.parametrize("host", ["a", "b"])
def test_a_later_job_on_a_clock_that_is_behind_is_not_the_beginning_of_a_child(job, hosts, host):
    hosts.switch("a")
    with job.start(key=None) as parent:
        child = log(job.start(parent=parent, step=1), [1, 1])
        child.finish(PREEMPTED)
    hosts.switch(host, ahead_ms=-HOUR_MS, spool="later")
    assert job.sync(train(job, [2, 2])) == []
    assert (losses(job, child.id), len(job.md.attempts(child.id))) == ([1, 1], 1)


def test_attempts_fit_between_two_whose_clocks_were_overruled(job, hosts):
    spools = []
    for number in range(5):
        hosts.switch("a", ahead_ms=-number * HOUR_MS, spool=str(number))
        spools.append(train(job, [number], None))
    assert [job.sync(spools[index]) for index in (0, 4, 2, 1, 3)] == [[]] * 5
    assert job.values() == [0, 1, 2, 3, 4]


@BOTH_ORDERS
def test_the_spools_of_an_earlier_release_are_ordered_by_the_clock_of_their_one_host(job, tmp_path, monkeypatch, order):
    spools = []
    for number in range(2):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / str(number)))
        spools.append(train(job, [number]))
        for path in spools[-1].glob("*/header.json"):
            header = json.loads(path.read_text())
            header["attempt"].pop("clock", None)
            path.write_text(json.dumps(header))
    assert [job.sync(spools[index]) for index in order] == [[], []]
    assert job.values() == [1]


@pytest.mark.parametrize("other_is_live", [False, True])
def test_a_job_that_started_in_an_outage_takes_no_run_by_its_clock(job, hosts, monkeypatch, other_is_live):
    async def fail(*_, **__):
        raise TimeoutError

    spool = hosts.switch("a", ahead_ms=HOUR_MS)
    with monkeypatch.context() as outage:
        outage.setattr(flusher, "recover_attempts", fail)
        cut_off = log(job.start(step=0, exit_timeout_s=0.01), [1])
    hosts.switch("b")
    other = log(job.start(step=0), [2])
    other.flush() if other_is_live else other.finish(PREEMPTED)
    cut_off._started._owner.flusher.unreachable = False
    cut_off.log_model(__file__, "net")  # it waits for the store, and is not refused
    cut_off.finish(PREEMPTED)
    (problem,) = job.sync(spool)
    assert follow_advice(problem, 1).exit_code == 0
    assert (job.values(), len(job.md.attempts(job.run)), len(job.md.versions("net"))) == ([2], 2, 1)
