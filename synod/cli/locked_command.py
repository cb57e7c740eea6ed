"""Runs the command of `synod lock`, and handles signals so that the lock outlasts it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

import click

from replica.client import Lock, SynodError
from synod.cli import supervisor


class _Terminated(BaseException):
    """A signal, the only argument, asks the process to end."""


@contextmanager
def _handle_signals(numbers: Iterable[int], handler: Callable[[int, object], None]) -> Iterator[None]:
    """Handle signals during the block. Those that are ignored, as under ``nohup``, stay ignored."""
    previous = {}
    try:
        if threading.current_thread() is threading.main_thread():
            for number in numbers:
                if signal.getsignal(number) not in {signal.SIG_IGN, None}:
                    previous[number] = signal.signal(number, handler)
        yield
    finally:
        for number, earlier_handler in previous.items():
            signal.signal(number, earlier_handler)


@contextmanager
def _wake_on_signals() -> Iterator[None]:
    """Interrupt the main thread's wait after each signal, so that it runs the handler.

    The kernel may give a signal to any thread, as it does when a stopped process continues.
    """
    if sys.platform == "win32" or threading.current_thread() is not threading.main_thread():
        yield
        return
    main_thread = threading.get_ident()
    reader, writer = os.pipe()
    os.set_blocking(writer, False)

    def wake() -> None:
        with open(reader, "rb", buffering=0) as numbers:
            while number := numbers.read(1):
                if number[0] != signal.SIGURG:
                    signal.pthread_kill(main_thread, signal.SIGURG)

    threading.Thread(target=wake, daemon=True).start()
    previous = signal.set_wakeup_fd(writer)
    try:
        with _handle_signals([signal.SIGURG], lambda _number, _frame: None):
            yield
    finally:
        signal.set_wakeup_fd(previous)
        os.close(writer)


@contextmanager
def unwind_on_termination() -> Iterator[None]:
    """Let the block clean up before a signal ends the process."""

    def terminate(number: int, _frame: object) -> None:
        raise _Terminated(number)

    try:
        with _wake_on_signals(), _handle_signals(supervisor.FORWARDED - {signal.SIGINT}, terminate):
            yield
    except _Terminated as terminated:
        signal.raise_signal(terminated.args[0])
        sys.exit(128 + terminated.args[0])  # a container's first process survives its own signal


def run_locked(command: Sequence[str], lock: Lock) -> int:
    """Run a command and return its exit status. It receives this process's signals, and SIGTERM if the lock is lost."""
    environment = {**os.environ, "SYNOD_LOCK_TOKEN": str(lock.token), "SYNOD_LOCK_KEY": os.fsdecode(lock.key)}
    process: subprocess.Popen[bytes] | None = None
    early_signals: list[int] = []
    received: set[int] = set()

    def forward(number: int, _frame: object) -> None:
        received.add(number)
        if process is None:
            early_signals.append(number)
        else:
            supervisor.forward(process, number)

    with _handle_signals(supervisor.FORWARDED, forward):
        try:
            process = supervisor.start(command, environment)
        except OSError as error:
            raise click.UsageError(f"cannot run {command[0]}: {error.strerror}") from None
        for number in early_signals:
            forward(number, None)
        threading.Thread(target=_terminate_when_lost, args=(lock, process), daemon=True).start()
        status = supervisor.shell_status(process.wait())
    lock.check()
    if status - 128 in received - {signal.SIGINT}:
        raise _Terminated(status - 128)  # to systemd, death by SIGTERM is a clean stop, and status 143 a failure
    return status


def _terminate_when_lost(lock: Lock, process: subprocess.Popen[bytes]) -> None:
    with suppress(SynodError):  # the command has exited, and the lock is released
        lock.wait_lost()
        process.terminate()
