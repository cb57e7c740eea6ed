"""Guest program for the netem tests: measures latencies between network namespaces in the emulated machine.

    python -m tests.faults.guest_network links|cluster|benchmark|compare TOPOLOGY

Prints one JSON object per line:

- ``links``: ``{"lost": …}``, the packets lost while links were reshaped, and ``{"pings": …}``, the round trips between
  the namespaces of replicas and clients;
- ``cluster``: ``{"shaping": …}`` once the cluster serves, ``{"links": …}`` with the round trips that replicas measure
  on their streams, and one ``{"region": …}`` with the put latency of each region;
- ``benchmark``: ``{"run": …}``, the result of ``synod bench run`` with clients in all regions;
- ``compare``: ``{"status": …}``, the exit status of a suite with MultiPaxos, EPaxos and etcd, whose results
  directory is copied to ``/exchange/results``;
- always: ``{"left": …}``, the namespaces and devices that remain after cleanup.

The guest's clock counts instructions, and the host needs several times as long to execute them, so poll rarely.
"""

from __future__ import annotations

import contextlib
import math
import re
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import tomli_w

import deploy.local_cluster.supervisor
from deploy import Cluster
from deploy.configuration.layout import PlaceLayout
from deploy.drivers.docker import place_address
from deploy.drivers.namespace import NamespaceDriver
from deploy.emulation import netem
from deploy.emulation.topology import load_topology
from deploy.local_cluster import shaping
from tests.faults.guest_cluster import READY_TIMEOUT_S, SLOW_MACHINE, report

DIRECTORY = Path("/data/cluster")
RESULTS = Path("/data/results")
MODULES = ("veth", "bridge", "sch_htb", "sch_netem", "cls_u32")
PINGS = 5
ROUNDS_MAX = 12
TOLERANCE = 0.05
"""Relative latency that the emulated CPU and late wake-ups may add. Measured: 3 to 7 ms of 500 to 1500 ms, on a host
with a load of up to five times its cores.
"""


POLL_S = 0.5
PUTS_EACH = 5
LEADER = "virginia"
BENCHMARK = (
    *("--driver", "namespace", "--shaping", "netem", "--leader", LEADER, "--in-flight", "3", "--set", "writes=1"),
    *("--warm-up", "5", "--seconds", "15", "--no-ceilings", "--no-report"),
)  # fmt: skip

PUTS = f"""
import json, statistics, sys, time
from replica.client import connect
with connect(sys.argv[1], timeout_s=240.0, stall_s=60.0) as store:
    store.put("warm", "up")
    taken = []
    for number in range({PUTS_EACH}):
        began = time.monotonic()
        store.put("key-%d" % number, "value")
        taken.append(1000 * (time.monotonic() - began))
print(json.dumps(statistics.median(taken)))
"""


