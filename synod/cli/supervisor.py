"""A process between `synod lock` and its command on Linux, which keeps the command from outliving the lock.

The kernel's parent-death signal reaches only a child, and a shell script does its work in grandchildren. A process
group would reach them, but would take the terminal from the command. So the supervisor adopts the command's orphans:

- If the wrapper dies, it kills the command and all descendants.
- If the command was asked to stop or died of a signal, it sends SIGTERM to the orphans and waits for them.
- If the command exits by itself, what it has left in the background keeps running.

A terminal or a service manager signals the whole job, and many programs abort their clean-up at a second signal. So the
wrapper only *reports* its signals. One that has reached both processes is taken to have reached their process group.

This file runs as a script, which imports only the standard library.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

FORWARDED: Final = frozenset(
    number
    for number in signal.Signals
    if number.name in {"SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGALRM"}
)

POLL_S: Final = 0.1
"""Interval between searches for orphans, whose adoption raises no signal."""

SIGNAL_WAIT_S: Final = 0.1
"""How long a report waits for the same signal, since a service manager signals one process after another."""

REPORT_WAIT_S: Final = 5.0
"""How long a signal waits for the wrapper's report, before it counts as sent to the supervisor alone."""

TITLE: Final = b"lock-supervisor"

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def start(command: Sequence[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Start a command, on Linux under a supervisor that passes on signals and the exit status. Raises `OSError`."""
    from replica.system.children import python_command  # only the wrapper can import Synod

    if sys.platform != "linux":
        return subprocess.Popen(command, env=environment)
    reader, writer = os.pipe()
    with open(reader, "rb") as errors:
        try:
            arguments = python_command("-P", "-S", __file__, str(os.getpid()), str(writer), *command)
            process = subprocess.Popen(arguments, env=environment, pass_fds=[writer])
        finally:
            os.close(writer)
        error_number = errors.read()
    if error_number:
        process.wait()
        raise OSError(int(error_number), os.strerror(int(error_number)))
    return process


def forward(process: subprocess.Popen[bytes], number: int) -> None:
    """Pass a signal on to the command that `start` has started."""
    if sys.platform == "linux":
        process.send_signal(_report_of(number))
    elif sys.platform != "win32" or number != signal.SIGINT:  # a Windows console sends that to the command too
        process.send_signal(number)


def _report_of(number: int) -> int:
    """Return the real-time signal that reports ``number``. A plain one would merge with one that is pending."""
    return signal.SIGRTMIN + number


def shell_status(returncode: int) -> int:
    """Return an exit status as a shell reports it: 128 + N after signal N."""
    return returncode if returncode >= 0 else 128 - returncode


def _prctl(option: int, value: int) -> None:
    import ctypes

    if ctypes.CDLL(None, use_errno=True).prctl(*map(ctypes.c_ulong, (option, value, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "prctl failed")


def _read_stat(process: str) -> dict[int, bytes]:
    """Return the fields of a process after its name, by their numbers in proc_pid_stat(5)."""
    return dict(enumerate(Path("/proc", process, "stat").read_bytes().rpartition(b")")[2].split(), 3))


def _set_title() -> None:
    """Rename this process. A ``pkill`` that matched it and the wrapper would pass for a signal to their group."""
    with suppress(OSError, KeyError):
        Path("/proc/self/comm").write_bytes(TITLE)
        stat = _read_stat("self")
        arguments_start, arguments_end = int(stat[48]), int(stat[49])
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(arguments_start)
            memory.write(TITLE.ljust(arguments_end - arguments_start, b"\0"))


class _Process(NamedTuple):
    pid: int
    parent: int
    group: int
    ignored_signals: int
    """A bit mask."""


def _processes() -> list[_Process]:
    processes = []
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError, KeyError):  # it has exited
            stat = _read_stat(name)
            processes.append(_Process(int(name), int(stat[4]), int(stat[5]), int(stat[33])))
    return processes


def _children() -> set[int]:
    return {process.pid for process in _processes() if process.parent == os.getpid()}


def _group_members(number: int) -> set[int]:
    """Return the processes of this group that do not ignore signal ``number``."""
    group, bit = os.getpgrp(), 1 << (number - 1)
    return {process.pid for process in _processes() if process.group == group and not process.ignored_signals & bit}


def _send(children: Iterable[int], number: int) -> None:
    for child in children:
        with suppress(PermissionError):  # it has changed its user
            os.kill(child, number)


def _reap() -> dict[int, int]:
    """Return the return codes of the children that have exited, by process id."""
    returncodes = {}
    with suppress(ChildProcessError):
        while True:
            child, status = os.waitpid(-1, os.WNOHANG)
            if not child:
                break
            returncodes[child] = os.waitstatus_to_exitcode(status)
    return returncodes


def _awaited_signals() -> set[int]:
    """Return the signals to block and wait for. Those that are ignored, as under ``nohup``, stay ignored."""
    handled = {number for number in FORWARDED if signal.getsignal(number) != signal.SIG_IGN}
    return {*handled, *map(_report_of, FORWARDED), signal.SIGTERM, signal.SIGCHLD}


class _PendingSignal:
    """A signal that is held back until it is known which processes have received it."""

    def __init__(self) -> None:
        self.due_at = time.monotonic() + REPORT_WAIT_S
        self.is_reported = False
        self.group: set[int] = set()
        """The members of the process group when the signal reached the supervisor; empty if it has not."""


class _Supervisor:
    """Forwards signals to the command, and to its orphans once it has exited."""

    def __init__(self, wrapper: int, command: int) -> None:
        self._wrapper = wrapper
        self._command = command
        self._returncode: int | None = None
        self._pending: dict[int, _PendingSignal] = {}
        self._asked_to_stop = False
        self._stopping: set[int] = set()
        """The processes that have received a signal to stop."""

    @property
    def _exited_by_itself(self) -> bool:
        return self._returncode is not None and self._returncode >= 0 and not self._asked_to_stop

    def run(self) -> int:
        """Return the command's return code once the lock may be released."""
        while os.getppid() == self._wrapper:
            had_exited = self._returncode is not None
            self._receive()
            self._forward_due()
            returncodes = _reap()
            if self._returncode is None:
                self._returncode = returncodes.get(self._command)
            if self._returncode is None:
                continue
            orphans = _children()
            if not orphans:
                return self._returncode
            if had_exited and not self._pending:  # the signal that ended the command may arrive after its exit
                if self._exited_by_itself:
                    return self._returncode
                _send(orphans - self._stopping, signal.SIGTERM)
                self._stopping |= orphans
        while children := _children():
            _send(children, signal.SIGKILL)
            signal.sigtimedwait({signal.SIGCHLD}, POLL_S)
            _reap()
        return -signal.SIGKILL

    def _receive(self) -> None:
        """Wait for a signal and record it."""
        must_poll = self._returncode is not None or bool(self._pending)
        if must_poll and signal.sigpending().isdisjoint(_awaited_signals()):
            time.sleep(POLL_S)  # `sigtimedwait` returns garbage in a process that is stopped past its timeout
            if signal.sigpending().isdisjoint(_awaited_signals()):
                return
        received = signal.sigwaitinfo(_awaited_signals())
        if received.si_signo == signal.SIGCHLD:
            return
        if received.si_signo >= signal.SIGRTMIN:
            pending = self._pending.setdefault(received.si_signo - signal.SIGRTMIN, _PendingSignal())
            pending.is_reported = True
            pending.due_at = min(pending.due_at, time.monotonic() + SIGNAL_WAIT_S)
        elif received.si_pid == self._wrapper:  # the lock is lost
            self._deliver(received.si_signo, set())
        else:
            self._pending.setdefault(received.si_signo, _PendingSignal()).group = _group_members(received.si_signo)

    def _forward_due(self) -> None:
        for number, pending in list(self._pending.items()):
            if pending.due_at <= time.monotonic() and number not in signal.sigpending():
                del self._pending[number]
                self._deliver(number, pending.group if pending.is_reported else set())

    def _deliver(self, number: int, reached: set[int]) -> None:
        """Send a signal to the command or its orphans, except those that it has ``reached``."""
        is_stop = number in {signal.SIGINT, signal.SIGQUIT, signal.SIGTERM}
        self._asked_to_stop |= is_stop
        if self._exited_by_itself:
            return
        receivers = {self._command} if self._returncode is None else _children()
        _send(receivers - reached, number)
        if is_stop:
            self._stopping = reached | receivers if number == signal.SIGTERM else reached


def _main(wrapper: int, error_pipe: int, command: Sequence[str]) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _awaited_signals())
    _set_title()

    def prepare_command() -> None:
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    try:
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        _prctl(_PR_SET_PDEATHSIG, signal.SIGCHLD)  # only wakes `_Supervisor.run`
        if os.getppid() != wrapper:
            return
        for number in signal.sigpending() & FORWARDED:  # too early for the command; the wrapper will report it
            signal.sigwait({number})
        process = subprocess.Popen(command, preexec_fn=prepare_command)  # noqa: PLW1509 - this process has one thread
    except OSError as error:
        os.write(error_pipe, str(error.errno).encode())
        return
    os.close(error_pipe)
    process.returncode = _Supervisor(wrapper, process.pid).run()
    sys.exit(shell_status(process.returncode))


if __name__ == "__main__":
    _main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:])
