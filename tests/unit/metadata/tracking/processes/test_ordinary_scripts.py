"""What ordinary training scripts do: unfinished runs, child processes, loose values and repeated names."""

import contextlib
import functools
import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import synod
from replica.client import Store
from synod.metadata.assets.media_names import parse_media_name
from tests.support.trainings import TIMEOUT_S
from tests.unit.metadata.runs.attempts.requeue_support import job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.runs.scores.best_checkpoint_support import command, save, where  # noqa: F401 - a fixture

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("local_store")

SWEEP = """
import synod
synod.start_run("finished").finish(), synod.start_run("disabled", disabled=True)
parent = synod.start_run("parent")
synod.start_run("last", parent=synod.start_run("inner", parent=parent)).log({"loss": 1})
OTHER
raise ValueError("diverged")
"""

CHILDREN = """
import multiprocessing, sys, threading, synod
def trial(ending):
    run = synod.start_run(ending)
    if ending == "leaves a thread":
        threading.Thread(target=lambda: (threading.main_thread().join(), run.log({"acc": 1}))).start()
        return
    run.log({"acc": 1})
    if ending == "raises":
        raise ValueError("diverged")
    if ending.startswith("exits"):
        raise SystemExit(int(ending[-1]))
if __name__ == "__main__":
    with synod.start_run("inherited") as run:
        for ending in sys.argv[2:]:
            child = multiprocessing.get_context(sys.argv[1]).Process(target=trial, args=[ending])
            child.start()
            child.join()
        run.log({"acc": 1})
"""

DECORATED = """
import multiprocessing, synod
def batches():
    try:
        yield
    finally:
        pass
def decorated(method):
    def wrapper(self):
        next(unfinished := batches())
        method(self)
    return wrapper
class Child(multiprocessing.get_context("fork").Process):
    @decorated
    def run(self):
        synod.start_run(self.name)
        assert self.name == "returns"
for name in ("raises", "returns"):
    (child := Child(name=name)).start(), child.join()
"""

POOLS = """
import concurrent.futures, multiprocessing, synod
def trial(key):
    synod.start_run(key, key=key).log({"acc": 1})
    raise ValueError("diverged")
context = multiprocessing.get_context("fork")
with concurrent.futures.ProcessPoolExecutor(1, context) as executor:
    executor.submit(trial, "executor")
with context.Pool(1) as pool:
    pool.apply_async(trial, ["pool"])
    pool.close(), pool.join()
print(len(synod.Metadata(synod.connect()).find("synod.run", "metrics.acc = 1")))
for key in ("executor", "pool"):
    synod.start_run(key=key).finish()
"""

TASKS = """
import concurrent.futures, multiprocessing, sys, synod
def trial(divisor):
    parent = synod.start_run(f"around {divisor}", key=f"around {divisor}")
    synod.start_run(f"by {divisor}", parent=parent).log({"acc": 1 / divisor})
if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    if sys.argv[2] == "executor":
        with concurrent.futures.ProcessPoolExecutor(1, context) as executor:
            executor.map(trial, [1, 0, 2])
    else:
        with context.Pool(1) as pool:
            pool.map_async(trial, [1, 0, 2], chunksize=2)
            pool.close(), pool.join()
"""


def run_script(job, directory, source, *arguments):
    (directory / "train.py").write_text(source)
    environment = os.environ | {"SYNOD_ENDPOINTS": job.store.url, "SYNOD_PREFIX": job.prefix}
    line = [sys.executable, "train.py", *arguments]
    return subprocess.run(line, cwd=directory, env=environment, capture_output=True, text=True, check=False)


def states(job):
    return {run.name: run.state for run in job.md.find("synod.run")}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("other", "failed", "cancelled"),
    [
        ("", "parent inner last", ""),
        ("synod.start_run('other', parent=parent)", "parent", "inner last other"),
        ("synod.start_run('other', key=1)", "", "parent inner last other"),
    ],
)
def test_a_crash_fails_only_the_runs_that_it_certainly_concerns(job, tmp_path, other, failed, cancelled):
    done = run_script(job, tmp_path, SWEEP.replace("OTHER", other))
    expected = dict.fromkeys(failed.split(), "FAILED") | dict.fromkeys(cancelled.split(), "CANCELED")
    assert states(job) == expected | {"finished": "COMPLETE"}, done.stderr
    explained = job.md.find("synod.run", "error LIKE '%several unrelated runs%ValueError: diverged%'")
    assert {run.name for run in explained} == set(cancelled.split())


