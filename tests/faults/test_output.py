"""The output of real processes: C libraries and children, terminals, crashes and signals."""

import os
import signal
import subprocess
import sys

import pytest

import synod
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import Workstation, stop_local_replica, wait_until

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


@pytest.fixture
def node(tmp_path):
    node = Workstation(tmp_path, f"local:{tmp_path / 'home/store'}")
    node.md.revision()
    yield node
    node.check()
    node.close()
    stop_local_replica(tmp_path / "home/store")


def test_the_command_follows_a_run_to_its_traceback(node):
    training = node.start(
        """
        import ctypes
        run = synod.start_run(capture_output=True)
        say(run.id)
        os.system("echo child $MY_TOKEN")
        input()
        # More than a pipe holds, written without releasing the interpreter's lock.
        ctypes.PyDLL(None).write(2, b"\\rbar" * 100_000 + b"\\n", 400_001)
        1 / 0
        """,
        MY_TOKEN="from-the-environment",
    )
    run = training.read_line()
    assert training.read_line() == "child from-the-environment"
    command = [sys.executable, "-m", "synod.cli", "md", "logs", run, "--follow"]
    with subprocess.Popen(command, env=node.environment, stdout=subprocess.PIPE, text=True) as follower:
        try:
            assert [follower.stdout.readline() for _ in range(2)] == [f"{run}\n", "child REDACTED\n"]
        finally:
            training.resume()
        rest = follower.stdout.read()
    assert (training.wait(), follower.returncode, training.stderr.count("bar")) == (1, 0, 100_000)
    assert rest.startswith("bar\nTraceback")
    assert rest.endswith("ZeroDivisionError: division by zero\n")
    assert (len(node.outputs(int(run))), node.spooled()) == (1, [])
    assert node.command("md", "logs", run)["text"].endswith(rest)


@pytest.mark.parametrize(("number", "offline"), [(signal.SIGKILL, "1"), (signal.SIGKILL, ""), (signal.SIGTERM, "")])
def test_a_signal_loses_no_saved_output(node, number, offline):
    training = node.start(
        """
        with synod.start_run(capture_output=True):
            say("first")
            input()
            say("last")
            input()
        """,
        SYNOD_OFFLINE=offline,
    )
    for line in ("first", "last"):
        assert training.read_line() == line
        if number == signal.SIGKILL:
            wait_until(lambda line=line: any(line in each.read_text() for each in saved(node)), "the spool has it")
        if line == "first":
            training.resume()
    training.process.send_signal(number)
    assert training.wait() == -number
    if number == signal.SIGKILL:
        node.command("md", "sync")
    (run,) = node.md.find("synod.run")
    assert synod.logs(run, endpoints=node.endpoints) == "first\nlast\n"
    assert (len(node.outputs(run)), node.spooled()) == (1, [])


def saved(node):
    return node.spool.glob("*/*/output/*.log")


def test_a_terminal_gets_the_link_and_stays_a_terminal(node):
    program = "import synod, sys\nwith synod.start_run('tty', capture_output=True): print(sys.stdout.isatty())"
    reader, writer = os.openpty()
    try:
        subprocess.run([sys.executable, "-c", program], env=node.environment, stdout=writer, stderr=writer, check=True)
        shown = b""
        while not shown.endswith(b"True\r\n"):
            shown += os.read(reader, 4096)
    finally:
        os.close(reader)
        os.close(writer)
    (run,) = node.md.find("synod.run")
    assert shown.decode().startswith(f"Synod run tty: http://127.0.0.1:8400/runs/{run.id} ")
    assert synod.logs(run, endpoints=node.endpoints) == shown.decode().replace("\r", "")
