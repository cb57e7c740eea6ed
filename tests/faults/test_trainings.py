"""Experiment tracking when the training process is signalled, paused, forked or killed."""

import shutil
import signal

import pytest

from tests.faults.trainings_support import endpoints, lab
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import Workstation, stop_local_replica, wait_until

__all__ = ["endpoints", "lab"]

pytestmark = pytest.mark.heavy

slow = pytest.mark.slow


# ------------------------------------------------------------------------------------------------------------- SIGTERM

FIVE_POINTS = """
    {before}
    with typed() as run:
        {inside}
        run.output("Model", uri="half-trained")
        for step in range(5):
            run.log(step, dict(loss=1.0))
        {late}
        say(run.id)
        while not os.path.exists("stop"):
            time.sleep(0.01)
"""
EXITS = "signal.signal(signal.SIGTERM, lambda *_: (say('handled'), sys.exit(0)))"
STOPS = "signal.signal(signal.SIGTERM, lambda *_: (say('handled'), open('stop', 'w').close()))"
PARTIAL = "import functools; signal.signal(signal.SIGTERM, functools.partial(lambda *_: (say('handled'), sys.exit(0))))"
OBJECT = "signal.signal(signal.SIGTERM, type('Handler', (), dict(__call__=lambda *_: (say('handled'), sys.exit(0))))())"
CHAINS = "old = signal.signal(signal.SIGTERM, lambda *a: (old(*a), say('handled'), sys.exit(0)))"


@pytest.mark.parametrize(
    ("handler", "status"),
    [
        pytest.param({}, -signal.SIGTERM, id="default"),
        pytest.param({"before": EXITS}, 0, id="handler exits with 0"),
        pytest.param({"before": STOPS}, 0, id="handler ends the loop", marks=slow),
        pytest.param({"inside": STOPS}, 0, id="handler installed within the run", marks=slow),
        pytest.param({"inside": CHAINS}, 0, id="handler chains to the one before", marks=slow),
        pytest.param({"late": EXITS}, 0, id="handler installed after the last point", marks=slow),
        pytest.param({"late": PARTIAL}, 0, id="late handler is a partial", marks=slow),
        pytest.param({"late": OBJECT}, 0, id="late handler is an object", marks=slow),
    ],
)
def test_sigterm_keeps_the_points_and_publishes_no_outputs(lab, handler, status):
    training = lab.start(FIVE_POINTS.format(**{"before": "", "inside": "", "late": ""} | handler))
    run = int(training.read_line())
    training.process.terminate()
    assert training.wait() == status, training.stderr
    if handler:
        assert training.read_line() == "handled"
    assert lab.steps(run) == [0, 1, 2, 3, 4]
    assert (lab.md.get(run).state, lab.md.get(run).error) == ("CANCELED", "terminated by SIGTERM")
    assert lab.md.tags(run) == {"synod.signal": "SIGTERM"}
    assert lab.outputs(run) == lab.spooled() == []


def test_sigterm_uploads_the_last_media_of_the_owner_and_of_a_worker(lab):
    training = lab.start("""
        def log_and_terminate(name):
            run.log({name: synod.Table({"x": [1]})})
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(90)
        with synod.start_run() as run:
            say(run.id)
            if not os.fork():
                log_and_terminate("worker")
            os.wait()
            log_and_terminate("owner")
    """)
    run = int(training.read_line())
    assert training.wait() == -signal.SIGTERM, training.stderr
    assert sorted(name.partition("+")[0] for name in lab.md.files(run)) == ["tables/owner", "tables/worker"]
    assert lab.md.get(run).state == "CANCELED"


def test_sigterm_ends_a_process_that_was_writing_a_log_message_while_an_upload_fails(lab):
    training = lab.start("""
        import logging
        from synod.metadata.tracking.artifacts import file_queue
        from synod.metadata.tracking.processes import owner

        def fail(*arguments):
            raise OSError("the storage is down")
        file_queue.FileUploader.upload, file_queue.LINGER_S = fail, 90
        owner.TERMINATION_TIMEOUT_S = 1.0
        signal.alarm(15)  # ends a deadlock
        with synod.start_run() as run:
            logging.getLogger().addHandler(handler := logging.StreamHandler())
            run.log({"last": synod.Table({"x": [1]})})
            with handler.lock:
                os.kill(os.getpid(), signal.SIGTERM)
                time.sleep(90)
    """)
    assert training.wait() == -signal.SIGTERM, training.stderr
    assert lab.spooled()


