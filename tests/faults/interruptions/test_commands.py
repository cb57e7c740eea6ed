"""Kills each writing command before each of its steps, repeats it, and compares what clients can read.

The leases of the killed command are ended before the repeat, in place of waiting for them to expire.
"""

import os
import re
import shlex
import shutil
import signal
import sys
from contextlib import closing, suppress
from pathlib import Path

import click
import pytest

from synod.cli import main
from tests.faults.interruptions import views
from tests.faults.interruptions.table import REASONS, ROWS
from tests.faults.interruptions.warm import WarmProcess

KILLS_MAX = 50

SAMPLE = {
    "restore old.backup --folder cluster --replicas 2 --base-port 0": 4,
    "restore old.backup --replace": 4,
    "backup backups --all --keep 1": 2,
    "md delete synod.run:a": 2,
}
"""The rows that CI runs, and how often it kills each."""

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc"), pytest.mark.timeout(3600)]


def commands_of(group, path=()):
    for name in group.list_commands(context := click.Context(group)):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands_of(command, (*path, name))
        else:
            yield " ".join([*path, name])


def test_every_command_has_a_row_or_a_reason():
    commands = set(commands_of(main))
    with_row = {command for command in commands for row in ROWS if f"{row.command} ".startswith(f"{command} ")}
    with_reason = [name.strip() for names in REASONS.values() for name in names.split(",")]
    assert sorted([*with_row, *with_reason]) == sorted(commands)


class Stage:
    """The working directory. A store's id depends on its path, so every scene is played at the same one."""

    def __init__(self, warm):
        self.warm, self._directory = warm, warm.directory

    def _saved(self, name):
        return self._directory.with_name(f"saved-{name}")

    def save(self, name):
        shutil.rmtree(self._saved(name), ignore_errors=True)
        shutil.copytree(self._directory, self._saved(name), symlinks=True)

    def load(self, name):
        shutil.rmtree(self._directory)
        shutil.copytree(self._saved(name), self._directory, symlinks=True)

    def set(self, row):
        """Put a row's scene in place, and return its command."""
        self.kill_replicas()
        if not self._saved(row.scene.__name__).exists():
            shutil.rmtree(self._directory, ignore_errors=True)
            self._directory.mkdir()
            self.warm.call(row.scene)
            self.save(row.scene.__name__)
        self.load(row.scene.__name__)
        if row.is_live:
            started = self.warm.run("cluster up --folder cluster")
            assert started.status == 0, started.output
        return re.sub(r"\{(\w+)\}", lambda name: shlex.quote((self._directory / name[1]).read_text()), row.command)

    def peek(self, row):
        """Return `Row.meanwhile`, and undo what reading it has changed."""
        if row.is_live:
            return self.warm.call(row.meanwhile)
        self.save("peek")
        try:
            return self.warm.call(row.meanwhile)
        finally:
            self.load("peek")

    def kill_replicas(self):
        """End the replicas of this directory, also those that a killed command has started and not recorded."""
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if f"\0--config\0{self._directory}/".encode() in path.read_bytes():
                    os.kill(int(path.parent.name), signal.SIGKILL)
                    while path.read_bytes():
                        os.sched_yield()


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with closing(WarmProcess(tmp_path_factory.mktemp("stage"))) as warm:
        stage = Stage(warm)
        yield stage
        stage.kill_replicas()


def spread(count, wanted):
    """Return the numbers from 1 to ``count``, or ``wanted`` of them at even distances."""
    return sorted({(2 * part + 1) * count // (2 * wanted) + 1 for part in range(wanted)}) if count else []


def differences(found, expected):
    if isinstance(found, dict) and isinstance(expected, dict):
        names = sorted(found.keys() | expected.keys())
        return {
            name: differences(found.get(name), expected.get(name))
            for name in names
            if found.get(name) != expected.get(name)
        }
    if isinstance(found, list) and isinstance(expected, list) and len(expected) > 4:
        return {
            "extra": [e for e in found if found.count(e) > expected.count(e)],
            "missing": [e for e in expected if e not in found],
        }
    return f"{found} instead of {expected}"


def check_row(stage, row, kills):
    warm, faults = stage.warm, []
    command = stage.set(row)
    allowed = [views.REFUSED, stage.peek(row)] if row.meanwhile else []
    whole = warm.run(command, counts_store=row.counts_store)
    assert (whole.status, bool(whole.steps)) == (0, True), whole.output
    allowed += [stage.peek(row)] if row.meanwhile else []
    expected = warm.call(row.view)
    numbers = spread(len(whole.steps), kills)
    for number in numbers:
        killed = warm.run(stage.set(row), kill_at=number, counts_store=row.counts_store)
        if killed.status != -signal.SIGKILL:  # it has taken fewer steps this time
            assert killed.status == 0, killed.output
            continue
        where = f"killed before step {number} of {len(whole.steps)}, {killed.steps[-1]}"
        try:
            if row.meanwhile and (found := stage.peek(row)) not in allowed:
                faults.append(f"{where}: meanwhile {differences(found, allowed[-1])}")
            if any(step.startswith("GrantLease") for step in killed.steps):
                warm.call(views.expire_leases)
            # A repeat may be refused because its work is done, which the view then shows.
            repeat = warm.run(command)
            if (found := warm.call(row.view)) != expected or "Traceback" in repeat.output:
                faults.append(f"{where}: {differences(found, expected)}; the repeat printed {repeat.output!r}")
        except AssertionError as error:
            faults.append(f"{where}: {str(error)[-600:]}")
    sys.stdout.write("\n".join([f"killed at {len(numbers)} of {len(whole.steps)} steps", *faults, ""]))
    assert not faults, "\n".join(faults)


@pytest.mark.slow
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.command)
def test_a_killed_command_can_be_repeated(stage, row):
    check_row(stage, row, int(os.environ.get("INTERRUPTION_KILLS", KILLS_MAX)))


@pytest.mark.heavy
@pytest.mark.parametrize("command", SAMPLE)
def test_a_sample_of_kills(stage, command):
    (row,) = (row for row in ROWS if row.command == command)
    check_row(stage, row, SAMPLE[command])
