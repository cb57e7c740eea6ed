"""Signal handling for commands that must take a cluster down before they exit."""

from __future__ import annotations

import os
import signal
import stat


def stop_signals() -> list[signal.Signals]:
    """Return the signals to stop on. SIGHUP is left out if it is ignored, as under ``nohup``."""
    hangup = [] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGHUP]
    return [signal.SIGINT, signal.SIGTERM, *hangup]


def detach_terminal() -> None:
    """After SIGHUP, ignore further ones and discard output to the terminal, which fails once that is closed."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with open(os.devnull, "wb") as nothing:
        for descriptor in (1, 2):
            if stat.S_ISCHR(os.fstat(descriptor).st_mode):  # `isatty` is false after a hangup
                os.dup2(nothing.fileno(), descriptor)
