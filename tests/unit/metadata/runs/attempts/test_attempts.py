"""What a resume cuts off stays under its attempt; forks; and spools that arrive in any order."""

import asyncio
import json
import random
import shutil
from contextlib import suppress
from itertools import count, permutations

import pytest
from click.testing import CliRunner

import synod
from synod.cli.md.attempts import attempts
from synod.metadata import InvalidValue, NotFound, WrongState
from synod.metadata.api import fluent
from synod.metadata.model import now_ms
from synod.metadata.runs.attempts import notes as attempt_notes
from synod.metadata.tracking.recorder import Recorder
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.runs.attempts.attempts_support import by_attempt, log_steps, pairs, read_state
from tests.unit.metadata.tracking.artifacts.media_support import log_shade, shades
from tests.unit.metadata.tracking.conftest import home

from .requeue_support import PREEMPTED, job, local_store, log, losses  # noqa: F401 - fixtures

__all__ = ["home"]

pytestmark = pytest.mark.heavy

# ruff: noqa: F811


@pytest.mark.parametrize("layout", [2, 3])
@pytest.mark.parametrize("key", [None, 17])
def test_each_attempt_keeps_its_points_parameters_and_outcome(job, key, layout):
    job.store.put(job.prefix + "layout", str(layout))
    log(job.start(key=key, params={"lr": 1}), [1] * 4).finish(PREEMPTED)
    log(job.start(key=None, resume=job.run.id, step=2, params={"lr": 2}), [2] * 3).finish()
    with job.md.resume(job.run, step=1, reopen=True) as third:
        log(third, [3])
    assert job.values() == [1, 3]
    assert by_attempt(job.md, job.run) == [[(s, 1) for s in range(4)], [(s, 2) for s in (2, 3, 4)], [(1, 3)]]
    assert [(each.state, each.step, each.params["lr"]) for each in job.md.attempts(job.run)] == [
        ("FAILED", None, 1),
        ("COMPLETE", 2, 2),
        ("COMPLETE", 1, 2),
    ]
    job.md.delete(job.run)
    assert not list(job.store.range(prefix=job.prefix + "K/"))


@pytest.mark.parametrize("order", [None, (0, 1), (1, 0)])
def test_another_training_with_the_key_replaces_name_and_parameters(job, caplog, monkeypatch, tmp_path, order):
    for number, name in enumerate(["resnet", "vit"]):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / str(number)))
        run = job.start(name=name, step=0, params={"arch": name, name: 8}, offline=bool(order))
        log(run, [number] * 2).finish(PREEMPTED)
    assert [job.sync(tmp_path / str(number)) for number in order or ()] in ([], [[], []])
    assert (job.run.name, job.md.params(job.run), job.values()) == ("vit", {"arch": "vit", "vit": 8}, [1, 1])
    if order != (1, 0):
        (warning,) = [each for each in caplog.messages if "fork_from" in each]
        assert "arch was 'resnet' and is 'vit'" in warning
    source = job.run
    first = job.md.detach_attempt(source, 1)
    assert (first.name, first.error, losses(job, first)) == ("resnet", "RuntimeError: preempted", [0, 0])
    assert job.md.params(first) == {"arch": "resnet", "resnet": 8}
    assert (job.md.detach_attempt(source, 1).id, losses(job, first)) == (first.id, [0, 0])


def test_attempts_that_logged_the_same_steps_can_be_separated(job, caplog, monkeypatch):
    monkeypatch.setattr(attempt_notes, "COMBINED_BLOCKS", 3)
    log_steps(job.start(params={"lr": 1}), [0, 4, 8], 1).finish(PREEMPTED)
    with job.start(params={"lr": 2}) as second:
        for step in range(7):
            log_steps(second, [step], 2).flush()
        with pytest.raises(WrongState, match="is running"):
            job.md.detach_attempt(second.id, 2)
    expected = [[(0, 1), (4, 1), (8, 1)], [(step, 2) for step in range(7)]]
    assert (by_attempt(job.md, second.id), caplog.text.count("lr was 1 and is 2")) == (expected, 1)
    assert len(list(job.store.range(prefix=f"{job.prefix}K/{second.id:016x}/c"))) == 3
    first = job.md.detach_attempt(second.id, 1)
    assert [pairs(job.md.metric(run, "loss")) for run in (first, second.id)] == expected
    assert by_attempt(job.md, second.id) == expected


