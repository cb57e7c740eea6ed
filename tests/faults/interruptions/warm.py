"""A process that has imported Synod, and forks for each command or function, which saves a second every time.

A command's *steps* are its renames, removals, syncs, store transactions and calls that change a cluster. The fork
counts them, and can kill itself with SIGKILL before one. An embedded store stands for a server here, so the files of
``store/`` are no steps unless the command is about those.
"""

import gc
import importlib
import itertools
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path
from typing import NamedTuple

PACKAGES = ("synod.", "replica.", "deploy.", "tests.")
READING_CALLS = ("Status", "Settings", "Digest", "Metrics")


class Outcome(NamedTuple):
    status: int
    """Negative after a signal."""
    output: str
    steps: list[str]


class WarmProcess:
    """Runs commands and functions in a working directory, which is also their home."""

    def __init__(self, directory):
        self.directory = directory / "work"
        (scratch := directory / "tmp").mkdir(parents=True)
        variables = {"HOME": "", "SYNOD_HOME": "home", "SYNOD_ARTIFACTS": "root", "XDG_DATA_HOME": "share"}
        variables |= {"SYNOD_DATA_CACHE": "cache"}
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SYNOD_")}
        environment |= {name: str(self.directory / path) for name, path in variables.items()}
        environment |= {
            "TMPDIR": str(scratch),
            "OPENBLAS_NUM_THREADS": "1",
            "SYNOD_ENDPOINTS": f"file:{self.directory / 'store'}",
        }
        environment |= {  # no address in a sample may lead off this machine
            "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__, self.directory],
            cwd=Path(__file__).parents[3],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def run(self, command, *, kill_at=0, counts_store=False):
        """Run a ``synod`` command, and kill it before the step with a number, counted from 1."""
        return Outcome(*self._ask(command=command, kill_at=kill_at, counts_store=counts_store))

    def call(self, function):
        """Return the result of a module's function, which must be JSON."""
        status, output, result = self._ask(function=[function.__module__, function.__name__])
        assert status == 0, output[-700:]
        return result

    def _ask(self, **request):
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def close(self):
        self._process.communicate()


class Steps:
    """The steps of this process. It does nothing until `begin`."""

    def __init__(self):
        self._numbers = None

    def begin(self, log, kill_at, counts_store):
        self._numbers, self._log, self._kill_at = itertools.count(1), log, kill_at
        self._ignored = () if counts_store else (os.path.abspath("store"),)

    def step(self, what, path=""):
        if self._numbers is None or (self._ignored and f"{path}/".startswith(f"{self._ignored[0]}/")):
            return
        os.write(self._log, f"{what} {path}".strip().encode(errors="replace") + b"\n")
        if next(self._numbers) == self._kill_at:
            os.kill(os.getpid(), signal.SIGKILL)

    def wrap(self, owner, name, describe):
        original = getattr(owner, name)

        def counted(*arguments, **options):
            if self._numbers is not None and (step := describe(*arguments)):
                self.step(*step)
            return original(*arguments, **options)

        setattr(owner, name, counted)

    def audit(self, event, arguments):
        if self._numbers is not None and event in {"os.rename", "os.remove", "os.rmdir"}:
            directory = arguments[-1] if event != "os.rename" else -1
            path = os.path.abspath(arguments[0]) if directory == -1 else _path_of(directory)
            if event == "os.rename" or not path.startswith(os.environ["TMPDIR"]):
                self.step(event, path)


def _path_of(descriptor):
    return os.readlink(f"/proc/self/fd/{descriptor}")


def _install(steps):
    for name in ("fsync", "fdatasync"):  # before any module binds them
        steps.wrap(os, name, lambda descriptor: ("sync", _path_of(descriptor)))
    sys.addaudithook(steps.audit)

    from deploy.administration import admin
    from replica.client.session.connection import Connection
    from replica.kv.operations import KeepAlive
    from replica.storage.log.log import LogEnvironment
    from replica.storage.recovery import open_storage

    open_storage.__kwdefaults__["log_wal_bytes"] = 1 << 20  # every kill copies the store

    def write(_connection, *arguments):
        operation = next((each for each in arguments if hasattr(each, "__struct_fields__")), arguments[0])
        return None if isinstance(operation, KeepAlive) else (type(operation).__name__,)

    def call(_address, _method, request, *_):
        return None if type(request).__name__.startswith(READING_CALLS) else (type(request).__name__,)

    for name in ("submit", "submit_lease", "submit_all", "submit_for"):
        steps.wrap(Connection, name, write)
    steps.wrap(admin, "_call", call)
    steps.wrap(LogEnvironment, "commit", lambda log, *_: ("commit", os.path.abspath(log.path)))


def _execute(request, steps, result):
    from synod.cli import main

    if "function" in request:
        module, name = request["function"]
        os.write(result, json.dumps(getattr(importlib.import_module(module), name)()).encode())
        return
    steps.begin(result, request["kill_at"], request["counts_store"])
    main(shlex.split(request["command"]), prog_name="synod")


def _fork(request, steps, directory):
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as result, tempfile.TemporaryFile() as modules:
        gc.freeze()
        if not (child := os.fork()):
            status = 0
            try:
                os.chdir(directory)
                os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
                os.dup2(output.fileno(), 1)
                os.dup2(output.fileno(), 2)
                signal.alarm(300)
                _execute(request, steps, result.fileno())
            except SystemExit as end:
                status = end.code or 0
            except BaseException:  # noqa: BLE001 - the fork must never return
                traceback.print_exc()
                status = 70
            sys.stdout.flush()
            sys.stderr.flush()
            os.write(modules.fileno(), " ".join(name for name in sys.modules if name.startswith(PACKAGES)).encode())
            os._exit(status)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        for file in (output, result, modules):
            file.seek(0)
        for name in modules.read().decode().split():  # so that no later fork imports them
            if name not in sys.modules:
                importlib.import_module(name)
        text, recorded = output.read().decode(errors="replace"), result.read().decode()
    return status, text, recorded.splitlines() if "command" in request else json.loads(recorded or "null")


def serve(directory):
    _install(steps := Steps())
    for line in sys.stdin:
        sys.stdout.write(json.dumps(_fork(json.loads(line), steps, directory)) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    serve(sys.argv[1])