def test_sigterm_ends_a_process_that_was_writing_media_to_the_spool(lab):
    training = lab.start("""
        from synod.metadata.tracking.artifacts import file_queue

        def terminate(log, number):
            with log._lock:
                os.kill(os.getpid(), signal.SIGTERM)
                time.sleep(90)
        file_queue.LINGER_S = 90
        signal.alarm(15)  # ends a deadlock
        with synod.start_run() as run:
            say(run.id)
            run.log({"first": synod.Table({"x": [1]})})
            file_queue.LogWriter.require_format = terminate
            run.log({"second": synod.Table({"x": [1]})})
    """)
    run = int(training.read_line())
    assert training.wait() == -signal.SIGTERM, training.stderr
    assert [name.partition("+")[0] for name in lab.md.files(run)] == ["tables/first"]


@slow
@pytest.mark.parametrize("program", ["threads", "asyncio"])
def test_sigterm_in_the_middle_of_logging_loses_nothing(lab, program):
    training = lab.start(
        {
            "threads": """
                with synod.start_run("outer") as outer, synod.start_run("inner", parent=outer) as run:
                    for step in range(10**9):
                        run.log(step, dict(loss=1.0))
                        if step == 500:
                            say(run.id)
            """,
            "asyncio": """
                import asyncio
                async def main():
                    async with synod.AsyncMetadata(synod.connect_async()).execution("Train") as run:
                        for step in range(501):
                            await run.log(step, dict(loss=1.0))
                        say(run.id)
                        time.sleep(90)
                asyncio.run(main())
            """,
        }[program]
    )
    run = int(training.read_line())
    training.process.terminate()
    assert training.wait() == -signal.SIGTERM
    steps = lab.steps(run)
    assert len(steps) > 500
    assert steps == list(range(len(steps)))
    assert {each.state for each in (lab.md.get(run), lab.md.parent_run(run)) if each} == {"CANCELED"}


@slow
def test_a_checkpoint_that_the_handler_logs_survives_and_the_run_is_resumed(lab):
    training = lab.start("""
        def save(*_):
            pathlib.Path("last.pt").write_text("step 4")
            run.log_model("last.pt", name="preempted")
            sys.exit(0)
        signal.signal(signal.SIGTERM, save)
        with synod.start_run("long") as run:
            for step in range(7):
                run.log_metrics(dict(loss=1.0))
            say(run.id)
            time.sleep(90)
    """)
    run = int(training.read_line())
    training.process.terminate()
    training.succeeds()
    lab.start(f"""
        assert synod.download("preempted").read_text() == "step 4"
        with synod.start_run(resume={run}, step=5) as run:
            run.log_metrics(dict(loss=0.5))
    """).succeeds()
    assert (lab.md.get(run).state, lab.steps(run)) == ("COMPLETE", [0, 1, 2, 3, 4, 5])


# --------------------------------------------------------------------------------------------------------------- exits


@pytest.mark.parametrize(
    ("ending", "state"),
    [
        ("sys.exit(0)", "COMPLETE"),
        pytest.param("sys.exit()", "COMPLETE", marks=slow),
        pytest.param("sys.exit(3)", "FAILED", marks=slow),
        pytest.param("sys.exit('diverged')", "FAILED", marks=slow),
        pytest.param("signal.default_int_handler(2, None)", "CANCELED", marks=slow),
    ],
)
def test_an_exit_within_the_block_ends_the_run_by_its_status(lab, ending, state):
    training = lab.start(f"""
        with typed() as run:
            say(run.id)
            run.log(0, dict(loss=1.0))
            run.output("Model")
            {ending}
    """)
    run = int(training.read_line())
    training.wait()
    assert (lab.md.get(run).state, len(lab.outputs(run)), lab.steps(run)) == (state, state == "COMPLETE", [0])


