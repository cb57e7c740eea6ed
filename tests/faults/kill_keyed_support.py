"""The helpers that `test_kill_keyed` shares with other tests."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections import Counter

from deploy import Cluster
from deploy.administration import admin
from deploy.commands.top import counters_of
from replica.client import AsyncStore, Indefinite, NotCommitted, connect_async
from replica.consensus.registry import find_protocol
from replica.kv.operations import Get, Got, Put
from replica.verification import Header, Recorder

KEYS = 6
COUNTERS = 3
WORKERS = 9
TIMEOUT_S = 5.0


class Load:
    """Workers that read and write, each initially through a different replica."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        capabilities = find_protocol(cluster.layout.protocol).capabilities
        self.counts, self.transacts = capabilities.exactly_once, capabilities.transactions
        self.counted = Counter[str]()
        """Increments that were acknowledged."""
        self.uncertain = Counter[str]()
        """Increments that may have taken effect."""
        self.takeovers: dict[tuple[int, int], int] = {}
        """The highest takeover count seen, by replica and epoch."""
        self.torn: list[tuple[bytes | None, ...]] = []
        """Reads in which the two atomically written keys differed."""
        self.recorder = Recorder(Header(model="register"))
        self.acknowledged = 0
        self.stopping = False
        self.pause_s = 0.0
        """How long each worker waits before an operation."""
        self._cluster = cluster
        self._rng = random.Random(seed)
        self._values = 0

    def sample_counter(self, name: str) -> None:
        """Record the protocol counter ``name`` of every ready replica."""
        for status in self._cluster.status():
            if status.ready:
                counted = counters_of(admin.metrics(status.client))
                source = status.replica, status.epoch  # counters reset on restart
                self.takeovers[source] = max(
                    self.takeovers.get(source, 0), int(counted.get(f"synod_protocol_{name}", 0))
                )

    async def work(self, worker: int) -> None:
        """Run one worker until `stopping`."""
        endpoints = self._cluster.endpoints
        first = worker % len(endpoints)
        async with connect_async(",".join(endpoints[first:] + endpoints[:first]), timeout_s=TIMEOUT_S) as store:
            while not self.stopping:
                if self.pause_s:
                    await asyncio.sleep(self.pause_s)
                key = f"k{self._rng.randrange(KEYS)}"
                choice = self._rng.random()
                if choice < 0.1 and self.counts:
                    await self.count(store, f"n{self._rng.randrange(COUNTERS)}")
                elif choice < 0.2 and self.transacts:
                    await (self.write_both(store) if choice < 0.15 else self.read_both(store))
                else:
                    await (self.read(store, worker, key) if choice > 0.6 else self.write(store, worker, key))

    async def read(self, store: AsyncStore, worker: int, key: str) -> None:
        """Read a key and record the result."""
        invocation = self.recorder.invoke(worker, "read", time.monotonic(), key=key)
        try:
            item = await store.get(key)
        except NotCommitted as error:
            self.recorder.fail(invocation, time.monotonic(), str(error))
            return
        self.acknowledged += 1
        self.recorder.ok(invocation, time.monotonic(), {"value": None if item is None else item.value.decode()})

    async def write(self, store: AsyncStore, worker: int, key: str) -> None:
        """Write a unique value and record the result."""
        self._values += 1
        value = str(self._values)
        invocation = self.recorder.invoke(worker, "write", time.monotonic(), key=key, arguments={"value": value})
        try:
            await store.put(key, value)
        except Indefinite as error:
            self.recorder.unknown(invocation, time.monotonic(), str(error))
        except NotCommitted as error:
            self.recorder.fail(invocation, time.monotonic(), str(error))
        else:
            self.acknowledged += 1
            self.recorder.ok(invocation, time.monotonic())

    async def count(self, store: AsyncStore, counter: str) -> None:
        """Increment a counter."""
        try:
            await store.add(counter, 1)
        except Indefinite:
            self.uncertain[counter] += 1
        except NotCommitted:
            return
        else:
            self.acknowledged += 1
            self.counted[counter] += 1

    async def write_both(self, store: AsyncStore) -> None:
        """Write one value to two keys atomically."""
        self._values += 1
        value = str(self._values).encode()
        with contextlib.suppress(NotCommitted, Indefinite):
            await store.transaction((), (Put(b"left", value), Put(b"right", value)))
            self.acknowledged += 1

    async def read_both(self, store: AsyncStore) -> None:
        """Read the two keys atomically."""
        with contextlib.suppress(NotCommitted, Indefinite):
            done = await store.transaction((), (Get(b"left"), Get(b"right")))
            seen = tuple(got.item.value if isinstance(got, Got) and got.item else None for got in done.results)
            if len(set(seen)) != 1:
                self.torn.append(seen)

    async def end(self) -> None:
        """After the workers stop, read every key from every replica and check the counters."""
        for number, endpoint in enumerate(self._cluster.endpoints):
            async with connect_async(endpoint) as store:
                for key in range(KEYS):
                    await self.read(store, WORKERS + number, f"k{key}")
                for counter in self.counted.keys() | self.uncertain.keys():
                    item = await store.get(counter)
                    total = int(item.value) if item is not None else 0
                    assert 0 <= total - self.counted[counter] <= self.uncertain[counter], f"{counter} by {endpoint}"
        self.recorder.close()
