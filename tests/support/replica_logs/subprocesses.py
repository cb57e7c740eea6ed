"""The logs of replicas in other processes and in containers."""

import contextlib
import fcntl
import os
import re
import subprocess
from pathlib import Path

from deploy.drivers.base import DriverError
from replica.node.errors import EXIT_NOT_A_MEMBER
from tests.support.replica_logs.startup import sitecustomize as hook

HOOK_DIRECTORY = str(Path(hook.__file__).parent)

CLEAN_EXITS = {"0", str(EXIT_NOT_A_MEMBER)}
"""A replica exits by design when it is removed from its cluster."""

CONTAINER_LINES_MAX = 100_000

# The line before, the indented frames, the exception, and those chained to it. In a JSON log all are on one line.
_STACK = r".*(?:Traceback \(most recent call last\)|Fatal Python error).*\n?(?: .*\n)*.*"
_TRACEBACK = re.compile(rf"^(?:.*\n)?{_STACK}(?:\n\n.*above exception.*\n\n{_STACK})*", re.MULTILINE)

# The first release's replicas run grpcio's server, which logs this if a stream ends just as the process exits.
_GRPCIO_SHUTDOWN = re.compile(r'last\):\n  File ".*", line \d+, in grpc\S+\._schedule_rpc_coro\n\S+\.CancelledError\Z')


def with_hook(environment):
    """Return ``environment`` with the start-up hook on its ``PYTHONPATH``, if it is derived from the test's."""
    if hook.DIRECTORY_VARIABLE not in environment or HOOK_DIRECTORY in environment.get("PYTHONPATH", ""):
        return environment
    return {**environment, "PYTHONPATH": os.pathsep.join(filter(None, (HOOK_DIRECTORY, environment.get("PYTHONPATH"))))}


class ProcessLog:
    """The log of one process, read incrementally."""

    def __init__(self, path):
        self.path = path
        self.text = ""
        self.exited = False
        self._offset = 0

    def take_failures(self):
        """Return the failures since the last call."""
        if self.exited:
            return []
        with self.path.open("rb") as file:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                self.exited = self.path.stat().st_size > 0  # an empty file is not locked yet
            file.seek(self._offset)
            appended = file.read().decode(errors="replace")
            self._offset = file.tell()
        self.text += appended
        failures = [each for each in _TRACEBACK.findall(appended) if not _GRPCIO_SHUTDOWN.search(each)]
        if self.exited and (cause := self._unexpected_exit()):
            failures.append("\n".join((f"{cause}; its log ends with:", *self.text.splitlines()[-3:])))
        return [f"{self.name}: {failure}" for failure in failures]

    @property
    def name(self):
        """A file name with the process id, and the replica's id if its log shows it."""
        replica = re.search(r"replica[-=](\d+)", self.text)
        return f"replica{'-' + replica[1] if replica else ''}-pid-{self.path.stem.split('-')[1]}.log"

    def _unexpected_exit(self):
        if status := re.search(f"{hook.EXIT_PREFIX}(.*)", self.text):
            return None if status[1] in CLEAN_EXITS else f"exited with status {status[1]}"
        _, process, group = self.path.stem.split("-")
        signalled = self.path.with_name(hook.SIGNALS_FILE).read_text().split()
        return None if process in signalled or f"-{group}" in signalled else "died, and no test had signalled it"


class ProcessLogs:
    """The logs that replica processes write into ``directory``."""

    def __init__(self, directory, patch):
        self._directory = directory
        self._logs = {}
        (directory / hook.SIGNALS_FILE).touch()
        hook.record_signals(directory, patch.setattr)
        patch.setenv(hook.DIRECTORY_VARIABLE, str(directory))
        patch.setenv("PYTHONPATH", with_hook(os.environ)["PYTHONPATH"])

        # Tests replace PYTHONPATH to run a plug-in or an earlier release.
        spawn, popen = os.posix_spawn, subprocess.Popen.__init__

        def spawn_with_hook(path, arguments, environment, **options):
            return spawn(path, arguments, environment and with_hook(environment), **options)

        def popen_with_hook(process, *arguments, env=None, **options):
            popen(process, *arguments, env=with_hook(os.environ if env is None else env), **options)

        patch.setattr(os, "posix_spawn", spawn_with_hook)
        patch.setattr(subprocess.Popen, "__init__", popen_with_hook)

    def begin_test(self, _item):
        """Delete the logs of processes that exited during earlier tests."""
        for path in [path for path, log in self._logs.items() if log.exited]:
            del self._logs[path]
            path.unlink()

    def take_failures(self):
        """Return the failures since the last call."""
        for path in self._directory.iterdir():
            if path.suffix == ".log" and path not in self._logs:
                self._logs[path] = ProcessLog(path)
        return [failure for log in self._logs.values() for failure in log.take_failures()]

    def texts(self):
        """Return the logs by file name, oldest first."""
        return {log.name: log.text for _, log in sorted(self._logs.items())}


class ContainerLogs:
    """The logs of containers, fetched when a driver in this process is about to remove them."""

    def __init__(self, drivers, patch):
        self._texts = {}
        self._failures = []
        self._enabled = False
        for driver in drivers:
            patch.setattr(driver, "release", self._wrap(driver.release))

    def _wrap(self, release):
        def fetch_and_release(driver, directory, layout, *, wipe):
            for replica in layout.replicas if self._enabled else ():
                with contextlib.suppress(DriverError):
                    self._append(f"{replica.unit}.log", driver.log_tail(directory, replica, CONTAINER_LINES_MAX))
            release(driver, directory, layout, wipe=wipe)

        return fetch_and_release

    def _append(self, name, lines):
        text = "".join(f"{line}\n" for line in lines)
        self._texts[name] = self._texts.get(name, "") + text
        failures = _TRACEBACK.findall(text) + re.findall(r"^Error: (?!.*not a member).*", text, re.MULTILINE)
        self._failures += [f"{name}: {failure}" for failure in failures]

    def begin_test(self, item):
        """Forget earlier logs. Only tests marked ``docker`` have a real engine."""
        self._texts.clear()
        self._enabled = item.get_closest_marker("docker") is not None

    def take_failures(self):
        """Return the failures since the last call."""
        failures, self._failures = self._failures, []
        return failures

    def texts(self):
        """Return the logs by file name."""
        return self._texts
