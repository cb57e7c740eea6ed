"""An operator who gives random commands, one at a time, without regard for the faults."""

import asyncio
from contextlib import suppress

from replica.client.errors import SynodError
from replica.rpc import RpcError

from .accounts import ROOT
from .go_client import GoClient
from .plan import PROTOCOLS
from .world.scheduler import SCHEDULER

OPERATIONS = ("replace", "resize", "switch", "drain", "drain_several", "transfer", "compact", "defragment")


class Operator:
    def __init__(self, cluster, progress, random):
        self._cluster, self._progress, self._random = cluster, progress, random
        self._newcomer = None
        self.succeeded = 0

    async def run(self, kinds, duration_s):
        end = SCHEDULER.now + duration_s
        while kinds and SCHEDULER.now + (gap_s := self._random.uniform(0, 3)) < end:
            await asyncio.sleep(gap_s)
            await self._progress.permit_change()
            kind, node = self._random.choice(kinds), self._random.choice(self._cluster.members)
            SCHEDULER.log(f"COMMAND {kind} {node}")
            try:
                with self._progress.command(f"{kind} {node}", freeze=self._random.random() < 0.4):
                    await getattr(self, kind)(node)
            except (RpcError, SynodError) as error:
                SCHEDULER.log(f"COMMAND {kind} failed: {error}")
            else:
                SCHEDULER.log(f"COMMAND {kind} succeeded")
                self.succeeded += 1

    async def undo_drains(self):
        """Run until cancelled, because a command that timed out may still take effect."""
        while True:
            await self._progress.permit_change()
            for node in self._cluster.members:
                if node.running and node.drained:
                    with suppress(RpcError):
                        await node.admin("Drain", undo=True)
            await asyncio.sleep(0.5)

    def _coordinator(self):
        return self._cluster.leader or self._random.choice(self._cluster.members)

    async def _add(self, remove=0):
        if self._newcomer is None or self._newcomer.configuration or self._newcomer in self._cluster.members:
            self._newcomer = self._cluster.add_node()
        node = self._newcomer
        fields = {"add": node.id, "peer_address": node.peer_address, "client_address": node.endpoint, "remove": remove}
        await self._coordinator().admin("ReplaceMember", in_steps=True, catch_up_s=4, **fields)

    async def replace(self, node):
        node.may_be_removed = True
        await self._add(remove=node.id)

    async def resize(self, node):
        if len(self._cluster.members) <= 3:
            await self._add()
        else:
            node.may_be_removed = True
            await self._coordinator().admin("ReplaceMember", remove=node.id)

    async def switch(self, _node):
        await self._coordinator().admin("SwitchProtocol", protocol=self._random.choice(PROTOCOLS))

    async def drain(self, node):
        await node.admin("Drain", undo=node.running and node.drained)

    async def drain_several(self, node):
        for other in self._cluster.members:
            if other is not node:
                await other.admin("Drain")

    async def transfer(self, node):
        await self._coordinator().admin("Yield", successor=self._random.choice([0, node.id]))

    async def compact(self, node):
        if self._random.random() < 0.5:
            client = GoClient(self._cluster, self._random, ROOT if self._cluster.plan.authentication else "")
            await client.call("KV/Compact", node, revision=self._cluster.ledger.acknowledged + 1)
            return
        async with self._cluster.connect(timeout_s=2) as store:
            await store.compact(self._cluster.ledger.acknowledged)

    async def defragment(self, node):
        """The operator may give up midway."""
        deadline_s = self._random.choice([3, self._random.uniform(1, 15) * node.machine.sync_s + 0.001])
        await node.admin("TakeSnapshot", defragment=True, deadline_s=deadline_s)
