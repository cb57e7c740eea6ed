"""`synod lock` as a real process under signals: its command never outlives the lock."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from replica.client import connect
from synod.cli.coordination import LOST
from tests.support.replica_process import replica_process

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(180),
    pytest.mark.skipif(sys.platform != "linux", reason="the supervisor needs Linux"),
]

SLOW_TO_STOP = 'trap "echo stopping; read line; exit 9" TERM HUP USR1; echo started; while :; do sleep 0.1; done'

WRAPPER = """
import signal
from synod.cli import main

signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits it as ignored
main()
"""

PRINT_SIGNALS = """
import signal

numbers = {signal.SIGINT, signal.SIGTERM, signal.SIGALRM}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("started", flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGALRM:
    print(number.name, flush=True)
while repeated := signal.sigtimedwait(numbers, 0.5):
    print(signal.Signals(repeated.si_signo).name)
"""


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with replica_process(tmp_path_factory.mktemp("replica")) as endpoint, connect(endpoint, timeout_s=60) as store:
        yield store


@contextmanager
def locking(store, *command):
    program = [sys.executable, "-c", WRAPPER, "lock", "job", "--ttl", "3600"]
    arguments = [*program, "--endpoints", store.url, "--", *command]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(arguments, process_group=0, **pipes) as wrapper:
        try:
            yield wrapper
        finally:
            with suppress(ProcessLookupError):
                os.killpg(wrapper.pid, signal.SIGKILL)
            store.delete_range("locks/")


@pytest.mark.parametrize(
    ("number", "script", "status"),
    [
        (signal.SIGTERM, SLOW_TO_STOP, 9),
        (signal.SIGUSR1, SLOW_TO_STOP, 9),
        (signal.SIGTERM, f"sh -c '{SLOW_TO_STOP}'; true", -signal.SIGTERM),
    ],
    ids=["SIGTERM", "SIGUSR1", "grandchild"],
)
def test_a_signal_is_forwarded_and_the_lock_is_held_until_the_work_has_ended(store, number, script, status):
    with locking(store, "sh", "-c", script) as wrapper:
        assert wrapper.stdout.readline() == "started\n"
        wrapper.send_signal(number)
        assert wrapper.stdout.readline() == "stopping\n"
        assert (wrapper.poll(), store.count("locks/")) == (None, 1)
        wrapper.communicate("\n", timeout=60)
        assert (wrapper.returncode, store.count("locks/")) == (status, 0)


@pytest.mark.parametrize(
    ("number", "script"),
    [
        (signal.SIGINT, 'exec "$@"'),
        (signal.SIGTERM, 'exec "$@"'),
        (signal.SIGTERM, '"$@"; true'),
        (signal.SIGTERM, 'exec setsid "$@"'),
    ],
    ids=["Ctrl-C", "SIGTERM", "grandchild", "in another group"],
)
def test_a_signal_to_the_process_group_arrives_once(store, number, script):
    with locking(store, "sh", "-c", script, "sh", sys.executable, "-S", "-c", PRINT_SIGNALS) as wrapper:
        wrapper.stdout.readline()
        if "setsid" not in script:
            wrapper.send_signal(signal.SIGSTOP)  # so that a second signal cannot merge with the first
        os.killpg(wrapper.pid, number)
        assert wrapper.stdout.readline() == f"{number.name}\n"
        wrapper.send_signal(signal.SIGCONT)
        wrapper.send_signal(signal.SIGALRM)
        assert (wrapper.stdout.read(), wrapper.wait(60)) == ("", 0 if "exec" in script else -number)


def test_ctrl_c_ends_a_background_job_that_ignores_it(store):
    with locking(store, "sh", "-c", "(echo started; exec sleep 600) & wait") as wrapper:
        assert wrapper.stdout.readline() == "started\n"
        os.killpg(wrapper.pid, signal.SIGINT)
        assert (wrapper.communicate(timeout=60)[0], wrapper.returncode) == ("", 128 + signal.SIGINT)


def test_the_supervisor_forwards_its_own_signals_and_does_not_share_the_wrappers_name(store):
    with locking(store, "sh", "-c", "echo $PPID; exec sleep 600") as wrapper:
        supervisor = int(wrapper.stdout.readline())
        names = [Path(f"/proc/{supervisor}/{name}").read_text().strip("\0\n") for name in ("comm", "cmdline")]
        os.kill(supervisor, signal.SIGTERM)
        assert (names, wrapper.wait(60)) == (["lock-supervisor"] * 2, 128 + signal.SIGTERM)


def test_killing_the_wrapper_kills_all_descendants(store):
    with locking(store, "sh", "-c", "trap '' TERM; (sleep 600 &); sh -c 'echo started; sleep 600'; true") as wrapper:
        assert wrapper.stdout.readline() == "started\n"
        wrapper.kill()
        assert wrapper.communicate(timeout=60)[0] == "", "the output ends once no process has it open"


def test_a_lost_lock_terminates_the_command(store):
    with locking(store, "sh", "-c", SLOW_TO_STOP) as wrapper:
        assert wrapper.stdout.readline() == "started\n"
        store.delete_range("locks/")
        assert (wrapper.communicate("\n", timeout=60)[0], wrapper.returncode) == ("stopping\n", LOST)


@pytest.mark.parametrize("waits", [False, True])
def test_a_wrapper_without_a_running_command_leaves_the_queue_on_sigterm(store, waits):
    if waits:
        store.put("locks/job/holder", "")
    with store.watch("locks/") as queue, locking(store) as wrapper:
        queue.next(timeout_s=60)
        for number in (signal.SIGSTOP, signal.SIGTERM, signal.SIGCONT):  # Ctrl-Z, then `kill %1`
            wrapper.send_signal(number)
        assert (wrapper.wait(60), store.count("locks/")) == (-signal.SIGTERM, waits)
