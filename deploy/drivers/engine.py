"""Runs the ``docker`` command against this machine's engine or another host's, and explains its failures."""

from __future__ import annotations

import os
import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from deploy.drivers.base import DriverError, EngineUnreachable

ENGINE_TIMEOUT_S: Final = 120.0
"""Timeout of one Docker command."""

_NO_CONNECTION: Final = (
    "Cannot connect to the Docker daemon",
    "error during connect",
    "failed to connect to the docker",
)


def docker(
    *arguments: str,
    engine: str = "",
    timeout_s: float = ENGINE_TIMEOUT_S,
    stdin: bytes = b"",
    with_stderr: bool = False,
) -> str:
    """Run ``docker`` and return its output. Raises `DriverError` with a one-line reason.

    ``engine`` is an endpoint as in ``DOCKER_HOST``; empty for the default. If it is given and does not respond, the
    error is an `EngineUnreachable`.
    """
    return run(docker_command(*arguments, engine=engine), timeout_s=timeout_s, stdin=stdin, with_stderr=with_stderr)


def docker_command(*arguments: str, engine: str = "") -> list[str]:
    """Return the command line that `docker` runs."""
    return ["docker", *([f"--host={engine}"] if engine else []), *arguments]


def run(
    command: Sequence[str],
    *,
    timeout_s: float = ENGINE_TIMEOUT_S,
    stdin: bytes = b"",
    with_stderr: bool = False,
    cwd: Path | None = None,
) -> str:
    """Run a Docker or Compose command and return its output. Raises `DriverError`."""
    engine = command[1].removeprefix("--host=") if command[1].startswith("--host=") else ""
    title = f"`{shlex.join(command[: 4 if engine else 3])} …`"
    try:
        result = subprocess.run(
            command,
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT if with_stderr else subprocess.PIPE,
            timeout=timeout_s,
            check=False,
            cwd=cwd,
            env=_environment(),
            # A terminal's signals must not abort a command halfway, and SSH must not wait at a prompt.
            start_new_session=True,
        )
    except FileNotFoundError:
        raise DriverError(f"the program {command[0]} is not installed: containers need a Docker engine") from None
    except subprocess.TimeoutExpired:
        raise (EngineUnreachable if engine else DriverError)(f"{title} did not end within {timeout_s:g} s") from None
    if result.returncode:
        raise _failure(title, engine, (result.stderr or result.stdout).decode(errors="replace"))
    return result.stdout.decode(errors="replace")


def _environment() -> dict[str, str]:
    """Return the environment without the variables that would override the cluster's Compose file."""
    return {name: value for name, value in os.environ.items() if not name.startswith("COMPOSE_")}


def _failure(title: str, engine: str, output: str) -> DriverError:
    if "permission denied" in output and "docker" in output:
        where = f" at {engine}" if engine else ""
        return DriverError(f"no permission to talk to the Docker engine{where}: join the group docker, or run as root")
    if any(part in output for part in _NO_CONNECTION):
        if engine:
            return EngineUnreachable(f"{engine} is unreachable: {_connection_problem(output)}")
        return DriverError("no Docker engine is running (or DOCKER_HOST points to none)")
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    errors = [line for line in lines if "rror" in line or "cannot" in line.lower()]
    return DriverError(f"{title} failed: {(errors or lines or ['no output'])[-1]}")


def _connection_problem(output: str) -> str:
    """Return why a connection failed. Docker appends the output of a failed ``ssh`` after ``stderr=``."""
    if "exit status 127" in output:
        return "Docker is not installed there"
    if "executable file not found" in output:
        return "the program ssh is not installed on this machine"
    lines = output.partition("stderr=")[2].strip().splitlines()
    if lines and "exit status 255" in output:
        return f"{lines[-1].strip().rstrip('.')} (`ssh` must log in without a prompt)"
    return (
        "the connection was lost" if "error during connect" in output and not lines else "no Docker engine runs there"
    )
