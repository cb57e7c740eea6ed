"""Workloads that need a cluster with authentication, or with a rate limit."""

import asyncio
from contextlib import suppress

from replica.client.errors import (
    AuthChangeFailed,
    LeaseLost,
    LeaseUnknown,
    SynodError,
)
from replica.rpc import RpcError
from tests.store_simulation.accounts import ROLE
from tests.store_simulation.go_client import Watcher
from tests.store_simulation.plan import RATE_LIMIT
from tests.store_simulation.world.scheduler import SCHEDULER

from .etcd import OFFSET, TTL_S, EtcdWorkload
from .journal import require


class Revocations(EtcdWorkload):
    """Has its own role revoked. From then on it may write nothing, and must see nothing that is written later."""

    needs = frozenset({"authentication"})
    tolerated = (RpcError, AuthChangeFailed)
    KEY = b"secret"
    _grant_in_doubt = False

    async def step(self, store):
        async with self.cluster.connect(timeout_s=30) as root:
            was_in_doubt, self._grant_in_doubt = self._grant_in_doubt, True
            await root.auth.grant_role(self.user, ROLE)
            self._grant_in_doubt = was_in_doubt  # one without an answer may take effect at any time
            start, seen = (await root.put(self.KEY, "public")).revision, []
            following = asyncio.create_task(self._follow(store, start, seen))
            try:
                with Watcher(self.go) as watcher:
                    await watcher.watch(
                        lambda response: seen.extend(event.kv.value for event in response.events),
                        key=self.KEY,
                        start_revision=start + OFFSET,
                    )
                    await asyncio.sleep(self.random.uniform(0, 0.5))
                    await root.auth.revoke_role(self.user, ROLE)
                    await root.put(self.KEY, secret := self.unique())
                    served = await self._try_calls(store, seen)
            finally:
                following.cancel()
        require(was_in_doubt or not (served or secret in seen), "revocations", f"served {served}, and saw {seen}")

    async def _follow(self, store, start, seen):
        with suppress(SynodError):
            async with store.watch(self.KEY, revision=start) as watch:
                async for batch in watch:
                    seen += [event.item.value for event in batch.events]

    async def _try_calls(self, store, seen):
        """Return the responses that should have been denials. A serializable read may be stale, and so may pass."""
        with suppress(RpcError):
            seen += [item.value for item in (await self.call("KV/Range", key=self.KEY, serializable=True)).kvs]
        outcomes = await asyncio.gather(
            store.get(self.KEY, timeout_s=2),
            store.put(b"forbidden", "", timeout_s=2),
            self.call("KV/Range", key=self.KEY),
            self.call("KV/Put", key=b"forbidden"),
            self.call("KV/Txn", success=[{"request_range": {"key": self.KEY}}]),
            return_exceptions=True,
        )
        return [each for each in outcomes if not isinstance(each, SynodError | RpcError)]


class ThrottledHolder(EtcdWorkload):
    """Writes far beyond its rate limit for longer than a TTL. On a calm cluster that costs it no lock and no lease."""

    needs = frozenset({"rate limit", "calm"})
    tolerated, timeouts_s = (RpcError, LeaseLost, LeaseUnknown), (10,)

    async def step(self, store):
        is_calm = self.cluster.is_calm
        async with store.lock("loader", ttl_s=TTL_S, prefix="throttled/") as lock:
            with self.go.lessor.keep_alive(await self.go.lessor.grant(TTL_S)) as session:
                end = SCHEDULER.now + 1.25 * TTL_S
                while (left_s := end - SCHEDULER.now) > 0.1:
                    with suppress(SynodError):
                        await store.put_many({f"load/{n}": "" for n in range(4 * RATE_LIMIT)}, timeout_s=left_s)
                    await asyncio.sleep(0.05)
                require(not is_calm or (lock.held and session.valid), "renewals", f"{lock.lease}, {session}")