@slow
@pytest.mark.parametrize(("ending", "state"), [("", "COMPLETE"), ("1 / 0", "FAILED")])
def test_a_run_without_a_block_ends_with_its_program(lab, ending, state):
    training = lab.start(f"""
        run = synod.start_run()
        run.log_metrics(dict(loss=1.0))
        say(run.id)
        {ending}
    """)
    run = int(training.read_line())
    training.wait()
    assert (lab.md.get(run).state, lab.steps(run), lab.spooled()) == (state, [0], [])


# -------------------------------------------------------------------------------------------------------------- limits


@slow
@pytest.mark.timeout(600)
def test_a_run_at_all_its_limits_is_stored_completely(tmp_path):
    lab = Workstation(tmp_path, f"local:{tmp_path / 'store'}")
    try:
        lab.md.define_type("Train", kind="execution")
        lab.md.define_type("Model")
        lab.md.put_artifact("Model", name="taken")
        training = lab.start("""
            with typed(params={f"p{number}": number for number in range(10_000)}, context="wide") as run:
                say(run.id)
                for name in ["taken", *(f"model {number}" for number in range(201))]:
                    try:
                        run.output("Model", name=name)
                    except synod.MetadataError as error:
                        say(name, type(error).__name__)
                run.log(0, {f"m{number}": number for number in range(20_000)})
            say("done")
        """)
        run = int(training.read_line())
        assert [training.read_line() for _ in range(3)] == ["taken AlreadyExists", "model 200 UnitTooLarge", "done"]
        training.succeeds()
        assert sorted(lab.md.params(run).values()) == list(range(10_000))
        assert sorted(each.last for each in lab.md.summaries([run])[run].values()) == list(range(20_000))
        assert [each.created for each in lab.outputs(run)] == [lab.md.get(run).revision] * 200
    finally:
        lab.close()
        stop_local_replica(tmp_path / "store")


# ------------------------------------------------------------------------------------------------------------- workers


def test_forked_children_log_and_do_not_end_the_run(lab):
    training = lab.start("""
        with typed() as run:
            run.log(0, dict(loss=1.0))
            for number, leave in enumerate([os._exit, sys.exit, lambda _: 1 / 0], 1):
                if not os.fork():
                    run.log(number, dict(loss=1.0))
                    leave(0)
                os.wait()
            say(run.id)
            input()
            run.log(4, dict(loss=1.0))
            run.output("Model")
    """)
    run = int(training.read_line())
    assert lab.md.get(run).state == "RUNNING"
    training.resume()
    training.succeeds()
    assert (lab.md.get(run).state, lab.steps(run), len(lab.outputs(run))) == ("COMPLETE", [0, 1, 2, 3, 4], 1)
    assert lab.spooled() == []


@slow
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_run_is_pickled_for_a_pool(lab, method):
    training = lab.start(f"""
        import multiprocessing
        def work(run, step):
            run.log_metrics(dict(loss=1.0), step=step)
            with run:
                try:
                    run.output("Model")
                except synod.WrongState as error:
                    return error.reason
        if __name__ == "__main__":
            with synod.start_run() as run, multiprocessing.get_context("{method}").Pool(2) as pool:
                say(run.id)
                say(*set(pool.starmap(work, [(run, step) for step in range(50)])))
    """)
    run = int(training.read_line())
    assert "only the process that started" in training.read_line()
    training.succeeds()
    assert (lab.md.get(run).state, lab.steps(run), lab.spooled()) == ("COMPLETE", list(range(50)), [])


@slow
def test_a_rank_on_another_host_uploads_for_itself_also_after_the_owner_has_ended(lab, tmp_path):
    owner = lab.start("""
        import pickle
        with synod.start_run() as run:
            pathlib.Path("run.pickle").write_bytes(pickle.dumps(run))
            say(run.id)
            input()
    """)
    run = int(owner.read_line())
    rank = lab.start(
        """
        import pickle, unittest.mock
        run = pickle.loads(pathlib.Path("run.pickle").read_bytes())
        with unittest.mock.patch("socket.gethostname", lambda: "another-host"):
            run.log_metrics(dict(loss=1.0))
        input()
        run.log_metrics(dict(loss=1.0))
        """,
        SYNOD_SPOOL=str(tmp_path / "other"),
    )
    wait_until(lambda: lab.steps(run) == [0], "the rank's first point")
    owner.resume()
    owner.succeeds()
    rank.resume()
    rank.succeeds()
    assert (lab.steps(run), list((tmp_path / "other").iterdir())) == ([0, 1], [])