def test_an_ordinary_requeue_neither_warns_nor_copies_points(job, caplog):
    values = random.Random(0)
    for step in (0, 1000, None):
        log(job.start(step=step, params={"node": step}), [values.random() for _ in range(1000)]).finish(PREEMPTED)
    assert not caplog.messages
    assert sum(len(item.value) for item in job.store.range(prefix=job.prefix + "K/")) < 1000


def test_a_connected_attempt_is_the_newest_whatever_its_clock_says(job, monkeypatch):
    log(job.start(), [1, 1]).finish(PREEMPTED)
    monkeypatch.setattr(fluent, "now_ms", lambda: 1)
    log(job.start(step=1), [2]).finish()
    assert job.values() == [1, 2]


def test_hidden_media_stay_until_gc_frees_them(job):
    for shade in (1, 2, 3):
        log_shade(job.start(step=0), shade, [0, 1]).finish(PREEMPTED)
    run = job.run
    assert [len(each.media) for each in job.md.attempts(run)] == [2, 2, 0]
    first = job.md.detach_attempt(run, 1)
    job.md.gc(grace_s=0)
    assert (shades(job.md, first), job.md.attempts(run)[1].media) == ([(0, 1), (1, 1)], {})


@pytest.mark.parametrize("offline", [False, True])
def test_a_fork_leaves_its_source_alone_and_keeps_its_beginning(job, offline):
    source = log(job.start(name="pretrain", offline=offline), [1] * 4)
    fork = log(job.start(name="cooldown", key=None, fork_from=source, step=2, offline=offline), [2, 2])
    log(job.start(name="tuned", key="t", fork_from=fork, step=3, offline=offline), [3]).finish()
    fork.finish()
    log(source, [1]).finish(PREEMPTED)
    assert job.sync() == []
    pretrain, cooldown, tuned = (job.md.lookup(f"synod.run:{name}") for name in ("pretrain", "cooldown", "tuned"))
    assert (losses(job, pretrain), pairs(job.md.metric(cooldown, "loss"))) == ([1] * 5, [(2, 2), (3, 2)])
    assert (job.md.forks(pretrain), job.md.fork_source(pretrain)) == ([cooldown], None)
    assert job.md.fork_source(tuned) == synod.ForkSource(run=cooldown, step=3)
    log(job.start(step=0), [9] * 4).finish()
    assert pairs(job.md.shared_metrics(tuned)["loss"]) == [(0, 1), (1, 1), (2, 2)]
    job.md.delete(pretrain)
    job.start().finish()
    assert job.md.fork_source(cooldown).run is None


@pytest.mark.parametrize("order", ["fork first second", "second fork first"])
def test_a_fork_that_is_synced_before_its_source_has_the_same_beginning(job, monkeypatch, tmp_path, order):
    def train(spool, value, **options):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / spool))
        with job.start(offline=True, **options) as run:
            return log(run, [value] * 3)

    train("fork", 2, name="fork", key=None, fork_from=train("first", 1), step=2)
    train("second", 3, step=0)
    assert [job.sync(tmp_path / spool) for spool in order.split()] == [[]] * 3
    assert pairs(job.md.shared_metrics(job.md.lookup("synod.run:fork"))["loss"]) == [(0, 1), (1, 1)]


def test_a_detached_run_ends_with_its_last_point(job):
    for value in (1, 2):
        log(job.start(step=0), [value] * 2).finish(PREEMPTED)
    first = job.md.detach_attempt(job.run, 1)
    assert first.update_time_ms == list(job.md.metric(first, "loss"))[-1].time_ms


def test_a_fork_needs_a_source_and_a_step(job):
    with pytest.raises(InvalidValue, match="needs step="):
        job.start(fork_from="a" * 32)
    with pytest.raises(NotFound, match="to fork from"):
        job.start(fork_from="a" * 32, step=1)
    assert job.sync() == []


def test_the_command_lists_shows_and_detaches(job):
    for lr in (1, 2):
        log(job.start(step=lr - 1, params={"lr": lr, "seed": 0}), [lr] * 2).finish(PREEMPTED)
    where = [str(job.run.id), "--endpoints", job.store.url, "--prefix", job.prefix]

    def output(*arguments):
        return CliRunner().invoke(attempts, [*where, *arguments]).output

    assert ("lr=1" in output(), "seed" in output()) == (True, False)
    assert [point[:2] for point in json.loads(output("--curves", "1", "--json"))["loss"]] == [[0, 1], [1, 1]]
    assert "its attempts are 1 to 2" in output("--detach", "3")
    assert f"({json.loads(output('--detach', '2', '--json'))['id']})" in output()


