"""The provenance of a run: its command line, git commit, host and user."""

from __future__ import annotations

import getpass
import os
import shlex
import socket
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from synod.metadata.model.arguments import storable_text
from synod.metadata.model.redaction import redact_arguments

COMMAND_CHARACTERS_MAX: Final = 8000
GIT_TIMEOUT_S: Final = 2.0

# Read once, under the import lock: Python 3.11's `sysconfig` shows other threads its cache before it has filled it.
_INSTALLED_DIRECTORIES: Final = (
    sysconfig.get_path("stdlib"),
    sysconfig.get_path("scripts"),
    sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user")),
)


def provenance() -> dict[str, Any]:
    """Return the properties that `start_run` records, without those that cannot be determined."""
    found: dict[str, Any] = {"command": command_line(sys.orig_argv), "host": storable_text(socket.gethostname())}
    with suppress(OSError, KeyError, ImportError):
        found["user"] = storable_text(getpass.getuser())
    for directory in [*_script_directories(), "."]:
        if commit := _git(directory, "rev-parse", "--verify", "--quiet", "HEAD"):
            found["git_commit"] = commit
            if (changes := _git(directory, "status", "--porcelain", "--untracked-files=no")) is not None:
                found["git_dirty"] = bool(changes)
            break
    return found


def _script_directories() -> list[str]:
    """Return the directory of the user's script, if there is one.

    The main module of a joblib worker, a notebook's kernel or a launcher is installed code, and a repository around it
    says nothing about the training. A worker inherits ``sys.argv``, which names its parent's script.
    """
    for script in (getattr(sys.modules.get("__main__"), "__file__", None), *sys.argv[:1]):
        if script and os.path.isfile(script) and not _is_installed(Path(os.path.realpath(script))):
            return [os.path.dirname(os.path.abspath(script))]
    return []


def _is_installed(script: Path) -> bool:
    if not {"site-packages", "dist-packages"}.isdisjoint(script.parts):
        return True
    return any(script.is_relative_to(os.path.realpath(each)) for each in _INSTALLED_DIRECTORIES)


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
