"""The fan-out benchmark's load through Synod's client. It executes one ``STEP COUNT`` per line, as ``load.go`` does."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Awaitable, Callable
from typing import Final

from bench.load.event_loop import run
from replica.client import AsyncLease, AsyncLock, AsyncStore, AsyncWatch, connect_async
from replica.kv.operations import Put

IN_FLIGHT: Final = 32
HOT_EVERY: Final = 5
KEYS_PER_TRANSACTION: Final = 100
TTL_S: Final = 30
STEP_TIMEOUT_S: Final = 300
POLL_S: Final = 0.1

STALL_S: Final = 30.0
"""Hundreds of clients share this process. With the default, they would take their own backlog for silent replicas."""


async def _each(count: int, work: Callable[[int], Awaitable[object]]) -> None:
    numbers = iter(range(count))

    async def worker() -> None:
        for number in numbers:
            await work(number)

    await asyncio.gather(*(worker() for _ in range(IN_FLIGHT)))


class Load:
    """The clients. Each public method is a step."""

    def __init__(self, endpoints: str, tasks: asyncio.TaskGroup) -> None:
        self._endpoints = endpoints.split(",")
        self._tasks = tasks
        self._clients: list[AsyncStore] = []
        self._quiet_keys: list[bytes] = []
        self._hot_watches = 0
        self._undelivered = 0
        self._delivered = asyncio.Event()
        self._leases: list[AsyncLease] = []
        self._holder: AsyncLock
        self._waiters: list[asyncio.Task[None]] = []

    def _client(self, number: int) -> AsyncStore:
        return self._clients[number % len(self._clients)]

    async def connect(self, count: int) -> None:
        async def one(number: int) -> None:
            first = number % len(self._endpoints)  # spreads the watches over the replicas
            endpoints = ",".join(self._endpoints[first:] + self._endpoints[:first])
            store = connect_async(endpoints, timeout_s=STEP_TIMEOUT_S, stall_s=STALL_S)
            self._clients.append(store)
            await store.get("hot")

        await _each(count, one)

    async def watch(self, count: int) -> None:
        keys = [b"quiet/%d/" % number if number % HOT_EVERY else b"hot" for number in range(count)]
        self._quiet_keys = [key for key in keys if key != b"hot"]
        self._hot_watches = count - len(self._quiet_keys)

        async def one(number: int) -> None:
            watch = self._client(number * len(self._clients) // count).watch(keys[number])
            await watch.begin()
            self._tasks.create_task(self._consume(watch))

        await _each(count, one)

    async def _consume(self, watch: AsyncWatch) -> None:
        version = 0
        async for event in watch.events():
            version += 1
            if event.item.version != version:
                raise RuntimeError(f"{event.key!r}: version {event.item.version} instead of {version}")
            self._undelivered -= 1
            if not self._undelivered:
                self._delivered.set()
        raise RuntimeError("a watch ended")

    async def hot(self, count: int) -> None:
        for _ in range(count):
            self._undelivered += self._hot_watches
            self._delivered.clear()
            await self._client(0).put("hot", "value")
            await self._delivered.wait()

    async def touch(self, _count: int) -> None:
        self._undelivered += len(self._quiet_keys)
        for start in range(0, len(self._quiet_keys), KEYS_PER_TRANSACTION):
            keys = self._quiet_keys[start : start + KEYS_PER_TRANSACTION]
            await self._client(0).transaction([], [Put(key, b"value") for key in keys])
        await self.hot(1)

    async def put(self, count: int) -> None:
        await _each(count, lambda number: self._client(number).put(f"other/{number}", "value"))

    async def lease(self, count: int) -> None:
        async def one(number: int) -> None:
            self._leases.append(await self._client(number).lease(TTL_S))

        await _each(count, one)

    async def queue(self, count: int) -> None:
        async def wait(number: int) -> None:
            async with self._client(number).lock("lock", ttl_s=TTL_S):
                pass

        self._holder = self._client(0).lock("lock", ttl_s=TTL_S)
        await self._holder.acquire()
        self._waiters = [self._tasks.create_task(wait(number + 1)) for number in range(count)]
        entries = self._holder.key.rpartition(b"/")[0]
        while await self._client(0).count(entries) <= count:  # noqa: ASYNC110 - a watch would add to the load
            await asyncio.sleep(POLL_S)

    async def idle(self, seconds: int) -> None:
        await asyncio.sleep(seconds)

    async def unlock(self, _count: int) -> None:
        self._holder.check()
        await self._holder.release()
        await asyncio.gather(*self._waiters)

    async def verify(self, _count: int) -> None:
        await _each(len(self._leases), lambda number: self._leases[number].keep_alive())


async def main(endpoints: str) -> None:
    """Execute steps until standard input ends."""
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        load = Load(endpoints, tasks)
        async for line in lines:
            step, count = line.decode().split()
            async with asyncio.timeout(STEP_TIMEOUT_S):
                await getattr(load, step)(int(count))
            sys.stdout.write("{}\n")
            sys.stdout.flush()
        raise SystemExit  # the watches never end by themselves


if __name__ == "__main__":
    gc.disable()  # a collection would pause all clients at once
    run(main(sys.argv[1]))