def write_spools(job, monkeypatch, directory, seed):
    """Write three attempts with random steps: named or default, overlapping or with gaps."""
    choice, values = random.Random(seed).choice, count()
    for number in range(3):
        monkeypatch.setenv("SYNOD_SPOOL", str(directory / str(number)))
        run = job.start(offline=True, step=choice([None, None, 0, 2, 3]))
        for step in choice([[None] * 3, [None, None, 1, None], [0, 2, 4], [5, 5]]):
            run.log_metrics({choice(["loss", "loss", "acc"]): next(values)}, step=step)
        run.finish(choice([PREEMPTED, None]))


@pytest.mark.parametrize("seed", range(4))
async def test_every_order_of_syncs_gives_the_same_attempts(job, monkeypatch, tmp_path, seed):
    await asyncio.to_thread(write_spools, job, monkeypatch, tmp_path / "spools", seed)
    states = []
    for order in permutations("012"):
        spools = shutil.copytree(tmp_path / "spools", tmp_path / "".join(order))
        async with synod.connect_async("memory:") as store:
            await store.put(job.prefix + "layout", str(2 + seed % 2))
            for name in order:
                assert await job.upload(store, [spools / name]) == []
            states.append(await read_state(job, store))
        assert states[-1] == states[0], order


@pytest.mark.parametrize("order", ["12", "21"])
def test_a_version_follows_the_default_steps_of_its_attempt(job, monkeypatch, tmp_path, order):
    (weights := tmp_path / "weights").write_text("w")
    for number in (1, 2):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / str(number)))
        run = job.start(offline=True)
        run.log_metrics({"loss": number})
        run.log_model(weights, f"net{number}")
        run.log_model(weights, f"stated{number}", step=0)
        run.finish(PREEMPTED)
    for name in order:
        job.sync(tmp_path / name)
    assert [point.step for point in job.md.metric(job.run, "loss")] == [0, 1]
    assert [job.md.resolve(f"{name}@1").step for name in ("net1", "net2", "stated2")] == [0, 1, 0]


def test_default_steps_of_media_follow_an_attempt_that_arrives_late(job, monkeypatch, tmp_path):
    for shade in (1, 2):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / str(shade)))
        log_shade(job.start(offline=True), shade, [None] * 2).finish(PREEMPTED)
    assert job.sync(tmp_path / "2") + job.sync(tmp_path / "1") == []
    assert shades(job.md, job.run) == [(0, 1), (1, 1), (2, 2), (3, 2)]


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("once", [True, False], ids=["answer lost", "process dies"])
async def test_a_late_sync_that_fails_at_any_request_is_finished_by_the_next(job, monkeypatch, tmp_path, once):
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)

    def train():
        for number, step in enumerate([None, 1, None]):
            monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "spools" / str(number)))
            log(job.start(offline=True, step=step), [number] * 3).finish(PREEMPTED)

    await asyncio.to_thread(train)
    for request in count(1):
        spools = shutil.copytree(tmp_path / "spools", tmp_path / str(request))
        async with synod.connect_async("memory:") as store:
            await job.upload(store, [spools / "0", spools / "2"])
            flaky = Flaky(store, request, before=False, once=once)
            with suppress(synod.SynodError):
                await job.upload(flaky, [spools / "1"])
            assert await job.upload(store, [spools / "1"]) == []
            curves, history = await read_state(job, store)
        assert pairs(curves["loss"]) == list(enumerate([0, 1, 1, 1, 2, 2, 2])), request
        assert [[point.value for point in each["loss"]] for _, each in history] == [[0] * 3, [1] * 3, [2] * 3], request
        if flaky.steps < request:
            break
    assert request > 10


@pytest.mark.parametrize("is_promoted_later", [False, True])
def test_a_model_that_0_4_0_has_spooled_undoes_no_promotion(job, monkeypatch, tmp_path, is_promoted_later):
    def promote():
        with job.start(key=None) as colleague:
            colleague.log_model(weights, "net", aliases=["staging"])

    (weights := tmp_path / "weights").write_text("w")
    monkeypatch.setattr(fluent, "now_ms", now_ms)
    if not is_promoted_later:
        promote()
    with monkeypatch.context() as patch, job.start(key=None, offline=True) as offline:
        patch.setattr(Recorder, "_with_time", lambda _self, record: record)
        offline.log_model(weights, "net", aliases=["staging"])
    if is_promoted_later:
        promote()
    problems = job.sync()
    assert job.md.resolve("net@staging").name == ("net@1" if is_promoted_later else "net@2")
    assert any("net@staging was changed after its run started" in each for each in problems) == is_promoted_later