@slow
def test_a_long_lived_worker_releases_the_runs_that_have_ended(lab):
    training = lab.start("""
        import pickle, threading
        from synod.metadata.tracking.processes import worker
        worker.IDLE_S = 0.1
        for _ in range(3):
            with synod.start_run() as run:
                copy = pickle.loads(pickle.dumps(run))
                copy.log_metrics(dict(loss=1.0))
        while threading.active_count() > 1:
            time.sleep(0.05)
        copy.log_metrics(dict(loss=1.0))
        say(run.id)
    """)
    training.succeeds()
    assert (lab.steps(int(training.read_line())), lab.spooled(), training.stderr) == ([0, 1], [], "")


# -------------------------------------------------------------------------------------------------------------- pauses

PAUSED = """
    with typed(ttl_s=2, reclaim={reclaim}) as run:
        run.log(0, dict(loss=1.0))
        run.output("Model")
        say(run.id)
        {pause}
        run.log(1, dict(loss=1.0))
        say("logged")
        input()
"""
SIGSTOP = "os.kill(os.getpid(), signal.SIGSTOP)"
HOLD_THE_GIL = "import ctypes; ctypes.PyDLL(None).read(0, ctypes.create_string_buffer(1), 1)"


def pause(lab, how, *, reclaim):
    """Start a training and pause it until its lease expires. Return it, its run id, and a function to resume it."""
    training = lab.start(PAUSED.format(reclaim=reclaim, pause=how))
    run = int(training.read_line())
    wait_until(lambda: lab.md.get(run).state == "FAILED", "the lease ends")
    return (
        training,
        run,
        training.resume if how == HOLD_THE_GIL else lambda: training.process.send_signal(signal.SIGCONT),
    )


@slow
@pytest.mark.parametrize("how", [SIGSTOP, HOLD_THE_GIL], ids=["SIGSTOP", "GIL"])
@pytest.mark.parametrize("reaped", [False, True])
def test_a_paused_process_reclaims_its_run(lab, how, reaped):
    training, run, wake = pause(lab, how, reclaim=True)
    if reaped:
        assert run in [each.id for each in lab.md.reap()]
    wake()
    wait_until(lambda: lab.md.get(run).state == "RUNNING", "the run is reclaimed")
    training.resume()
    training.succeeds()
    assert (lab.md.get(run).state, lab.steps(run), len(lab.outputs(run))) == ("COMPLETE", [0, 1], 1)
    assert [each.action for each in lab.md.audit(run)].count("reclaim execution") >= 1


@slow
@pytest.mark.parametrize("meanwhile", ["resumed", "cancelled", "deleted"])
def test_a_resumed_cancelled_or_deleted_run_is_not_reclaimed(lab, meanwhile):
    training, run, wake = pause(lab, SIGSTOP, reclaim=True)
    if meanwhile == "resumed":
        with lab.md.resume(run):
            pass
    else:
        lab.command("md", "cancel" if meanwhile == "cancelled" else "delete", run)
    wake()
    wait_until(lambda: "will not publish its outputs" in training.stderr, "the warning")
    training.resume()
    assert training.wait() == 1
    assert "RunLost" in training.stderr
    assert lab.outputs(run) == lab.spooled() == []
    states = [each.state for each in lab.md.find("Train", f"id = {run}")]
    assert states == {"resumed": ["COMPLETE"], "cancelled": ["CANCELED"], "deleted": []}[meanwhile]


@slow
@pytest.mark.parametrize("how", [SIGSTOP, HOLD_THE_GIL], ids=["SIGSTOP", "GIL"])
def test_without_reclaim_a_paused_process_is_fenced_and_warned_at_once(lab, how):
    training, run, wake = pause(lab, how, reclaim=False)
    wake()
    assert training.read_line() == "logged"
    assert f"md.resume({run})" in training.stderr
    training.resume()
    assert training.wait() == 1
    assert f"md.resume({run})" in training.stderr.splitlines()[-1]
    assert (lab.md.get(run).state, lab.outputs(run)) == ("FAILED", [])


