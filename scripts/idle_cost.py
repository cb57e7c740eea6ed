"""Measures what three idle replicas cost, beside three idle members of etcd, which must be on the PATH.

    python scripts/idle_cost.py [--seconds 60] [--json] [CONTAINER...]

It starts the replicas as processes, unless you name the containers of running ones. In that case, run it as root on the
Linux machine of the Docker engine. The health checks' CPU time is that of the containers without their replicas.
Docker's own time for starting them is given apart.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import time
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

import psutil

from bench.micro.harness import scratch_cluster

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


def measure(systems: dict[str, list[psutil.Process]], seconds: float, *, in_containers: bool) -> dict[str, float]:
    """Return each part's share of a core."""
    replicas = systems["Synod"]
    daemons = [each for each in psutil.process_iter(["name"]) if each.info["name"] in {"dockerd", "containerd"}]

    def sample() -> dict[str, float]:
        used_s = {name: cpu_s(processes) for name, processes in systems.items()}
        if in_containers:
            used_s["health checks"] = sum(map(container_cpu_s, replicas)) - used_s["Synod"]
            used_s["Docker"] = cpu_s([*daemons, *(replica.parent() for replica in replicas)], children=True)
        return used_s

    before, began = sample(), time.monotonic()
    time.sleep(seconds)
    return {name: (used_s - before[name]) / (time.monotonic() - began) for name, used_s in sample().items()}


def memory_mb(processes: Iterable[psutil.Process]) -> dict[str, float]:
    """Return the resident memory of the processes, and the same with shared pages counted once."""
    memory = [process.memory_full_info() for process in processes]
    return {"rss": sum(each.rss for each in memory) / 1e6, "pss": sum(each.pss for each in memory) / 1e6}


def main() -> None:
    """Start the clusters, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("containers", nargs="*")
    arguments = parser.parse_args()
    with ExitStack() as stack:

        def start(**settings: str) -> list[psutil.Process]:
            cluster = stack.enter_context(scratch_cluster(**settings))
            return [psutil.Process(each.process) for each in cluster.layout.replicas]

        if arguments.containers:
            pids = subprocess.check_output(["docker", "inspect", "--format={{.State.Pid}}", *arguments.containers])
            replicas = [psutil.Process(int(pid)) for pid in pids.split()]
        else:
            replicas = start()
        systems = {"Synod": replicas, "etcd": start(system="etcd")}
        time.sleep(WARM_UP_S)
        cores = measure(systems, arguments.seconds, in_containers=bool(arguments.containers))
        memory = {name: memory_mb(processes) for name, processes in systems.items()}
    if arguments.json:
        print(json.dumps({"cores": cores, "memory_mb": memory}))
        return
    for name, share in cores.items():
        print(f"{name:14}{100 * share:5.1f} % of a core")
    for name, sizes in memory.items():
        print(f"{name:14}{sizes['rss']:5.0f} MB resident, {sizes['pss']:.0f} MB with shared pages counted once")


if __name__ == "__main__":
    main()
