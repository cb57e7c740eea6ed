"""MLflow's stock clients, each in an environment of its own, and consoles for them to call."""

import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.peers import PEERS_DIRECTORY


def find_mlflow_python(peer):
    """Return the interpreter of ``mlflow``, ``mlflow2`` or ``mlflow-torch``, or None. A variable may name another."""
    installed = str(PEERS_DIRECTORY / peer / "bin/python") if (PEERS_DIRECTORY / peer / ".installed").exists() else None
    return os.environ.get(f"SYNOD_TEST_{peer.upper().replace('-', '_')}") or installed


def mlflow_python(peer="mlflow"):
    """Return a peer's interpreter, or skip the test."""
    return find_mlflow_python(peer) or pytest.skip(f"needs MLflow: run `make peers PEERS_ARGS={peer}`")


def client_environment(tracking_uri, **more):
    """Return the environment of a client that contacts only ``tracking_uri``."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MLFLOW_", "PYTHON"))}
    return {**inherited, "MLFLOW_TRACKING_URI": tracking_uri, "MLFLOW_DISABLE_TELEMETRY": "true", **more}


def run_script(python, script, tracking_uri, *arguments, cwd, **environment):
    """Run a program (a path, or source text) with MLflow's client, and return its standard output."""
    program = [str(script)] if isinstance(script, Path) else ["-c", script]
    result = subprocess.run(
        [python, *program, *map(str, arguments)],
        cwd=cwd,
        env=client_environment(tracking_uri, **environment),
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, f"{result.stdout[-3000:]}\n{result.stderr[-6000:]}"
    return result.stdout


@contextlib.contextmanager
def console_process(endpoints, artifacts, *options):
    """Run ``synod console`` on a free port. Yields the process, whose ``url`` has no trailing slash."""
    command = [sys.executable, "-P", "-m", "synod.cli", "console", "--endpoints", endpoints, "--until-input-ends"]
    command += ["--artifacts", str(artifacts), "--port", "0", "--timeout", "30", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            line = process.stdout.readline()
            address = re.search(r"The console is at (\S+)", line)
            assert address, f"the console did not start: {line!r}"
            process.url = address[1].rstrip("/")
            yield process
        finally:
            process.terminate()
