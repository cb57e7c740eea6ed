"""Whether a late model moves its alias, on hosts whose clocks may be wrong."""

import asyncio

import pytest

from synod.metadata.mlflow.api.store import MlflowStore
from tests.support.host_clocks import HOUR_MS
from tests.unit.metadata.runs.attempts.clock_support import hosts
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store
from tests.unit.metadata.tracking.upload.late_models_support import cut_off
from tests.unit.metadata.transfer.backup.restore_support import call

__all__ = ["hosts", "job", "local_store"]

pytestmark = pytest.mark.heavy


def log_model(job, label, error=None, **options):
    run = job.start(**{"key": None} | options)
    run.log_model(__file__, "net", aliases="prod", properties={"label": label}, background=True)
    run.finish(error)


def promoted(job):
    return job.md.resolve("net@prod").custom["label"]


@pytest.mark.parametrize("host", ["a", "b"])
@pytest.mark.parametrize("change", ["move", "remove", "delete"])
def test_a_clock_that_is_ahead_undoes_no_later_change(job, hosts, tmp_path, host, change):
    hosts.switch("a")
    log_model(job, "chosen")
    spool = hosts.switch(host, ahead_ms=HOUR_MS, spool="offline")
    log_model(job, "late", offline=True)
    hosts.switch("a")
    if change == "delete":
        call(job.md, lambda inner: MlflowStore(inner, str(tmp_path)).registry.models.delete("net"))
    else:
        job.md.alias("net@prod", "net@1" if change == "move" else None)
    before = job.md.aliases()
    problems = job.sync(spool)
    assert job.md.aliases() == before
    assert "synod md alias net@prod" in problems[0]
    assert ("may have been" in problems[0]) == (host == "b")


@pytest.mark.parametrize("fact", ["boot", "time service"])
def test_a_model_that_is_provably_newer_moves_its_alias(job, hosts, fact):
    is_synchronized = fact == "time service"
    hosts.switch("a", ahead_ms=0 if is_synchronized else HOUR_MS, is_synchronized=is_synchronized)
    log_model(job, "old")
    job.md.alias("net@prod", "net@1")
    spool = hosts.switch("b" if is_synchronized else "a", is_synchronized=is_synchronized, spool="offline")
    log_model(job, "new", offline=True)
    job.sync(spool)
    assert promoted(job) == "new"


def test_a_deletion_that_precedes_an_older_move_withholds_no_alias(job, hosts, tmp_path):
    hosts.switch("a")
    log_model(job, "deleted")
    call(job.md, lambda inner: MlflowStore(inner, str(tmp_path)).registry.models.delete("net"))
    spool = hosts.switch("b")
    log_model(job, "old")
    job.md.alias("net@prod", "net@1")
    log_model(job, "new", offline=True)
    assert (job.sync(spool), promoted(job)) == ([], "new")


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_the_order_of_attempts_orders_their_models(job, hosts, monkeypatch, order):
    spools = []
    for number in range(2):
        spools.append(hosts.switch(str(number), ahead_ms=-number * HOUR_MS))
        monkeypatch.setenv("SLURM_JOB_ID", "7")
        monkeypatch.setenv("SLURM_RESTART_COUNT", str(number))
        log_model(job, str(number), PREEMPTED, key=17, offline=True)
    for index in order:
        job.sync(spools[index])
    assert promoted(job) == "1"


def test_a_clock_that_is_behind_moves_no_alias_of_a_cancelled_run(job, hosts):
    hosts.switch("a", ahead_ms=-HOUR_MS)
    run = job.start(key=None)
    hosts.switch("b")
    job.md.cancel(run.id)
    hosts.switch("a", ahead_ms=-HOUR_MS)
    run._started._owner.flusher.unreachable = True
    cut_off(run).log_model(__file__, "net", aliases="prod")
    hosts.switch("a", ahead_ms=-HOUR_MS // 2)
    run.flush()
    assert (job.md.resolve("net").name, job.md.aliases()) == ("net@1", {})


def test_a_job_that_has_cancelled_itself_moves_its_aliases(job, hosts):
    spool = hosts.switch("a")
    run = job.start(key=None, offline=True)
    for label in ("first", "last"):
        run.log_model(__file__, "net", aliases="prod", properties={"label": label}, background=True)
    run.finish(asyncio.CancelledError())
    assert (job.sync(spool), job.run.state, promoted(job)) == ([], "CANCELED", "last")