@pytest.mark.parametrize(
    ("error", "status", "state"),
    [
        (MemoryError("oom"), None, "FAILED"),
        (KeyboardInterrupt(), None, "CANCELED"),
        (SystemExit(0), None, "COMPLETE"),
        (MemoryError("oom"), 0, "COMPLETE"),
    ],
)
def test_finish_in_a_finally_block_notices_the_exception(job, error, status, state):
    run = job.start()
    with contextlib.suppress(type(error)):
        try:
            raise error
        finally:
            run.finish(status)
    assert job.md.get(run.id).state == state


@pytest.mark.heavy
@pytest.mark.parametrize(("ending", "state"), [("1 / 0", "FAILED"), ("sys.exit(1)", "FAILED"), ("", "COMPLETE")])
def test_finish_in_an_exit_handler_notices_how_the_process_ends(job, tmp_path, ending, state):
    source = f"""
import atexit, sys, synod
atexit.register(synod.start_run("training").finish)
atexit.register(synod.start_run("regardless").finish, 0)
atexit.register(lambda: synod.start_run("report").finish())
{ending}
"""
    done = run_script(job, tmp_path, source)
    assert states(job) == {"training": state, "regardless": "COMPLETE", "report": "COMPLETE"}, done.stderr


def test_finish_ignores_the_exception_of_the_training_that_a_run_retries(job):
    first = job.start(name="first", key=None)
    try:
        raise MemoryError("oom")
    except MemoryError:
        job.start(name="retry", key=None).finish()
        first.finish()
    assert states(job) == {"first": "FAILED", "retry": "COMPLETE"}


def test_a_sigterm_handler_that_follows_the_last_logging_call_does_not_hide_the_signal(job):
    before, received = signal.getsignal(signal.SIGTERM), []
    try:
        with job.start() as run:
            signal.signal(signal.SIGTERM, lambda *_: received.append(True))
            signal.raise_signal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert (received, job.md.get(run.id).state) == ([True], "CANCELED")


@pytest.mark.heavy
def test_a_child_with_a_decorated_run_method_fails_only_if_it_raises(job, tmp_path):
    done = run_script(job, tmp_path, DECORATED)
    assert states(job) == {"raises": "FAILED", "returns": "COMPLETE"}, done.stderr


def test_a_list_of_one_number_joins_the_histograms_of_its_name(job):
    with job.start() as run:
        for step, value in enumerate(([1], [1, 2], [3], np.array([4.0]), 5)):
            run.log({"returns": value}, step=step)
    assert [point.step for point in job.md.metric(job.run, "returns")] == [0, 2, 3, 4]
    assert sorted(parse_media_name(name).step for name in job.md.files(job.run)) == [1, 2, 3]


@pytest.mark.parametrize("connects_first", [True, False])
def test_a_run_shares_a_file_store_with_the_application_and_outlives_its_client(tmp_path, connects_first):
    start = functools.partial(synod.start_run, "shared", endpoints=f"file:{tmp_path}/./store")
    run = None if connects_first else start()
    with synod.connect(f"file:{tmp_path}/store") as store:
        store.put("key", "value")
        run = run or start()
        start().finish()
        assert len(synod.Metadata(store).find("synod.run")) == 2
    with pytest.raises(synod.Closed):
        store.get("key")
    run.finish()
    with Store(store.url, store.options) as unshared:
        assert synod.Metadata(unshared).get(run.id).state == "COMPLETE"


@pytest.mark.heavy
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_child_ends_its_own_runs(job, tmp_path, method):
    expected = {"returns": "COMPLETE", "raises": "FAILED"}
    if method == "fork":
        expected |= {"exits with 0": "COMPLETE", "exits with 3": "FAILED", "leaves a thread": "COMPLETE"}
    done = run_script(job, tmp_path, CHILDREN, method, *expected)
    assert states(job) == expected | {"inherited": "COMPLETE"}, done.stderr
    assert len(job.md.find("synod.run", "metrics.acc = 1")) == len(expected) + 1
    assert job.md.lookup("synod.run:raises").error == "ValueError: diverged"
    assert (done.stderr.count("Traceback"), "exit status" in done.stderr) == (1, False), done.stderr


@pytest.mark.heavy
def test_the_run_of_a_failed_task_in_a_pool_is_flushed_and_can_be_retried(job, tmp_path):
    done = run_script(job, tmp_path, POOLS)
    assert (done.returncode, done.stdout.strip()) == (0, "2"), done.stderr
    assert states(job) == {"executor": "COMPLETE", "pool": "COMPLETE"}


