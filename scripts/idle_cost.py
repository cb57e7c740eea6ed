"""Measures the CPU time of idle replicas in containers, and of their health checks.

    python scripts/idle_cost.py [--seconds 60] CONTAINER...

Run it as root on the Linux machine of the Docker engine. The health checks' CPU time is that of the containers without
their replicas. Docker's own time for starting them is given apart.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

import psutil


def cpu_s(processes: Iterable[psutil.Process], *, children: bool = False) -> float:
    """Return the CPU time of the processes, optionally with that of the children that they have waited for."""
    return sum(sum(process.cpu_times()[: 4 if children else 2]) for process in processes)


def container_cpu_s(main: psutil.Process) -> float:
    """Return the CPU time of everything that has run in a process's container."""
    groups = Path(f"/proc/{main.pid}/root/sys/fs/cgroup")
    if (usage := groups / "cpuacct/cpuacct.usage").exists():
        return int(usage.read_text()) / 1e9
    return int((groups / "cpu.stat").read_text().split()[1]) / 1e6


def measure(replicas: list[psutil.Process], seconds: float) -> dict[str, float]:
    """Return each part's share of a core."""
    daemons = [each for each in psutil.process_iter(["name"]) if each.info["name"] in {"dockerd", "containerd"}]

    def sample() -> dict[str, float]:
        replicas_s = cpu_s(replicas)
        return {
            "replicas": replicas_s,
            "health checks": sum(map(container_cpu_s, replicas)) - replicas_s,
            "Docker": cpu_s([*daemons, *(replica.parent() for replica in replicas)], children=True),
        }

    before, began = sample(), time.monotonic()
    time.sleep(seconds)
    return {name: (used_s - before[name]) / (time.monotonic() - began) for name, used_s in sample().items()}


def main() -> None:
    """Find the containers' replicas, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("containers", nargs="+")
    arguments = parser.parse_args()
    pids = subprocess.check_output(["docker", "inspect", "--format={{.State.Pid}}", *arguments.containers])
    for name, share in measure([psutil.Process(int(pid)) for pid in pids.split()], arguments.seconds).items():
        print(f"{name:14}{100 * share:5.1f} % of a core")


if __name__ == "__main__":
    main()
