"""Runs commands. Linux starts a child's peak memory at its parent's, so their parent must be this small process."""

from __future__ import annotations

import os

OUTPUT = "command.out"
ERRORS = "command.err"


def run(command: list[str], environment: dict[str, str]) -> tuple[int, float, int]:
    """Return a command's exit status, its CPU seconds and its peak resident bytes."""
    create = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    files = ((0, os.devnull, os.O_RDONLY), (1, OUTPUT, create), (2, ERRORS, create))
    actions = [(os.POSIX_SPAWN_OPEN, descriptor, path, flags, 0o600) for descriptor, path, flags in files]
    _, status, usage = os.wait4(os.posix_spawnp(command[0], command, environment, file_actions=actions), 0)
    return os.waitstatus_to_exitcode(status), usage.ru_utime + usage.ru_stime, 1024 * usage.ru_maxrss
