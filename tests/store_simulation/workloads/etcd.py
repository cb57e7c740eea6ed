"""The same promises through etcd's API, with its Go client. That repeats no put, so each applies at most once."""

import asyncio
from contextlib import suppress

from replica.client.errors import Unsupported
from replica.rpc import RpcError
from tests.store_simulation.go_client import GoClient, Watcher
from tests.store_simulation.world.scheduler import SCHEDULER

from .client import Workload
from .journal import WATCHED, require
from .keys import REGISTERS, get

OFFSET = 1
"""An empty store has revision 0 for Synod's client, and 1 for etcd's."""

TTL_S = 2


class EtcdWorkload(Workload):
    tolerated = (RpcError,)
    timeout_s = 2

    def on_start(self):
        self.go = GoClient(self.cluster, self.random, self.user)

    async def call(self, method, node=None, **fields):
        return await self.go.call(method, node, timeout_s=self.timeout_s, **fields)

    async def put(self, key, node=None):
        with self.journal.write(key, self.unique()) as write:
            write.revision = (await self.call("KV/Put", node, key=key, value=write.value)).header.revision - OFFSET

    async def get(self, key, node=None, *, serializable=False):
        floor = 0 if serializable else self.ledger.acknowledged
        reply = await self.call("KV/Range", node, key=key, serializable=serializable)
        self.journal.read(key, reply.kvs[0].value if reply.kvs else None, reply.header.revision - OFFSET, floor)
        for item in () if serializable else reply.kvs:
            self.ledger.acknowledge(item.mod_revision - OFFSET)


class EtcdProbe(EtcdWorkload):
    """The progress check's etcd client. It hedges: each quarter second without success, it tries another member."""

    timeout_s = 8

    async def step(self, store):
        members, served = self.cluster.members, asyncio.Event()

        async def attempt(node):
            with suppress(RpcError):
                await self.get(self.random.choice(REGISTERS), node)
                await self.put(self.random.choice(REGISTERS), node)
                served.set()

        attempts, position = [], self.random.randrange(len(members))
        while not served.is_set():
            members = self.cluster.members
            attempts.append(asyncio.create_task(attempt(members[(position + len(attempts)) % len(members)])))
            with suppress(TimeoutError):
                async with asyncio.timeout(0.25):
                    await served.wait()
        for task in attempts:
            task.cancel()


class ReadAfterWrite(EtcdWorkload):
    """Writes at any member, and reads at once on an idle stream, which may still lead to a deposed leader."""

    tolerated, concurrency, think_s, timeout_s = (RpcError, Unsupported), 3, 0.25, 1

    async def step(self, store):
        await self.put(REGISTERS[0])
        await get(self, store, REGISTERS[0], "lease" if "lease" in store.read_modes else None)


class EtcdKeys(EtcdWorkload):
    """Linearizable and serializable reads, and transactions that give two keys the same value."""

    concurrency, think_s = 3, 0.3
    PAIR = (WATCHED + b"left", WATCHED + b"right")

    async def step(self, store):
        if self.random.random() < 0.75:
            await self.get(self.random.choice([*REGISTERS, *self.PAIR]), serializable=self.random.random() < 0.25)
            return
        with self.journal.write(self.PAIR[0], self.unique()) as write:
            puts = [{"request_put": {"key": key, "value": write.value}} for key in self.PAIR]
            write.revision = (await self.call("KV/Txn", success=puts)).header.revision - OFFSET

    async def verify(self, store):
        left, right = ({(item.mod_revision, item.value) for item in self.ledger.versions[key]} for key in self.PAIR)
        require(left == right, "atomicity", sorted(left ^ right))


class EtcdWatches(EtcdWorkload):
    """Several watches on a stream, from recent revisions. Some are cancelled, and large revisions come in fragments."""

    tolerated = (RpcError, TimeoutError)
    WIDE, WIDE_KEYS = WATCHED + b"wide/", 20

    async def step(self, store):
        random = self.random
        with Watcher(self.go, require_leader=random.random() < 0.3) as watcher:
            logs = dict([await self._watch(watcher) for _ in range(random.randint(1, 3))])
            for _ in range(random.randint(1, 4)):
                await asyncio.sleep(random.uniform(0, 0.5))
                with suppress(RpcError):
                    await self._write_wide()
                if random.random() < 0.3:
                    await watcher.cancel(random.choice(list(logs)))
                    logs.update([await self._watch(watcher)])
            due = self.ledger.acknowledged
            async with asyncio.timeout(2):
                while any(log.last < due and not watch.end for watch, log in logs.items()):
                    await watcher.request_progress()
                    await asyncio.sleep(0.2)

    async def _watch(self, watcher):
        random = self.random
        log = self.journal.watch(max(1, self.ledger.acknowledged - random.randrange(10)))

        def deliver(reply):
            events = [(event.kv.mod_revision - OFFSET, event.kv.key, event.kv.value) for event in reply.events]
            log.add(events, events[-1][0] if events else reply.header.revision - OFFSET)

        keys = {"key": WATCHED, "range_end": WATCHED + b"\xff", "start_revision": log.first + OFFSET}
        options = {name: random.random() < 0.5 for name in ("fragment", "progress_notify", "prev_kv")}
        return await watcher.watch(deliver, **keys, **options), log

    async def _write_wide(self):
        if self.random.random() < 0.5:
            await self.call("KV/DeleteRange", key=self.WIDE, range_end=self.WIDE + b"\xff")
        else:
            keys = [self.WIDE + b"%d" % number for number in range(self.WIDE_KEYS)]
            await self.call("KV/Txn", success=[{"request_put": {"key": key, "value": b"v"}} for key in keys])


class EtcdLeases(EtcdWorkload):
    """Attaches a key to a lease, and renews that at another member, perhaps at the last moment."""

    concurrency = 2

    async def step(self, store):
        key, sent_at, fastest_rate = WATCHED + self.unique(), SCHEDULER.now, 1 + self.cluster.plan.drift
        lease = await self.call("Lease/LeaseGrant", TTL=TTL_S)
        await self.call("KV/Put", key=key, lease=lease.ID)
        self.journal.valid_until[key] = sent_at + lease.TTL / fastest_rate
        await asyncio.sleep(self.random.choice([0.3, 1.0, TTL_S]))
        sent_at, renewed = SCHEDULER.now, await self.call("Lease/LeaseKeepAlive", ID=lease.ID)
        if renewed.TTL > 0:
            self.journal.valid_until[key] = sent_at + renewed.TTL / fastest_rate
        described = await self.call("Lease/LeaseTimeToLive", ID=lease.ID, keys=True)
        listed = [each.ID for each in (await self.call("Lease/LeaseLeases")).leases]
        if SCHEDULER.now < self.journal.valid_until[key]:
            require(described.keys == [key] and lease.ID in listed, "leases", f"{described} among {listed}")
