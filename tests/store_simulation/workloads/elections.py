"""Elections through both APIs. An observer must see every value of every leader, in order."""

import asyncio
from contextlib import aclosing, suppress
from itertools import pairwise

from replica.client.errors import LeaseLost, LeaseUnknown, NotAcquired, SynodError
from replica.rpc import RpcError
from tests.store_simulation.world.scheduler import SCHEDULER

from .client import Workload
from .etcd import OFFSET
from .etcd_locks import EtcdContender
from .journal import require

RETRY_S = 0.3


def verify_observations(ledger, prefix, observations):
    """Check lists of the observed values' modification revisions against the leaders in the ledger."""
    leaders = {}
    for revision in sorted({item.mod_revision for item in ledger.items(prefix)}):
        if candidates := ledger.range(prefix, revision):
            leaders[min(candidates, key=lambda item: item.create_revision).mod_revision] = None
    for seen in observations:
        is_stretch = set(seen) <= set(leaders) and set(pairwise(seen)) <= set(pairwise(leaders))
        require(is_stretch, "elections", f"observed {seen} of {list(leaders)}")


class Elections(Workload):
    tolerated, concurrency = (LeaseLost, LeaseUnknown, NotAcquired), 2

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._observations = []

    def on_start(self):
        self._observer = None

    async def step(self, store):
        self._observer = self._observer or asyncio.create_task(self._observe(store))
        election = store.election("chief", ttl_s=1.5)
        token = await election.campaign(self.unique(), timeout_s=self.random.choice([0.1, 2]))
        try:
            await asyncio.gather(*(election.proclaim(self.unique()) for _ in range(3)), return_exceptions=True)
            leader = await election.leader()
            if election.held and not self.cluster.plan.drift:
                require(leader and leader.create_revision == token, "elections", f"{token} leads, and so does {leader}")
        finally:
            await election.resign()

    async def _observe(self, store):
        seen = []
        async with aclosing(store.election("chief").observe()) as leaders:
            while True:
                try:
                    leader = await anext(leaders)
                except SynodError:
                    await asyncio.sleep(RETRY_S)
                    continue
                if leader is not None:
                    if not seen or self.ledger.compacted > seen[-1]:  # it may skip what was compacted
                        self._observations.append(seen := [])
                    seen.append(leader.mod_revision)

    async def verify(self, store):
        verify_observations(self.ledger, b"elections/chief/", self._observations)


class EtcdElections(EtcdContender):
    NAME = b"primary"
    tolerated = (RpcError, NotAcquired)

    def __init__(self, cluster, random):
        super().__init__(cluster, random)
        self._observations = []

    def on_start(self):
        super().on_start()
        self._observer = asyncio.create_task(self._observe())

    async def contend(self, session):
        won = await self.attempt("Election/Campaign", session, 5, value=self.unique())
        if won is None:
            raise NotAcquired("no campaign succeeded")
        with self.holding(session, won.header):
            await asyncio.gather(*(self._proclaim(won.leader) for _ in range(3)))
            await asyncio.sleep(self.random.uniform(0, 0.5))
            found = await self.call("Election/Leader", name=self.NAME)
            require(found.kv.key == won.leader.key or not session.valid, "elections", f"{won} and {found} both lead")
        await self.call("Election/Resign", leader=won.leader)

    async def _proclaim(self, leader):
        with suppress(RpcError), self.journal.write(leader.key, self.unique()) as write:
            proclaimed = await self.call("Election/Proclaim", leader=leader, value=write.value)
            write.revision = proclaimed.header.revision - OFFSET

    async def _observe(self):
        while True:
            self._observations.append(seen := [])
            try:
                stream = await self.go.stream("Election/Observe")
                await stream.write({"name": self.NAME})
                await stream.done_writing()
                async for response in stream:
                    seen += [response.kv.mod_revision - OFFSET]
            except RpcError as error:
                SCHEDULER.log(f"the observer starts again: {error}")
            await asyncio.sleep(RETRY_S)

    async def verify(self, store):
        await super().verify(store)
        verify_observations(self.ledger, self.NAME + b"/", self._observations)
