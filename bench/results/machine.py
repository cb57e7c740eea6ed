"""Collects the hardware description, package versions and timestamp that are stored with results."""

from __future__ import annotations

import os
import platform
from datetime import UTC, datetime
from importlib import metadata
from pathlib import Path
from typing import Final

from bench.results.records import Machine
from replica import __version__

_PACKAGES: Final = ("grpcio", "protobuf", "msgspec", "lmdb", "uvloop", "numpy", "hdrhistogram")


def versions() -> dict[str, str]:
    """Return the versions of Synod, Python and the packages that affect performance."""
    result = {"synod": __version__, "python": platform.python_version()}
    for package in _PACKAGES:
        try:
            result[package] = metadata.version(package)
        except metadata.PackageNotFoundError:
            continue  # an optional one
    return result


def this_machine() -> Machine:
    """Describe this machine and its current load."""
    try:
        memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    except (ValueError, OSError):
        memory = 0
    try:
        load = os.getloadavg()[0]
    except OSError:
        load = 0.0
    return Machine(
        system=platform.system(),
        release=platform.release(),
        architecture=platform.machine(),
        processor=_cpu_model(),
        cores=os.cpu_count() or 0,
        memory_bytes=memory,
        load_average=round(load, 2),
    )


def _cpu_model() -> str:
    try:
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    except OSError:
        return platform.processor()  # not Linux
    return platform.processor()


def timestamp() -> str:
    """Return the current UTC time in ISO 8601 format."""
    return datetime.now(UTC).isoformat(timespec="seconds")
