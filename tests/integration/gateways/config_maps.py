"""Create and list config maps through a real kube-apiserver, on three members of etcd and on three replicas of Synod.

``python -m tests.integration.gateways.config_maps [COUNT [STORE ...]]``, where a store is ``etcd`` or a protocol.
Prints a Markdown table. CPU and memory are summed over the store's three processes.
"""

import asyncio
import contextlib
import http.client
import json
import ssl
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import psutil

from deploy.cluster import Cluster
from tests.support.etcd import etcd_cluster
from tests.support.kubernetes import CONFIG_MAPS, config_map, control_plane

CLIENTS = 16
DATA_BYTES = 1024
PAGE = 500
"""As kubectl pages its lists."""

COLUMNS = ("store", "create s", "list s", "store CPU s", "store RSS MiB", "API server CPU s")


@contextlib.asynccontextmanager
async def running_store(name, directory):
    """Yields the client addresses and the process ids of a store."""
    if name == "etcd":
        async with etcd_cluster(directory, 3) as members:
            yield list(members), list(members.values())
        return
    cluster = Cluster.create(directory / "synod", protocol=name, base_port=0, node={"etcd": {"enabled": True}})
    try:
        await asyncio.to_thread(cluster.up)
        yield cluster.endpoints, [each.process for each in cluster.layout.replicas]
    finally:
        await asyncio.to_thread(cluster.down)


def create(kube, numbers):
    """Create config maps one after the other. The standard library's client leaves most CPU to the servers."""
    context = ssl.create_default_context(cafile=kube.directory / "certificates" / "authority.pem")
    headers = {"authorization": kube.http.headers["authorization"], "content-type": "application/json"}
    with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", kube.http.base_url.port, context=context)) as api:
        for number in numbers:
            api.request(
                "POST", CONFIG_MAPS, json.dumps(config_map(f"map-{number}", a="x" * DATA_BYTES)).encode(), headers
            )
            response = api.getresponse()
            body = response.read()
            assert response.status == 201, body


async def count_listed(kube):
    count, token = 0, ""
    while True:
        page = await kube.get(CONFIG_MAPS, limit=PAGE, **{"continue": token})
        count += len(page["items"])
        if not (token := page["metadata"].get("continue")):
            return count


def cpu_s(pids):
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


async def measure(name, count, directory):
    """One row of the table."""
    async with (
        running_store(name, directory) as (endpoints, pids),
        control_plane(directory / "kubernetes", endpoints, controller_manager=False) as kube,
    ):
        api = [kube.processes["apiserver"].pid]
        store_before, api_before, began = cpu_s(pids), cpu_s(api), time.monotonic()
        with ThreadPoolExecutor(CLIENTS) as pool:
            run = partial(asyncio.get_running_loop().run_in_executor, pool, create, kube)
            await asyncio.gather(*(run(range(first, count, CLIENTS)) for first in range(CLIENTS)))
        created = time.monotonic()
        assert await count_listed(kube) == count
        listed = time.monotonic()
        resident = sum(psutil.Process(pid).memory_info().rss for pid in pids) / (1 << 20)
        figures = (created - began, listed - created, cpu_s(pids) - store_before, resident, cpu_s(api) - api_before)
        return name, *(f"{each:.1f}" for each in figures)


async def main(count=5000, *stores):
    def write(row):
        sys.stdout.write(f"| {' | '.join(row)} |\n")
        sys.stdout.flush()

    write(COLUMNS)
    write(["---"] * len(COLUMNS))
    for name in stores or ("etcd", "multipaxos", "raft"):
        with tempfile.TemporaryDirectory() as directory:
            write(await measure(name, int(count), Path(directory)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
