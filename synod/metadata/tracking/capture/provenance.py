"""The provenance of a run: its command line, git commit, host and user."""

from __future__ import annotations

import getpass
import os
import shlex
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from synod.metadata.arguments import storable_text
from synod.metadata.tracking.capture.redaction import redact_arguments

COMMAND_CHARACTERS_MAX: Final = 8000
GIT_TIMEOUT_S: Final = 2.0


def provenance() -> dict[str, Any]:
    """Return the properties that `start_run` records, without those that cannot be determined."""
    found: dict[str, Any] = {"command": command_line(sys.orig_argv), "host": storable_text(socket.gethostname())}
    with suppress(OSError, KeyError, ImportError):
        found["user"] = storable_text(getpass.getuser())
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    for directory in ([os.path.dirname(os.path.abspath(script))] if script else []) + ["."]:
        if commit := _git(directory, "rev-parse", "--verify", "--quiet", "HEAD"):
            found["git_commit"] = commit
            if (changes := _git(directory, "status", "--porcelain", "--untracked-files=no")) is not None:
                found["git_dirty"] = bool(changes)
            break
    return found


def command_line(arguments: Sequence[str]) -> str:
    """Quote a command for a shell, with the values of flags such as ``--hf-token`` masked."""
    return storable_text(shlex.join(redact_arguments(arguments)))[:COMMAND_CHARACTERS_MAX]


def _git(directory: str, *arguments: str) -> str | None:
    try:
        done = subprocess.run(
            ["git", "--no-optional-locks", "-C", directory, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GIT_TIMEOUT_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout.decode(errors="replace").strip()
