"""Runs the steps on each system, and prints the table."""

from __future__ import annotations

import argparse
import json
import resource
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from bench.micro import go
from bench.micro.harness import TIMEOUT_S, scratch_cluster
from bench.micro.throughput import cpu_times_s
from deploy import Cluster
from deploy.administration import etcd
from replica.system.children import python_command

SYSTEMS: Final = {"etcd": "etcd", "synod": "Synod, etcd's client", "native": "Synod, its own client"}

RESUME: Final = "the leader is killed, and every watch resumes and receives an event"
ELECTIONS: Final = "elections, including that after the kill"


def plan_steps(options: argparse.Namespace) -> dict[str, str]:
    """Return each row's command for the load program."""
    return {
        f"{options.clients:,} clients connect, and each reads a key": f"connect {options.clients}",
        f"{options.watches:,} watches open": f"watch {options.watches}",
        f"{options.hot_puts:,} puts to the hot key, one after another": f"hot {options.hot_puts}",
        "every watch receives an event": "touch 0",
        f"{options.puts:,} puts that no watch matches": f"put {options.puts}",
        f"{options.leases:,} leases are granted": f"lease {options.leases}",
        f"{options.waiters:,} clients queue for a lock": f"queue {options.waiters}",
        f"the leases are kept alive for {options.seconds} s": f"idle {options.seconds}",
        RESUME: "touch 0",
        "the lock passes through its queue": "unlock 0",
    }


def _cpu_s(processes: Iterable[int]) -> float:
    return sum(sum(cpu_times_s(process)) for process in processes)


def _term(cluster: Cluster) -> int:
    leader = cluster.layout.replica(_leader(cluster))
    return int(etcd.call(leader.client, "maintenance/status", {}, timeout_s=TIMEOUT_S)["raftTerm"])


def _leader(cluster: Cluster) -> int:
    if (leader := cluster.leader(timeout_s=TIMEOUT_S)) is None:
        raise SystemExit("the cluster has no leader")
    return leader


def measure(cluster: Cluster, request: Callable[[str], Any], steps: dict[str, str]) -> dict[str, float]:
    """Return the CPU seconds that all servers used in each step, and the number of elections."""
    processes = {each.replica: each.process for each in cluster.layout.replicas}
    rows, first_term = {}, _term(cluster)
    for name, command in steps.items():
        victim = _leader(cluster) if name == RESUME else 0
        processes.pop(victim, None)
        began, before = time.monotonic(), _cpu_s(processes.values())
        if victim:
            cluster.kill(victim)
        request(command)
        rows[name] = _cpu_s(processes.values()) - before
        sys.stderr.write(
            f"  {name}: {rows[name]:.2f} CPU s in {time.monotonic() - began:.1f} s, term {_term(cluster)}\n"
        )
    request("verify 0")
    return rows | {ELECTIONS: _term(cluster) - first_term}


def _run_once(system: str, load: Sequence[str | Path], steps: dict[str, str]) -> dict[str, float]:
    sys.stderr.write(f"{SYSTEMS[system]}\n")
    settings: dict[str, Any] = {"system": "etcd"} if system == "etcd" else {"node": {"etcd": {"enabled": True}}}
    with scratch_cluster(**settings) as cluster, go.running_load([*load, ",".join(cluster.endpoints)]) as request:
        return measure(cluster, request, steps)


def format_table(runs: dict[str, list[dict[str, float]]], steps: Iterable[str]) -> str:
    """Return the median CPU times, and the most elections of any run, as Markdown."""
    rows = [["CPU seconds of all servers", *(SYSTEMS[system] for system in runs)], ["---"] * (1 + len(runs))]
    rows += [
        [name, *(f"{statistics.median(run[name] for run in each):.2f}" for each in runs.values())] for name in steps
    ]
    rows.append([ELECTIONS, *(f"{max(run[ELECTIONS] for run in each):g}" for each in runs.values())])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def _positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def main() -> None:
    parser = argparse.ArgumentParser(description="benchmark many watches, leases and lock waiters beside etcd")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--clients", type=_positive, default=667, help="a Go client connects to all three servers")
    parser.add_argument("--watches", type=_positive, default=10_000)
    parser.add_argument("--hot-puts", type=_positive, default=50)
    parser.add_argument("--puts", type=_positive, default=10_000, help="how far behind the watches resume")
    parser.add_argument("--leases", type=_positive, default=5000)
    parser.add_argument("--waiters", type=_positive, default=200)
    parser.add_argument("--seconds", type=_positive, default=10, help="a lease is renewed every 10 s")
    parser.add_argument("--repetitions", type=_positive, default=3)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    needs_go = set(options.systems) != {"native"}
    if needs_go and not go.has_etcd_client():
        parser.error(f"{go.NO_ETCD_CLIENT}; or pass --systems native")
    if "etcd" in options.systems and shutil.which("etcd") is None:
        parser.error("etcd is not on the PATH; install it, or pass --systems synod native")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 1024 + 4 * options.clients)), hard))
    steps = plan_steps(options)
    runs: dict[str, list[dict[str, float]]] = {system: [] for system in options.systems}
    with tempfile.TemporaryDirectory(prefix="synod-micro-") as directory:
        in_go = [go.build(Path(__file__).with_name("load.go"), Path(directory, "load"))] if needs_go else []
        in_python = python_command("-m", "bench.micro.micro_fanout.load")
        for _ in range(options.repetitions):
            for system, results in runs.items():
                results.append(_run_once(system, in_python if system == "native" else in_go, steps))
    sys.stdout.write(json.dumps(runs, indent=2) + "\n" if options.json else format_table(runs, steps))


if __name__ == "__main__":
    main()