def run_in_namespace(namespace: str, *command: str) -> str:
    """Run a command in a network namespace and return its output."""
    done = subprocess.run(["ip", "netns", "exec", namespace, *command], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr or done.stdout
    return done.stdout


def ping(namespace: str, address: str, declared_ms: float) -> float:
    """Return the minimum round trip in milliseconds, which excludes the emulated CPU's overhead.

    On a busy host nearly all pings are late, so they are repeated until one is within the tolerance.
    """
    shortest = math.inf
    for _ in range(ROUNDS_MAX):
        output = run_in_namespace(namespace, "busybox", "ping", "-c", str(PINGS), address)
        shortest = min(shortest, *(float(found) for found in re.findall(r"time=([0-9.]+) ms", output)))
        if shortest <= (1 + TOLERANCE) * declared_ms:
            break
    return shortest


def links(topology: str) -> None:
    """Report the kernel's round trips between shaped namespaces, without starting replicas."""
    cluster = Cluster.create(DIRECTORY, driver="namespace", topology=topology)
    layout = cluster.layout
    driver, shape = NamespaceDriver(), load_topology(topology)
    for replica in layout.replicas:
        driver.make_network(layout, replica)
    driver.in_network(DIRECTORY, layout, layout.replicas[0], netem.probe_script())
    layout.shaped_by = "netem"
    shaping.shape(driver, DIRECTORY, layout, shape, layout.replicas)
    # A packet is always in flight on the longest link while it is reshaped and a client namespace is added.
    far, near = layout.replicas[-1], layout.replicas[-2]
    command = ["ip", "netns", "exec", far.unit, "busybox", "ping", "-c", str(2 * PINGS), near.address]
    pinger = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert pinger.stdout is not None
    output = pinger.stdout.readline() + pinger.stdout.readline()  # the first reply has arrived
    shaping.shape(driver, DIRECTORY, layout, shape, layout.replicas)
    unit = f"{layout.replicas[0].unit}-clients"
    place = PlaceLayout(region=shape.region_of(0), address=place_address(layout, 0), unit=unit)
    layout.places = [place]
    assert driver.make_place(layout, place) == ""
    shaping.shape(driver, DIRECTORY, layout, shape, layout.replicas)
    shaping.shape_places(driver, DIRECTORY, layout, shape)
    in_flight = pinger.poll() is None
    output += pinger.communicate(timeout=READY_TIMEOUT_S)[0]
    assert in_flight, output
    replies = {int(found) for found in re.findall(r"seq=([0-9]+) ", output)}
    report({"lost": sorted(set(range(PINGS)) - replies)})  # ping exits before its last replies arrive
    pings = {}
    for index, one in enumerate(layout.replicas):
        for other in layout.replicas[index + 1 :]:
            declared_ms = shape.round_trip(one.region, other.region)
            pings[f"{one.region}.{other.region}"] = ping(one.unit, other.address, declared_ms)
    for replica in layout.replicas[1:]:
        declared_ms = shape.round_trip(place.region, replica.region)
        pings[f"{place.region}.{replica.region}.client"] = ping(place.unit, replica.address, declared_ms)
    report({"pings": pings})
    driver.release(DIRECTORY, layout, wipe=True)
    report_leftovers()


def measure_cluster(topology: str) -> None:
    """Start a cluster, and report its measured round trips and the put latency from each region."""
    cluster = Cluster.create(
        DIRECTORY, driver="namespace", topology=topology, options=dict(SLOW_MACHINE), shaping="auto",
        node={"sync_mode": "inline"},
    )  # fmt: skip
    for replica in cluster.layout.replicas:  # sequentially, or all would time out on the slow CPU
        cluster.start(replica.replica, wait=False, timeout_s=READY_TIMEOUT_S)
    cluster.up(timeout_s=READY_TIMEOUT_S)
    report({"shaping": cluster.layout.shaped_by, "notes": cluster.notes})
    report({"links": [msgspec.to_builtins(row) for row in cluster.round_trips()]})
    for replica in cluster.layout.replicas:
        leader = cluster.leader()
        output = run_in_namespace(replica.unit, sys.executable, "-c", PUTS, ",".join(cluster.endpoints))
        report(
            {
                "region": replica.region,
                "put_ms": float(output),
                "leader": leader and cluster.layout.replica(leader).region,
            }
        )
    cluster.down(timeout_s=120.0)
    report_leftovers()


def benchmark(topology: str) -> None:
    """Benchmark MultiPaxos with clients in the namespaces of all regions."""
    from bench.cli import bench  # imported late: it takes a minute in the guest
    from bench.results import merged_latencies, percentile_ms, read_results

    options = [word for name, value in SLOW_MACHINE.items() for word in ("--option", f"{name}={value}")]
    arguments = ["run", *BENCHMARK, *options, "--topology", topology, "--into", str(RESULTS)]
    with contextlib.redirect_stdout(sys.stderr):
        try:
            bench.main(arguments, prog_name="bench")
        except SystemExit as ended:
            status = ended.code
    (run,) = read_results(RESULTS).runs
    assert not status, run.failure
    report(
        {
            "run": {
                "shaping": run.network and run.network.shaper,
                "leaders": [run.leader, run.leader_at_end],
                "links": [msgspec.to_builtins(link) for link in run.network.links] if run.network else [],
                "put_ms": {region: percentile_ms(merged_latencies(run, region=region), 50) for region in run.regions},
                "slow_ms": {region: percentile_ms(merged_latencies(run, region=region), 95) for region in run.regions},
                "operations": run.summary.operations,
                "verdict": [run.verdict.answer, run.verdict.digests],
            }
        }
    )
    report_leftovers()


def compare(topology: str) -> None:
    """Run MultiPaxos, EPaxos and etcd in one suite, and hand the results to the host."""
    from bench.cli import bench

    suite = {
        "summary": "MultiPaxos, EPaxos and etcd under netem",
        "repetitions": 1,
        "targets": [
            {"protocol": "multipaxos", "cluster": {"options": dict(SLOW_MACHINE)}},
            {"protocol": "epaxos"},
            {"target": "etcd"},
        ],
        "experiments": [
            {
                "name": "wan",
                "workload": "writes",
                "cluster": {"topology": topology, "driver": "namespace", "shaping": "netem", "leader": LEADER},
                "load": {"in_flight": 3, "warm_up_s": 2.0, "seconds": 5.0},
                "history": {"fraction": 1.0},
            }
        ],
    }
    path = Path("/data/compare.toml")
    path.write_text(tomli_w.dumps(suite))
    try:
        with contextlib.redirect_stdout(sys.stderr):
            bench.main(["suite", str(path), "--no-report", "--into", str(RESULTS)], prog_name="bench")
    except SystemExit as ended:
        report({"status": ended.code})
    shutil.copytree(RESULTS, "/exchange/results", copy_function=shutil.copyfile)
    report_leftovers()


def report_leftovers() -> None:
    """Report the namespaces and devices that were not cleaned up."""
    left = subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, check=True).stdout.split()
    devices = subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout
    report({"left": [*left, *(line for line in devices.splitlines() if "synod" in line)]})


if __name__ == "__main__":
    for module in MODULES:
        subprocess.run(["modprobe", module], check=True)
    deploy.local_cluster.supervisor.POLL_S = POLL_S
    {"links": links, "cluster": measure_cluster, "benchmark": benchmark, "compare": compare}[sys.argv[1]](sys.argv[2])
