"""Start-up hook of every Python process that a test starts, directly or not; it is found through ``PYTHONPATH``.

A replica copies its standard error and exit status to a file, which outlives its cluster's directory. Every process
notes the signals that it sends, which tells a planned kill from a crash. Nothing of Synod is imported here.
"""

# ruff: noqa: INP001, SIM105 - a top-level module; importing contextlib would slow the start of every process

import atexit
import gc
import os
import sys

DIRECTORY_VARIABLE = "TEST_REPLICA_LOGS"  # drivers remove variables that begin with SYNOD_
SIGNALS_FILE = "signals"
EXIT_PREFIX = "# exit status "
TERMINATING_SIGNALS = {1, 2, 9, 15}
IMPORT_GC_THRESHOLD = 100_000


def is_replica(arguments):
    """Return True for the command line of ``synod serve``, the local store, or a script with in-process replicas."""
    return (
        "serve" in arguments
        or "replica.node.process.local" in arguments
        or any("from tests.support.nodes import nodes" in argument for argument in arguments)
    )


def record_signals(directory, assign=setattr):
    """Make `os.kill` and `os.killpg` note their target first. A process group is negative."""

    def wrap(send, sign):
        def record_and_send(target, number):
            if number in TERMINATING_SIGNALS:
                try:
                    with open(f"{directory}/{SIGNALS_FILE}", "ab") as file:
                        file.write(b"%d\n" % (sign * target))
                except OSError:
                    pass
            send(target, number)

        return record_and_send

    assign(os, "kill", wrap(os.kill, 1))
    assign(os, "killpg", wrap(os.killpg, -1))


def record_replica(directory):
    """Copy standard error to a file that stays locked while this process lives."""
    import faulthandler
    import fcntl
    import time
    import traceback

    log = os.open(f"{directory}/{time.time_ns()}-{os.getpid()}-{os.getpgrp()}.log", os.O_WRONLY | os.O_CREAT, 0o600)
    fcntl.flock(log, fcntl.LOCK_EX)
    write_stderr, exit_process, status = sys.stderr.write, sys.exit, 0

    def append(text):
        try:
            os.write(log, text.encode(errors="backslashreplace"))
        except OSError:  # a test may limit the size of files
            pass

    def write_both(text):
        if isinstance(text, str):  # click probes a stream with bytes
            append(text)
        return write_stderr(text)

    def record_and_exit(code=None):
        nonlocal status
        status = code or 0
        if status == 1 and (error := sys.exception()):  # the CLI has reduced it to one line
            append("".join(traceback.format_exception(error)))
        exit_process(code)

    append(f"# {sys.orig_argv[1:]}\n# started by {os.environ.get('PYTEST_CURRENT_TEST')}\n")
    sys.stderr.write, sys.exit = write_both, record_and_exit
    faulthandler.enable(log)
    atexit.register(lambda: append(f"{EXIT_PREFIX}{status}\n"))


def cheapen_start_and_exit(arguments):
    """Save up to a third of the CPU time of a short process, of which the tests start a thousand."""
    usual_thresholds = gc.get_threshold()

    def restore_thresholds(_phase, _details):
        gc.callbacks.remove(restore_thresholds)
        if gc.get_threshold()[0] == IMPORT_GC_THRESHOLD:
            gc.set_threshold(*usual_thresholds)

    gc.set_threshold(IMPORT_GC_THRESHOLD)  # postpones the first collection: imports leave little garbage
    gc.callbacks.append(restore_thresholds)
    packages = ("synod.", "replica.", "bench.")
    is_command = any(word.startswith(packages) or word.endswith("bin/synod") for word in arguments)
    is_mlflow = "/.peers/mlflow" in sys.executable
    if is_command or is_mlflow or is_replica(arguments):  # other programs may be tests of what happens at exit
        atexit.register(gc.freeze)


def run_shadowed_hook():
    """Run the interpreter's own ``sitecustomize``, if this file hides one."""
    for directory in sys.path:
        path = f"{directory}/sitecustomize.py"
        if os.access(path, os.R_OK) and not directory.endswith("replica_logs/startup"):
            with open(path, "rb") as file:
                exec(compile(file.read(), path, "exec"), {"__name__": __name__, "__file__": path})
            return


if __name__ == "sitecustomize":
    if os.access(os.environ.get(DIRECTORY_VARIABLE, ""), os.W_OK):
        record_signals(os.environ[DIRECTORY_VARIABLE])
        cheapen_start_and_exit(sys.orig_argv)
        if is_replica(sys.orig_argv):
            record_replica(os.environ[DIRECTORY_VARIABLE])
    run_shadowed_hook()
