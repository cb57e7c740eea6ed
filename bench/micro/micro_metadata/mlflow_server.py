"""Runs ``mlflow server`` from an environment of its own, as a baseline."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

START_TIMEOUT_S: Final = 600.0


class Server(NamedTuple):
    """The address and the process id of an HTTP server."""

    url: str
    pid: int


def mlflow_environment() -> dict[str, str]:
    """Return an environment in which MLflow sends no telemetry and starts no background workers."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MLFLOW_", "PYTHON"))}
    return inherited | {"MLFLOW_DISABLE_TELEMETRY": "true", "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false"}


@contextmanager
def mlflow_server(
    python: str,
    database: str,
    directory: Path,
    *options: str,
    workers: int | None = 1,
    variables: Mapping[str, str] | None = None,
) -> Iterator[Server]:
    """Run a server on a free port, with its artifacts and log in ``directory``. No ``workers`` is MLflow's default."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    python = os.path.abspath(python) if os.sep in python else python  # the server runs in another directory
    command = [python, "-m", "mlflow", "server", "--backend-store-uri", database, "--port", str(port), *options]
    command += ["--workers", str(workers)] if workers else []
    log = directory / "mlflow.log"
    with (
        log.open("w") as output,
        subprocess.Popen(
            command,
            cwd=directory,
            env={**mlflow_environment(), **(variables or {})},
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as process,
    ):
        try:
            url, deadline = f"http://127.0.0.1:{port}", time.monotonic() + START_TIMEOUT_S
            while not _is_healthy(url):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"mlflow server did not start:\n{log.read_text()[-2000:]}")
                time.sleep(0.2)
            yield Server(url, process.pid)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # it has child processes, and would wait for running queries


def _is_healthy(url: str) -> bool:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/health", timeout=5):
            return True
    except OSError:
        return False
