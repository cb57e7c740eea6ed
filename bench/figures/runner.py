"""Runs measurements one at a time, each in its own process, and saves each result at once."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
import msgspec
import psutil

from bench.figures import conditions
from bench.figures.plan import Measurement
from bench.figures.saved import RECORD, RESULTS, Record
from bench.results import timestamp
from replica.system.children import python_command

TIMEOUT_FACTOR: Final = 5
"""A measurement is interrupted after this multiple of its estimate."""

TRIAL_TIMEOUT_S: Final = 900
CLEANUP_TIMEOUT_S: Final = 30


class Runner(msgspec.Struct, frozen=True, kw_only=True):
    """Measures the checkout ``root`` into ``directory``. A trial has tiny sizes, and runs under any conditions."""

    root: Path
    directory: Path
    generated: Collection[str] = ()
    """Files that may have uncommitted changes."""
    mlflow: str = ""
    trial: bool = False

    def run(self, measurements: Sequence[Measurement]) -> list[str]:
        """Return the names of the measurements that failed. Raises `FiguresError` only before the first one."""
        commit = conditions.commit_of(self.root)
        self._check(commit)
        needed = sorted({name for measurement in measurements for name in measurement.needs})
        versions = {name: conditions.program_version(name, self.mlflow) for name in needed}
        failed = []
        for index, measurement in enumerate(measurements):
            left_s = sum(later.estimate_s for later in measurements[index:])
            click.echo(f"{measurement.name} (about {measurement.estimate_s} s; {left_s / 60:.0f} min left): ", nl=False)
            try:
                self._check(commit)
                record = self._measure(measurement, commit, {name: versions[name] for name in measurement.needs})
            except conditions.FiguresError as error:
                click.echo(f"FAILED: {error}")
                failed.append(measurement.name)
            else:
                click.echo(f"{record.seconds:.0f} s")
        return failed

    def _check(self, commit: str) -> None:
        if self.trial:
            return
        conditions.require_optimised()
        conditions.require_clean(self.root, self.generated)
        if conditions.commit_of(self.root) != commit:
            raise conditions.FiguresError(f"the checkout has moved; return to commit {commit}")
        conditions.require_quiet()

    def _measure(self, measurement: Measurement, commit: str, versions: dict[str, str]) -> Record:
        directory = self.directory / measurement.name
        shutil.rmtree(directory, ignore_errors=True)  # a suite would resume
        directory.mkdir(parents=True)
        command = f"{measurement.command} {measurement.trial}" if self.trial else measurement.command
        timeout_s = TRIAL_TIMEOUT_S if self.trial else TIMEOUT_FACTOR * measurement.estimate_s
        started, began = timestamp(), time.monotonic()
        error = self._execute(command, directory, timeout_s)
        record = Record(
            command=command,
            commit=commit,
            platform=conditions.describe_platform(),
            versions=versions,
            started=started,
            seconds=time.monotonic() - began,
            trial=self.trial,
            error=error,
        )
        (directory / RECORD).write_bytes(msgspec.json.encode(record))
        if error:
            raise conditions.FiguresError(f"{error}; see stdout and stderr in {directory}")
        return record

    def _execute(self, command: str, directory: Path, timeout_s: float) -> str:
        """Run a command of the plan, and return why it failed, or an empty string."""
        program, *words = shlex.split(command)
        words = [self.mlflow if word == "PYTHON" else word.replace("DIR", str(directory / RESULTS)) for word in words]
        arguments = python_command(*(["-m", "synod.cli"] if program == "synod" else []), *words)
        # Without cached bytecode, the time of a restart or a backup would include compiling the sources.
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPATH": str(self.root)}
        with (
            (directory / "stdout").open("wb") as stdout,
            (directory / "stderr").open("wb") as stderr,
            subprocess.Popen(
                arguments,
                cwd=self.root,
                env=environment,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
                stdin=subprocess.DEVNULL,
            ) as process,
        ):
            try:
                return f"exit status {process.returncode}" if process.wait(timeout_s) else ""
            except subprocess.TimeoutExpired:
                return f"timed out after {timeout_s:g} s"
            finally:
                if process.poll() is None:
                    _interrupt(process)


def _interrupt(process: subprocess.Popen[bytes]) -> None:
    """Let a benchmark stop its servers, and then kill what remains of its process tree."""
    descendants = psutil.Process(process.pid).children(recursive=True)
    process.send_signal(signal.SIGINT)
    with suppress(subprocess.TimeoutExpired):
        process.wait(CLEANUP_TIMEOUT_S)
    process.kill()
    for descendant in descendants:
        with suppress(psutil.NoSuchProcess):
            descendant.kill()
