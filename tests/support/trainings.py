"""Training programs in subprocesses, with a temporary SYNOD_HOME."""

import json
import os
import signal
import subprocess
import sys
import textwrap
import time
from contextlib import suppress

import psutil

import synod
from synod.metadata.maintenance.check import check

TIMEOUT_S = 90

PRELUDE = """
import os, pathlib, signal, sys, time
import synod

def say(*words):
    print(*words, flush=True)

def typed(**options):
    md = synod.Metadata(synod.connect())
    return md.execution("Train", **options)
"""


def wait_until(condition, what):
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {what}"
        time.sleep(0.05)
    return found


class Training:
    """A training process. It reports on standard output and pauses by reading standard input."""

    def __init__(self, path, environment, launcher=()):
        self.errors = path.with_suffix(".stderr")
        with self.errors.open("w") as errors:
            self.process = subprocess.Popen(
                [*launcher, sys.executable, str(path)],
                cwd=path.parent,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )

    def read_line(self):
        line = self.process.stdout.readline()
        assert line, f"the training ended: {self.stderr}"
        return line.strip()

    def resume(self):
        self.process.stdin.write("\n")
        self.process.stdin.flush()

    def wait(self):
        return self.process.wait(TIMEOUT_S)

    def succeeds(self):
        assert self.wait() == 0, self.stderr

    @property
    def stderr(self):
        return self.errors.read_text()

    def close(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


class Workstation:
    """A directory in which trainings and commands run against one store."""

    def __init__(self, directory, endpoints):
        self.directory = directory
        self.endpoints = endpoints
        self.spool = directory / "home" / "spool"
        self.environment = os.environ | {
            "SYNOD_HOME": str(directory / "home"),
            "SYNOD_DATA_CACHE": str(directory / "cache"),
            "SYNOD_ENDPOINTS": endpoints,
        }
        self.store = synod.connect(endpoints, timeout_s=TIMEOUT_S)
        self.md = synod.Metadata(self.store)
        self._trainings = []

    def start(self, program, **variables):
        path = self.directory / f"training_{len(self._trainings)}.py"
        path.write_text(PRELUDE + textwrap.dedent(program))
        self._trainings.append(Training(path, self.environment | variables))
        return self._trainings[-1]

    def command(self, *arguments, status=0, **variables):
        done = subprocess.run(
            [sys.executable, "-m", "synod.cli", *map(str, arguments), "--json"],
            cwd=self.directory,
            env=self.environment | variables,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return json.loads(done.stdout or done.stderr)

    def steps(self, run, name="loss"):
        return [point.step for point in self.md.metric(run, name)]

    def outputs(self, run):
        return [self.md.get(edge.target) for edge in self.md.edges(run) if edge.kind == "output"]

    def spooled(self):
        return list(self.spool.glob("*/*"))

    def check(self):
        report = self.store.call(check)
        assert not report.count, report.faults

    def close(self):
        for each in self._trainings:
            each.close()
        self.store.close()


def local_replica_pid(directory):
    with suppress(FileNotFoundError):
        return json.loads((directory / "address.json").read_text())["pid"]
    return None


def has_exited(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


def stop_local_replica(directory):
    """Stop the replica and wait for its exit: it still writes to the directory after it has removed its address."""
    if (pid := local_replica_pid(directory)) is not None:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
            wait_until(lambda: has_exited(pid), "the local replica stops")
