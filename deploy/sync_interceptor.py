"""A launcher that delays the sync system calls of a program: ``sync_interceptor.py CONTROL_FILE PROGRAM ARGUMENT...``.

It installs a seccomp filter, forks a supervisor and executes the program, which keeps the launcher's process id. The
kernel suspends each thread that syncs, until the supervisor lets the call continue (``seccomp_unotify(2)``). Unlike a
preloaded library this needs no compiler, and it covers programs that bypass the C library, such as etcd.

The control file holds the delay in seconds, or ``inf``. A change also applies to the calls that are already suspended.
This file runs as a script, so it imports only the standard library.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import select
import signal
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Final

POLL_S: Final = 0.01
"""Interval at which the control file is read while a call is suspended."""

_ARCHITECTURES: Final = {
    "x86_64": (0xC000003E, 317, (74, 75, 26)),
    "aarch64": (0xC00000B7, 277, (82, 83, 227)),
}
"""By machine: its ``AUDIT_ARCH``, the number of ``seccomp``, and those of ``fsync``, ``fdatasync`` and ``msync``."""

_PR_SET_NO_NEW_PRIVS: Final = 38
_SET_MODE_FILTER: Final = 1
_FLAG_SPEC_ALLOW: Final = 4  # without it, older kernels slow the program down with speculation mitigations
_FLAG_NEW_LISTENER: Final = 8
_BPF_LOAD, _BPF_JUMP_IF_EQUAL, _BPF_RETURN = 0x20, 0x15, 0x06
_RET_ALLOW, _RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
_NOTIF_RECV, _NOTIF_SEND = 0xC0502100, 0xC0182101
_NOTIF_BYTES: Final = 80
_NOTIF_FLAG_CONTINUE: Final = 1


def install_filter() -> int:
    """Intercept the syncs of this process, and return the descriptor that reports them. Raises `OSError`."""
    machine = os.uname().machine
    if sys.platform != "linux" or machine not in _ARCHITECTURES:
        raise OSError(f"this is {sys.platform} on {machine}")
    architecture, seccomp, syncs = _ARCHITECTURES[machine]
    instructions = [
        (_BPF_LOAD, 0, 0, 4),  # seccomp_data.arch
        (_BPF_JUMP_IF_EQUAL, 0, len(syncs) + 1, architecture),
        (_BPF_LOAD, 0, 0, 0),  # seccomp_data.nr
        *((_BPF_JUMP_IF_EQUAL, len(syncs) - index, 0, number) for index, number in enumerate(syncs)),
        (_BPF_RETURN, 0, 0, _RET_ALLOW),
        (_BPF_RETURN, 0, 0, _RET_USER_NOTIF),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(*map(ctypes.c_ulong, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
    arguments = map(ctypes.c_long, (seccomp, _SET_MODE_FILTER, _FLAG_NEW_LISTENER | _FLAG_SPEC_ALLOW))
    listener: int = libc.syscall(*arguments, program)
    if listener < 0:
        raise OSError(f"seccomp: {os.strerror(ctypes.get_errno())}")
    return listener


def read_delay_s(control: Path) -> float:
    """Return the delay that the control file sets; 0 if there is none."""
    try:
        return float(control.read_bytes())
    except (OSError, ValueError):
        return 0.0


def supervise(listener: int, lifeline: int, control: Path) -> None:
    """Let each intercepted call continue after the delay. Returns when the program's exit closes ``lifeline``."""
    suspended: deque[tuple[float, int]] = deque()
    timeout_s: float | None = None
    while lifeline not in (readable := select.select([listener, lifeline], [], [], timeout_s)[0]):
        if readable:
            notification = bytearray(_NOTIF_BYTES)
            with suppress(FileNotFoundError):  # a signal interrupted the call; it is reported again on restart
                fcntl.ioctl(listener, _NOTIF_RECV, notification)
                suspended.append((time.monotonic(), struct.unpack_from("Q", notification)[0]))
        cutoff = time.monotonic() - read_delay_s(control)
        while suspended and suspended[0][0] <= cutoff:
            response = struct.pack("QqiI", suspended.popleft()[1], 0, 0, _NOTIF_FLAG_CONTINUE)
            with suppress(FileNotFoundError):
                fcntl.ioctl(listener, _NOTIF_SEND, response)
        timeout_s = min(POLL_S, suspended[0][0] - cutoff) if suspended else None


def main() -> None:
    """Execute the program of the command line under a supervisor."""
    control, *command = sys.argv[1:]
    try:
        listener = install_filter()
    except OSError as error:
        sys.exit(str(error))
    lifeline, held_by_program = os.pipe()
    if os.fork() == 0:
        # A signal to the process group must not fail the syncs of the program's shutdown.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        os.close(held_by_program)
        supervise(listener, lifeline, Path(control))
    else:
        os.set_inheritable(held_by_program, True)
        os.execvp(command[0], command)  # noqa: S606 - the program replaces the launcher


if __name__ == "__main__":
    main()
