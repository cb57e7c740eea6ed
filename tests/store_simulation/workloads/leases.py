"""Leases and locks through Synod's client."""

import asyncio

from replica.client.errors import InvalidArgument, LeaseExists, LeaseLost, LeaseUnknown, NotAcquired
from replica.kv.operations import Put
from tests.store_simulation.world.scheduler import SCHEDULER

from .client import Workload
from .journal import WATCHED, require


def drift_allowance_s(cluster, ttl_s):
    """Return how much sooner a TTL passes on the fastest clock than on the slowest: 0 without drift."""
    drift = cluster.plan.drift
    return ttl_s / (1 - drift) - ttl_s / (1 + drift)


def verify_fencing(ledger, queue_prefix, guarded_key):
    """Check that each guarded write, whose value starts with its token, came from the lock's oldest contender."""
    tokens = {}
    for item in ledger.items(b""):
        if item.key == guarded_key:
            holder = min(tokens.values(), default=None)
            require(int(item.value.split()[0]) == holder, "fencing", f"{item} while {holder} held the lock")
        elif item.key.startswith(queue_prefix):
            tokens[item.key] = item.create_revision
            if not item.version:
                del tokens[item.key]
    require(not tokens, "locks", f"never released: {tokens}")


class Leases(Workload):
    """Attaches a key to a lease, renews that for a while, and lets it expire."""

    tolerated, concurrency = (LeaseUnknown,), 2

    async def step(self, store):
        key, lease = WATCHED + self.unique(), await store.lease(self.random.choice([0.7, 1.5]))
        asyncio.get_running_loop().call_later(self.random.uniform(0, 2), lease.abandon)
        await store.put(key, "", lease=lease.id)
        while lease.held:
            self.journal.valid_until[key] = SCHEDULER.now - drift_allowance_s(self.cluster, lease.ttl_s)
            await asyncio.sleep(0.05)


class ChosenLeases(Workload):
    """Two workers take turns with one lease id, which their locks share. Some stall until their lease has expired."""

    # A predecessor's late entry may be attached to the lease for a moment, which the lock reports as invalid.
    tolerated = (LeaseExists, LeaseLost, LeaseUnknown, NotAcquired, InvalidArgument)
    concurrency, think_s = 2, 0.15
    ID = 1 << 40

    async def step(self, store):
        key, random = WATCHED + self.unique(), self.random
        async with store.lease(0.7, lease=self.ID) as lease:
            await store.put(key, "", lease=lease.id)
            first, second = (store.lock(name, lease=lease, prefix="shared/", timeout_s=1) for name in "ab")
            async with first, second:
                for _ in range(random.randrange(15)):
                    if lease.held:
                        self.journal.valid_until[key] = SCHEDULER.now - drift_allowance_s(self.cluster, lease.ttl_s)
                    await asyncio.sleep(0.05)
                if random.random() < 0.4:
                    lease.abandon()
                    await asyncio.sleep(lease.ttl_s + random.random())


class Locks(Workload):
    """Two contenders, which write through their lock. Some are cancelled."""

    tolerated, concurrency, think_s = (LeaseLost, LeaseUnknown, NotAcquired, TimeoutError), 2, 0.6
    _newest_token = 0

    async def step(self, store):
        random = self.random
        lock = store.lock("door", ttl_s=random.choice([0.7, 1.5]), timeout_s=random.choice([0, 1, None, None]))
        async with asyncio.timeout(random.choice([0.01, 0.1, *[None] * 8])), lock:
            token = lock.token
            self._newest_token = max(self._newest_token, token)
            await asyncio.sleep(random.uniform(0, 0.5))
            if random.random() < 0.15:  # as if the holder were paused
                lock.lease.abandon()
                await asyncio.sleep(lock.lease.ttl_s)
            if lock.held and not self.cluster.plan.drift:
                require(token == self._newest_token, "locks", f"{token} and {self._newest_token} both hold it")
            with self.journal.write(b"guarded", b"%d %b" % (token, self.unique())) as write:
                write.revision = (await lock.transaction([Put(write.key, write.value)])).revision

    async def verify(self, store):
        verify_fencing(self.ledger, b"locks/", b"guarded")
