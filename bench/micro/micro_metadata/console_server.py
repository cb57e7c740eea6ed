"""Runs a console for a benchmark."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.micro.micro_metadata.mlflow_server import Server
from replica.system.children import python_command


@contextmanager
def console_server(endpoints: str, directory: Path, *options: str) -> Iterator[Server]:
    """Run a console on a free port. Its search index stays in ``directory``, where a later console finds it."""
    arguments = python_command("-m", "synod.cli", "console", "--endpoints", endpoints, "--port", "0")
    command = [*arguments, "--timeout", "60", *options]
    environment = {**os.environ, "SYNOD_HOME": str(directory / "console-home")}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        try:
            yield Server(next(word for word in line.split() if word.startswith("http")).rstrip("/"), process.pid)
        finally:
            process.terminate()
