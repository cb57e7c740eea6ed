"""Attempts that overlap: racing syncs, a sync beside a resume or a training, and a process that has been fenced."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

import synod
from replica.client import Unavailable
from synod.metadata import RunLost
from synod.metadata.api import fluent
from synod.metadata.metrics.truncation import PointTruncator
from synod.metadata.model import now_ms
from synod.metadata.runs.attempts import resume
from synod.metadata.runs.attempts.resume import resume_run
from synod.metadata.runs.attempts.starter import AttemptStarter
from synod.metadata.runs.lifecycle.records import Attempt, Header, Launch
from synod.metadata.tracking.processes import owner
from synod.metadata.tracking.upload.points import PointWriter
from synod.metadata.tracking.upload.recovery import spooled_runs
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.tracking.conftest import home

from .attempts_support import by_attempt, log_steps, pairs, read_state
from .requeue_support import PREEMPTED, job, local_store, log  # noqa: F401 - fixtures

__all__ = ["home"]

pytestmark = pytest.mark.heavy

# ruff: noqa: F811


@pytest.fixture
def offline(job, monkeypatch, tmp_path):
    """Return a function that trains three steps without the store, and returns the spool."""

    def train(value, **options):
        with monkeypatch.context() as patch:
            patch.setenv("SYNOD_SPOOL", str(tmp_path / str(value)))
            log(job.start(offline=True, **options), [value] * 3).finish(PREEMPTED)
        return tmp_path / str(value)

    return train


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)])
async def test_every_node_can_sync_at_the_same_time(job, offline, monkeypatch, order):
    spools = [await asyncio.to_thread(offline, value) for value in range(3)]
    upload_points, others = PointWriter.upload, []

    async def race(*arguments):
        if not others:
            others.extend(asyncio.create_task(job.upload(store, [spools[node]])) for node in order[1:])
            await asyncio.wait(others, timeout=2)  # they finish only if nothing makes them wait
        await upload_points(*arguments)

    monkeypatch.setattr(PointWriter, "upload", race)
    async with synod.connect_async("memory:") as store:
        assert [await job.upload(store, [spools[order[0]]]), *await asyncio.gather(*others)] == [[]] * 3
        curves, _ = await read_state(job, store)
    assert pairs(curves["loss"]) == list(enumerate([0, 0, 0, 1, 1, 1, 2, 2, 2]))


def test_a_sync_during_a_resume_keeps_what_that_has_copied(job, offline, monkeypatch):
    spool, truncate = offline(1, step=0), PointTruncator.truncate
    log(job.start(step=3), [2] * 3).finish(PREEMPTED)

    async def sync_first(truncator, *arguments):
        monkeypatch.setattr(PointTruncator, "truncate", truncate)
        assert await job.upload(truncator._db.store, [spool]) == []
        await truncate(truncator, *arguments)

    monkeypatch.setattr(PointTruncator, "truncate", sync_first)
    log(job.start(step=4), [3]).finish()
    assert (job.values(), by_attempt(job.md, job.run)[1]) == ([1, 1, 1, 2, 3], [(3, 2), (4, 2), (5, 2)])


def test_a_sync_during_a_resume_hides_no_point_twice(job, offline, monkeypatch):
    log(job.start(step=3), [1] * 3).finish(PREEMPTED)
    spool, read_media = offline(2, step=4), resume.read_media

    async def sync_first(backend, *arguments):
        monkeypatch.setattr(resume, "read_media", read_media)
        assert await job.upload(backend.db.store, [spool]) == []
        return await read_media(backend, *arguments)

    monkeypatch.setattr(resume, "read_media", sync_first)
    log(job.start(step=3), [3]).finish()
    assert by_attempt(job.md, job.run) == [[(3, 1), (4, 1), (5, 1)], [(4, 2), (5, 2), (6, 2)], [(3, 3)]]
    assert pairs(job.md.metric(job.run, "loss")) == [(3, 3)]


def test_a_sync_beside_a_live_training_disturbs_nothing(job, offline):
    spool = offline(1, step=0)
    with job.start(step=2) as live:
        log(live, [2]).flush()
        assert job.sync(spool) == []
        log(live, [2])
    assert (job.run.state, job.values()) == ("COMPLETE", [1, 1, 2, 2])


def test_a_finished_spool_precedes_the_attempt_that_finds_it_whatever_the_clocks_say(job, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(fluent, "now_ms", lambda: now_ms() + 3_600_000)
        log(job.start(offline=True, step=0), [1] * 3).finish(PREEMPTED)
    log(job.start(step=2), [2] * 2).finish()
    assert (job.sync(), job.values()) == ([], [1, 1, 2, 2])


@pytest.mark.parametrize("key", [None, 17])
def test_a_fenced_process_leaves_its_unsent_points_under_its_attempt(job, key):
    first = log(job.start(key=key), [1] * 2)
    second = log(job.start(key=None, resume=first.id, step=1), [2])
    log(first, [1]).log_params({"late": True})
    with pytest.raises(RunLost):
        log(first, [1]).finish()
    second.finish()
    assert (job.values(), job.md.params(job.run), spooled_runs()) == ([1, 2], {}, [])
    assert by_attempt(job.md, job.run) == [[(step, 1) for step in range(4)], [(1, 2)]]


@pytest.mark.parametrize("rank", [0, 1])
def test_a_fenced_process_leaves_its_parameters_too_and_spools_the_rest(job, caplog, tmp_path, rank):
    (weights := tmp_path / "weights").write_text("w")
    with job.start(key=None) as source:
        data = source.log_artifact(weights)
    first = [job.start(rank=each, attempt="a") for each in range(rank + 1)][-1]
    first.log_params({"early": 1})
    first.flush()
    job.start(rank=0, attempt="b", step=0).finish()
    first.log_params({"late": 2})
    first.set_tags({"verdict": "bad"})
    first.log_input(data)
    log_steps(first, [5], 1).set_tags({"verdict": "good"})
    first.log_artifact(weights)
    with suppress(RunLost):
        first.finish()
    run = job.md.get(first.id)
    assert (job.md.attempts(run)[0].params, job.md.tags(run).get("verdict")) == ({"early": 1, "late": 2}, None)
    assert by_attempt(job.md, run) == [[(5, 1)], []]
    assert f"these stay in its spool: the tag 'verdict', the input {data.id}, weights" in caplog.text
    job.started[1].finish(PREEMPTED)
    assert (job.sync(), spooled_runs()) == ([], [])
    assert (job.md.tags(run)["verdict"], job.md.get(run).state) == ("good", "COMPLETE")
    edges = job.md.edges(run)
    assert [edge.source for edge in edges if edge.kind == "input"] == [data.id]
    assert [job.md.get(edge.target).name for edge in edges if edge.kind == "output"] == ["weights"]
    assert by_attempt(job.md, run) == [[(5, 1)], []]


def test_a_fenced_rank_does_too(job):
    job.start(rank=0, attempt="a")
    rank = job.start(rank=1, attempt="a")
    job.start(rank=0, attempt="b", step=0).finish()
    log_steps(rank, [5], 1).finish()
    assert (job.values(), by_attempt(job.md, job.run)) == ([], [[(5, 1)], []])


async def lose_node(role):
    role.close(uploaded=False)


def test_the_spool_of_a_run_without_a_key_can_be_synced_after_its_resume(job, monkeypatch, tmp_path):
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_SPOOL", str(tmp_path / "node"))
        patch.setattr(owner.Owner, "_upload_and_close", lose_node)
        log(job.start(key=None), [1] * 3).finish(PREEMPTED)
    log(job.start(key=None, resume=job.run.id, step=2), [2] * 2).finish()
    assert (job.sync(tmp_path / "node"), job.values(), job.run.state) == ([], [1, 1, 2, 2], "COMPLETE")


def test_an_attempt_that_lost_the_store_while_it_resumed_continues_the_steps(job, offline, monkeypatch, tmp_path):
    async def fail(*_):
        raise Unavailable("gone")

    log(job.start(), [1] * 2).finish(PREEMPTED)
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_SPOOL", str(tmp_path / "node"))
        patch.setattr(AttemptStarter, "_publish", fail)
        patch.setattr(owner.Owner, "_upload_and_close", lose_node)
        log(job.start(), [2] * 2).finish(PREEMPTED)
    assert (job.sync(offline(3)), job.sync(tmp_path / "node"), job.values()) == ([], [], [1, 1, 2, 2, 3, 3, 3])


def test_a_resume_reports_progress_while_it_removes_points(job):
    with job.start() as run:
        run.log_metrics({f"m{number}": 1 for number in range(30)})

    async def requests_between_reports(store):
        counter, reports = Flaky(store, 0, before=False, once=True), []
        backend = synod.AsyncMetadata(counter, prefix=job.prefix).backend
        await backend.db.revision()
        await resume_run(backend, run.id, 0, 0, reopen=True, progress=lambda: reports.append(counter.steps))
        return counter.steps - reports[-1]

    assert job.store.call(requests_between_reports) < 10


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("once", [True, False], ids=["answer lost", "process dies"])
async def test_a_resume_that_fails_at_any_request_is_finished_by_the_next(monkeypatch, once):
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)
    for request in count(1):
        async with synod.connect_async("memory:") as store:
            md, flaky = synod.AsyncMetadata(store), Flaky(store, request, before=False, once=once)
            await md.define_type("Train", kind="execution")
            async with md.execution("Train", params={"lr": 1}) as first:
                pass
            await md.log_metrics(first.id, {name: [(step, 1) for step in range(4)] for name in "ab"})
            with suppress(synod.SynodError):
                await start_attempt(flaky, first.id, "second")
            await start_attempt(store, first.id, "third")
            kept = await md.attempt_metrics(first.id, 1)
            assert [len(points) for points in kept.values()] == [4, 4], request
            assert [len(curve.points) for curve in await md.curves([first.id])] == [2, 2], request
            assert (await md.attempts(first.id))[0].params == {"lr": 1}, request
        if flaky.steps < request:
            break
    assert request > 10


async def start_attempt(store, run, key):
    attempt = Attempt(run=run, launch=Launch(name=key), time_ms=now_ms(), step=2, reopen=True)
    header = Header(key=key, url="memory:", prefix="md/", actor="test", attempt=attempt)
    await AttemptStarter(synod.AsyncMetadata(store).backend, header, 0, connected=True).start()
