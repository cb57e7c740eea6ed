"""A child process never ends its parent's run, however it starts and ends."""

import textwrap

import pytest

from tests.faults.trainings_support import endpoints, lab  # noqa: F401 - fixtures
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture

pytestmark = pytest.mark.heavy

slow = pytest.mark.slow

TRAINING = """
import ctypes, multiprocessing
in_child = []
os.register_at_fork(after_in_child=lambda: [hook() for hook in in_child])  # runs before Synod's own hook

def terminate_self():
    os.kill(os.getpid(), signal.SIGTERM)

def status(pid):
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

run = synod.start_run()
run.log_metrics(dict(loss=1.0))
{children}
run.flush()
assert run.execution.state == "RUNNING", run.execution
run.log_metrics(dict(loss=1.0))
say(run.id)
"""

CHILDREN = {
    "terminated while it starts": """
        in_child.append(terminate_self)
        assert status(os.fork() or os._exit(0)) == -signal.SIGTERM
    """,
    "terminated before it has run": """
        for _ in range(20):
            child = os.fork() or os._exit(time.sleep(30) or 0)
            os.kill(child, signal.SIGTERM)
            assert status(child) == -signal.SIGTERM
    """,
    "forked by C code": """
        assert status(ctypes.PyDLL(None).fork() or os._exit(terminate_self() or 0)) == -signal.SIGTERM
    """,
    "runs the application's handler": """
        signal.signal(signal.SIGTERM, lambda *_: (run.finish(), os._exit(7)))
        run.set_tags({})
        in_child.append(terminate_self)
        assert status(os.fork() or os._exit(0)) == 7
    """,
    "shares the wakeup descriptor": """
        import socket
        reader, writer = socket.socketpair()
        writer.setblocking(False)
        signal.set_wakeup_fd(writer.fileno())  # as an event loop does, which then runs its handler for each byte
        signal.signal(signal.SIGTERM, lambda *_: None)
        run.set_tags({})
        assert status(os.fork() or os._exit(terminate_self() or 0)) == 0
        writer.send(b"end")
        assert reader.recv(100) == b"end"
    """,
    "runs the exit handlers": """
        for leave in (sys.exit, lambda: 1 / 0):
            status(os.fork() or leave())
    """,
    "is a data loader that logs": """
        def load(ready):
            run.log_metrics(dict(batches=1))
            ready.set()
            time.sleep(90)
        context = multiprocessing.get_context("fork")
        ready = context.Event()
        loader = context.Process(target=load, args=[ready], daemon=True)
        loader.start()
        ready.wait()
        loader.terminate()
        loader.join()
        assert loader.exitcode == -signal.SIGTERM
    """,
}


def assert_completes(workstation, training, steps):
    run = int(training.read_line())
    training.succeeds()
    assert (workstation.md.get(run).state, workstation.steps(run), workstation.spooled()) == ("COMPLETE", steps, [])
    assert "synod.signal" not in workstation.md.tags(run)


@pytest.mark.parametrize(
    "child", [pytest.param(name, marks=[slow] if number else []) for number, name in enumerate(CHILDREN)]
)
def test_a_forked_child_leaves_the_run_alone(lab, child):  # noqa: F811
    assert_completes(lab, lab.start(TRAINING.format(children=textwrap.dedent(CHILDREN[child]))), [0, 1])


@slow
@pytest.mark.parametrize(
    ("method", "start"),
    [
        *((method, f"synod.start_run(key='{method}')") for method in ("fork", "spawn", "forkserver")),
        ("spawn", "synod.start_run(resume={failed})"),
        ("spawn", "synod.Metadata(synod.connect()).resume({failed}).__enter__()"),
    ],
)
def test_a_pool_that_imports_the_script_again_logs_to_its_run(lab, method, start):  # noqa: F811
    failed = lab.md.put_execution("Train", state="FAILED").id
    training = lab.start(f"""
        import multiprocessing
        run = {start.format(failed=failed)}
        def work(step):
            run.log_metrics(dict(loss=1.0), step=step)
            return run.is_owner
        if __name__ == "__main__":
            with multiprocessing.get_context("{method}").Pool(1) as pool:
                assert not any(pool.map(work, range(3)))
            work(3)
            say(run.id)
            run.finish()
    """)
    assert_completes(lab, training, [0, 1, 2, 3])
