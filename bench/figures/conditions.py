"""The conditions under which figures may be published, and their description for the page."""

from __future__ import annotations

import platform
import re
import subprocess
import sys
import sysconfig
from collections.abc import Collection
from pathlib import Path
from typing import Final

import click
import psutil

from bench.load.etcd_client import unavailable_reason
from bench.micro.micro_metadata.databases import PostgreSQLUnavailable, postgresql_programs
from bench.results import this_machine
from bench.runs.image import prepare_image
from bench.suites.config import load_suite
from bench.targets.clusters import shaping_of
from deploy.drivers import DriverError

BUSY_CORES: Final = 0.25
QUIET_TIMEOUT_S: Final = 20
"""Time for the kernel to write back what the previous measurement left."""


class FiguresError(Exception):
    """Figures cannot be measured or rendered. The message says what to do."""


def _output(*command: str | Path) -> str:
    try:
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.rstrip()
    except OSError as error:
        raise FiguresError(f"cannot run {command[0]} ({error.strerror}): install it") from None
    except subprocess.CalledProcessError as error:
        raise FiguresError(f"{command[0]} failed: {error.stderr.strip()[-300:]}") from None


def commit_of(root: Path) -> str:
    """Return the abbreviated commit that is checked out."""
    return _output("git", "-C", root, "rev-parse", "--short=8", "HEAD")


def require_clean(root: Path, generated: Collection[str]) -> None:
    """Refuse uncommitted changes, except to the ``generated`` files."""
    excluded = [f":!{path}" for path in generated]
    if changes := _output("git", "-C", root, "status", "--porcelain", "--untracked-files=all", "--", ".", *excluded):
        raise FiguresError(f"the tree has uncommitted changes; commit them first:\n{changes}")


def require_optimised() -> None:
    """Refuse a debug build of Python, and one without profile-guided optimisation."""
    # Debian optimises its interpreter in a build of its own, whose options sysconfig does not report.
    debian = sys.base_prefix == "/usr" and Path("/etc/debian_version").exists()
    configured = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    if sysconfig.get_config_var("Py_DEBUG") or not (configured or debian):
        raise FiguresError(
            f"{sys.executable} is not an optimised build (--enable-optimizations); use Debian's, conda-forge's or "
            "uv's: make figures PYTHON=/path/to/python3 VENV=.venv-figures"
        )


def require_quiet() -> None:
    """Wait for a second in which the CPUs are nearly idle, or refuse the machine."""
    cores = 0.0
    for _ in range(QUIET_TIMEOUT_S):
        cores = sum(psutil.cpu_percent(interval=1, percpu=True)) / 100
        if cores <= BUSY_CORES:
            return
    raise FiguresError(f"the machine is busy: other programs use {cores:.1f} cores (limit: {BUSY_CORES}); stop them")


def has_netem() -> bool:
    """Return True if ``make bench`` would use netem. The probe runs in the benchmarks' image, which this builds."""
    suite = load_suite("variants")
    try:
        prepare_image(suite, click.echo)
    except DriverError as error:
        raise FiguresError(str(error)) from None
    return shaping_of(suite.experiments[0].cluster) == "netem"


def describe_platform() -> str:
    """Describe the interpreter and the machine."""
    machine = this_machine()
    cpu_model = " ".join(word for word in machine.processor.replace("(R)", "").split() if word.lower() != "processor")
    return (
        f"{platform.python_implementation()} {platform.python_version()} ({platform.python_compiler().strip()}), "
        f"{machine.cores} cores of {cpu_model}, {machine.memory_bytes / 2**30:.0f} GiB, "
        f"{machine.system} {machine.release.partition('-')[0]}"
    )


def program_version(name: str, mlflow: str) -> str:
    """Return the version of a program that a measurement needs. ``mlflow`` is MLflow's interpreter."""
    if name == "MLflow":
        if not mlflow or _output(mlflow, "-c", "import sys; print(sys.version)") != sys.version:
            raise FiguresError("--mlflow must name the interpreter of an environment with this very build of Python")
        text = _output(mlflow, "-c", "import psycopg2, importlib.metadata as m; print(m.version('mlflow'))")
    elif name == "PostgreSQL":
        try:
            text = _output(postgresql_programs() / "initdb", "--version")
        except PostgreSQLUnavailable as error:
            raise FiguresError(f"install PostgreSQL: {error}") from None
    elif name == "Go":
        if reason := unavailable_reason():
            raise FiguresError(f"etcd's client {reason}")
        text = _output("go", "version")
    elif name == "Docker":
        text = _output("docker", "version", "--format", "{{.Server.Version}}")
    else:
        text = _output(name, "--version")
    return next(iter(re.findall(r"\d+(?:\.\d+)+", text)), text)
