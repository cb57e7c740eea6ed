"""Deployment driver that runs replicas as local processes.

Each replica has a subdirectory ``replica-N`` with ``config.toml``, ``data`` and ``log``. The processes outlive the
command that started them. A process is identified by its id *and* its command line, so a reused id is never signalled.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Collection
from pathlib import Path

from deploy.administration import etcd
from deploy.configuration.layout import CERTIFICATES, ClusterLayout, ReplicaLayout
from deploy.configuration.node_config import environment, render
from deploy.drivers.base import Driver, DriverError
from deploy.emulation import disk_faults
from replica.system.children import python_command

POLL_S = 0.02

START_TIMEOUT_S = 5.0
"""Time to wait for a new process's command line to appear."""

PID_FILE = "pid"
KILL_TIMEOUT_S = 10.0
"""A killed process that still exists after this long is stuck in the kernel."""


class ProcessDriver(Driver):
    """Runs ``synod serve`` with the current interpreter, or the ``etcd`` on the ``PATH``."""

    def check(self, layout: ClusterLayout) -> None:
        """Do nothing: this driver works everywhere."""

    def plan(self, layout: ClusterLayout, taken: Collection[str]) -> None:
        """Do nothing: there are no cluster-wide resources."""

    def release(self, folder: Path, layout: ClusterLayout, *, wipe: bool) -> None:
        """Do nothing: there are no cluster-wide resources."""

    def start(self, folder: Path, layout: ClusterLayout, replica: ReplicaLayout) -> None:
        self.launch(folder, layout, replica, self.command)

    def launch(
        self,
        folder: Path,
        layout: ClusterLayout,
        replica: ReplicaLayout,
        wrap: Callable[[ReplicaLayout, list[str]], list[str]],
    ) -> None:
        """Write the replica's configuration and spawn it, with the command line transformed by ``wrap``."""
        if self.alive(folder, replica):
            raise DriverError(f"replica {replica.replica} is running already (process {replica.process})")
        home = _home(folder, replica)
        home.mkdir(parents=True, exist_ok=True)
        command = (
            _etcd_command(home, layout, replica) if layout.system == "etcd" else _synod_command(folder, layout, replica)
        )
        if layout.disk_faults:
            if reason := disk_faults.unsupported_reason():
                raise DriverError(reason)
            command = disk_faults.intercepted(command, _sync_delay_file(folder, replica))
        command = wrap(replica, command)
        with _log(folder, replica).open("ab") as log, Path(os.devnull).open("rb") as nothing:
            replica.process = _spawn(
                command, _environment() | environment(layout, replica), nothing.fileno(), log.fileno()
            )
        with contextlib.suppress(OSError):  # the layout, which is saved next, has it too
            (home / PID_FILE).write_text(f"{replica.process}\n", encoding="ascii")
        replica.formatted = True
        self._await_command_line(folder, replica)

    def command(self, replica: ReplicaLayout, command: list[str]) -> list[str]:
        """Return the command to execute; subclasses may wrap it. The first word must be a path."""
        return command

    def _await_command_line(self, folder: Path, replica: ReplicaLayout) -> None:
        """Wait until the process shows its new command line, which is shortly after the spawn returns, or exits."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while _exists(replica.process) and time.monotonic() < deadline:
            command = _command_line(replica.process)
            # A wrapper has yet to exec the replica, and the command line is empty while it does.
            is_wrapper = disk_faults.INTERCEPTOR in command or "netns" in command
            if self.alive(folder, replica) and command and not is_wrapper:
                return
            time.sleep(POLL_S)

    def alive(self, folder: Path, replica: ReplicaLayout) -> bool:
        if replica.process:
            _reap(replica.process)
        if _is_replica(replica.process, folder, replica):
            return True
        # A command that was killed after it had started the replica has not saved the process id in the layout.
        with contextlib.suppress(OSError, ValueError):
            process = int((_home(folder, replica) / PID_FILE).read_bytes())
            if process != replica.process and _is_replica(process, folder, replica):
                replica.process, replica.formatted = process, True
                return True
        return False

    def stop(self, folder: Path, replica: ReplicaLayout, timeout_s: float) -> bool:
        if not self.alive(folder, replica):
            replica.process = 0
            return True
        with contextlib.suppress(ProcessLookupError):  # it may exit at any moment
            os.kill(replica.process, signal.SIGTERM)
            os.kill(replica.process, signal.SIGCONT)  # a paused process would not see the request
        if self._wait_gone(folder, replica, timeout_s):
            return True
        with contextlib.suppress(ProcessLookupError):
            os.kill(replica.process, signal.SIGKILL)
        self._await_killed(folder, replica)
        return False

    def kill(self, folder: Path, replica: ReplicaLayout) -> None:
        self._signal(folder, replica, signal.SIGKILL)
        self._await_killed(folder, replica)

    def _await_killed(self, folder: Path, replica: ReplicaLayout) -> None:
        if not self._wait_gone(folder, replica, KILL_TIMEOUT_S):
            raise DriverError(f"replica {replica.replica} was killed and process {replica.process} is still there")

    def pause(self, folder: Path, replica: ReplicaLayout) -> None:
        self._signal(folder, replica, signal.SIGSTOP)

    def resume(self, folder: Path, replica: ReplicaLayout) -> None:
        self._signal(folder, replica, signal.SIGCONT)

    def delay_syncs(self, folder: Path, replica: ReplicaLayout, delay_s: float) -> None:
        disk_faults.set_sync_delay(_sync_delay_file(folder, replica), delay_s)

    def log_tail(self, folder: Path, replica: ReplicaLayout, lines: int) -> list[str]:
        try:
            text = _log(folder, replica).read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return []
        return text.splitlines()[-lines:]

    def _signal(self, folder: Path, replica: ReplicaLayout, number: int) -> None:
        if not self.alive(folder, replica):
            raise DriverError(f"replica {replica.replica} is not running")
        os.kill(replica.process, number)

    def _wait_gone(self, folder: Path, replica: ReplicaLayout, timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while self.alive(folder, replica):
            if time.monotonic() > deadline:
                return False
            time.sleep(POLL_S)
        replica.process = 0
        return True


def _is_replica(process: int, folder: Path, replica: ReplicaLayout) -> bool:
    """Return True if a process runs, and is this replica: its id may have been reused."""
    if process <= 0:
        return False
    command = _command_line(process)
    return str(_config(folder, replica)) in command or f"--data-dir={_home(folder, replica) / 'data'}" in command


def _synod_command(folder: Path, layout: ClusterLayout, replica: ReplicaLayout) -> list[str]:
    """Write the replica's configuration, and return its command line."""
    home = _home(folder, replica)
    config = _config(folder, replica)
    certificates = folder.resolve() / CERTIFICATES if layout.tls else None
    config.write_text(render(layout, replica, data=home / "data", certificates=certificates), encoding="utf-8")
    command = python_command("-m", "synod.cli", "serve", "--config", str(config))
    if not replica.formatted:
        command.append("--join" if replica.joining else "--bootstrap")
    return command


