"""etcd's locks, as applications use them: with one lease for many attempts."""

import asyncio
from contextlib import contextmanager, suppress
from math import inf

from replica.client.errors import LeaseUnknown
from replica.rpc import RpcError
from tests.store_simulation.cluster import eventually
from tests.store_simulation.world.scheduler import SCHEDULER

from .etcd import OFFSET, TTL_S, EtcdWorkload
from .journal import require
from .leases import verify_fencing


class EtcdContender(EtcdWorkload):
    """Retries with the same lease. Its key must be first when it acquires, and stay for as long as it holds."""

    NAME = b""
    concurrency, think_s = 2, 0.3

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._tenures = []

    async def step(self, store):
        with self.go.lessor.keep_alive(await self.go.lessor.grant(TTL_S + 1)) as session:
            for _ in range(self.random.randint(1, 2)):
                await self.contend(session)
        await self.call("Lease/LeaseRevoke", ID=session.lease)

    async def contend(self, session):
        raise NotImplementedError

    async def attempt(self, method, session, attempts, **fields):
        """Return the response of the first call that succeeds, or None."""
        for _ in range(attempts):
            with suppress(RpcError):
                timeout_s = self.random.choice([0.03, 0.3, 1.0])
                return await self.go.call(method, timeout_s=timeout_s, name=self.NAME, lease=session.lease, **fields)
        return None

    @contextmanager
    def holding(self, session, header):
        began = SCHEDULER.now
        try:
            yield
        finally:
            if began < session.valid_until:
                until = min(SCHEDULER.now, session.valid_until)
                self._tenures.append((b"%b/%x" % (self.NAME, session.lease), header.revision - OFFSET, until))

    async def verify(self, store):
        ledger = self.ledger
        for key, revision, until in self._tenures:
            first = min(ledger.range(self.NAME + b"/", revision), key=lambda item: item.create_revision, default=None)
            require(first and first.key == key, "locks", f"{key} acquired at revision {revision}, behind {first}")
            deletions = (item.mod_revision for item in ledger.versions[key] if not item.version)
            ended = next((ledger.applied_at[each] for each in deletions if each > revision), inf)
            require(ended >= until, "locks", f"{key} was deleted at {ended:.3f} s, and held until {until:.3f} s")


class EtcdLocks(EtcdContender):
    """Calls the lock service, falls back on the recipe of ``concurrency.Mutex``, and writes through the lock."""

    NAME = b"gate"

    async def contend(self, session):
        key = b"%b/%x" % (self.NAME, session.lease)
        acquired = await self.attempt("Lock/Lock", session, self.random.choice([1, 5])) or await self._lock_mutex(
            session, key
        )
        with self.holding(session, acquired.header):
            await asyncio.sleep(self.random.uniform(0, 0.8))
            for held in (await self.call("KV/Range", key=key, revision=acquired.header.revision)).kvs:
                owns = {"key": key, "target": "CREATE", "create_revision": held.create_revision}
                put = {"key": b"behind the gate", "value": b"%d" % (held.create_revision - OFFSET)}
                await self.call("KV/Txn", compare=[owns], success=[{"request_put": put}])
        await self.call("Lock/Unlock", key=key)

    async def _lock_mutex(self, session, key):
        """Adopt the key without writing it, and wait for the older keys. As in 3.4, it never looks at its own again."""
        joined = await self.call(
            "KV/Txn",
            compare=[{"key": key, "target": "CREATE", "create_revision": 0}],
            success=[{"request_put": {"key": key, "lease": session.lease}}],
            failure=[{"request_range": {"key": key}}],
        )
        adopted = joined.responses[0].response_range.kvs
        created = adopted[0].create_revision if adopted else joined.header.revision
        older = {"key": self.NAME + b"/", "range_end": self.NAME + b"0", "max_create_revision": created - 1}
        while (found := await self.call("KV/Range", sort_target="CREATE", sort_order="DESCEND", limit=1, **older)).kvs:
            await asyncio.sleep(0.2)
        return found

    async def verify(self, store):
        await super().verify(store)
        verify_fencing(self.ledger, b"gate/", b"behind the gate")


class AbandonedWaits(EtcdWorkload):
    """Waits in vain, and keeps its lease. Its entry must go, unless a replica had no chance to remove it."""

    concurrency = 2
    NAME, LONG_TTL_S, BOUND_S = b"taken", 40, 15

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._began = {}

    async def step(self, store):
        if not self._began:
            await self.call("KV/Put", key=self.NAME + b"/holder")
        random, lease = self.random, self.random.getrandbits(60)
        self._began[lease] = SCHEDULER.now
        await self.call("Lease/LeaseGrant", ID=lease, TTL=self.LONG_TTL_S)
        for method in random.choices(["Lock/Lock", "Election/Campaign"], k=random.randint(1, 2)):
            with suppress(RpcError):
                await self.go.call(method, timeout_s=random.choice([0.002, 0.3, 2]), name=self.NAME, lease=lease)
                SCHEDULER.fail("locks", f"{method} succeeded beside the holder")

    async def clean_up(self, store):
        def stuck():
            due = [lease for lease, began in self._began.items() if began > self.cluster.work_lost_at]
            states = [node.state for node in self.cluster.members if node.running]
            return [lease for lease in due for state in states if state.history.latest(b"%b/%x" % (self.NAME, lease))]

        await eventually(lambda: not stuck(), f"failed calls leave the queue: {stuck()}", self.BOUND_S, "waiters")
        for lease in self._began:
            with suppress(LeaseUnknown):
                await store.revoke_lease(lease)
