"""Benchmark of authorization: the CPU time of a request with authentication enabled, relative to disabled.

``python -m bench.micro.micro_auth [--pairs 400]`` runs two single-replica clusters and their clients in one process,
over loopback. One has authentication enabled, and they swap halfway. Rounds of requests alternate between them, so that
noise affects both alike. The client is a user with eight key ranges. The overhead is the median over the fastest
quarter of the pairs of rounds, with its 95 % confidence interval.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import product
from typing import Any

from deploy.drivers.base import free_ports
from replica.client import AsyncStore, Compare, Put, connect_async
from replica.node.config import load_config
from replica.node.replica import Replica
from replica.node.telemetry.logs import make_logger

VALUE = b"x" * 128
KEYS = [b"app4/%06d" % (number * 7919 % 1000) for number in range(64)]

_ORDERS = ((0, 1, 1, 0), (1, 0, 0, 1))
"""A round costs up to 14 % more or less by its position, so both stores take each position."""

REQUESTS: dict[str, Callable[[AsyncStore, bytes], Awaitable[object]]] = {
    "put": lambda store, key: store.put(key, VALUE),
    "get": lambda store, key: store.get(key),
    "transaction": lambda store, key: store.transaction([Compare(key, "exists", "=", 1)], [Put(key, VALUE)]),
}


async def start_replica(stack: AsyncExitStack) -> str:
    """Start a replica that stops with ``stack``, and return its endpoint."""
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    flags = {
        "cluster": "measured",
        "replica": 1,
        "data": f"{directory}/data",
        "members": f"1={peer}/{client}",
        "listen.peer": peer,
        "listen.client": client,
        "bootstrap": True,
        "log.level": "error",
        "sync_mode": "inline",
    }
    config = load_config(flags=flags)
    replica = Replica(config, make_logger(config.log, cluster=config.cluster, replica=1))
    await replica.start()
    stack.push_async_callback(replica.stop)
    await replica.housekeeper.first_ready
    return client


async def create_users(endpoints: str) -> list[str]:
    """Return tokens of root and of the measured user."""
    async with connect_async(endpoints) as store:
        for name in ("root", "app"):
            await store.auth.add_user(name)
            await store.auth.add_role(name)
            await store.auth.grant_role(name, name)
        for number in range(8):
            await store.auth.grant_permission("app", "readwrite", prefix=f"app{number}/")
        return [await store.auth.create_token(name, user=name) for name in ("root", "app")]


async def time_pair(stores: list[AsyncStore], name: str, in_flight: int) -> list[float]:
    """Return the CPU seconds per request of two rounds at each store."""
    seconds = [0.0, 0.0]
    for index in random.choice(_ORDERS):
        began = time.thread_time()
        await asyncio.gather(*[REQUESTS[name](stores[index], key) for key in KEYS[:in_flight]])
        seconds[index] += (time.thread_time() - began) / (2 * in_flight)
    return seconds


def summarize(pairs: list[list[float]]) -> dict[str, float]:
    """Return the first store's cost, and the fraction that the second adds to it, with its interval."""
    pairs = sorted(pairs, key=sum)[: 1 + len(pairs) // 4]  # the others were disturbed more
    added = sorted(second / first - 1 for first, second in pairs)
    rank = max(0, int(len(pairs) / 2 - math.sqrt(len(pairs))))
    cpu_us = 1e6 * statistics.median(first for first, _ in pairs)
    return {"cpu_us": cpu_us, "added": statistics.median(added), "low": added[rank], "high": added[-1 - rank]}


async def measure(count: int) -> list[dict[str, Any]]:
    """Measure ``count`` pairs for each kind of request and number in flight."""
    rows: list[dict[str, Any]] = []
    async with AsyncExitStack() as stack:
        roots: list[AsyncStore] = []
        stores: list[AsyncStore] = []
        for _ in range(2):
            endpoint = await start_replica(stack)
            for clients, token in zip((roots, stores), await create_users(endpoint), strict=True):
                clients.append(await stack.enter_async_context(connect_async(endpoint, token=token)))
        for name, in_flight in product(REQUESTS, (1, len(KEYS))):
            pairs = []
            for _ in range(2):
                await asyncio.gather(roots[0].auth.disable(), roots[1].auth.enable())
                pairs += [await time_pair(stores, name, in_flight) for _ in range(max(1, count // 2))]
                roots.reverse()
                stores.reverse()
            rows.append({"request": name, "in_flight": in_flight, **summarize(pairs)})
    return rows


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.micro.micro_auth")
    parser.add_argument("--pairs", type=int, default=400)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    rows = asyncio.run(measure(options.pairs))
    line = "{request:12s}{in_flight:3d} in flight {cpu_us:7.1f} µs  {added:+.1%} ({low:+.1%} to {high:+.1%})"
    sys.stdout.write((json.dumps(rows) if options.json else "\n".join(map(line.format_map, rows))) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