def _etcd_command(home: Path, layout: ClusterLayout, replica: ReplicaLayout) -> list[str]:
    program = shutil.which(etcd.PROGRAM)
    if program is None:
        raise DriverError("the program etcd is not installed")
    listen = {"peer": replica.peer, "client": replica.client}
    return [program, *etcd.arguments(layout, replica, data=str(home / "data"), listen=listen)]


def _home(folder: Path, replica: ReplicaLayout) -> Path:
    return folder.resolve() / f"replica-{replica.replica}"


def _config(folder: Path, replica: ReplicaLayout) -> Path:
    return _home(folder, replica) / "config.toml"


def _log(folder: Path, replica: ReplicaLayout) -> Path:
    return _home(folder, replica) / "log"


def _sync_delay_file(folder: Path, replica: ReplicaLayout) -> Path:
    return _home(folder, replica) / "sync-delay"


def _spawn(command: list[str], variables: dict[str, str], source: int, sink: int) -> int:
    """Start a process that terminal signals do not reach, and return its id.

    `subprocess.Popen` is avoided because it warns about a child that outlives its parent.
    """
    files = [(os.POSIX_SPAWN_DUP2, source, 0), (os.POSIX_SPAWN_DUP2, sink, 1), (os.POSIX_SPAWN_DUP2, sink, 2)]
    try:
        return os.posix_spawn(command[0], command, variables, file_actions=files, setsid=True)
    except NotImplementedError:  # a Python that was built against an old C library, as conda's is
        # A process group would not do: Linux shares CPU time among sessions first, which would change benchmarks.
        child = subprocess.Popen(command, stdin=source, stdout=sink, stderr=sink, env=variables, start_new_session=True)
        child.returncode = 0  # so that `subprocess` neither warns about it nor waits for it
        return child.pid


def _environment() -> dict[str, str]:
    """Return the environment without the variables that would override every replica's configuration."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("SYNOD_", "ETCD_"))}


def _reap(process: int) -> None:
    """Collect the exit status if the process is a child of this one, so that it does not remain a zombie."""
    try:
        os.waitpid(process, os.WNOHANG)
    except ChildProcessError:
        return


def _exists(process: int) -> bool:
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    return True


def _command_line(process: int) -> str:
    """Return the command line of a process; empty if it does not exist."""
    path = Path(f"/proc/{process}/cmdline")
    try:
        return path.read_bytes().replace(b"\0", b" ").decode(errors="replace")
    except OSError:
        if Path("/proc/self").exists():
            return ""
    found = subprocess.run(  # systems without /proc
        ["ps", "-o", "command=", "-p", str(process)],
        capture_output=True,
        text=True,
        check=False,
    )
    return found.stdout.strip()