# ---------------------------------------------------------------------------------------------------- kill -9, offline


@slow
def test_the_spool_of_a_killed_process_is_uploaded_once(lab, tmp_path):
    training = lab.start("""
        with synod.start_run() as run:
            for step in range(3000):
                run.log_metrics(dict(loss=1.0))
                if step == 1000:
                    run.flush()
            say(run.id)
            os.kill(os.getpid(), signal.SIGKILL)
    """)
    run = int(training.read_line())
    training.wait()
    copy = shutil.copytree(lab.spool, tmp_path / "copy")
    assert [(each["status"], each["state"]) for each in lab.command("md", "sync")] == [("uploaded", "FAILED")]
    assert [each["points"] for each in lab.command("md", "sync", copy)] == [0]
    assert (lab.steps(run), lab.spooled()) == (list(range(3000)), [])


@slow
def test_resuming_first_uploads_the_spool_of_a_killed_process(lab):
    training = lab.start("""
        with synod.start_run() as run:
            say(run.id)
            run.log_metrics(dict(loss=1.0), step=0)
            os.kill(os.getpid(), signal.SIGKILL)
    """)
    run = int(training.read_line())
    training.wait()
    lab.start(f"synod.start_run(resume={run}).log_metrics(dict(loss=1.0), step=1)").succeeds()
    assert (lab.md.get(run).state, lab.steps(run), lab.spooled()) == ("COMPLETE", [0, 1], [])


@slow
def test_an_offline_run_is_uploaded_once_from_a_copy_of_its_spool(lab, tmp_path):
    training = lab.start(
        """
        pathlib.Path("weights").write_text("first")
        with synod.start_run("offline", params=dict(lr=0.1)) as parent:
            with synod.start_run("offline child", parent=parent) as run:
                for step in range(100):
                    run.log_metrics(dict(loss=1.0))
                run.log_model("weights", name="offline-model")
                pathlib.Path("weights").write_text("second")
                run.log_model("weights", name="offline-model", aliases="best")
                say(run.id)
                input()
        """,
        SYNOD_OFFLINE="1",
        SYNOD_HOME=str(tmp_path / "node"),
        SYNOD_ENDPOINTS="",
    )
    assert training.read_line() == "0"
    assert {each["status"] for each in lab.command("md", "sync", tmp_path / "node/spool")} == {"running"}
    training.resume()
    training.succeeds()
    assert "synod md sync" in training.stderr
    assert [each.name for each in (tmp_path / "node").iterdir()] == ["spool"], "no store was started"
    for copy in ("one", "two"):
        shutil.copytree(tmp_path / "node/spool", tmp_path / copy)
        assert [each["state"] for each in lab.command("md", "sync", tmp_path / copy)] == ["COMPLETE"] * 2
        assert list((tmp_path / copy).iterdir()) == []
    (run,) = lab.md.find("synod.run", "name = 'offline child'")
    assert lab.steps(run) == list(range(100))
    assert lab.md.params(lab.md.parent_run(run)) == {"lr": 0.1}
    assert [each.version for each in lab.md.versions("offline-model")] == ["1", "2"]
    shutil.rmtree(tmp_path / "node")
    path = lab.command("md", "download", "offline-model@best")["path"]
    assert (tmp_path / path).read_text() == "second"


@slow
def test_a_full_spool_disk_gives_one_warning_and_loses_nothing(lab):
    training = lab.start("""
        import resource
        with synod.start_run() as run:
            say(run.id)
            resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, resource.RLIM_INFINITY))
            for step in range(5000):
                run.log_metrics(dict(loss=1.0))
    """)
    run = int(training.read_line())
    training.succeeds()
    assert len(training.stderr.splitlines()) == 1
    assert "cannot write the spool" in training.stderr
    assert (lab.md.get(run).state, lab.steps(run)) == ("COMPLETE", list(range(5000)))
