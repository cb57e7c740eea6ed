"""Measures what idle replicas in containers cost, beside three idle members of etcd.

    python scripts/idle_cost.py [--seconds 60] CONTAINER...

Run it as root on the Linux machine of the Docker engine, with etcd on the PATH. The health checks' CPU time is that of
the containers without their replicas. Docker's own time for starting them is given apart.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

import psutil

from deploy import Cluster

WARM_UP_S = 10.0


def cpu_s(processes: Iterable[psutil.Process], *, children: bool = False) -> float:
    """Return the CPU time of the processes, optionally with that of the children that they have waited for."""
    return sum(sum(process.cpu_times()[: 4 if children else 2]) for process in processes)


def container_cpu_s(main: psutil.Process) -> float:
    """Return the CPU time of everything that has run in a process's container."""
    groups = Path(f"/proc/{main.pid}/root/sys/fs/cgroup")
    if (usage := groups / "cpuacct/cpuacct.usage").exists():
        return int(usage.read_text()) / 1e9
    return int((groups / "cpu.stat").read_text().split()[1]) / 1e6


def measure(replicas: list[psutil.Process], members: list[psutil.Process], seconds: float) -> None:
    """Print the share of a core and the memory of each part."""
    daemons = [each for each in psutil.process_iter(["name"]) if each.info["name"] in {"dockerd", "containerd"}]
    engine = [*daemons, *(replica.parent() for replica in replicas)]

    def sample() -> dict[str, float]:
        return {
            "Synod": cpu_s(replicas),
            "etcd": cpu_s(members),
            "health checks": sum(map(container_cpu_s, replicas)) - cpu_s(replicas),
            "Docker": cpu_s(engine, children=True),
        }

    before, began = sample(), time.monotonic()
    time.sleep(seconds)
    for name, used_s in sample().items():
        print(f"{name:14}{100 * (used_s - before[name]) / (time.monotonic() - began):5.1f} % of a core")
    for name, processes in (("Synod", replicas), ("etcd", members)):
        memory = [process.memory_full_info() for process in processes]
        resident, proportional = sum(each.rss for each in memory), sum(each.pss for each in memory)
        print(f"{name:14}{resident / 1e6:5.0f} MB resident, {proportional / 1e6:.0f} MB with shared pages counted once")


def main() -> None:
    """Start etcd, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("containers", nargs="+")
    arguments = parser.parse_args()
    pids = subprocess.check_output(["docker", "inspect", "--format={{.State.Pid}}", *arguments.containers]).split()
    with tempfile.TemporaryDirectory() as directory:
        etcd = Cluster.create(Path(directory, "etcd"), system="etcd", base_port=0)
        try:
            etcd.up()
            time.sleep(WARM_UP_S)
            found = psutil.process_iter(["name", "cmdline"])
            members = [each for each in found if each.info["name"] == "etcd" and directory in str(each.info["cmdline"])]
            assert len(members) == 3, members
            measure([psutil.Process(int(pid)) for pid in pids], members, arguments.seconds)
        finally:
            etcd.down()


if __name__ == "__main__":
    main()
