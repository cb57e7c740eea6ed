"""The helpers that `test_runs` shares with other tests."""

import os
from pathlib import Path

import psutil
from click.testing import CliRunner, Result

from bench.cli import bench


def synod_bench(*arguments: str) -> Result:
    return CliRunner().invoke(bench, list(arguments), catch_exceptions=False)


def processes_of(directory: Path) -> list[str]:
    """Return the command lines of the processes that use ``directory``."""
    others = (each for each in psutil.process_iter(["cmdline"]) if each.pid != os.getpid())
    lines = (" ".join(each.info["cmdline"] or ()) for each in others)
    return [line for line in lines if str(directory) in line]