@pytest.mark.heavy
@pytest.mark.parametrize(("method", "pool"), [("spawn", "executor"), ("fork", "pool"), ("forkserver", "pool")])
def test_a_task_that_raises_leaves_no_open_run_of_its_worker_complete(job, tmp_path, method, pool):
    done = run_script(job, tmp_path, TASKS, method, pool)
    expected = {
        f"{name} {each}": "CANCELED" if each < 2 else "COMPLETE" for name in ("around", "by") for each in range(3)
    }
    assert states(job) == expected, done.stderr
    assert "a task of its pool raised ZeroDivisionError" in job.md.lookup("synod.run:by 0").error


def test_one_number_in_a_container_makes_a_curve(job):
    with job.start() as run:
        for value in ([0.5], (0.5,), np.array([0.5]), np.array([[0.5]]), [np.array([0.5])]):
            run.log({"lr": value})
            run.log_metrics({"lr": value})
    assert (job.values("lr"), job.md.files(job.run)) == ([0.5] * 10, {})


@pytest.mark.parametrize("offline", [False, True])
def test_a_default_step_never_takes_a_curve_back(job, offline):
    for _attempt in range(2):
        run = job.start(offline=offline)
        for epoch in range(2):
            for _ in range(3):
                run.log({"train": {"loss": 1}, "epoch": epoch})
            run.log({"val": 1, "epoch": epoch}, step=epoch)
        run.finish(1)
        assert not job.sync()
    assert [point.step for point in job.md.metric(job.run, "train.loss")] == [*range(12)]


def test_no_parameter_holds_a_memory_address(job):
    text = "<mine at 0x10>"
    params = {
        "f": json.loads,
        "all": [json.dumps],
        "partial": functools.partial(json.loads),
        "any": object(),
        "text": text,
    }
    job.start(params=params).finish()
    assert job.md.params(job.run) == {
        "f": "json.loads",
        "all": ["json.dumps"],
        "partial": "functools.partial(<function loads>)",
        "any": "<object object>",
        "text": text,
    }


def test_a_name_that_several_runs_have_is_not_tagged(job):
    first, second = (job.start(name="nightly", key=None) for _ in range(2))
    with pytest.raises(synod.InvalidValue, match="several"):
        job.md.tag("synod.run:nightly", {"a": "1"})
    assert "several" in command(job, "tag", "synod.run:nightly", "a=1").output
    assert (job.md.tags(first.id), job.md.tags(second.id)) == ({}, {})


@pytest.mark.parametrize("has_own_connection", [False, True])
def test_closing_a_watch_ends_the_loop_of_another_thread(job, save, has_own_connection):
    save(job.start(), 1, aliases="live")
    watch = (
        synod.watch_promotions("net@live", **where(job)) if has_own_connection else job.md.watch_promotions("net@live")
    )
    served = threading.Event()
    with ThreadPoolExecutor() as pool:
        loop = pool.submit(lambda: [served.set() for _ in watch])
        served.wait(TIMEOUT_S)
        job.md.revision()  # a round, during which the loop goes back to waiting
        watch.close()
        assert len(loop.result(TIMEOUT_S)) == 1


def test_the_command_shows_results_first_and_the_columns_of_its_order(job):
    with job.start(params={"depth": 3}) as run:
        run.log(dict.fromkeys(("epoch", "grad_norm", "lr", "perf/a", "perf/b", "perf/c", "val/loss"), 1))
    assert command(job, "runs").output.split()[5] == "val/loss"
    orders = ["--order-by", "-metrics.perf/c.max", "--order-by", "params.depth"]
    heading, row = map(str.split, command(job, "runs", "-m", "lr", *orders).output.splitlines())
    assert (heading[5:-1], row[-4:-1]) == (["perf/c.max", "lr", "depth"], ["1", "1", "3"])


def test_a_reopened_run_loses_the_failure_of_its_former_process(job):
    with job.start() as run:
        run.set_tags({"synod.later_failure": "ValueError: diverged"})
    job.start(reopen=True).finish()
    assert "synod.later_failure" not in job.md.tags(job.run)


def test_a_client_keeps_a_file_store_open_after_a_run_only_if_it_was_used(tmp_path):
    with synod.connect(url := f"file:{tmp_path}/store") as store:
        md = synod.Metadata(store)
        synod.start_run(endpoints=url).finish()
        with Store(url, store.options) as unshared:
            unshared.put("key", "value")
        with synod.start_run(endpoints=url):
            lease = store.lease(600)
        store.put("leased", "value", lease=lease.id)
        assert len(md.find("synod.run")) == 2
