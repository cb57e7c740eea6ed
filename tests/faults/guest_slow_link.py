"""Runs bulk writes over a slow link, and prints what happened as JSON. Start it under ``unshare --net``.

Three replica processes run in the first network namespace, and this process then moves to a second one. Each has a TUN
device with a ``tbf`` limit. A child process passes packets between the two after a delay, as netem would.
"""

import asyncio
import ctypes
import fcntl
import json
import multiprocessing
import os
import random
import select
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock

import msgspec

import synod
from deploy import Cluster
from replica.gateways.etcd.migration import Synod
from replica.gateways.etcd.migration.driver import migrate

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN_WITHOUT_HEADER = 0x400454CA, 0x1001


def run(command):
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout


def open_device(address, mbit):
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wan", IFF_TUN_WITHOUT_HEADER))
    Path("/proc/sys/net/ipv4/conf/wan/route_localnet").write_text("1")  # the replicas listen on 127.0.0.1
    run(f"ip address add {address}/24 dev wan")
    run("ip link set wan up txqueuelen 10000")
    run(f"tc qdisc add dev wan root tbf rate {mbit}mbit burst 32kb latency 400ms")
    return device


def pass_packets(first, second, delay_s):
    under_way = deque()
    while True:
        wait_s = max(0.001, under_way[0][0] - time.monotonic()) if under_way else None
        for source in select.select([first, second], [], [], wait_s)[0]:
            due, target = time.monotonic() + delay_s, second if source == first else first
            with suppress(BlockingIOError):
                while True:
                    under_way.append((due, target, os.read(source, 2048)))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(*under_way.popleft()[1:])


@contextmanager
def cluster_behind_link(directory, mbit, round_trip_s):
    run("ip link set lo up")
    cluster = Cluster.create(directory, base_port=0)
    try:
        cluster.up(timeout_s=200)
        near = open_device("10.0.0.1", mbit)
        assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0  # for this thread, and those that it starts
        far = open_device("10.0.0.2", mbit)
        run("ip route add 127.0.0.0/8 dev wan src 10.0.0.2")
        link = multiprocessing.get_context("fork").Process(target=pass_packets, args=(near, far, round_trip_s / 2))
        link.start()
        try:
            yield cluster
        finally:
            link.kill()
    finally:
        cluster.down(timeout_s=5.0)


@contextmanager
def measured(report):
    def bytes_sent():
        return json.loads(run("tc -s -j qdisc show dev wan"))[0]["bytes"]

    before, began = bytes_sent(), time.monotonic()
    yield
    report.update(sent=bytes_sent() - before, seconds=round(time.monotonic() - began, 2))


def put_under_lock(url, payload, value_bytes):
    """Load values under a lock with the default TTL, for which another job waits."""
    items = {f"{value_bytes}/{number:06}": bytes(value_bytes) for number in range(payload // value_bytes)}
    report = {"payload": len(items) * value_bytes}
    with synod.connect(url) as store, synod.connect(url) as other:
        taken = threading.Event()

        def contend():
            with other.lock("load"):
                taken.set()

        contender = threading.Thread(target=contend)
        with store.lock("load") as lock:
            contender.start()
            with measured(report):
                store.put_many(items)
            report["kept"] = lock.held and not taken.is_set()
        contender.join()
        report["complete"] = store.count(f"{value_bytes}/") == len(items)
    return report


def upload_backlog(url, payload):
    """Log points much faster than the link takes them. The run must end under the lease that it began with."""
    draw, names, report = random.Random(1), [f"metric{number}" for number in range(200)], {}
    steps, writes, execute = payload // (100 * len(names)), set(), synod.AsyncStore.execute

    def record(store, operation, **options):
        writes.add(msgspec.msgpack.encode(operation, enc_hook=repr))
        return execute(store, operation, **options)

    with synod.connect(url) as observer, synod.start_run("backlog", endpoints=url) as training:
        leases = {each.lease for each in observer.leases()}
        with measured(report), mock.patch.object(synod.AsyncStore, "execute", record):
            for step in range(steps):
                training.log_metrics({name: draw.random() for name in names}, step=step)
            training.flush()
        report["kept"] = training.held and leases <= {each.lease for each in observer.leases()}
        report["complete"] = not training.pending
        report["payload"] = sum(map(len, writes))
    return report


async def load_objects(url, payload):
    """Import large objects. The timeout is shorter than the time for which the transactions wait for each other."""
    count, report = payload // 50_000, {"payload": payload}
    async with synod.connect_async(url, timeout_s=2.5) as store, store.lease() as lease:
        metadata = synod.AsyncMetadata(store, prefix="import/")
        await metadata.define_type("Note", properties={"text": str})
        with measured(report):
            async with metadata.load() as load:
                for _ in range(count):
                    await load.put_artifact("Note", properties={"text": random.randbytes(25_000).hex()})
        return report | {"kept": lease.held, "complete": load.acknowledged == count}


async def migrate_keys(url, payload):
    """Migrate the largest values, and read them back for the comparison."""
    items = {f"key{number}": bytes(2 << 20) for number in range(payload >> 21)}
    report = {"payload": len(items) << 21}
    async with synod.connect_async("memory:") as source, synod.connect_async(url) as target:
        await source.put_many(items)
        with measured(report):
            migrated = await migrate(Synod(source), Synod(target), lambda _done, _total: None)
    return report | {"kept": True, "complete": migrated.counted == len(items)}


SCENARIOS = {
    "migration": lambda url, payload: asyncio.run(migrate_keys(url, payload)),
    "values of 10 kB": lambda url, payload: put_under_lock(url, payload, 10_000),
    "values of 2 MiB": lambda url, payload: put_under_lock(url, payload, 2 << 20),
    "backlog": upload_backlog,
    "import": lambda url, payload: asyncio.run(load_objects(url, payload)),
}


def main(directory, mbit, round_trip_s, seconds, *scenarios):
    """Give each scenario a payload that keeps the link busy for about ``seconds``."""
    with cluster_behind_link(Path(directory), int(mbit), float(round_trip_s)) as cluster:
        for name in scenarios:
            report = SCENARIOS[name](",".join(cluster.endpoints), int(mbit) * 125_000 * int(seconds))
            sys.stdout.write(json.dumps({"scenario": name, **report}) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
